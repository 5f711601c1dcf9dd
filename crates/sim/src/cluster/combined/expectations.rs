//! Decides what a user may expect at each moment, and checks the nodes against that.
//!
//! - **Room.** A node has room while its slots' share of all data, spread evenly over the slots, is
//!   at most two thirds of its memory and of the quota. While all have, nothing is evicted or
//!   refused. A home counts in full while it cannot spread: all keys are pinned, a second failure
//!   has left a slot without a replica, or two nodes are down, which can end the quorum.
//! - **Promptness.** [`SETTLE_TIME`] after a fault has ended, or after one node has gone silent,
//!   the other nodes reply without an error and within the [ledger](super::ledger)'s bound.
//! - **Durability.** An entry stays unless one of its two slots has lost every replica, or it may
//!   be evicted and room was short.

use std::collections::BTreeMap;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::colocation::Rule;
use ringhold_store::entry::Lookup;
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Duration, UnixTime};

use super::applications::JOB_LEN;
use super::ledger::{Ledger, Stage};
use super::{DATABASE, Plan};
use crate::check::Anomaly;
use crate::cluster::node::{HASH_SEED, Node};
use crate::cluster::{faults, newest_map, nodes};
use crate::host::HostKind;
use crate::machine::HostId;
use crate::swarm::Mode;
use crate::time::Moment;
use crate::world::World;

/// The time that a cluster gets to react to a change: an election and a failover.
const SETTLE_TIME: Duration = Duration::from_secs(4);
/// Bytes of a node's memory for the tables of all databases, and for the entries of other clients.
const OTHER_LEN: u64 = 4 << 20;
/// Bytes of a quota for the tables of the database, and for its entries apart from jobs.
const OTHER_QUOTA_LEN: u64 = 1 << 20;
/// Bytes of a job apart from its value: its key, its header and its element of the queue.
const JOB_OVERHEAD_LEN: u64 = 128;

/// Whether no fault is active, and the live member on each host that runs one.
type Situation = (bool, BTreeMap<HostId, Member>);

#[derive(Debug, Default)]
pub(super) struct Expectations {
    situation: Situation,
    changed_at: Moment,
    tight_until: Moment,
    evicted_counts: BTreeMap<Member, u64>,
    job_count_max: u64,
    map_idx: MapIdx,
    /// The most bytes of jobs for which every node has room under that map.
    room_len: u64,
}

impl Expectations {
    pub(super) fn sample(
        &mut self,
        world: &mut World,
        is_calm: bool,
        plan: &Plan,
        ledger: &mut Ledger,
    ) -> Result<(), Anomaly> {
        let Some(map) = newest_map(world).filter(|_| ledger.stage > Stage::Waiting).cloned() else {
            return Ok(());
        };
        if self.map_idx < map.idx {
            self.follow(&map, plan, ledger);
        }
        let jobs_len = ledger.job_count * (JOB_LEN + JOB_OVERHEAD_LEN);
        if jobs_len > self.room_len
            || jobs_len > home_room_len(plan) && is_home_stuck(world, &map, plan)
        {
            world.cover("application.tight");
            faults::allow_eviction(world);
            // Only the sessions have a TTL.
            ledger.evictable_prefix = match plan.database.is_evictable {
                true => Some(""),
                false => plan.follows_policy.then_some("session:"),
            };
            self.tight_until = world.now().after(SETTLE_TIME);
        }
        ledger.is_tight = world.now() < self.tight_until;
        self.check_evictions(world, ledger);
        self.check_withheld(world, plan, ledger);
        self.expect_replies(world, is_calm, &map, plan, ledger);
        for (host, since, error) in std::mem::take(&mut ledger.errors) {
            ledger.check_error(host, since, &error);
        }
        let mut losses = std::mem::take(&mut ledger.losses).into_iter();
        let loss = losses.find(|it| !ledger.may_have_lost(&it.0));
        let loss = loss.map(|(_, text)| Anomaly { kind: "entry-lost", text });
        ledger.anomaly.take().or(loss).map_or(Ok(()), Err)
    }

    fn follow(&mut self, map: &Map, plan: &Plan, ledger: &mut Ledger) {
        self.map_idx = map.idx;
        self.room_len = map.members().map(|it| room_len(it, map, plan)).min().unwrap_or(u64::MAX);
        if map.configs().any(|it| it.0.generation.resets() > 0) {
            ledger
                .lost_slots
                .extend(map.slots().filter(|&it| map.slot(it).generation.resets() > 0));
        }
    }

    fn check_evictions(&mut self, world: &World, ledger: &mut Ledger) {
        for (me, node) in nodes(world).filter_map(|it| Some((it.controller().me()?, it))) {
            let count = node.shards().read_each().map(|it| it.removed().evicted).sum();
            if self.evicted_counts.insert(me, count).unwrap_or(0) < count && !ledger.is_tight {
                let (jobs, room) = (ledger.job_count, self.room_len / (JOB_LEN + JOB_OVERHEAD_LEN));
                ledger.report(
                    "evicted",
                    &format!("{me} evicts at {jobs} jobs, with room for {room}"),
                );
            }
        }
    }

