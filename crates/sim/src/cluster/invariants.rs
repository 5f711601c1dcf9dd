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
use crate::cluster::GROUPS;
use crate::cluster::node::Node;
use crate::history::{Key, Layout};
use crate::host::HostKind;
use crate::time::Moment;
use crate::workload::GROUP_LEN;
use crate::world::World;

/// Maximum time after the last fault until every slot is served and fully replicated.
const RECOVERY_MAX: Duration = Duration::from_secs(5);
/// Each slot is checked in one sample out of this many. A fault affects many slots alike, so every
/// sample includes some of them.
const SAMPLE_STRIDE: u32 = 4;

/// State accumulated from earlier samples.
#[derive(Debug, Default)]
pub(crate) struct Invariants {
    /// The newest map that any node has held.
    map: Option<Arc<Map>>,
    slots: [HighWaterMark; GROUPS as usize],
    sample_idx: u32,
    recovery: Recovery,
    /// What slow links and long transfers add to [`RECOVERY_MAX`].
    pub(super) extra_recovery_time: Duration,
}

/// The highest epoch and commit position reached by any primary of a slot.
#[derive(Clone, Copy, Debug, Default)]
struct HighWaterMark {
    epoch: Epoch,
    commit: (Generation, Seq),
    /// The primaries up to this epoch had a log that is lost. A paused one still shows it.
    lost_epoch: Option<Epoch>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Recovery {
    /// A fault is active.
    #[default]
    Faulted,
    /// No fault has been active since this time, and recovery may take this long.
    Due(Moment, Duration),
    Done,
}

/// A running member and its local time.
struct LiveMember<'a> {
    me: Member,
    node: &'a Node,
    now: Instant,
}

impl Invariants {
    /// Remembers `map` if it is the newest so far.
    pub(crate) fn observe_map(&mut self, map: &Arc<Map>) {
        if self.map.as_ref().is_none_or(|known| known.idx < map.idx) {
            self.map = Some(Arc::clone(map));
        }
    }

    /// Returns the newest map that any node has held. Those that still run may have missed it.
    pub(crate) fn newest_map(&self) -> Option<&Map> {
        self.map.as_deref()
    }

    /// Forgets the commit positions of lost slots, because a restored slot starts a new log.
    pub(crate) fn forget_lost_logs(&mut self, layout: Layout) {
        let Some(map) = &self.map else { return };
        for (group, slot) in layout.groups().filter(|(_, slot)| map.is_lost(map.slot(*slot))) {
            let mark = &mut self.slots[group as usize];
            (mark.commit.1, mark.lost_epoch) = (Seq(0), Some(map.slot(slot).epoch));
        }
    }

    /// Checks the invariants across all nodes. `is_calm` means that no fault is active.
    ///
    /// # Errors
    ///
    /// Returns `two-primaries` (S2), `commit-missing` (S3), `logs-differ` (S5) or `slow-recovery`
    /// (S7).
    pub(crate) fn sample(&mut self, world: &World, is_calm: bool) -> Result<(), Anomaly> {
        let hosts = world.hosts().iter().filter(|host| host.kind() != HostKind::Client);
        let live: Vec<LiveMember<'_>> = hosts
            .filter_map(|host| {
                let node = host.machine::<Node>()?;
                Some(LiveMember { me: node.controller().me()?, node, now: host.local(world.now()) })
            })
            .collect();
        live.iter().for_each(|one| self.observe_map(one.node.controller().map()));
        let Some(map) = self.map.clone() else { return Ok(()) };
        self.sample_idx = (self.sample_idx + 1) % SAMPLE_STRIDE;
        let layout = world.history().layout;
        for (group, slot) in layout.groups().filter(|it| it.0 % SAMPLE_STRIDE == self.sample_idx) {
            if world.history().unchecked_keys.contains(&Key(group * GROUP_LEN)) {
                continue;
            }
            let served = &mut self.slots[group as usize];
            let config = map.slot(slot);
            let checked = served
                .check_primaries(&live, slot)
                .and_then(|()| served.check_logs(&live, slot, config));
            checked.map_err(|(kind, member)| Anomaly {
                kind,
                text: format!("{} {slot:?} at {member}: {served:?}, {config:?}", world.now()),
            })?;
        }
        // A repair that waits for room starts again when there is some.
        let has_room = live.iter().all(|it| it.node.controller().full_members().is_empty());
        self.recovery = if is_calm && has_room {
            self.recovery.next(world.now(), &live, &map, layout, self.extra_recovery_time)?
        } else {
            Recovery::Faulted
        };
        Ok(())
    }
}

