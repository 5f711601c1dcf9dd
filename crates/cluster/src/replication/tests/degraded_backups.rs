//! Tests with backups that are slow, out of memory or invalid. One side runs the real code, and the
//! test plays the other.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::{Epoch, Generation, Incarnation, MapIdx, Member, Seq};
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};
use smallvec::SmallVec;

use super::super::{
    Additions, ApplyError, Digest, Executed, OUT_OF_MEMORY_TIMEOUT, Outbox, Phase, Proposal,
    Proposals, Replicas, Role, SlotStore, StoreRole, TRANSFER_RETRY_DELAY, Ticket,
};
use crate::map::command::{Batch, Command};
use crate::map::node::{NodeName, Registration};
use crate::map::slot_set::SlotSet;
use crate::map::view::{Leases, View};
use crate::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use crate::replication::WaitingReply;
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{Body, Message, Operation, Position, ScanRange, Stamp};

const SHARDS: usize = 4096;

/// A store that discards all data and can simulate being out of memory.
struct Sink {
    has_memory: bool,
}

impl SlotStore for Sink {
    fn apply(&mut self, _slot: Slot, _effect: &[u8]) -> Result<(), ApplyError> {
        if self.has_memory { Ok(()) } else { Err(ApplyError::OutOfMemory) }
    }

    fn clear(&mut self, _slot: Slot) {}

    fn set_role(&mut self, _slot: Slot, _role: StoreRole) {}

    fn remove_range(&mut self, _slot: Slot, _range: ScanRange) {
        unreachable!("no removed backup returns")
    }

    fn digest(&self, _slot: Slot, _range: ScanRange, _len_max: usize) -> Digest {
        unreachable!("no removed backup returns")
    }

    /// Takes two steps of one byte.
    fn scan(
        &mut self,
        _slot: Slot,
        range: ScanRange,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        emit(vec![0].into());
        (range.start == 0).then_some(1)
    }

    fn stamp(&self, _slot: Slot) -> Stamp {
        Stamp::default()
    }

    fn observe(&mut self, _slot: Slot, _stamp: Stamp) {}
}

fn at(ms: u64) -> Instant {
    Instant(0).after(Duration::from_millis(ms))
}

/// Returns a single-node map, the same map with two more nodes as transfer targets, and those two
/// members.
fn maps() -> (Map, Map, [Member; 2]) {
    let name = |text| NodeName::new(text).expect("the name is valid");
    let settings = Settings { replicas: 3, ..Settings::DEFAULT };
    let bootstrap = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    let standalone = Map::bootstrap(bootstrap, name("a"), Registration::of(1, 1, "a"));
    let mut map = standalone.clone();
    let register = |text, number| Command::Register {
        name: name(text),
        after: Incarnation(0),
        announced: Box::new(Registration::of(number, 0, text)),
    };
    map.apply(MapIdx(2), 1, &[register("b", 2), register("c", 3)]);
    let others: Vec<Member> = map.members().filter(|&member| member != FIRST_MEMBER).collect();
    let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(2) };
    map.apply(
        MapIdx(3),
        1,
        &[Command::SetTransferTargets { batch, members: others.clone(), term: 1 }],
    );
    (standalone, map, [others[0], others[1]])
}

fn view_of(map: &Map, me: Member) -> Arc<View> {
    let leases = Leases::default().for_map(map);
    leases.hold_meta(at(1_000_000));
    map.members().for_each(|member| leases.hold(member, at(1_000_000)));
    Arc::new(View { map: Arc::new(map.clone()), me, leases: Arc::new(leases) })
}

/// Returns the reply that a backup with enough memory would send.
fn reply_to(message: &Message) -> Option<Message> {
    let (sid, seq) = if let Body::TransferDone { sid, base, tail, .. } = &message.body {
        (*sid, base.seq.0 + tail.len() as u64)
    } else if let Body::Replicate { sid, prev, operations, .. } = &message.body {
        (*sid, prev.seq.0 + operations.len() as u64)
    } else {
        return None;
    };
    let body = Body::Ack { epoch: Epoch(1), sid, seq: Seq(seq) };
    Some(Message::new(message.slot, body))
}

