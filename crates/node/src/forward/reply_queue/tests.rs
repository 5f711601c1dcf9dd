//! Tests for the order and timing in which queued replies are released.

mod absences;
mod direct;

use std::sync::Arc;

use ringhold_cluster::codec::Decode as _;
use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::{Leases, View};
use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use ringhold_request::buffer_budget::{BufferBudget, FREE_LEN_MAX};
use ringhold_request::forward_frame::{Sequence, connection_and_number_of, ticket_of};
use ringhold_types::id::{Incarnation, NodeId};
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Duration;
use ringhold_wire::resp::Protocol;

use super::direct::Target;
use super::reservation::Resume;
use super::*;
use crate::forward::merge::Merge;
use crate::forward::scatter::{Part, SendContext};
use crate::forward::split::{Route, Subject};
use crate::input::footprint::Kind;
use crate::session::Session;
use crate::timeouts::{DEFERRAL_TIMEOUT, RETRY_INTERVAL, Timeouts, WAIT_TIMEOUT};

const ACK_TIMEOUT: Duration = Duration::from_secs(5);

fn context(now: Instant, view: &View) -> SendContext<'_> {
    let timeouts = Timeouts { sent: ACK_TIMEOUT, unsent: WAIT_TIMEOUT };
    SendContext { now, view, timeouts, number_next: 3 << 31, has_deferred: false }
}

/// Formats each fault as just an error code.
struct CodeFormatter;

impl ReplyFormatter for CodeFormatter {
    fn protocol(&self) -> Protocol {
        Protocol::Two
    }

    fn fault(&self, fault: Fault, _is_head: bool, out: &mut Output) {
        let word: &[u8] = if fault == Fault::InDoubt { b"-INDOUBT ;" } else { b"-TRYAGAIN ;" };
        out.bytes.extend_from_slice(word);
    }
}

fn view() -> View {
    let settings = Settings { replicas: 1, ..Settings::DEFAULT };
    let params = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    let name = NodeName::new("a").expect("valid name");
    let map = Map::bootstrap(params, name, Registration::of(1, 1, "a:1"));
    View { map: Arc::new(map), me: FIRST_MEMBER, leases: Arc::new(Leases::default()) }
}

/// A reply queue with a manually advanced clock.
struct Fixture {
    queue: ReplyQueue,
    view: View,
    now: Instant,
    sent: usize,
    /// What the reply to the last send must repeat.
    echo: MapIdx,
}

impl Fixture {
    fn new() -> Self {
        Self {
            queue: ReplyQueue::default(),
            view: view(),
            now: Instant(1),
            sent: 0,
            echo: MapIdx(0),
        }
    }

    fn push(&mut self, first: u32, waits: Dependency, text: &str) {
        let waiting = PendingReply {
            first_ticket: first,
            dependency: waits,
            is_suppressed: false,
            is_head: false,
            envelope: None,
        };
        self.queue.push(waiting, text.as_bytes(), &[], 0, self.now);
    }

    fn look(&mut self) {
        let sent = &mut self.sent;
        self.queue.poll(context(self.now, &self.view), |to, frame| {
            assert_eq!(to, FIRST_MEMBER);
            self.echo = MapIdx(u64::from_le_bytes(frame[9..17].try_into().unwrap()));
            *sent += 1;
        });
    }

    /// Sends what is due, and returns for each request whether it names a predecessor.
    fn send_in_sequence(&mut self) -> Vec<bool> {
        let mut sent = Vec::new();
        self.now = self.now.after(RETRY_INTERVAL);
        self.queue.resume(Resume::Next, self.now, &self.view, || true);
        self.queue.poll(context(self.now, &self.view), |_, frame| {
            sent.push(Sequence::from_bytes(&frame[request().len()..]).unwrap().predecessor != 0);
        });
        sent
    }

    #[track_caller]
    fn expect_output(&mut self, expected: &str) {
        let mut out = Output::default();
        self.queue.drain_ready(&CodeFormatter, &mut out);
        assert_eq!(String::from_utf8_lossy(&out.bytes), expected);
    }
}

fn commits(left: u32, is_write: bool) -> Dependency {
    Dependency::Commits { remaining: left, is_write }
}

/// Returns the start of a request frame.
fn request() -> Vec<u8> {
    [&[1][..], &[0; 31]].concat()
}

