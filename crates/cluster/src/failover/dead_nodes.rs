//! Declares members dead after a long period without heartbeats (docs/design/replication.md,
//! section 8.3).

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use crate::failover::arbiter::FRESH;
use crate::map::command::Command;
use crate::map::{Map, SlotConfig};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};
use crate::timing::META_DEAD;

/// If the leader's own tick is delayed by more than this, every member's timeout restarts.
const TICK_DELAY_MAX: Duration = META_DEAD.checked_div(4).expect("the divisor is not zero");

/// How long a claim on a member's name stays valid. A process that waits to register under the name
/// retries much more often than this.
const CLAIM_TTL: Duration = Duration::from_secs(1);

/// Interval between probes of a member that is spared because it has the last replica of a slot.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// What the leader knows about the members' processes.
pub(crate) struct Evidence<'a, F> {
    /// Returns the time of a member's last heartbeat.
    pub(crate) heard: F,
    /// The members that have refused a connection.
    pub(crate) exited: &'a BTreeSet<Member>,
}

/// Tracks how long each member has been unresponsive.
#[derive(Debug)]
pub(crate) struct DeadNodeDetector {
    /// The earliest time from which timeouts count: the election or the last delayed tick.
    from: Instant,
    ticked_at: Instant,
    /// When each member first appeared in the map.
    known: BTreeMap<Member, Instant>,
    /// The last time at which too many members were unresponsive at once.
    mass_failure_at: Option<Instant>,
    /// When another process last tried to register under each member's name.
    claimed_at: BTreeMap<Member, Instant>,
    /// How long a member may be unresponsive if its death would lose entries.
    last_replica_timeout: Duration,
    /// The time beyond [`META_DEAD`] for any member that may only be stalled.
    pub(crate) stall_allowance: Duration,
    probed_at: Option<Instant>,
    /// Members that have been unresponsive for [`META_DEAD`] but that only an operator may declare
    /// dead.
    pub(crate) undeclared: Vec<Member>,
}

impl DeadNodeDetector {
    pub(crate) fn new(now: Instant, last_replica_timeout: Duration) -> Self {
        Self {
            from: now,
            ticked_at: now,
            known: BTreeMap::new(),
            mass_failure_at: None,
            claimed_at: BTreeMap::new(),
            last_replica_timeout,
            stall_allowance: Duration::ZERO,
            probed_at: None,
            undeclared: Vec::new(),
        }
    }

    /// Records that another process is waiting to register under the name of `member`.
    pub(crate) fn claim(&mut self, now: Instant, member: Member) {
        self.claimed_at.insert(member, now);
    }

    /// Updates the timers. Must be called before `declare`.
    pub(crate) fn tick(&mut self, now: Instant, map: &Map) {
        if now.since(self.ticked_at) > TICK_DELAY_MAX && !without(Rule::StalledLeader) {
            self.from = now;
        }
        self.ticked_at = now;
        self.known.retain(|member, _| map.is_alive(*member));
        self.claimed_at.retain(|_, at| now.since(*at) < CLAIM_TTL);
        for member in map.members() {
            let known = if without(Rule::TimerAtRegistration) { Instant(0) } else { now };
            self.known.entry(member).or_insert(known);
        }
    }

