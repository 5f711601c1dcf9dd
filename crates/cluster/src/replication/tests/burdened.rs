//! Tests with backups that are slow, out of memory or invalid. One side runs the real code, and the
//! test plays the other.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::{Epoch, Generation, Incarnation, MapIdx, Member, Seq};
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};
use smallvec::smallvec;

use super::super::{
    Additions, Executed, FULL_MAX, Kept, Outbox, Phase, Proposal, Proposals, Refused, Replicas,
    Role, SlotStore, TRANSFER_STALL, Ticket,
};
use crate::map::command::{Batch, Command};
use crate::map::node::{Announcement, NodeName};
use crate::map::slot_set::SlotSet;
use crate::map::view::{Leases, View};
use crate::map::{ClusterId, FOUNDER, Founding, Map, Settings};
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{Body, Message, Operation, Position, Stamp};

const SHARDS: usize = 4096;

/// A store that discards all data and can simulate being out of memory.
struct Sink {
    has_room: bool,
}

impl SlotStore for Sink {
    fn apply(&mut self, _slot: Slot, _effect: &[u8]) -> Result<(), Refused> {
        if self.has_room { Ok(()) } else { Err(Refused::NoRoom) }
    }

    fn clear(&mut self, _slot: Slot) {}

    fn set_kept(&mut self, _slot: Slot, _kept: Kept) {}