fn forwarded(is_write: bool) -> Box<Scatter> {
    let part = Part::new(request(), Route::Slot(Slot::MIN), Kind::of(is_write));
    Box::new(Scatter::new(vec![part], Merge::One))
}

#[test]
fn replies_are_released_in_request_order() {
    let mut fixture = Fixture::new();
    fixture.push(7, commits(2, true), "first;");
    fixture.queue.push_ready(b"second;", &[], 0, fixture.now);
    fixture.push(9, commits(1, true), "third;");
    assert_eq!(fixture.queue.release(9, Release::Done), Progress::All);
    assert_eq!(
        fixture.queue.release(7, Release::Done),
        Progress::Nothing,
        "one commit is still pending"
    );
    fixture.expect_output("");
    assert_eq!(fixture.queue.release(8, Release::Done), Progress::All);
    fixture.expect_output("first;second;third;");
    assert!(fixture.queue.is_empty() && fixture.queue.buffered_len() == 0);
    assert_eq!(
        fixture.queue.release(8, Release::Done),
        Progress::Nothing,
        "a ticket is released only once"
    );
}

/// Queues a run of pipelined writes whose tickets start at `first`.
fn writes(fixture: &mut Fixture, first: u32, texts: &[&str]) {
    let mut waiting = PendingReply::of_write(first);
    let mut all = texts[0].to_owned();
    for text in &texts[1..] {
        assert!(waiting.join(all.len(), text.len()), "the replies have the same length");
        all.push_str(text);
    }
    assert!(
        !waiting.join(all.len(), texts[0].len() + 1),
        "a reply of another length needs its own entry"
    );
    fixture.queue.push(waiting, all.as_bytes(), &[], 0, fixture.now);
}

#[test]
fn write_run_releases_its_committed_prefix() {
    let mut fixture = Fixture::new();
    writes(&mut fixture, 5, &["a;", "b;", "c;", "d;"]);
    fixture.push(9, commits(1, true), "e;");
    assert_eq!(
        fixture.queue.release(6, Release::Done),
        Progress::Nothing,
        "an earlier write is pending"
    );
    fixture.expect_output("");
    assert_eq!(fixture.queue.release(5, Release::Done), Progress::Some);
    fixture.expect_output("a;b;");
    assert_eq!(
        fixture.queue.release(5, Release::Done),
        Progress::Nothing,
        "the reply was already released"
    );
    assert_eq!(fixture.queue.release(8, Release::Done), Progress::Nothing);
    assert_eq!(fixture.queue.release(9, Release::Done), Progress::All);
    fixture.expect_output("");
    assert_eq!(fixture.queue.release(7, Release::Done), Progress::All);
    fixture.expect_output("c;d;e;");
    assert!(fixture.queue.is_empty());
}

#[test]
fn each_write_in_a_run_has_its_own_outcome() {
    let mut fixture = Fixture::new();
    writes(&mut fixture, u32::MAX, &["a;", "b;", "c;", "d;"]);
    assert_eq!(fixture.queue.release(0, Release::Done), Progress::Nothing);
    assert_eq!(fixture.queue.release(1, Release::InDoubt), Progress::All);
    assert_eq!(fixture.queue.release(u32::MAX, Release::NotExecuted), Progress::All);
    fixture.expect_output("-TRYAGAIN ;b;-INDOUBT ;");
    assert_eq!(fixture.queue.release(2, Release::Done), Progress::All);
    fixture.expect_output("d;");
    writes(&mut fixture, 3, &["a;", "b;", "c;"]);
    assert_eq!(fixture.queue.release(4, Release::Done), Progress::Nothing);
    fixture.now = fixture.now.after(ACK_TIMEOUT);
    fixture.look();
    fixture.expect_output("-INDOUBT ;b;-INDOUBT ;");
    assert!(fixture.queue.is_empty());
}

#[test]
fn tickets_wrap_around_behind_a_ready_reply() {
    let mut fixture = Fixture::new();
    fixture.queue.push_ready(b"read;", &[], 0, fixture.now);
    writes(&mut fixture, u32::MAX - 1, &["a;", "b;", "c;", "d;"]);
    for ticket in [u32::MAX, 0, 1] {
        assert_eq!(fixture.queue.release(ticket, Release::Done), Progress::Nothing, "{ticket}");
    }
    fixture.expect_output("read;");
    fixture.queue.push_ready(b"read;", &[], 0, fixture.now);
    assert_eq!(fixture.queue.release(u32::MAX - 1, Release::Done), Progress::All);
    fixture.expect_output("a;b;c;d;read;");
    assert!(fixture.queue.is_empty());
}

