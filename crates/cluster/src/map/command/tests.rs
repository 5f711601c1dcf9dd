//! Tests of each map command: its effect and every precondition that blocks it.

mod layouts;
mod moves;

use ringhold_types::id::{Generation, Incarnation, MapIdx, Member, NodeId};
use ringhold_types::limits::{NODES_DEAD_MAX, NODES_MAX};
use ringhold_types::node::Weight;
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};

use super::{Batch, Command};
use crate::codec::{Decode, Encode};
use crate::map::node::{Addresses, NodeName, NodeState, Registration};
use crate::map::slot_set::SlotSet;
use crate::map::{
    AckMode, BootstrapParams, ClusterId, FIRST_MEMBER, Map, NamespaceRecord, Settings,
};

const TERM: u64 = 7;

fn announced(nonce: u128) -> Registration {
    Registration::of(nonce, 1, "127.0.0.1:7381")
}

fn name(text: &str) -> NodeName {
    NodeName::new(text).expect("a valid name")
}

/// A map that applies each command at the next index, in a fixed term.
struct Log {
    map: Map,
}

impl Log {
    /// Creates a cluster of `nodes` nodes in which the first owns every slot.
    fn of(nodes: u128) -> Self {
        let params = BootstrapParams {
            cluster: ClusterId(9),
            hash_seed: 3,
            settings: Settings::DEFAULT,
            slots: SLOTS,
        };
        let mut log = Self { map: Map::bootstrap(params, name("n1"), announced(1)) };
        for nonce in 2..=nodes {
            log.register(&format!("n{nonce}"), 0, nonce);
        }
        log
    }

    #[expect(clippy::needless_pass_by_value, reason = "callers build the command inline")]
    fn apply(&mut self, command: Command) -> bool {
        let mut before = self.map.clone();
        let idx = MapIdx(before.idx.0 + 1);
        self.map.apply(
            idx,
            TERM,
            &[Command::from_bytes(&command.to_bytes()).expect("command round-trips")],
        );
        self.map.check_invariants();
        assert_eq!(Map::from_bytes(&self.map.to_bytes()).as_ref(), Ok(&self.map));
        let changed: SlotSet = self.map.changed_since(&before).collect();
        for slot in changed.iter() {
            assert_eq!(
                self.map.slot(slot).ver,
                idx,
                "a changed slot records the index of the change"
            );
        }
        before.idx = idx;
        before != self.map
    }

    fn register(&mut self, node: &str, after: u32, nonce: u128) -> bool {
        let announced = Box::new(announced(nonce));
        self.apply(Command::Register { name: name(node), after: Incarnation(after), announced })
    }

    fn batch(&self, slot: Slot) -> Batch {
        Batch { slots: SlotSet::from_iter([slot]), as_of: self.map.idx }
    }

    /// Syncs `slot` to `target` and adds that member to the in-sync set.
    fn add(&mut self, slot: Slot, target: Member) {
        let (batch, term) = (self.batch(slot), TERM);
        assert!(self.apply(Command::SetTransferTargets { batch, members: vec![target], term }));
        let by = self.map.slot(slot).primary.expect("slot has a primary");
        let transfer_id = self.map.slot(slot).transfer_id_of(target).expect("member is syncing");
        let batch = self.batch(slot);
        assert!(self.apply(Command::AddReplica { batch, by, target, transfer_id }));
    }
}

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

const SLOT: Slot = Slot::MIN;

#[test]
fn registration_is_idempotent_and_supersedes_the_old_process() {
    let mut log = Log::of(1);
    assert!(log.register("n2", 0, 20));
    assert!(!log.register("n2", 0, 20), "a repeated registration has no effect");
    assert!(!log.register("n2", 0, 21), "the process has not seen the previous incarnation");
    assert_eq!(log.map.node_by_name(&name("n2")).map(|(id, _)| id), Some(NodeId(2)));
    assert!(log.register("n2", 1, 22));
    let second = Member { node: NodeId(2), incarnation: Incarnation(2) };
    assert!(log.map.is_alive(second) && log.map.is_proven_dead(member(2)));
    assert!(!log.map.is_proven_dead(second));
    let bad = Box::new(Registration { peer: Addresses::default(), ..announced(30) });
    assert!(!log.apply(Command::Register {
        name: name("n3"),
        after: Incarnation(0),
        announced: bad
    }));
}