    /// Appends `DeclareDead` for each member that has been unresponsive for [`META_DEAD`], unless
    /// too many members are unresponsive at once or the member may serve without a metadata lease.
    ///
    /// A member that may only be stalled gets longer if the cluster needs its replicas, and no
    /// limit if its death would lose entries that may not be evicted. Returns the members to probe,
    /// because one that has exited has nothing to bring back.
    pub(crate) fn declare(
        &mut self,
        now: Instant,
        map: &Map,
        term: u64,
        Evidence { heard, exited }: Evidence<'_, impl Fn(Member) -> Option<Instant>>,
        commands: &mut Vec<Command>,
    ) -> Vec<Member> {
        let since = |member: Member| {
            let known = self.known.get(&member).copied().unwrap_or(now);
            heard(member).unwrap_or_default().max(self.from).max(known)
        };
        let live: Vec<Member> = map.members().collect();
        let unresponsive_max = (live.len() / 3).max(1);
        let mut is_stuck = false;
        let (mut dead, mut undeclared) = (Vec::new(), Vec::new());
        for &member in &live {
            let unresponsive_since = since(member);
            if now.since(unresponsive_since) <= META_DEAD {
                continue;
            }
            if !map.is_leased(member) {
                undeclared.push(member);
                continue;
            }
            // Count the members that became unresponsive in the same window. A member whose name is
            // claimed was restarted rather than partitioned, so it does not count.
            let together = live.iter().filter(|&&other| {
                let other_since = since(other);
                now.since(other_since) > FRESH
                    && other_since.after(META_DEAD) > unresponsive_since
                    && !self.claimed_at.contains_key(&other)
            });
            if together.count() > unresponsive_max && !without(Rule::MassFailure) {
                is_stuck = true;
                undeclared.push(member);
            } else {
                dead.push(member);
            }
        }
        let is_responsive = |member| now.since(since(member)) <= FRESH;
        let may_be_stalled = |it| !exited.contains(&it) && !self.claimed_at.contains_key(&it);
        // Silence does not prove that the entries are gone. If the log of a restarted node turns
        // out to be unusable, the slot waits for the member's own.
        let is_irreplaceable = |&mut member: &mut Member| {
            map.has_protected_entries(member)
                && may_be_stalled(member)
                && !map.is_stopped(member.node)
                && last_replicas(map, member, is_responsive)
                    .any(|config| !(map.has_returned_log(config) && map.logs_promptly(member)))
        };
        let mut spared: Vec<Member> = dead.extract_if(.., is_irreplaceable).collect();
        undeclared.extend(&spared);
        // A cluster with one replica per slot has chosen to lose the evictable entries of a node.
        let is_needed = |member| {
            now.since(since(member)) <= self.last_replica_timeout
                && map.settings.replicas > 1
                && (last_replicas(map, member, is_responsive).next().is_some()
                    || retains_missing_replica(map, member))
        };
        let is_spared = |&mut member: &mut Member| {
            may_be_stalled(member)
                && (now.since(since(member)) <= META_DEAD + self.stall_allowance
                    || is_needed(member))
        };
        spared.extend(dead.extract_if(.., is_spared));
        self.undeclared = undeclared;
        if is_stuck {
            mark("death.too-many");
            self.mass_failure_at = Some(now);
        }
        let is_past_mass_failure = self.mass_failure_at.is_none_or(|at| now.since(at) > META_DEAD);
        if is_past_mass_failure || without(Rule::MassFailureRestart) {
            let declared = dead.into_iter().map(|member| {
                mark("death.declared");
                Command::DeclareDead { member, term: Some(term) }
            });
            commands.extend(declared);
        }
        self.due_probes(now, spared)
    }

    fn due_probes(&mut self, now: Instant, spared: Vec<Member>) -> Vec<Member> {
        if spared.is_empty() || self.probed_at.is_some_and(|at| now.since(at) < PROBE_INTERVAL) {
            return Vec::new();
        }
        self.probed_at = Some(now);
        spared
    }
}

/// Returns the slots for which `member` is in sync, and that have no responsive in-sync member.
fn last_replicas(
    map: &Map,
    member: Member,
    is_responsive: impl Fn(Member) -> bool,
) -> impl Iterator<Item = &SlotConfig> {
    let can_serve = move |other: &Member| map.is_alive(*other) && is_responsive(*other);
    let configs = map.configs().map(|(config, _)| config);
    configs.filter(move |config| config.isr.contains(&member) && !config.isr.iter().any(&can_serve))
}

/// Returns whether `member` retains a replica that has not been rebuilt elsewhere.
fn retains_missing_replica(map: &Map, member: Member) -> bool {
    let is_degraded = |slot| map.slot(slot).isr.len() < map.settings.replicas.into();
    map.retentions().get(&member.node).is_some_and(|it| it.slots.iter().any(is_degraded))
}
