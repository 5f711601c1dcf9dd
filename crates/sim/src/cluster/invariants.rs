//! Cross-node invariants checked during a run: S2, S3, S5 and S7 in docs/design/replication.md,
//! section 16.
//!
//! The slots that hold keys are sampled round-robin. Clients could observe a symptom of each
//! violation, but these checks find it even if no client sends the right request.

use std::sync::Arc;

use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_cluster::replication::{Phase, Role};
use ringhold_cluster::timing::META_DEAD;
use ringhold_types::id::{Epoch, Generation, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::check::Anomaly;
use crate::cluster::node::Node;
use crate::cluster::{GROUPS, groups};
use crate::history::Key;
use crate::host::Kind;
use crate::time::Moment;
use crate::workload::GROUP_LEN;
use crate::world::World;

/// Maximum time after the last fault until every slot is served and fully replicated.
const RECOVERY_MAX: Duration = Duration::from_secs(5);
/// Each slot is checked in one sample out of this many. A fault affects many slots alike, so every
/// sample includes some of them.
const TURNS: u32 = 4;

/// State accumulated from earlier samples.
#[derive(Debug, Default)]
pub struct Invariants {
    /// The newest map that any node has held.
    map: Option<Arc<Map>>,
    slots: [Served; GROUPS as usize],
    turn: u32,
    recovery: Recovery,
}

/// The highest epoch and commit position reached by any primary of a slot.
#[derive(Clone, Copy, Debug, Default)]
struct Served {
    epoch: Epoch,
    commit: (Generation, Seq),
}

#[derive(Clone, Copy, Debug, Default)]
enum Recovery {
    /// A fault is active.
    #[default]
    Struck,
    /// No fault has been active since this time, and recovery may take this long.
    Due(Moment, Duration),
    Done,
}

/// A running member and its local time.
struct Live<'a> {
    me: Member,
    node: &'a Node,
    now: Instant,
}

impl Invariants {
    /// Remembers `map` if it is the newest so far.
    pub fn note(&mut self, map: &Arc<Map>) {
        if self.map.as_ref().is_none_or(|known| known.idx < map.idx) {
            self.map = Some(Arc::clone(map));
        }
    }

    /// Checks the invariants across all nodes. `is_calm` means that no fault is active.
    ///
    /// # Errors
    ///
    /// Returns `two-primaries` (S2), `commit-missing` (S3), `logs-differ` (S5) or `slow-recovery`
    /// (S7).
    pub fn sample(&mut self, world: &World, is_calm: bool) -> Result<(), Anomaly> {
        let hosts = world.hosts().iter().filter(|host| host.kind() != Kind::Client);
        let live: Vec<Live<'_>> = hosts
            .filter_map(|host| {
                let node = host.machine::<Node>()?;
                Some(Live { me: node.core().me()?, node, now: host.local(world.now()) })
            })
            .collect();
        live.iter().for_each(|one| self.note(one.node.core().map()));
        let Some(map) = self.map.clone() else { return Ok(()) };
        self.turn = (self.turn + 1) % TURNS;
        for (group, slot) in groups().filter(|it| it.0 % TURNS == self.turn) {
            if world.history().forfeited.contains(&Key(group * GROUP_LEN)) {
                continue;
            }
            let served = &mut self.slots[group as usize];
            let config = map.slot(slot);
            let checked = served
                .check_primaries(&live, slot)
                .and_then(|()| served.check_logs(&live, slot, config));
            checked.map_err(|(kind, who)| Anomaly {
                kind,
                text: format!("{} {slot:?} at {who}: {served:?}, {config:?}", world.now()),
            })?;
        }
        self.recovery =
            if is_calm { self.recovery.next(world.now(), &live, &map)? } else { Recovery::Struck };
        Ok(())
    }
}

