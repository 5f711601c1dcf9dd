//! Tests for the order and timing in which queued replies are released.

use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::node::{Announcement, NodeName};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::Leases;
use ringhold_cluster::map::{ClusterId, FOUNDER, Founding, Map, Settings};
use ringhold_types::id::{Incarnation, NodeId};
use ringhold_types::slot::SLOTS;
use std::sync::Arc;

use super::*;
use crate::buffer_budget::{BufferBudget, FREE_LEN_MAX};
use crate::forward_frame::{place_of, ticket_of};
use crate::routing::merge::Merge;
use crate::routing::split::Kind;
use crate::session::Session;

/// Formats each fault as just an error code.
struct Plain;

impl Words for Plain {
    fn protocol(&self) -> Protocol {
        Protocol::Two
    }

    fn fault(&self, fault: Fault, _is_head: bool, out: &mut Output) {
        let word: &[u8] = if fault == Fault::InDoubt { b"-INDOUBT ;" } else { b"-TRYAGAIN ;" };
        out.bytes.extend_from_slice(word);
    }
}

fn view() -> View {
    let settings = Settings { replicas: 1, ..Settings::STANDARD };
    let founding = Founding { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    let name = NodeName::new("a").expect("valid name");
    let map = Map::founded(founding, name, Announcement::of(1, 1, "a:1"));
    View { map: Arc::new(map), me: FOUNDER, leases: Arc::new(Leases::default()) }
}

/// A reply queue with a manually advanced clock.
struct World {
    backlog: ReplyQueue,
    view: View,
    now: Instant,
    sent: usize,
}

impl World {
    fn new() -> Self {
        Self { backlog: ReplyQueue::default(), view: view(), now: Instant(1), sent: 0 }
    }

    fn push(&mut self, first: u32, waits: Waits, text: &str) {
        let waiting = Waiting { first, waits, is_silent: false, is_head: false };
        self.backlog.push(waiting, text.as_bytes(), &[], 0, self.now);
    }

    fn look(&mut self) {
        let sent = &mut self.sent;
        self.backlog.look(self.now, &self.view, |to, _| {
            assert_eq!(to, FOUNDER);
            *sent += 1;
        });
    }

    #[track_caller]
    fn leaves(&mut self, expected: &str) {
        let mut out = Output::default();
        self.backlog.leave(&Plain, &mut out);
        assert_eq!(String::from_utf8_lossy(&out.bytes), expected);
    }
}

fn commits(left: u32, is_write: bool) -> Waits {
    Waits::Commits { left, is_write, again: None }
}

fn asked(is_write: bool) -> Box<Scatter> {
    let part = Part::new(vec![0; 32], Route::Slot(Slot::MIN), is_write);
    Box::new(Scatter::new(vec![part], Merge::One))
}

#[test]
fn replies_leave_in_the_order_of_their_requests() {
    let mut world = World::new();
    world.push(7, commits(2, true), "first;");
    world.backlog.push_ready(b"second;", &[], 0, world.now);
    world.push(9, commits(1, true), "third;");
    assert_eq!(world.backlog.release(9, Release::Done), Progress::All);
    assert_eq!(
        world.backlog.release(7, Release::Done),
        Progress::Nothing,
        "one commit is still pending"
    );
    world.leaves("");
    assert_eq!(world.backlog.release(8, Release::Done), Progress::All);
    world.leaves("first;second;third;");
    assert!(world.backlog.is_empty() && world.backlog.held_len() == 0);
    assert_eq!(
        world.backlog.release(8, Release::Done),
        Progress::Nothing,
        "a ticket is released only once"
    );
}

/// Queues a run of pipelined writes whose tickets start at `first`.
fn writes(world: &mut World, first: u32, texts: &[&str]) {
    let mut waiting = Waiting::of_write(first);
    let mut all = texts[0].to_owned();
    for text in &texts[1..] {
        assert!(waiting.join(all.len(), text.len()), "the replies have the same length");
        all.push_str(text);
    }
    assert!(
        !waiting.join(all.len(), texts[0].len() + 1),
        "a reply of another length needs its own entry"
    );
    world.backlog.push(waiting, all.as_bytes(), &[], 0, world.now);
}

#[test]
fn replies_of_writes_that_came_together_leave_as_far_as_they_are_committed() {
    let mut world = World::new();
    writes(&mut world, 5, &["a;", "b;", "c;", "d;"]);
    world.push(9, commits(1, true), "e;");
    assert_eq!(
        world.backlog.release(6, Release::Done),
        Progress::Nothing,
        "an earlier write is pending"
    );
    world.leaves("");
    assert_eq!(world.backlog.release(5, Release::Done), Progress::Some);
    world.leaves("a;b;");
    assert_eq!(
        world.backlog.release(5, Release::Done),
        Progress::Nothing,
        "the reply was already released"
    );
    assert_eq!(world.backlog.release(8, Release::Done), Progress::Nothing);
    assert_eq!(world.backlog.release(9, Release::Done), Progress::All);
    world.leaves("");
    assert_eq!(world.backlog.release(7, Release::Done), Progress::All);
    world.leaves("c;d;e;");
    assert!(world.backlog.is_empty());
}

#[test]
fn of_writes_that_came_together_each_has_its_own_end() {
    let mut world = World::new();
    writes(&mut world, u32::MAX, &["a;", "b;", "c;", "d;"]);
    assert_eq!(world.backlog.release(0, Release::Done), Progress::Nothing);
    assert_eq!(world.backlog.release(1, Release::InDoubt), Progress::All);
    assert_eq!(world.backlog.release(u32::MAX, Release::NotExecuted), Progress::All);
    world.leaves("-TRYAGAIN ;b;-INDOUBT ;");
    assert_eq!(world.backlog.release(2, Release::Done), Progress::All);
    world.leaves("d;");
    writes(&mut world, 3, &["a;", "b;", "c;"]);
    assert_eq!(world.backlog.release(4, Release::Done), Progress::Nothing);
    world.now = world.now.after(ACK_TIMEOUT);
    world.look();
    world.leaves("-INDOUBT ;b;-INDOUBT ;");
    assert!(world.backlog.is_empty());
}

#[test]
fn tickets_begin_anew_behind_a_reply_that_waits_for_nothing() {
    let mut world = World::new();
    world.backlog.push_ready(b"read;", &[], 0, world.now);
    writes(&mut world, u32::MAX - 1, &["a;", "b;", "c;", "d;"]);
    for ticket in [u32::MAX, 0, 1] {
        assert_eq!(world.backlog.release(ticket, Release::Done), Progress::Nothing, "{ticket}");
    }
    world.leaves("read;");
    world.backlog.push_ready(b"read;", &[], 0, world.now);
    assert_eq!(world.backlog.release(u32::MAX - 1, Release::Done), Progress::All);
    world.leaves("a;b;c;d;read;");
    assert!(world.backlog.is_empty());
}

#[test]
fn what_may_have_been_done_is_never_called_undone() {
    let mut world = World::new();
    world.push(0, commits(1, true), "a;");
    world.push(1, Waits::Others(asked(true)), "");
    world.look();
    assert_eq!(world.sent, 1);
    assert_eq!(world.backlog.release(0, Release::InDoubt), Progress::All);
    assert!(world.backlog.lose(FOUNDER), "a request was in flight on the lost connection");
    world.leaves("-INDOUBT ;-INDOUBT ;");
    world.push(2, commits(1, true), "b;");
    world.now = world.now.after(ACK_TIMEOUT);
    world.look();
    world.leaves("-INDOUBT ;");
}

#[test]
fn a_read_that_is_lost_or_void_is_asked_again() {
    let mut world = World::new();
    let again = Some(asked(false));
    world.push(0, Waits::Commits { left: 1, is_write: false, again }, "void;");
    assert_eq!(world.backlog.release(0, Release::NotExecuted), Progress::All);
    world.look();
    assert!(world.backlog.lose(FOUNDER));
    world.now = world.now.after(RETRY_EVERY);
    world.look();
    assert_eq!(world.sent, 2);
    assert!(world.backlog.answer(0, MapIdx(0), Outcome::Done(b"value;")));
    world.leaves("value;");
    assert_eq!(world.backlog.held_len(), 0);
}

#[test]
fn a_request_is_not_sent_before_the_map_that_it_needs() {
    let mut world = World::new();
    world.push(0, Waits::Others(asked(true)), "");
    world.look();
    assert!(world.backlog.answer(0, MapIdx(0), Outcome::Elsewhere(MapIdx(2))));
    world.look();
    assert_eq!(world.sent, 1, "the local map is still at index 1");
    Arc::make_mut(&mut world.view.map).idx = MapIdx(2);
    world.now = world.now.after(RETRY_EVERY);
    world.look();
    assert_eq!(world.sent, 2);
    assert!(world.backlog.was_not_sent(0));
    world.now = world.now.after(HOLD);
    world.look();
    world.leaves("-TRYAGAIN ;");
}

#[test]
fn who_turned_a_request_away_is_not_asked_again_at_once() {
    let mut world = World::new();
    world.push(0, Waits::Others(asked(true)), "");
    world.look();
    // The local map names a primary that already knows of its successor.
    assert!(world.backlog.answer(0, MapIdx(0), Outcome::Elsewhere(MapIdx(1))));
    world.look();
    assert_eq!(world.sent, 1);
    let care_at = world.backlog.care_at(world.now).expect("a retry is scheduled");
    assert!(care_at <= world.now.after(RETRY_EVERY));
    world.now = care_at;
    world.look();
    assert_eq!(world.sent, 2);
}

fn parts(of: &[Route], merge: Merge) -> Waits {
    // A request frame starts with the byte 1.
    let frame = [&[1][..], &[0; 31]].concat();
    let parts = of.iter().map(|&to| Part::new(frame.clone(), to, true));
    Waits::Others(Box::new(Scatter::new(parts.collect(), merge)))
}

#[test]
fn what_was_done_is_not_done_again_when_members_are_asked_anew() {
    let mut world = World::new();
    let each = Merge::Each(vec![(Merge::One, 1), (Merge::Sum, 1)]);
    world.push(
        0,
        parts(&[Route::Slot(Slot::MIN), Route::Member(FOUNDER, About::Slots(b":0\r\n"))], each),
        "",
    );
    world.look();
    assert!(world.backlog.answer(0, MapIdx(0), Outcome::Done(b":1\r\n")));
    world.look();
    assert!(world.backlog.answer(1, MapIdx(1), Outcome::Elsewhere(MapIdx(2))));
    Arc::make_mut(&mut world.view.map).idx = MapIdx(2);
    world.now = world.now.after(RETRY_EVERY);
    world.look();
    assert_eq!(world.sent, 3, "only the part for the member is resent");
    assert!(world.backlog.answer(1, MapIdx(2), Outcome::Done(b":5\r\n")));
    world.leaves("*2\r\n:1\r\n:5\r\n");
}

#[test]
fn a_command_that_was_done_in_part_is_in_doubt() {
    let (ok, again, full) = ("+OK\r\n", "-TRYAGAIN nothing was done\r\n", "-OOM no room\r\n");
    let doubt = |done, open, code| {
        format!(
            "-INDOUBT {done} of 2 parts were done, {open} in doubt: a part failed with {code}\r\n"
        )
    };
    let cases = [
        (&[ok, ok][..], ok.to_owned()),
        (&[ok, again], doubt(1, 0, "TRYAGAIN")),
        (&[full, ok], doubt(1, 0, "OOM")),
        (&[ok], doubt(1, 1, "INDOUBT")),
        (&[again], doubt(0, 1, "TRYAGAIN")),
        (&[again, again], "-TRYAGAIN ;".to_owned()),
        (&[full, full], full.to_owned()),
    ];
    for (answers, told) in cases {
        let mut world = World::new();
        world.push(0, parts(&[Route::Slot(Slot::MIN); 2], Merge::Written(Merge::AllOk.into())), "");
        world.look();
        for (number, answer) in (0..).zip(answers) {
            assert!(world.backlog.answer(number, MapIdx(0), Outcome::Done(answer.as_bytes())));
        }
        world.now = world.now.after(ACK_TIMEOUT);
        world.look();
        world.leaves(&told);
    }
}

#[test]
fn who_joins_while_all_members_are_asked_is_asked_too() {
    let mut world = World::new();
    world.push(0, parts(&[Route::Member(FOUNDER, About::Slots(b":0\r\n"))], Merge::Sum), "");
    world.look();
    // Another member joins and takes over a slot.
    let register = Command::Register {
        name: NodeName::new("b").expect("valid name"),
        after: Incarnation(0),
        announced: Box::new(Announcement::of(2, 2, "b:1")),
    };
    let map = Arc::make_mut(&mut world.view.map);
    map.apply(MapIdx(2), 1, &[register]);
    let newcomer = map.members().last().expect("the member is registered");
    let batch = |as_of| Batch { slots: SlotSet::all(), as_of: MapIdx(as_of) };
    let members = vec![newcomer];
    map.apply(MapIdx(3), 1, &[Command::SetFilling { batch: batch(2), members, term: 1 }]);
    let (who, stint) = (newcomer, MapIdx(3));
    map.apply(
        MapIdx(4),
        1,
        &[Command::AddReplica { batch: batch(3), by: FOUNDER, who, transfer_id: stint }],
    );
    let half = Batch { slots: [Slot::MIN].into_iter().collect(), as_of: MapIdx(4) };
    map.apply(MapIdx(5), 1, &[Command::HandOver { batch: half, by: FOUNDER, to: newcomer }]);
    assert!(world.backlog.answer(0, MapIdx(1), Outcome::Elsewhere(MapIdx(5))));
    world.now = world.now.after(RETRY_EVERY);
    let mut asked = Vec::new();
    world.backlog.look(world.now, &world.view, |to, frame| {
        let (_, number) = place_of(ticket_of(&frame).expect("request frame"));
        asked.push((to, number));
    });
    assert_eq!(asked, [(FOUNDER, 0), (newcomer, 1)]);
    assert!(world.backlog.answer(1, MapIdx(5), Outcome::Done(b":2\r\n")));
    assert!(world.backlog.answer(0, MapIdx(5), Outcome::Done(b":3\r\n")));
    world.leaves(":5\r\n");
}

#[test]
fn long_answers_beyond_the_limit_of_a_reply_are_not_kept() {
    let mut world = World::new();
    let each = Merge::Each(vec![(Merge::AllOk, 1), (Merge::One, 1), (Merge::One, 1)]);
    world.push(0, parts(&[Route::Slot(Slot::MIN); 3], each), "");
    let long = vec![b'+'; crate::limits::REPLY_LEN_MAX + 1];
    for (number, answer) in (0..).zip([&long[..], &long[..1000], b":1\r\n"]) {
        world.look();
        assert!(world.backlog.answer(number, MapIdx(0), Outcome::Done(answer)));
    }
    world.leaves("*3\r\n+OK\r\n-ERR executed, but the replies would exceed 64 MiB\r\n:1\r\n");
}

#[test]
fn a_flush_that_a_member_may_have_done_is_in_doubt_when_it_is_not_asked_again() {
    let (done, elsewhere) = (Outcome::Done(b"+OK\r\n"), Outcome::Elsewhere(MapIdx(2)));
    let cases = [
        (&[(0, done), (1, elsewhere)][..], "-INDOUBT "),
        (&[(1, elsewhere)], "-INDOUBT "),
        (&[(0, Outcome::Done(b"-TRYAGAIN\r\n")), (1, elsewhere)], "-TRYAGAIN "),
    ];
    for (answers, told) in cases {
        let mut world = World::new();
        let members = [Route::Member(FOUNDER, About::Slots(b"+OK\r\n")); 2];
        world.push(0, parts(&members, Merge::Written(Merge::AllOk.into())), "");
        world.look();
        for &(number, outcome) in answers {
            assert!(world.backlog.answer(number, MapIdx(1), outcome));
        }
        world.now = world.now.after(HOLD);
        world.look();
        let mut out = Output::default();
        world.backlog.leave(&Plain, &mut out);
        assert!(out.bytes.starts_with(told.as_bytes()), "{}", out.bytes.escape_ascii());
    }
}

#[test]
fn a_flush_in_a_transaction_is_not_repeated_after_a_later_write() {
    let mut world = World::new();
    let (all, one) = (Route::Member(FOUNDER, About::Slots(b"+OK\r\n")), Route::Slot(Slot::MIN));
    let mut waits = parts(&[all, one, all], Merge::Each(vec![(Merge::One, 1); 3]));
    waits.others_mut().expect("parts").set_kinds(&[Kind::Write, Kind::Write, Kind::Read]);
    world.push(0, waits, "");
    for (number, by, answer) in [(0, 1, "+OK\r\n"), (1, 0, "+OK\r\n"), (2, 3, ":1\r\n")] {
        world.now = world.now.after(RETRY_EVERY);
        world.look();
        assert_eq!(world.sent, number as usize + 1, "parts are sent one at a time, each once");
        assert!(world.backlog.answer(number, MapIdx(by), Outcome::Done(answer.as_bytes())));
        Arc::make_mut(&mut world.view.map).idx.0 += 1;
    }
    world.leaves("*3\r\n+OK\r\n+OK\r\n:1\r\n");
}

#[test]
fn no_write_of_a_transaction_overtakes_one_that_is_sent_again() {
    let mut world = World::new();
    world.push(0, parts(&[Route::Slot(Slot::MIN); 2], Merge::Each(vec![(Merge::One, 1); 2])), "");
    let done = Outcome::Done(b"+OK\r\n");
    for (sent, (number, outcome)) in
        (1..).zip([(0, Outcome::Elsewhere(MapIdx(1))), (0, done), (1, done)])
    {
        world.now = world.now.after(RETRY_EVERY);
        world.look();
        assert_eq!(world.sent, sent);
        assert!(world.backlog.answer(number, MapIdx(0), outcome));
    }
    world.leaves("*2\r\n+OK\r\n+OK\r\n");
}

#[test]
fn a_member_that_is_behind_is_asked_again_alone() {
    let mut world = World::new();
    Arc::make_mut(&mut world.view.map).idx = MapIdx(2);
    let members = [Route::Member(FOUNDER, About::Slots(b"+OK\r\n")); 2];
    world.push(0, parts(&members, Merge::Written(Merge::AllOk.into())), "");
    world.look();
    assert!(world.backlog.answer(1, MapIdx(2), Outcome::Elsewhere(MapIdx(1))));
    world.now = world.now.after(RETRY_EVERY);
    world.look();
    assert_eq!(world.sent, 3, "a repeated flush on the other member could run after the reply");
    for number in [0, 1] {
        assert!(world.backlog.answer(number, MapIdx(2), Outcome::Done(b"+OK\r\n")));
    }
    world.leaves("+OK\r\n");
}

#[test]
fn a_command_that_has_waited_for_its_transaction_is_tried_though_the_map_has_changed() {
    let mut world = World::new();
    let of = [Route::Slot(Slot::MIN), Route::Member(FOUNDER, About::Slots(b":0\r\n"))];
    world.push(0, parts(&of, Merge::Each(vec![(Merge::One, 1); 2])), "");
    world.look();
    Arc::make_mut(&mut world.view.map).idx = MapIdx(2);
    world.look();
    world.now = world.now.after(HOLD);
    assert!(world.backlog.answer(0, MapIdx(0), Outcome::Done(b"+OK\r\n")));
    world.look();
    assert!(world.backlog.answer(1, MapIdx(2), Outcome::Done(b":1\r\n")));
    world.leaves("*2\r\n+OK\r\n:1\r\n");
}

#[test]
fn a_member_that_has_copies_alone_is_asked_about_itself_and_not_about_slots() {
    let mut world = World::new();
    let map = Arc::make_mut(&mut world.view.map);
    let (name, announced) =
        (NodeName::new("b").expect("valid name"), Box::new(Announcement::of(2, 2, "b:1")));
    map.apply(MapIdx(2), 1, &[Command::Register { name, after: Incarnation(0), announced }]);
    let other = map.members().last().expect("the member is registered");
    let ask = |world: &mut World, number, about| {
        world.push(number, parts(&[Route::Member(other, about)], Merge::Concatenate), "");
        world.backlog.look(world.now, &world.view, |_, _| world.sent += 1);
        world.leaves(if world.sent == 0 { "*0\r\n" } else { "" });
        world.sent
    };
    assert_eq!(ask(&mut world, 0, About::Itself), 0, "a member without replicas is skipped");
    let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(2) };
    let fill = Command::SetFilling { batch, members: vec![other], term: 1 };
    Arc::make_mut(&mut world.view.map).apply(MapIdx(3), 1, &[fill]);
    assert_eq!(ask(&mut world, 9, About::Slots(b"*0\r\n")), 0);
    assert_eq!(ask(&mut world, 18, About::Itself), 1);
}