#[test]
fn write_with_unknown_outcome_is_in_doubt() {
    let mut fixture = Fixture::new();
    fixture.push(0, commits(1, true), "a;");
    fixture.push(1, Dependency::Peers(forwarded(true)), "");
    fixture.look();
    assert_eq!(fixture.sent, 1);
    assert_eq!(fixture.queue.release(0, Release::InDoubt), Progress::All);
    assert!(
        fixture.queue.mark_lost(FIRST_MEMBER),
        "a request was in flight on the lost connection"
    );
    // The forwarded write is sent again for as long as there is time.
    fixture.expect_output("-INDOUBT ;");
    fixture.push(2, commits(1, true), "b;");
    fixture.now = fixture.now.after(ACK_TIMEOUT.max(WAIT_TIMEOUT));
    fixture.look();
    fixture.expect_output("-INDOUBT ;-INDOUBT ;");
}

#[test]
fn lost_or_invalidated_read_is_retried() {
    let mut fixture = Fixture::new();
    let (primary, slot, map) = (FIRST_MEMBER, Slot::MIN, fixture.view.map.idx);
    let target = Target { primary, slot, kind: Kind::Read, is_recorded: false, map };
    let read = fixture.queue.keep_local(target, |out| out.extend(request()));
    fixture.push(0, read, "void;");
    assert_eq!(fixture.queue.release(0, Release::NotExecuted), Progress::All);
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    fixture.look();
    assert!(fixture.queue.mark_lost(FIRST_MEMBER));
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    fixture.look();
    assert_eq!(fixture.sent, 2);
    assert!(fixture.queue.on_reply(0, fixture.echo, Outcome::Done(b"value;")));
    fixture.expect_output("value;");
    assert_eq!(fixture.queue.buffered_len(), 0);
}

#[test]
fn retry_waits_for_the_required_map() {
    let mut fixture = Fixture::new();
    fixture.push(0, Dependency::Peers(forwarded(true)), "");
    fixture.look();
    assert!(fixture.queue.on_reply(0, MapIdx(0), Outcome::NotPrimary(MapIdx(2))));
    fixture.look();
    assert_eq!(fixture.sent, 1, "the local map is still at index 1");
    Arc::make_mut(&mut fixture.view.map).idx = MapIdx(2);
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    fixture.look();
    assert_eq!(fixture.sent, 2);
    assert!(fixture.queue.on_send_failed(0));
    fixture.now = fixture.now.after(WAIT_TIMEOUT);
    fixture.look();
    fixture.expect_output("-TRYAGAIN ;");
}

#[test]
fn rejected_request_is_retried_after_a_delay() {
    let mut fixture = Fixture::new();
    fixture.push(0, Dependency::Peers(forwarded(true)), "");
    fixture.look();
    // The local map names a primary that already knows of its successor.
    assert!(fixture.queue.on_reply(0, MapIdx(0), Outcome::NotPrimary(MapIdx(1))));
    fixture.look();
    assert_eq!(fixture.sent, 1);
    let poll_at = fixture.queue.next_poll_at(fixture.now).expect("a retry is scheduled");
    assert!(poll_at <= fixture.now.after(RETRY_INTERVAL));
    fixture.now = poll_at;
    fixture.look();
    assert_eq!(fixture.sent, 2);
}

fn distinct_slots(count: u32) -> Vec<Route> {
    Slot::all().take(count as usize).map(Route::Slot).collect()
}

fn parts(of: &[Route], merge: Merge) -> Dependency {
    let parts = of.iter().map(|&to| Part::new(request(), to, Kind::Write));
    Dependency::Peers(Box::new(Scatter::new(parts.collect(), merge)))
}