impl Served {
    /// Checks S2: once an epoch has been served, no primary of an older epoch may serve a read.
    fn check_primaries(
        &mut self,
        live: &[Live<'_>],
        slot: Slot,
    ) -> Result<(), (&'static str, Member)> {
        let mut oldest: Option<(Epoch, Member)> = None;
        for one in live {
            let Some(replicas) = one.node.shards().replicas(slot) else { continue };
            if replicas.role(slot) != Role::Primary(Phase::Serving) {
                continue;
            }
            let config = replicas.view().map.slot(slot);
            self.epoch = self.epoch.max(config.epoch);
            self.commit = self.commit.max((config.generation, replicas.commit(slot)));
            if oldest.is_none_or(|it| config.epoch < it.0)
                && replicas.may_read(slot, one.now).is_ok()
            {
                oldest = Some((config.epoch, one.me));
            }
        }
        oldest.filter(|it| it.0 < self.epoch).map_or(Ok(()), |it| Err(("two-primaries", it.1)))
    }

    /// Checks S3 and S5: every in-sync replica has all committed operations, and of two such
    /// replicas the shorter log is a prefix of the longer, as far as the logs are retained.
    fn check_logs(
        &self,
        live: &[Live<'_>],
        slot: Slot,
        config: &SlotConfig,
    ) -> Result<(), (&'static str, Member)> {
        let in_sync = || {
            live.iter().filter(|one| config.isr.contains(&one.me)).filter_map(|one| {
                let replicas = one.node.shards().replicas(slot)?;
                // A member that has not yet seen a slot reset may still hold the previous
                // generation.
                let is_told = replicas.view().map.slot(slot).generation == config.generation;
                let is_void =
                    replicas.role(slot) == Role::Idle && one.node.shards().has_voided(slot);
                (is_told && !is_void).then_some((one.me, replicas))
            })
        };
        for (who, copy) in in_sync() {
            let seq = copy.last(slot);
            if (config.generation, seq) < self.commit {
                return Err(("commit-missing", who));
            }
            let last = copy.position(slot, seq);
            if in_sync().filter_map(|other| other.1.position(slot, seq)).any(|it| Some(it) != last)
            {
                return Err(("logs-differ", who));
            }
        }
        Ok(())
    }
}

impl Recovery {
    /// Checks S7 (recovery time) while no fault is active, and returns the next state.
    fn next(self, now: Moment, live: &[Live<'_>], map: &Map) -> Result<Self, Anomaly> {
        let (since, mut limit) = match self {
            Self::Struck => (now, RECOVERY_MAX),
            Self::Due(since, limit) => (since, limit),
            Self::Done => return Ok(self),
        };
        let find =
            |member: Member| live.iter().find(|one| one.me == member && map.is_alive(member));
        let takers =
            map.nodes().filter(|(id, it)| it.takes_data() && find(it.member(*id)).is_some());
        let copies = takers.count().min(map.settings.replicas.into());
        let running = |config: &SlotConfig| config.isr.iter().filter_map(|&it| find(it)).count();
        let configs = || map.configs().map(|it| it.0).filter(|config| config.generation.0 > 0);
        let is_served = |slot: Slot| {
            map.slot(slot)
                .primary
                .and_then(find)
                .is_some_and(|one| one.node.role(slot) == Role::Primary(Phase::Serving))
        };
        let degraded = configs().find(|config| running(config) < copies);
        let unserved = || groups().find(|it| !is_served(it.1)).map(|it| map.slot(it.1));
        let Some(config) = degraded.or_else(unserved) else { return Ok(Self::Done) };
        if now.since(since) > limit && configs().any(|config| running(config) == 0) {
            // No in-sync member came back, so recovery must wait until they are declared dead.
            limit = META_DEAD + RECOVERY_MAX;
        }
        if now.since(since) > limit {
            let text =
                format!("no fault from {since} to {now}, but a slot has not recovered: {config:?}");
            return Err(Anomaly { kind: "slow-recovery", text });
        }
        Ok(Self::Due(since, limit))
    }
}