#[test]
fn declare_dead_applies_only_in_its_own_term() {
    let mut log = Log::of(2);
    let dead = member(2);
    assert!(!log.apply(Command::DeclareDead { member: dead, term: Some(TERM - 1) }));
    assert!(log.apply(Command::DeclareDead { member: dead, term: Some(TERM) }));
    assert!(!log.map.is_alive(dead) && !log.map.is_proven_dead(dead));
    assert!(!log.apply(Command::DeclareDead { member: dead, term: None }), "already dead");
    assert!(log.register("n2", 1, 22), "a new process takes the name");
    assert!(
        !log.apply(Command::DeclareDead { member: dead, term: None }),
        "the command names the old incarnation"
    );
}

/// A member that was partitioned before auto-reset was enabled keeps serving, so its slots must not
/// be reset elsewhere.
#[test]
fn timeout_kills_only_members_that_use_a_metadata_lease() {
    let mut log = Log::of(2);
    log.add(SLOT, member(2));
    let death = || Command::DeclareDead { member: member(2), term: Some(TERM) };
    let switch = |is_auto_reset| Command::SetCluster {
        settings: Settings { is_auto_reset, ..Settings::DEFAULT },
    };
    log.apply(switch(false));
    assert!(!log.apply(death()), "the failure was observed before the setting changed");
    log.apply(switch(true));
    let late = Command::Leased { by: member(2), as_of: log.map.idx };
    assert!(!log.apply(death()));
    log.apply(switch(false));
    log.apply(switch(true));
    assert!(!log.apply(late), "the confirmation predates the latest change of the setting");
    assert!(
        log.register("n3", 0, 3) && log.map.is_leased(member(3)),
        "a later member already has the setting"
    );
    assert!(log.apply(Command::Leased { by: member(2), as_of: log.map.idx }));
    assert!(log.apply(death()));
}

#[test]
fn old_dead_nodes_are_pruned_as_new_names_register() {
    let mut log = Log::of(1);
    let last = 100 + u32::try_from(NODES_MAX).expect("few");
    for node in 2..=last {
        assert!(log.register(&format!("n{node}"), 0, node.into()), "{node}");
        if node == 5 {
            log.add(SLOT, member(node));
        }
        assert!(log.apply(Command::DeclareDead { member: member(node), term: None }));
    }
    let known: Vec<u32> = log.map.nodes().map(|(id, _)| id.0).collect();
    assert_eq!(
        known.len(),
        2 + NODES_DEAD_MAX,
        "the first node, the newest dead nodes and the last node remain"
    );
    assert_eq!(
        (known[0], known[1], known.last()),
        (1, 5, Some(&last)),
        "node 5 is kept because it has a replica"
    );
}

#[test]
fn remove_replica_requires_the_live_primary_and_current_config() {
    let mut log = Log::of(3);
    log.add(SLOT, member(2));
    let remove = |log: &mut Log, by, victim, as_of| {
        let batch = Batch { slots: SlotSet::from_iter([SLOT]), as_of };
        log.apply(Command::RemoveReplica { batch, by, victim, is_planned: false })
    };
    let now = log.map.idx;
    assert!(
        !remove(&mut log, member(2), FIRST_MEMBER, now),
        "only the primary may remove a backup"
    );
    assert!(!remove(&mut log, FIRST_MEMBER, FIRST_MEMBER, now), "the primary cannot remove itself");
    assert!(!remove(&mut log, FIRST_MEMBER, member(3), now), "the member is not in sync");
    let old = MapIdx(log.map.slot(SLOT).ver.0 - 1);
    assert!(
        !remove(&mut log, FIRST_MEMBER, member(2), old),
        "the command predates the slot's last change"
    );
    assert!(remove(&mut log, FIRST_MEMBER, member(2), now));
    assert_eq!(log.map.slot(SLOT).isr[..], [FIRST_MEMBER]);
    log.add(SLOT, member(2));
    let now = log.map.idx;
    assert!(log.apply(Command::DeclareDead { member: FIRST_MEMBER, term: None }));
    assert!(
        !remove(&mut log, FIRST_MEMBER, member(2), now),
        "a dead primary cannot remove a backup"
    );
}