#[test]
fn nobody_is_taken_to_have_no_slots_by_a_map_that_is_known_to_be_old() {
    let mut world = World::new();
    let without_slots = Member { node: NodeId(2), ..FOUNDER };
    let members = [FOUNDER, without_slots].map(|it| Route::Member(it, About::Slots(b":0\r\n")));
    world.push(0, parts(&members, Merge::Sum), "");
    world.look();
    assert!(world.backlog.answer(0, MapIdx(1), Outcome::Elsewhere(MapIdx(3))));
    world.look();
    // In the next map, the first member has no slots and the second member has them all.
    let map = Arc::make_mut(&mut world.view.map);
    let (name, announced) =
        (NodeName::new("b").expect("valid name"), Box::new(Announcement::of(2, 2, "b:1")));
    let commands = [
        Command::Register { name, after: Incarnation(0), announced },
        Command::DeclareDead { member: FOUNDER, term: None },
        Command::Reset {
            batch: Batch { slots: SlotSet::all(), as_of: MapIdx(2) },
            to: without_slots,
            term: 1,
        },
    ];
    map.apply(MapIdx(2), 1, &commands);
    assert_eq!(map.slot(Slot::MIN).primary, Some(without_slots));
    world.look();
    world.leaves("");
}

/// Returns a session with `count` forwarded reads in flight.
fn reading(world: &mut World, count: u32) -> Session {
    (0..count).for_each(|number| world.push(number, Waits::Others(asked(false)), ""));
    world.look();
    let mut session = Session::http();
    session.backlog = Some(Box::new(std::mem::take(&mut world.backlog)));
    session
}