    /// Checks that no transfer waits for room while the jobs would fit any one node.
    fn check_withheld(&mut self, world: &World, plan: &Plan, ledger: &mut Ledger) {
        self.job_count_max = self.job_count_max.max(ledger.job_count);
        let len = self.job_count_max * (JOB_LEN + JOB_OVERHEAD_LEN) + OTHER_LEN;
        let fits = plan.database.is_evictable || plan.memory.iter().all(|it| len <= it * 5 / 6);
        if let Some(full) =
            nodes(world).find_map(|it| it.controller().full_members().first()).filter(|_| fits)
        {
            ledger.report(
                "withheld",
                &format!("{full} counts as full at {} jobs", self.job_count_max),
            );
        }
    }

    fn expect_replies(
        &mut self,
        world: &World,
        is_calm: bool,
        map: &Map,
        plan: &Plan,
        ledger: &mut Ledger,
    ) {
        let situation = (is_calm, running_members(world, map));
        let has_one_fault = plan.mode == Mode::OneAtATime
            && world.of_kind(HostKind::Node).filter(|id| is_silent(world, *id)).count() == 1;
        // A slot without a running replica waits for one to return.
        let has_all_slots = has_all_slots(map, &self.situation.1);
        if situation != self.situation || !(is_calm || has_one_fault) || !has_all_slots {
            (self.situation, self.changed_at) = (situation, world.now());
        }
        let from = self.changed_at.after(SETTLE_TIME);
        ledger.prompt_from = self.situation.1.keys().map(|id| (*id, from)).collect();
    }
}

/// Returns the most bytes of jobs for which `member` has room.
fn room_len(member: Member, map: &Map, plan: &Plan) -> u64 {
    let (mut primary_count, mut replica_count) = (0, 0);
    for (config, count) in map.configs() {
        if config.isr.contains(&member) || config.transfer_id_of(member).is_some() {
            replica_count += u64::from(count);
            primary_count += if config.primary == Some(member) { u64::from(count) } else { 0 };
        }
    }
    let total = |limit: u64, other_len, count: u64| {
        (limit * 2 / 3 - other_len) * u64::from(plan.slots) / count.max(1)
    };
    let memory = map.node(member.node).expect("a member has a record").announced.memory;
    let quota = plan.database.quota.map(|it| total(it, OTHER_QUOTA_LEN, primary_count));
    total(memory, OTHER_LEN, replica_count).min(quota.unwrap_or(u64::MAX))
}

/// Returns the most bytes of jobs for which any one node has room.
fn home_room_len(plan: &Plan) -> u64 {
    let in_memory = plan.memory.iter().map(|memory| memory * 2 / 3 - OTHER_LEN);
    let in_quota = plan.database.quota.map(|quota| quota * 2 / 3 - OTHER_QUOTA_LEN);
    in_memory.chain(in_quota).min().unwrap_or(u64::MAX)
}

/// Returns whether keys are in the home, and cannot leave when it fills.
fn is_home_stuck(world: &World, map: &Map, plan: &Plan) -> bool {
    let Some(record) = map.colocation(DATABASE).filter(|record| record.has_rules()) else {
        return false;
    };
    let running = running_members(world, map);
    let down_count = world.of_kind(HostKind::Node).count() - running.len();
    !plan.is_learning() && record.slot_count(&Rule::everything()) > 0
        || down_count > 1
        || !has_all_slots(map, &running)
}

/// Returns whether every slot in use has a replica among the `running` members.
fn has_all_slots(map: &Map, running: &BTreeMap<HostId, Member>) -> bool {
    let is_running = |member: &Member| running.values().any(|it| it == member);
    let mut used = map.configs().filter(|it| it.0.generation.0 > 0);
    used.all(|it| it.0.isr.iter().any(is_running))
}

fn is_silent(world: &World, id: HostId) -> bool {
    world.host(id).is_paused() || !world.host(id).has_process()
}

/// Returns the live member on each host that runs one.
fn running_members(world: &World, map: &Map) -> BTreeMap<HostId, Member> {
    let hosts = world.of_kind(HostKind::Node).filter(|id| !is_silent(world, *id));
    let member_on = |id| {
        let me = world.host(id).machine::<Node>()?.controller().me();
        Some((id, me.filter(|member| map.is_alive(*member))?))
    };
    hosts.filter_map(member_on).collect()
}

/// Checks that every job and session is on a replica of its slot.
pub(super) fn check_entries(world: &World, ledger: &Ledger) -> Result<(), Anomaly> {
    let is_on = |node: &Node, key: &[u8]| {
        let slot = node.slot_of(DATABASE, key);
        let at = KeyHash { slot, hash: HashSeed::new(HASH_SEED).hash(key) };
        let shard = node.shards().read(node.shards().shard_of(slot));
        node.controller()
            .me()
            .is_some_and(|it| node.controller().map().slot(slot).isr.contains(&it))
            && matches!(shard.store().peek(DATABASE, key, at, UnixTime(0)), Lookup::Hit(_))
    };
    let mut due = ledger.jobs.iter().chain(&ledger.sessions).filter(|it| !ledger.may_have_lost(it));
    match due.find(|key| !nodes(world).any(|it| is_on(it, key.as_bytes()))) {
        Some(key) => Err(Anomaly { kind: "entry-lost", text: format!("{key} is gone at the end") }),
        None => Ok(()),
    }
}