#[test]
fn only_an_in_sync_backup_can_take_over() {
    let mut log = Log::of(3);
    log.add(SLOT, member(2));
    let (epoch, batch) = (log.map.slot(SLOT).epoch, log.batch(SLOT));
    assert!(!log.apply(Command::TakeOver { batch: batch.clone(), by: member(3) }));
    assert!(!log.apply(Command::TakeOver { batch: batch.clone(), by: FIRST_MEMBER }));
    assert!(log.apply(Command::TakeOver { batch: batch.clone(), by: member(2) }));
    let config = log.map.slot(SLOT).clone();
    assert_eq!((config.primary, config.epoch), (Some(member(2)), epoch.next()));
    assert!(config.isr[..] == [member(2)] && !config.is_clean);
    assert!(
        !log.apply(Command::TakeOver { batch, by: member(2) }),
        "a repeated command is skipped"
    );
}

#[test]
fn add_replica_requires_the_current_transfer_id() {
    let mut log = Log::of(3);
    let (batch, term) = (log.batch(SLOT), TERM);
    let set_targets = |members| Command::SetTransferTargets { batch: batch.clone(), members, term };
    assert!(
        !log.apply(set_targets(vec![FIRST_MEMBER])),
        "an in-sync member cannot be a transfer target"
    );
    assert!(
        !log.apply(set_targets(vec![member(9)])),
        "an unknown member cannot be a transfer target"
    );
    assert!(!log.apply(set_targets(vec![member(2), member(2)])), "duplicate targets are rejected");
    assert!(!log.apply(Command::SetTransferTargets {
        batch: batch.clone(),
        members: vec![member(2)],
        term: 1
    }));
    assert!(log.apply(set_targets(vec![member(2)])));
    let transfer_id = log.map.idx;
    assert_eq!(log.map.slot(SLOT).transfer_id_of(member(2)), Some(transfer_id));
    let batch = log.batch(SLOT);
    assert!(log.apply(Command::SetTransferTargets {
        batch,
        members: vec![member(3), member(2)],
        term
    }));
    assert_eq!(
        log.map.slot(SLOT).transfer_id_of(member(2)),
        Some(transfer_id),
        "the target keeps its transfer id"
    );
    let add = |log: &mut Log, by, target, transfer_id| {
        let batch = log.batch(SLOT);
        log.apply(Command::AddReplica { batch, by, target, transfer_id })
    };
    assert!(
        !add(&mut log, member(3), member(2), transfer_id),
        "only the primary may add a replica"
    );
    assert!(!add(&mut log, FIRST_MEMBER, member(3), transfer_id), "wrong transfer id");
    assert!(add(&mut log, FIRST_MEMBER, member(2), transfer_id));
    assert_eq!(log.map.slot(SLOT).isr[..], [FIRST_MEMBER, member(2)]);
    assert_eq!(log.map.slot(SLOT).transfer_id_of(member(2)), None);
    let transfer_id =
        log.map.slot(SLOT).transfer_id_of(member(3)).expect("member is still syncing");
    assert!(log.apply(Command::DeclareDead { member: member(3), term: None }));
    assert!(!add(&mut log, FIRST_MEMBER, member(3), transfer_id), "a dead member cannot be added");
}