#[test]
fn answers_that_a_client_does_not_take_are_dropped_and_asked_for_in_their_turn() {
    let (mut world, held, value) = (World::new(), BufferBudget::default(), vec![b'v'; 3 << 20]);
    let mut session = reading(&mut world, 30);
    for number in 0..30 {
        assert!(session.answered(number, MapIdx(0), Outcome::Done(&value), &held));
    }
    assert_eq!(held.bytes() + FREE_LEN_MAX, 2 * value.len());
    world.backlog = *session.backlog.take().expect("replies are pending");
    world.now = world.now.after(10 * ACK_TIMEOUT);
    for number in 2..30 {
        world.backlog.resume(Resume::Next, world.now, || true);
        world.look();
        assert_eq!(world.sent, 30 + number as usize - 1, "requests are resent one at a time");
        assert!(world.backlog.answer(number, MapIdx(0), Outcome::Done(b"")));
    }
    let mut out = Output::default();
    world.backlog.leave(&Plain, &mut out);
    assert!(out.bytes.len() == 2 * value.len() && world.backlog.held_len() == 0);
}

#[test]
fn when_all_connections_hold_too_much_one_keeps_its_next_answer() {
    let (mut world, held, value) = (World::new(), BufferBudget::new(0), vec![b'v'; 1 << 20]);
    let mut sessions = [(); 2].map(|()| reading(&mut world, 2));
    for (session, count) in sessions.iter_mut().zip([1, 0]) {
        for number in 0..2 {
            assert!(session.answered(number, MapIdx(0), Outcome::Done(&value), &held));
        }
        assert_eq!(session.held, count * value.len());
    }
}