#[test]
fn completed_part_is_not_repeated_after_a_map_change() {
    let mut fixture = Fixture::new();
    let each = Merge::PerCommand(vec![(Merge::One, 1), (Merge::Sum, 1)]);
    fixture.push(
        0,
        parts(
            &[Route::Slot(Slot::MIN), Route::Member(FIRST_MEMBER, Subject::Slots(b":0\r\n"))],
            each,
        ),
        "",
    );
    fixture.look();
    assert!(fixture.queue.on_reply(0, MapIdx(0), Outcome::Done(b":1\r\n")));
    fixture.look();
    assert!(fixture.queue.on_reply(1, MapIdx(1), Outcome::NotPrimary(MapIdx(2))));
    Arc::make_mut(&mut fixture.view.map).idx = MapIdx(2);
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    fixture.look();
    assert_eq!(fixture.sent, 3, "only the part for the member is resent");
    assert!(fixture.queue.on_reply(1, MapIdx(2), Outcome::Done(b":5\r\n")));
    fixture.expect_output("*2\r\n:1\r\n:5\r\n");
}

#[test]
fn partially_applied_command_is_in_doubt() {
    let (ok, retry, full) = ("+OK\r\n", "-TRYAGAIN nothing was done\r\n", "-OOM no room\r\n");
    let doubt = |done, open, code| {
        format!(
            "-INDOUBT {done} of 2 parts were done, {open} in doubt: a part failed with {code}\r\n"
        )
    };
    let cases = [
        (&[ok, ok][..], ok.to_owned()),
        (&[ok, retry], doubt(1, 0, "TRYAGAIN")),
        (&[full, ok], doubt(1, 0, "OOM")),
        (&[ok], doubt(1, 1, "INDOUBT")),
        (&[retry], doubt(0, 1, "TRYAGAIN")),
        (&[retry, retry], "-TRYAGAIN ;".to_owned()),
        (&[full, full], full.to_owned()),
    ];
    for (replies, expected) in cases {
        let mut fixture = Fixture::new();
        fixture.push(0, parts(&distinct_slots(2), Merge::Written(Merge::AllOk.into())), "");
        fixture.look();
        for (number, reply) in (0..).zip(replies) {
            assert!(fixture.queue.on_reply(number, MapIdx(0), Outcome::Done(reply.as_bytes())));
        }
        fixture.now = fixture.now.after(ACK_TIMEOUT);
        fixture.look();
        fixture.expect_output(&expected);
    }
}

#[test]
fn keyless_command_does_not_skip_the_slots_of_a_dead_primary() {
    let mut fixture = Fixture::new();
    let map = Arc::make_mut(&mut fixture.view.map);
    let name = map.node(FIRST_MEMBER.node).expect("the node exists").name.clone();
    let announced = Box::new(Registration::of(9, 9, "a:1"));
    map.apply(MapIdx(2), 1, &[Command::Register { name, after: Incarnation(1), announced }]);
    let restarted = map.members().next().expect("the member is registered");
    fixture.push(0, parts(&[Route::Member(restarted, Subject::Slots(b"+OK\r\n"))], Merge::One), "");
    fixture.look();
    fixture.now = fixture.now.after(ACK_TIMEOUT);
    fixture.look();
    fixture.expect_output("-TRYAGAIN ;");
}

#[test]
fn member_that_joins_during_a_keyless_command_is_included() {
    let mut fixture = Fixture::new();
    fixture.push(
        0,
        parts(&[Route::Member(FIRST_MEMBER, Subject::Slots(b":0\r\n"))], Merge::Sum),
        "",
    );
    fixture.look();
    // Another member joins and takes over a slot.
    let register = Command::Register {
        name: NodeName::new("b").expect("valid name"),
        after: Incarnation(0),
        announced: Box::new(Registration::of(2, 2, "b:1")),
    };
    let map = Arc::make_mut(&mut fixture.view.map);
    map.apply(MapIdx(2), 1, &[register]);
    let new_member = map.members().last().expect("the member is registered");
    let batch = |as_of| Batch { slots: SlotSet::all(), as_of: MapIdx(as_of) };
    let members = vec![new_member];
    map.apply(MapIdx(3), 1, &[Command::SetTransferTargets { batch: batch(2), members, term: 1 }]);
    let (target, transfer_id) = (new_member, MapIdx(3));
    map.apply(
        MapIdx(4),
        1,
        &[Command::AddReplica { batch: batch(3), by: FIRST_MEMBER, target, transfer_id }],
    );
    let half = Batch { slots: [Slot::MIN].into_iter().collect(), as_of: MapIdx(4) };
    map.apply(MapIdx(5), 1, &[Command::HandOver { batch: half, by: FIRST_MEMBER, to: new_member }]);
    assert!(fixture.queue.on_reply(0, MapIdx(1), Outcome::NotPrimary(MapIdx(5))));
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    let mut forwarded = Vec::new();
    fixture.queue.poll(context(fixture.now, &fixture.view), |to, frame| {
        let (_, number) = connection_and_number_of(ticket_of(frame).expect("request frame"));
        forwarded.push((to, number));
    });
    assert_eq!(forwarded, [(FIRST_MEMBER, 0), (new_member, 1)]);
    assert!(fixture.queue.on_reply(1, MapIdx(5), Outcome::Done(b":2\r\n")));
    assert!(fixture.queue.on_reply(0, MapIdx(5), Outcome::Done(b":3\r\n")));
    fixture.expect_output(":5\r\n");
}