#[test]
fn hand_over_requires_an_in_sync_successor() {
    let mut log = Log::of(3);
    log.add(SLOT, member(2));
    let batch = log.batch(SLOT);
    assert!(!log.apply(Command::HandOver {
        batch: batch.clone(),
        by: FIRST_MEMBER,
        to: member(3)
    }));
    assert!(!log.apply(Command::HandOver {
        batch: batch.clone(),
        by: member(2),
        to: FIRST_MEMBER
    }));
    assert!(!log.apply(Command::HandOver {
        batch: batch.clone(),
        by: FIRST_MEMBER,
        to: FIRST_MEMBER
    }));
    assert!(log.apply(Command::HandOver { batch, by: FIRST_MEMBER, to: member(2) }));
    let config = log.map.slot(SLOT);
    assert!(config.is_clean && config.primary == Some(member(2)));
    assert_eq!(config.isr[..], [FIRST_MEMBER, member(2)], "the old primary stays in sync");
}

#[test]
fn reset_requires_every_replica_to_be_dead() {
    let mut log = Log::of(3);
    log.add(SLOT, member(2));
    let reset = |log: &mut Log, to, term| {
        let batch = log.batch(SLOT);
        log.apply(Command::Reset { batch, to, term })
    };
    assert!(log.apply(Command::DeclareDead { member: FIRST_MEMBER, term: None }));
    assert!(!reset(&mut log, member(3), TERM), "one replica is alive");
    assert!(log.register("n2", 1, 22), "the restart proves that the replica is lost");
    assert!(!reset(&mut log, member(3), TERM + 1), "observed in another term");
    assert!(!reset(&mut log, FIRST_MEMBER, TERM), "the new primary is dead");
    assert!(reset(&mut log, member(3), TERM));
    let config = log.map.slot(SLOT);
    assert_eq!((config.generation, config.primary), (Generation(2), Some(member(3))));
    assert!(
        config.isr[..] == [member(3)] && config.transfer_targets.is_empty() && !config.is_clean
    );
}

#[test]
fn resigning_primary_is_succeeded_by_a_live_backup() {
    let mut log = Log::of(3);
    log.add(SLOT, member(2));
    let batch = log.batch(SLOT);
    assert!(!log.apply(Command::Resign { batch: batch.clone(), by: member(3) }));
    assert!(log.apply(Command::Resign { batch, by: FIRST_MEMBER }));
    let config = log.map.slot(SLOT);
    assert!(config.primary == Some(member(2)) && config.is_clean && config.isr[..] == [member(2)]);
    let epoch = config.epoch;
    let batch = log.batch(SLOT);
    assert!(log.apply(Command::Resign { batch, by: member(2) }));
    let config = log.map.slot(SLOT);
    assert!(config.isr.is_empty() && config.primary == Some(member(2)) && config.epoch == epoch);
    let batch = log.batch(SLOT);
    assert!(
        log.apply(Command::Reset { batch, to: member(3), term: TERM }),
        "the slot has no replicas"
    );
}

#[test]
fn out_of_range_settings_are_ignored() {
    let mut log = Log::of(2);
    let settings = Settings { replicas: 3, ..Settings::DEFAULT };
    assert!(log.apply(Command::SetCluster { settings }));
    let settings = Settings { replicas: 9, ..settings };
    assert!(!log.apply(Command::SetCluster { settings }));
    let (state, weight) = (NodeState::Draining, Weight::MIN);
    let set = |node| Command::SetNode { node: NodeId(node), state, weight };
    assert!(log.apply(set(2)) && !log.apply(set(7)));
    assert!(!log.map.node(NodeId(2)).is_some_and(crate::map::node::NodeRecord::is_live_data_node));
}

#[test]
fn set_zone_checks_length_and_lasts_until_restart_in_an_old_log() {
    let mut log = Log::of(2);
    log.map.reset_version();
    let set = |node, zone: &str| Command::SetZone { node: NodeId(node), zone: zone.into() };
    assert!(log.apply(set(2, "b")) && !log.apply(set(2, "b")));
    let zone = |log: &Log| log.map.node(NodeId(2)).map(|node| node.announced.zone.to_string());
    assert!(!log.apply(set(7, "b")) && !log.apply(set(2, &"z".repeat(65))));
    assert_eq!(zone(&log).as_deref(), Some("b"));
    assert!(log.register("n2", 1, 9));
    assert_eq!(zone(&log).as_deref(), Some(""));
}