    fn scan(
        &mut self,
        _slot: Slot,
        _cursor: Option<u64>,
        _emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        None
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
    let settings = Settings { replicas: 3, ..Settings::STANDARD };
    let founding = Founding { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    let alone = Map::founded(founding, name("a"), Announcement::of(1, 1, "a"));
    let mut map = alone.clone();
    let register = |text, number| Command::Register {
        name: name(text),
        after: Incarnation(0),
        announced: Box::new(Announcement::of(number, 0, text)),
    };
    map.apply(MapIdx(2), 1, &[register("b", 2), register("c", 3)]);
    let others: Vec<Member> = map.members().filter(|&member| member != FOUNDER).collect();
    let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(2) };
    map.apply(MapIdx(3), 1, &[Command::SetFilling { batch, members: others.clone(), term: 1 }]);
    (alone, map, [others[0], others[1]])
}

fn view_of(map: &Map, me: Member) -> Arc<View> {
    let leases = Leases::default().among(map);
    leases.hold_meta(at(1_000_000));
    map.members().for_each(|member| leases.hold(member, at(1_000_000)));
    Arc::new(View { map: Arc::new(map.clone()), me, leases: Arc::new(leases) })
}

/// Returns the reply that a backup with enough memory would send.
fn answer_to(message: &Message) -> Option<Message> {
    let (sid, seq) = if let Body::TransferDone { sid, base, tail, .. } = &message.body {
        (*sid, base.seq.0 + tail.len() as u64)
    } else if let Body::Replicate { sid, prev, operations, .. } = &message.body {
        (*sid, prev.seq.0 + operations.len() as u64)
    } else {
        return None;
    };
    let body = Body::Ack { epoch: Epoch(1), sid, seq: Seq(seq) };
    Some(Message { slot: message.slot, body })
}

#[test]
fn a_slot_goes_on_without_the_one_backup_that_is_slow() {
    let (alone, mut map, [prompt, slow]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let store = &mut Sink { has_room: true };
    let mut replicas = Replicas::alone(view_of(&alone, FOUNDER), 0, SHARDS);
    let mut out = Outbox::default();
    replicas.set_view(at(0), view_of(&map, FOUNDER), store, &mut out);
    let mut answers: BTreeMap<(u64, u64), (Member, Message)> = BTreeMap::new();
    let mut removed = BTreeMap::new();
    for ms in (0..6000).step_by(10) {
        let (now, is_whole) = (at(ms), map.slot(slot).isr.len() == 3);
        if is_whole {
            let effect = EffectBytes::from(vec![1]);
            let executed = Executed { effect, touched: 1, stamp: Stamp::default() };
            let seq = replicas.append(slot, executed, &mut out);
            replicas.wait(slot, seq, (Ticket(ms), true), &mut out);
        }
        replicas.tick(now, store, &mut out);
        replicas.transfer(now, &mut (1 << 20), store, &mut out);
        replicas.flush(now, &mut out);
        let mut proposals = Proposals::new();
        replicas.propose(now, Additions::Proposed, &mut proposals);
        for (proposal, slots) in proposals {
            if let Proposal::Remove { victim } = proposal {
                removed.entry(victim).or_insert(ms);
            } else if let Proposal::Add { who, transfer_id: stint } = proposal {
                let idx = MapIdx(map.idx.0 + 1);
                let batch = Batch { slots, as_of: map.idx };
                map.apply(
                    idx,
                    1,
                    &[Command::AddReplica { batch, by: FOUNDER, who, transfer_id: stint }],
                );
                replicas.set_view(now, view_of(&map, FOUNDER), store, &mut out);
            }
        }
        for (to, message) in std::mem::take(&mut out.messages) {
            let takes = if to == slow && ms > 1000 { 300 } else { 10 };
            if let Some(answer) = answer_to(&message) {
                answers.insert((ms + takes, answers.len() as u64 + ms * 1000), (to, answer));
            }
        }
        while let Some(first) = answers.first_entry().filter(|first| first.key().0 <= ms + 10) {
            let answer = first.remove();
            replicas.receive(at(ms + 10), (answer.0, &answer.1), store, &mut out);
        }
    }
    assert_eq!(map.slot(slot).isr.len(), 3, "both backups were synced");
    assert!(!removed.contains_key(&prompt));
    let after = removed.get(&slow).expect("the slow backup was removed") - 1000;
    assert!((1000..1600).contains(&after), "expected removal after about a second, got {after} ms");
}

#[test]
fn who_had_no_room_for_a_slot_is_given_it_anew_later() {
    let (alone, map, [member, _]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let store = &mut Sink { has_room: true };
    let mut replicas = Replicas::alone(view_of(&alone, FOUNDER), 0, SHARDS);
    let mut out = Outbox::default();
    replicas.set_view(at(0), view_of(&map, FOUNDER), store, &mut out);
    let mut begun = Vec::new();
    for ms in (0..4000).step_by(10) {
        // No data is sent, so the transfer stays queued.
        replicas.tick(at(ms), store, &mut out);
        for (to, Message { slot: of, body }) in std::mem::take(&mut out.messages) {
            if let Body::TransferStart { sid, .. } = body
                && (to, of) == (member, slot)
            {
                begun.push((ms, sid));
            }
        }
        if ms == 700 {
            let body = Body::GaveUp { sid: begun[0].1 };
            replicas.receive(at(ms), (member, &Message { slot, body }), store, &mut out);
        }
    }
    let times: Vec<u64> = begun.iter().map(|(ms, _)| *ms).collect();
    let stall = u64::try_from(TRANSFER_STALL.as_millis()).expect("short");
    assert!(
        matches!(times[..], [0, next] if (700 + stall..800 + stall).contains(&next)),
        "{times:?}"
    );
    replicas.check_invariants();
}

#[test]
fn a_backup_without_room_waits_for_it_and_then_gives_up() {
    let (_, map, [me, _]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let store = &mut Sink { has_room: true };
    let mut replicas = Replicas::new(view_of(&Map::unknown(), me), 0, SHARDS);
    let mut out = Outbox::default();
    replicas.set_view(at(0), view_of(&map, me), store, &mut out);
    let stint = map.slot(slot).transfer_id_of(me).expect("the member is a transfer target");
    let (epoch, sid, ver) = (Epoch(1), 1, MapIdx(3));
    let base = Position::default();
    let replicate = |from: u64| Body::Replicate {
        epoch,
        sid,
        prev: Position { epoch: if from == 0 { Epoch(0) } else { epoch }, seq: Seq(from) },
        operations: smallvec![Operation { epoch, effect: EffectBytes::from(vec![1]) }],
        commit: Seq(0),
        stamp: Stamp::default(),
    };
    let mut tell = |ms: u64, has_room: bool, body: Body| {
        store.has_room = has_room;
        replicas.receive(at(ms), (FOUNDER, &Message { slot, body }), store, &mut out);
        let answer = std::mem::take(&mut out.messages).pop();
        answer.map(|(_, message)| message.body)
    };
    let start =
        Body::TransferStart { epoch, generation: Generation(1), sid, ver, transfer_id: stint };
    assert_eq!(tell(0, true, start), None);
    let done =
        Body::TransferDone { sid, number: 1, base, tail: smallvec![], stamp: Stamp::default() };
    let ack = |seq| Some(Body::Ack { epoch, sid, seq: Seq(seq) });
    assert_eq!(tell(1, true, done), ack(0));
    assert_eq!(tell(2, false, replicate(0)), ack(0), "the operation was not applied");
    assert_eq!(tell(3, false, replicate(1)), None, "no gap is reported while memory is short");
    assert_eq!(tell(60, true, replicate(0)), ack(1), "memory became available in time");
    assert_eq!(tell(100, false, replicate(1)), ack(1));
    let over = 100 + u64::try_from(FULL_MAX.as_millis()).expect("short");
    assert_eq!(tell(over - 1, false, replicate(1)), ack(1));
    assert_eq!(tell(over, false, replicate(1)), Some(Body::GaveUp { sid }));
    replicas.check_invariants();
}

#[test]
fn a_void_copy_serves_its_slot_anew_though_it_learns_of_resignation_and_reset_at_once() {
    let (_, mut map, [me, _]) = maps();
    let slot = Slot::new(0).expect("slot 0 exists");
    let stint = map.slot(slot).transfer_id_of(me).expect("the member is a transfer target");
    let (store, out) = (&mut Sink { has_room: true }, &mut Outbox::default());
    let mut replicas = Replicas::new(view_of(&Map::unknown(), me), 0, SHARDS);
    replicas.set_view(at(0), view_of(&map, me), store, out);
    let (epoch, generation) = (Epoch(1), Generation(1));
    let body = Body::TransferStart { epoch, generation, sid: 1, ver: map.idx, transfer_id: stint };
    replicas.receive(at(0), (FOUNDER, &Message { slot, body }), store, out);
    let mut decide = |command: &dyn Fn(Batch) -> Command| {
        let batch = Batch { slots: SlotSet::from_iter([slot]), as_of: map.idx };
        map.apply(MapIdx(map.idx.0 + 1), 1, &[command(batch)]);
        view_of(&map, me)
    };
    let added =
        decide(&|batch| Command::AddReplica { batch, by: FOUNDER, who: me, transfer_id: stint });
    replicas.set_view(at(1), added, store, out);
    assert!(
        replicas.replica(slot).is_void,
        "the map lists it as in sync, but its transfer never finished"
    );

    decide(&|batch| Command::Resign { batch, by: me });
    decide(&|batch| Command::Resign { batch, by: FOUNDER });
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