#[test]
fn long_part_replies_over_the_reply_limit_are_dropped() {
    let mut fixture = Fixture::new();
    let each = Merge::PerCommand(vec![(Merge::AllOk, 1), (Merge::One, 1), (Merge::One, 1)]);
    fixture.push(0, parts(&[Route::Slot(Slot::MIN); 3], each), "");
    let long = vec![b'+'; ringhold_request::limits::REPLY_LEN_MAX + 1];
    for (number, reply) in (0..).zip([&long[..], &long[..1000], b":1\r\n"]) {
        fixture.look();
        assert!(fixture.queue.on_reply(number, MapIdx(0), Outcome::Done(reply)));
    }
    fixture
        .expect_output("*3\r\n+OK\r\n-ERR executed, but the replies would exceed 64 MiB\r\n:1\r\n");
}

#[test]
fn possibly_applied_flush_is_in_doubt_if_its_retry_times_out() {
    let (done, elsewhere) = (Outcome::Done(b"+OK\r\n"), Outcome::NotPrimary(MapIdx(2)));
    let cases = [
        (&[(0, done), (1, elsewhere)][..], "-INDOUBT "),
        (&[(1, elsewhere)], "-INDOUBT "),
        (&[(0, Outcome::Done(b"-TRYAGAIN\r\n")), (1, elsewhere)], "-TRYAGAIN "),
    ];
    for (replies, expected) in cases {
        let mut fixture = Fixture::new();
        let members = [Route::Member(FIRST_MEMBER, Subject::Slots(b"+OK\r\n")); 2];
        fixture.push(0, parts(&members, Merge::Written(Merge::AllOk.into())), "");
        fixture.look();
        for &(number, outcome) in replies {
            assert!(fixture.queue.on_reply(number, MapIdx(1), outcome));
        }
        fixture.now = fixture.now.after(WAIT_TIMEOUT);
        fixture.look();
        let mut out = Output::default();
        fixture.queue.drain_ready(&CodeFormatter, &mut out);
        assert!(out.bytes.starts_with(expected.as_bytes()), "{}", out.bytes.escape_ascii());
    }
}

#[test]
fn lost_flush_is_repeated_but_only_under_a_newer_map() {
    let mut fixture = Fixture::new();
    fixture.push(0, parts(&[Route::Member(FIRST_MEMBER, Subject::Slots(b""))], Merge::One), "");
    fixture.look();
    assert!(fixture.queue.mark_lost(FIRST_MEMBER));
    for sent in 1..=2 {
        fixture.now = fixture.now.after(RETRY_INTERVAL);
        fixture.look();
        assert_eq!(fixture.sent, sent);
        Arc::make_mut(&mut fixture.view.map).idx = MapIdx(2);
    }
    assert!(fixture.queue.on_reply(0, MapIdx(2), Outcome::Done(b"+OK\r\n")));
    fixture.look();
    fixture.expect_output("+OK\r\n");
}

#[test]
fn flush_that_a_handover_interrupts_is_repeated_until_the_timeout() {
    let (ok, doubt, retry) = ("+OK\r\n", "-INDOUBT deposed\r\n", "-TRYAGAIN held\r\n");
    let cases = [
        (&[doubt, retry, ok][..], ok),
        (&[retry; 3], "-TRYAGAIN ;"),
        (&[doubt, retry, retry], "-INDOUBT ;"),
        (&["-NOREPLICAS too few\r\n"], "-NOREPLICAS too few\r\n"),
    ];
    for (replies, expected) in cases {
        let mut fixture = Fixture::new();
        let member = Route::Member(FIRST_MEMBER, Subject::Slots(b"+OK\r\n"));
        fixture.push(0, parts(&[member], Merge::One), "");
        for (sent, reply) in (1..).zip(replies) {
            fixture.look();
            assert_eq!(fixture.sent, sent);
            assert!(fixture.queue.on_reply(0, MapIdx(1), Outcome::Done(reply.as_bytes())));
            fixture.now = fixture.now.after(WAIT_TIMEOUT / 4);
        }
        fixture.now = fixture.now.after(ACK_TIMEOUT);
        fixture.look();
        fixture.expect_output(expected);
    }
}