#[test]
fn unconfigured_databases_use_the_cluster_ack_mode() {
    let mut log = Log::of(1);
    let record = NamespaceRecord {
        name: "db3".into(),
        ack: AckMode::Strict,
        default_ttl_ms: None,
        quota: None,
        is_evictable: true,
    };
    assert!(log.apply(Command::PutNamespace { record }) && log.map.is_strict());
    let before = log.map.to_bytes();
    assert!(log.apply(Command::SetAck { ack: AckMode::Relaxed }) && !log.map.is_strict());
    let strict = log.map.acks().filter(|(_, ack)| *ack == AckMode::Strict);
    assert_eq!(strict.map(|(id, _)| id.0).collect::<Vec<_>>(), [3]);
    assert_eq!(log.map.acks().count(), 16);
    assert!(log.apply(Command::SetAck { ack: AckMode::Strict }));
    assert_eq!(log.map.to_bytes().len(), before.len(), "the default mode is not encoded");
    let explicit = [before, AckMode::Strict.to_bytes()].concat();
    assert!(Map::from_bytes(&explicit).is_err(), "non-canonical encodings are rejected");
    assert!(log.apply(Command::SetMemory { memory: 7 }));
    assert_eq!(Map::from_bytes(&log.map.to_bytes()).map(|map| map.memory), Ok(7));
}

#[test]
fn namespace_ids_are_never_reused() {
    let mut log = Log::of(1);
    let put = |text: &str| Command::PutNamespace {
        record: NamespaceRecord {
            name: text.into(),
            ack: AckMode::Strict,
            default_ttl_ms: None,
            quota: None,
            is_evictable: true,
        },
    };
    assert!(log.apply(put("a")) && !log.apply(put("")));
    let first = log.map.namespaces().map(|(id, _)| id).next().expect("one namespace exists");
    assert!(log.apply(Command::DropNamespace { namespace: first }));
    assert!(!log.apply(Command::DropNamespace { namespace: first }));
    assert!(log.apply(put("a")));
    assert_ne!(log.map.namespaces().map(|(id, _)| id).next(), Some(first));
    assert!(log.apply(put("db3")));
    assert!(log.map.namespaces().any(|(id, record)| id.0 == 3 && &*record.name == "db3"));
    assert!((0..47).all(|n| log.apply(put(&format!("n{n}")))));
    assert!(!log.apply(put("one too many")));
}

#[test]
fn takeover_of_many_slots_encodes_compactly() {
    let slots: SlotSet = Slot::all().filter(|slot| slot.number() % 3 != 0).collect();
    assert!(slots.len() > 10_000);
    let batch = Batch { slots, as_of: MapIdx(1) };
    assert!(Command::TakeOver { batch, by: FIRST_MEMBER }.to_bytes().len() < 2100);
}

#[test]
fn corrupted_bytes_round_trip_or_fail_to_decode() {
    let mut prng = Prng::new(5);
    let log = Log::of(3);
    let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(3) };
    let command =
        Command::SetTransferTargets { batch, members: vec![FIRST_MEMBER], term: 1 }.to_bytes();
    for round in 0..10_000 {
        let mut bytes = if round % 50 == 0 { log.map.to_bytes() } else { command.clone() };
        for _ in 0..=prng.below(3) {
            let at = usize::try_from(prng.below(bytes.len() as u64)).expect("index fits in usize");
            bytes[at] = prng.next_u64().to_le_bytes()[0];
        }
        if let Ok(command) = Command::from_bytes(&bytes) {
            assert_eq!(Command::from_bytes(&command.to_bytes()), Ok(command));
        }
        if let Ok(map) = Map::from_bytes(&bytes) {
            assert_eq!(Map::from_bytes(&map.to_bytes()), Ok(map));
        }
    }
}