#[test]
fn only_the_slow_backup_is_removed() {
    let (standalone, mut map, [prompt, slow]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let store = &mut Sink { has_memory: true };
    let mut replicas = Replicas::standalone(view_of(&standalone, FIRST_MEMBER), 0, SHARDS);
    let mut out = Outbox::default();
    replicas.set_view(at(0), view_of(&map, FIRST_MEMBER), store, &mut out);
    let mut replies: BTreeMap<(u64, u64), (Member, Message)> = BTreeMap::new();
    let mut removed = BTreeMap::new();
    for ms in (0..6000).step_by(10) {
        let (now, is_fully_replicated) = (at(ms), map.slot(slot).isr.len() == 3);
        if is_fully_replicated {
            let effect = EffectBytes::from(vec![1]);
            let executed = Executed { effect, touched: 1, stamp: Stamp::default() };
            let seq = replicas.append(slot, executed, &mut out);
            replicas.wait(
                slot,
                WaitingReply { commit_point: seq, ticket: Ticket(ms), is_write: true },
                &mut out,
            );
        }
        replicas.tick(now, store, &mut out);
        replicas.transfer(now, &mut (1 << 20), store, &mut out);
        replicas.flush(now, &mut out);
        let mut proposals = Proposals::new();
        replicas.propose(now, Additions::Proposed, &mut proposals);
        for (proposal, slots) in proposals {
            if let Proposal::Remove { victim } = proposal {
                removed.entry(victim).or_insert(ms);
            } else if let Proposal::Add { target, transfer_id } = proposal {
                let idx = MapIdx(map.idx.0 + 1);
                let batch = Batch { slots, as_of: map.idx };
                map.apply(
                    idx,
                    1,
                    &[Command::AddReplica { batch, by: FIRST_MEMBER, target, transfer_id }],
                );
                replicas.set_view(now, view_of(&map, FIRST_MEMBER), store, &mut out);
            }
        }
        for (to, message) in std::mem::take(&mut out.messages) {
            let takes = if to == slow && ms > 1000 { 300 } else { 10 };
            if let Some(reply) = reply_to(&message) {
                replies.insert((ms + takes, replies.len() as u64 + ms * 1000), (to, reply));
            }
        }
        while let Some(first) = replies.first_entry().filter(|first| first.key().0 <= ms + 10) {
            let reply = first.remove();
            replicas.receive(at(ms + 10), reply.0, &reply.1, store, &mut out);
        }
    }
    assert_eq!(map.slot(slot).isr.len(), 3, "both backups were synced");
    assert!(!removed.contains_key(&prompt));
    let after = removed.get(&slow).expect("the slow backup was removed") - 1000;
    assert!((1000..1600).contains(&after), "expected removal after about a second, got {after} ms");
}

#[test]
fn transfer_restarts_after_the_target_runs_out_of_memory() {
    let (standalone, map, [_, member]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let store = &mut Sink { has_memory: true };
    let mut replicas = Replicas::standalone(view_of(&standalone, FIRST_MEMBER), 0, SHARDS);
    let mut out = Outbox::default();
    replicas.set_view(at(0), view_of(&map, FIRST_MEMBER), store, &mut out);
    let mut begun = Vec::new();
    for ms in (0..3000).step_by(10) {
        replicas.tick(at(ms), store, &mut out);
        // The target gives up after the first step of the scan.
        if begun.is_empty() || ms > 700 {
            replicas.transfer(at(ms), &mut 1, store, &mut out);
        }
        for (to, Message { slot: of, body, .. }) in std::mem::take(&mut out.messages) {
            if let Body::TransferStart { sid, .. } = body
                && (to, of) == (member, slot)
            {
                begun.push((ms, sid));
            }
        }
        if ms == 700 {
            let body = Body::GaveUp { sid: begun[0].1 };
            replicas.receive(at(ms), member, &Message::new(slot, body), store, &mut out);
        }
    }
    let times: Vec<u64> = begun.iter().map(|(ms, _)| *ms).collect();
    let stall = u64::try_from(TRANSFER_RETRY_DELAY.as_millis()).expect("short");
    assert!(
        matches!(times[..], [0, next] if (700 + stall..800 + stall).contains(&next)),
        "{times:?}"
    );
    replicas.check_invariants();
}

#[test]
fn backup_without_memory_waits_and_then_gives_up() {
    let (_, map, [me, _]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let store = &mut Sink { has_memory: true };
    let mut replicas = Replicas::new(view_of(&Map::unknown(), me), 0, SHARDS);
    let mut out = Outbox::default();
    replicas.set_view(at(0), view_of(&map, me), store, &mut out);
    let transfer_id = map.slot(slot).transfer_id_of(me).expect("the member is a transfer target");
    let (epoch, sid, ver) = (Epoch(1), 1, MapIdx(3));
    let base = Position::default();
    let replicate = |from: u64| Body::Replicate {
        epoch,
        sid,
        prev: Position { epoch: if from == 0 { Epoch(0) } else { epoch }, seq: Seq(from) },
        operations: SmallVec::from([Operation { epoch, effect: EffectBytes::from(vec![1]) }]),
        commit: Seq(0),
        stamp: Stamp::default(),
    };
    let mut send = |ms: u64, has_memory: bool, body: Body| {
        store.has_memory = has_memory;
        replicas.receive(at(ms), FIRST_MEMBER, &Message::new(slot, body), store, &mut out);
        let reply = std::mem::take(&mut out.messages).pop();
        reply.map(|(_, message)| message.body)
    };
    let start = Body::TransferStart { epoch, generation: Generation(1), sid, ver, transfer_id };
    assert_eq!(send(0, true, start), None);
    let done =
        Body::TransferDone { sid, number: 1, base, tail: SmallVec::new(), stamp: Stamp::default() };
    let ack = |seq| Some(Body::Ack { epoch, sid, seq: Seq(seq) });
    assert_eq!(send(1, true, done), ack(0));
    assert_eq!(send(2, false, replicate(0)), ack(0), "the operation was not applied");
    assert_eq!(send(3, false, replicate(1)), None, "no gap is reported while memory is short");
    assert_eq!(send(60, true, replicate(0)), ack(1), "memory became available in time");
    assert_eq!(send(100, false, replicate(1)), ack(1));
    let over = 100 + u64::try_from(OUT_OF_MEMORY_TIMEOUT.as_millis()).expect("short");
    assert_eq!(send(over - 1, false, replicate(1)), ack(1));
    assert_eq!(send(over, false, replicate(1)), Some(Body::GaveUp { sid }));
    replicas.check_invariants();
}

#[test]
fn invalid_replica_serves_after_resign_and_reset_in_one_map() {
    let (_, mut map, [me, _]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let transfer_id = map.slot(slot).transfer_id_of(me).expect("the member is a transfer target");
    let (store, out) = (&mut Sink { has_memory: true }, &mut Outbox::default());
    let mut replicas = Replicas::new(view_of(&Map::unknown(), me), 0, SHARDS);
    replicas.set_view(at(0), view_of(&map, me), store, out);
    let (epoch, generation) = (Epoch(1), Generation(1));
    let body = Body::TransferStart { epoch, generation, sid: 1, ver: map.idx, transfer_id };
    replicas.receive(at(0), FIRST_MEMBER, &Message::new(slot, body), store, out);
    let mut decide = |command: &dyn Fn(Batch) -> Command| {
        let batch = Batch { slots: SlotSet::from_iter([slot]), as_of: map.idx };
        map.apply(MapIdx(map.idx.0 + 1), 1, &[command(batch)]);
        view_of(&map, me)
    };
    let added =
        decide(&|batch| Command::AddReplica { batch, by: FIRST_MEMBER, target: me, transfer_id });
    replicas.set_view(at(1), added, store, out);
    assert!(
        replicas.replica(slot).is_invalid,
        "the map lists it as in sync, but its transfer never finished"
    );

    decide(&|batch| Command::Resign { batch, by: me });
    decide(&|batch| Command::Resign { batch, by: FIRST_MEMBER });
    replicas.set_view(
        at(2),
        decide(&|batch| Command::Reset { batch, to: me, term: 1 }),
        store,
        out,
    );
    replicas.tick(at(1000), store, out);
    assert_eq!(replicas.role(slot), Role::Primary(Phase::Serving));
    replicas.check_invariants();
}