#[test]
fn flush_in_a_transaction_is_not_repeated_after_a_later_write() {
    let mut fixture = Fixture::new();
    let (all, one) =
        (Route::Member(FIRST_MEMBER, Subject::Slots(b"+OK\r\n")), Route::Slot(Slot::MIN));
    let mut waits = parts(&[all, one, all], Merge::PerCommand(vec![(Merge::One, 1); 3]));
    waits.scatter_mut().expect("parts").set_kinds(&[Kind::Write, Kind::Write, Kind::Read]);
    fixture.push(0, waits, "");
    for (number, by, reply) in [(0, 1, "+OK\r\n"), (1, 0, "+OK\r\n"), (2, 3, ":1\r\n")] {
        fixture.now = fixture.now.after(RETRY_INTERVAL);
        fixture.look();
        assert_eq!(fixture.sent, number as usize + 1, "parts are sent one at a time, each once");
        assert!(fixture.queue.on_reply(number, MapIdx(by), Outcome::Done(reply.as_bytes())));
        Arc::make_mut(&mut fixture.view.map).idx.0 += 1;
    }
    fixture.expect_output("*3\r\n+OK\r\n+OK\r\n:1\r\n");
}

#[test]
fn transaction_write_does_not_overtake_a_retried_write() {
    let mut fixture = Fixture::new();
    fixture.push(
        0,
        parts(&[Route::Slot(Slot::MIN); 2], Merge::PerCommand(vec![(Merge::One, 1); 2])),
        "",
    );
    // The primary refuses a request whose predecessor it has not executed.
    for (echo, outcome) in [(0, Outcome::NotPrimary(MapIdx(1))), (1, Outcome::Done(b"+OK\r\n"))] {
        assert_eq!(fixture.send_in_sequence(), [false, true]);
        assert!((0..2).all(|number| fixture.queue.on_reply(number, MapIdx(echo), outcome)));
    }
    fixture.expect_output("*2\r\n+OK\r\n+OK\r\n");
}

#[test]
fn only_the_member_with_an_old_map_is_retried() {
    let mut fixture = Fixture::new();
    Arc::make_mut(&mut fixture.view.map).idx = MapIdx(2);
    let members = [Route::Member(FIRST_MEMBER, Subject::Slots(b"+OK\r\n")); 2];
    fixture.push(0, parts(&members, Merge::Written(Merge::AllOk.into())), "");
    fixture.look();
    assert!(fixture.queue.on_reply(1, MapIdx(2), Outcome::NotPrimary(MapIdx(1))));
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    fixture.look();
    assert_eq!(fixture.sent, 3, "a repeated flush on the other member could run after the reply");
    for number in [0, 1] {
        assert!(fixture.queue.on_reply(number, MapIdx(2), Outcome::Done(b"+OK\r\n")));
    }
    fixture.expect_output("+OK\r\n");
}

#[test]
fn waiting_transaction_command_is_sent_after_a_map_change() {
    let mut fixture = Fixture::new();
    let of = [Route::Slot(Slot::MIN), Route::Member(FIRST_MEMBER, Subject::Slots(b":0\r\n"))];
    fixture.push(0, parts(&of, Merge::PerCommand(vec![(Merge::One, 1); 2])), "");
    fixture.look();
    Arc::make_mut(&mut fixture.view.map).idx = MapIdx(2);
    fixture.look();
    fixture.now = fixture.now.after(WAIT_TIMEOUT);
    assert!(fixture.queue.on_reply(0, MapIdx(0), Outcome::Done(b"+OK\r\n")));
    fixture.look();
    assert!(fixture.queue.on_reply(1, MapIdx(2), Outcome::Done(b":1\r\n")));
    fixture.expect_output("*2\r\n+OK\r\n:1\r\n");
}