impl HighWaterMark {
    /// Checks S2: once an epoch has been served, no primary of an older epoch may serve a read.
    fn check_primaries(
        &mut self,
        live: &[LiveMember<'_>],
        slot: Slot,
    ) -> Result<(), (&'static str, Member)> {
        let mut serving = Vec::new();
        for one in live {
            let Some(replicas) = one.node.shards().replicas(slot) else { continue };
            if replicas.role(slot) != Role::Primary(Phase::Serving) {
                continue;
            }
            let config = replicas.view().map.slot(slot);
            self.epoch = self.epoch.max(config.epoch);
            if Some(config.epoch) > self.lost_epoch {
                self.commit = self.commit.max((config.generation, replicas.commit(slot)));
            }
            serving.push((config.epoch, one));
        }
        // Try a read only on outdated primaries, because it also requests the renewal of leases.
        let stale = serving.into_iter().find(|(epoch, one)| {
            *epoch < self.epoch
                && one
                    .node
                    .shards()
                    .replicas(slot)
                    .is_some_and(|it| it.may_read(slot, one.now).is_ok())
        });
        stale.map_or(Ok(()), |(_, one)| Err(("two-primaries", one.me)))
    }

    /// Checks S3 and S5: every in-sync replica has all committed operations, and of two such
    /// replicas the shorter log is a prefix of the longer, as far as the logs are retained.
    fn check_logs(
        &self,
        live: &[LiveMember<'_>],
        slot: Slot,
        config: &SlotConfig,
    ) -> Result<(), (&'static str, Member)> {
        let in_sync = || {
            live.iter().filter(|one| config.isr.contains(&one.me)).filter_map(|one| {
                let replicas = one.node.shards().replicas(slot)?;
                // A member that has not yet seen a slot reset may still hold the previous
                // generation.
                let is_current = replicas.view().map.slot(slot).generation == config.generation;
                let is_invalid =
                    replicas.role(slot) == Role::Idle && one.node.shards().was_invalidated(slot);
                (is_current && !is_invalid).then_some((one.me, replicas))
            })
        };
        for (member, replica) in in_sync() {
            let seq = replica.last(slot);
            if (config.generation, seq) < self.commit {
                return Err(("commit-missing", member));
            }
            let last = replica.position(slot, seq);
            if in_sync().filter_map(|other| other.1.position(slot, seq)).any(|it| Some(it) != last)
            {
                return Err(("logs-differ", member));
            }
        }
        Ok(())
    }
}

impl Recovery {
    /// Checks S7 (recovery time) while no fault is active, and returns the next state.
    fn next(
        self,
        now: Moment,
        live: &[LiveMember<'_>],
        map: &Map,
        layout: Layout,
        extra_time: Duration,
    ) -> Result<Self, Anomaly> {
        let (since, mut limit) = match self {
            Self::Faulted => (now, RECOVERY_MAX + extra_time),
            Self::Due(since, limit) => (since, limit),
            Self::Done => return Ok(self),
        };
        let find =
            |member: Member| live.iter().find(|one| one.me == member && map.is_alive(member));
        let data_nodes =
            map.nodes().filter(|(id, it)| it.is_live_data_node() && find(it.member(*id)).is_some());
        let replicas_wanted = data_nodes.count().min(map.settings.replicas.into());
        let running = |config: &SlotConfig| config.isr.iter().filter_map(|&it| find(it)).count();
        let configs = || map.configs().map(|it| it.0).filter(|config| config.generation.0 > 0);
        let is_served = |slot: Slot| {
            map.slot(slot)
                .primary
                .and_then(find)
                .is_some_and(|one| one.node.role(slot) == Role::Primary(Phase::Serving))
        };
        let degraded = configs().find(|config| running(config) < replicas_wanted);
        let unserved = || layout.groups().find(|it| !is_served(it.1)).map(|it| map.slot(it.1));
        let Some(config) = degraded.or_else(unserved) else { return Ok(Self::Done) };
        if now.since(since) > limit && configs().any(|config| running(config) == 0) {
            // No in-sync member came back, so recovery must wait until they are declared dead.
            limit = META_DEAD + RECOVERY_MAX + extra_time;
        }
        if now.since(since) > limit {
            let text =
                format!("no fault from {since} to {now}, but a slot has not recovered: {config:?}");
            return Err(Anomaly { kind: "slow-recovery", text });
        }
        Ok(Self::Due(since, limit))
    }
}