#[test]
fn a_request_that_is_put_off_waits_for_room_but_not_for_ever() {
    let mut world = World::new();
    world.push(0, Waits::Others(asked(true)), "");
    world.look();
    assert!(world.backlog.answer(0, MapIdx(0), Outcome::Later));
    world.backlog.resume(Resume::Next, world.now, || true);
    world.look();
    // The client does not read for a long time.
    world.now = world.now.after(2 * reservation::PATIENCE);
    let end = world.now.after(reservation::PATIENCE);
    while world.now <= end {
        world.leaves("");
        world.backlog.resume(Resume::Next, world.now, || false);
        world.look();
        world.now = world.now.after(HOLD);
    }
    world.leaves("-TRYAGAIN ;");
    assert_eq!(world.sent, 1);
}

#[test]
fn nothing_of_a_transaction_overtakes_a_command_that_may_be_put_off() {
    let mut world = World::new();
    let [one, other] = [Slot::MIN, Slot::of_key(b"k")].map(Route::Slot);
    let mut waits = parts(&[one, one, one, other], Merge::Each(vec![(Merge::One, 1); 4]));
    let kinds = [Kind::Write, Kind::Read, Kind::Write, Kind::Write];
    waits.others_mut().expect("the entry is a forwarded request").set_kinds(&kinds);
    world.push(0, waits, "");
    let done = Outcome::Done(b":1;");
    for (sent, number, outcome) in
        [(2, 0, done), (3, 3, done), (3, 1, Outcome::Later), (4, 1, done), (5, 2, done)]
    {
        world.backlog.resume(Resume::Next, world.now, || true);
        world.look();
        assert_eq!(world.sent, sent);
        assert!(world.backlog.answer(number, MapIdx(0), outcome));
        world.now = world.now.after(HOLD);
    }
    world.leaves("*4\r\n:1;:1;:1;:1;");
}

#[test]
fn of_many_parts_some_are_under_way_at_a_time() {
    const COUNT: u32 = 3000;
    let mut world = World::new();
    world.push(0, parts(&[Route::Slot(Slot::MIN); COUNT as usize], Merge::Sum), "");
    for number in 0..COUNT {
        world.look();
        assert_eq!(world.sent, (number + 1024).min(COUNT) as usize);
        assert!(world.backlog.answer(number, MapIdx(0), Outcome::Done(b":1\r\n")));
        world.now = world.now.after(Duration::from_millis(3));
    }
    world.leaves(":3000\r\n");
}