#[test]
fn read_of_a_cut_holds_up_no_move_and_ends_with_its_source() {
    let mut fixture = Fixture::new();
    fixture.push(0, parts(&[Route::Member(FIRST_MEMBER, Subject::Cut)], Merge::Concatenate), "");
    fixture.look();
    assert!(!fixture.queue.open().needs_drain(9, 9, |_| false));
    let map = Arc::make_mut(&mut fixture.view.map);
    let name = map.node(FIRST_MEMBER.node).expect("the node exists").name.clone();
    let announced = Box::new(Registration::of(9, 9, "a:1"));
    map.apply(MapIdx(2), 1, &[Command::Register { name, after: Incarnation(1), announced }]);
    fixture.now = fixture.now.after(ACK_TIMEOUT / 10);
    (0..2).for_each(|_| fixture.look());
    fixture.expect_output("*0\r\n");
}

#[test]
fn backup_only_member_gets_node_requests_but_no_slot_requests() {
    let mut fixture = Fixture::new();
    let map = Arc::make_mut(&mut fixture.view.map);
    let (name, announced) =
        (NodeName::new("b").expect("valid name"), Box::new(Registration::of(2, 2, "b:1")));
    map.apply(MapIdx(2), 1, &[Command::Register { name, after: Incarnation(0), announced }]);
    let other = map.members().last().expect("the member is registered");
    let request = |fixture: &mut Fixture, number, subject| {
        fixture.push(number, parts(&[Route::Member(other, subject)], Merge::Concatenate), "");
        fixture.queue.poll(context(fixture.now, &fixture.view), |_, _| fixture.sent += 1);
        fixture.expect_output(if fixture.sent == 0 { "*0\r\n" } else { "" });
        fixture.sent
    };
    assert_eq!(request(&mut fixture, 0, Subject::Node), 0, "a member without replicas is skipped");
    let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(2) };
    let fill = Command::SetTransferTargets { batch, members: vec![other], term: 1 };
    Arc::make_mut(&mut fixture.view.map).apply(MapIdx(3), 1, &[fill]);
    assert_eq!(request(&mut fixture, 9, Subject::Slots(b"*0\r\n")), 0);
    assert_eq!(request(&mut fixture, 18, Subject::Node), 1);
}

#[test]
fn member_is_not_skipped_based_on_a_stale_map() {
    let mut fixture = Fixture::new();
    let without_slots = Member { node: NodeId(2), ..FIRST_MEMBER };
    let members =
        [FIRST_MEMBER, without_slots].map(|it| Route::Member(it, Subject::Slots(b":0\r\n")));
    fixture.push(0, parts(&members, Merge::Sum), "");
    fixture.look();
    assert!(fixture.queue.on_reply(0, MapIdx(1), Outcome::NotPrimary(MapIdx(3))));
    fixture.look();
    // In the next map, the first member has no slots and the second member has them all.
    let map = Arc::make_mut(&mut fixture.view.map);
    let (name, announced) =
        (NodeName::new("b").expect("valid name"), Box::new(Registration::of(2, 2, "b:1")));
    let commands = [
        Command::Register { name, after: Incarnation(0), announced },
        Command::DeclareDead { member: FIRST_MEMBER, term: None },
        Command::Reset {
            batch: Batch { slots: SlotSet::all(), as_of: MapIdx(2) },
            to: without_slots,
            term: 1,
        },
    ];
    map.apply(MapIdx(2), 1, &commands);
    assert_eq!(map.slot(Slot::MIN).primary, Some(without_slots));
    fixture.look();
    fixture.expect_output("");
}

/// Returns a session with `count` forwarded reads in flight.
fn session_with_reads(fixture: &mut Fixture, count: u32) -> Session {
    for (number, to) in (0..).zip(distinct_slots(count)) {
        let read = Scatter::new(vec![Part::new(request(), to, Kind::Read)], Merge::One);
        fixture.push(number, Dependency::Peers(Box::new(read)), "");
    }
    fixture.look();
    let mut session = Session::http();
    session.reply_queue = Some(Box::new(std::mem::take(&mut fixture.queue)));
    session
}

#[test]
fn replies_for_a_slow_client_are_dropped_and_refetched_in_order() {
    let (mut fixture, budget, value) =
        (Fixture::new(), BufferBudget::default(), vec![b'v'; 3 << 20]);
    let mut session = session_with_reads(&mut fixture, 30);
    for number in 0..30 {
        assert!(session.on_peer_reply(number, MapIdx(0), Outcome::Done(&value), &budget));
    }
    assert_eq!(budget.bytes() + FREE_LEN_MAX, 2 * value.len());
    fixture.queue = *session.reply_queue.take().expect("replies are pending");
    fixture.now = fixture.now.after(10 * ACK_TIMEOUT);
    for number in 2..30 {
        fixture.queue.resume(Resume::Next, fixture.now, &fixture.view, || true);
        fixture.look();
        assert_eq!(fixture.sent, 30 + number as usize - 1, "requests are resent one at a time");
        assert!(fixture.queue.on_reply(number, fixture.echo, Outcome::Done(b"")));
    }
    let mut out = Output::default();
    fixture.queue.drain_ready(&CodeFormatter, &mut out);
    assert!(out.bytes.len() == 2 * value.len() && fixture.queue.buffered_len() == 0);
}

#[test]
fn one_connection_keeps_its_next_reply_when_the_budget_is_full() {
    let (mut fixture, budget, value) = (Fixture::new(), BufferBudget::new(0), vec![b'v'; 1 << 20]);
    let mut sessions = [(); 2].map(|()| session_with_reads(&mut fixture, 2));
    for (session, count) in sessions.iter_mut().zip([1, 0]) {
        for number in 0..2 {
            assert!(session.on_peer_reply(number, MapIdx(0), Outcome::Done(&value), &budget));
        }
        assert_eq!(session.buffered_len, count * value.len());
    }
}

#[test]
fn deferred_request_times_out_without_capacity() {
    let mut fixture = Fixture::new();
    fixture.push(0, Dependency::Peers(forwarded(true)), "");
    fixture.look();
    assert!(fixture.queue.on_reply(0, MapIdx(0), Outcome::RetryLater));
    fixture.queue.resume(Resume::Next, fixture.now, &fixture.view, || true);
    fixture.look();
    // The client does not read for a long time.
    fixture.now = fixture.now.after(2 * DEFERRAL_TIMEOUT);
    let end = fixture.now.after(DEFERRAL_TIMEOUT);
    while fixture.now <= end {
        fixture.expect_output("");
        fixture.queue.resume(Resume::Next, fixture.now, &fixture.view, || false);
        fixture.look();
        fixture.now = fixture.now.after(WAIT_TIMEOUT);
    }
    fixture.expect_output("-TRYAGAIN ;");
    assert_eq!(fixture.sent, 1);
}

#[test]
fn transaction_does_not_overtake_a_deferrable_command() {
    let mut fixture = Fixture::new();
    let [one, other] = [Slot::MIN, Slot::of_key(b"k")].map(Route::Slot);
    let mut waits = parts(&[one, one, one, other], Merge::PerCommand(vec![(Merge::One, 1); 4]));
    let kinds = [Kind::Write, Kind::Read, Kind::Write, Kind::Write];
    waits.scatter_mut().expect("the entry is a forwarded request").set_kinds(&kinds);
    fixture.push(0, waits, "");
    let done = Outcome::Done(b":1;");
    assert_eq!(fixture.send_in_sequence(), [false, true, true, false]);
    for (number, outcome) in
        (0..).zip([done, Outcome::RetryLater, Outcome::NotPrimary(MapIdx(0)), done])
    {
        assert!(fixture.queue.on_reply(number, MapIdx(0), outcome));
    }
    // The last write now waits for the reply to the deferred read.
    for number in 1..3 {
        assert_eq!(fixture.send_in_sequence(), [false]);
        assert!(fixture.queue.on_reply(number, MapIdx(1), done));
    }
    fixture.expect_output("*4\r\n:1;:1;:1;:1;");
}

#[test]
fn parts_in_flight_are_limited_by_the_window() {
    const COUNT: u32 = 3000;
    let mut fixture = Fixture::new();
    fixture.push(0, parts(&distinct_slots(COUNT), Merge::Sum), "");
    for number in 0..COUNT {
        fixture.look();
        assert_eq!(fixture.sent, (number + 1024).min(COUNT) as usize);
        assert!(fixture.queue.on_reply(number, MapIdx(0), Outcome::Done(b":1\r\n")));
        fixture.now = fixture.now.after(Duration::from_millis(3));
    }
    fixture.expect_output(":3000\r\n");
}
