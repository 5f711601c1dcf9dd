//! Tests of direct requests, and of grouped keys.

use ringhold_request::args::Args;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, RequestMode, Sequence, ticket,
};
use ringhold_types::id::NamespaceId;

use super::*;
use crate::forward::client_context::ClientContext;
use crate::forward::reply_queue::direct::GATHER_TIME_MAX;
use crate::forward::reply_queue::reservation::Resume;
use crate::timeouts::RETRY_INTERVAL;

impl Fixture {
    pub(super) fn push_direct(&mut self, number: u32, is_write: bool) {
        self.push_direct_to(Slot::MIN, number, is_write);
    }

    fn push_direct_to(&mut self, slot: Slot, number: u32, is_write: bool) {
        let request = ForwardedRequest {
            ticket: ticket(0, 0, number),
            map: MapIdx(0),
            namespace: NamespaceId::DEFAULT,
            protocol: ClientProtocol::Resp2,
            mode: RequestMode::Plain,
            bytes: b"request",
        };
        let (kind, map) = (Kind::of(is_write), self.view.map.idx);
        let is_recorded = is_write;
        let target = Target { primary: FIRST_MEMBER, slot, kind, is_recorded, map };
        let sequence = Some(Sequence::default());
        self.queue.push_direct(request, target, sequence, self.now);
    }

    fn is_slot_busy(&self) -> bool {
        self.queue.would_overtake(&[Slot::MIN], Kind::Write)
    }

    fn answer(&mut self, number: u32, text: &str) -> bool {
        self.queue.on_reply(number, MapIdx(0), Outcome::Done(text.as_bytes()))
    }
}

#[test]
fn direct_request_handles_any_three_events_like_a_scatter() {
    let events: [fn(&mut Fixture) -> bool; 8] = [
        |it| it.answer(0, "+OK;"),
        |it| it.queue.on_reply(0, MapIdx(0), Outcome::Leased(1, b"+OK;")),
        |it| it.queue.on_reply(0, MapIdx(0), Outcome::NotPrimary(MapIdx(1))),
        |it| it.queue.on_reply(0, MapIdx(0), Outcome::RetryLater),
        |it| it.queue.on_send_failed(0),
        |it| it.queue.mark_lost(FIRST_MEMBER),
        |it| it.queue.discard_reply(0),
        |it| {
            it.now = it.now.after(ACK_TIMEOUT);
            false
        },
    ];
    for case in 0..1024 {
        let (mut direct, mut scatter) = (Fixture::new(), Fixture::new());
        direct.push_direct(0, case >= 512);
        scatter.push(0, Dependency::Peers(forwarded(case >= 512)), "");
        scatter.look();
        scatter.sent = 0;
        for event in [0, 3, 6].map(|shift| events[case >> shift & 7]) {
            let [got, expected] = [&mut direct, &mut scatter].map(|it| {
                let (is_awaited, mut out) = (event(it), Output::default());
                it.now = it.now.after(RETRY_INTERVAL);
                it.queue.resume(Resume::Next, it.now, &it.view, || true);
                it.look();
                it.queue.drain_ready(&CodeFormatter, &mut out);
                let state =
                    [it.is_slot_busy(), it.queue.has_forwarded(), it.queue.buffered_len() > 0];
                (is_awaited, out.bytes, it.sent, state)
            });
            assert_eq!(got, expected, "case {case:o}");
        }
    }
}

#[test]
fn lost_writes_are_sent_again_together_and_a_read_behind_them_starts_over() {
    let mut fixture = Fixture::new();
    (0..4).for_each(|number| fixture.push_direct(number, number < 3));
    assert!(fixture.answer(3, "early;") && fixture.queue.mark_lost(FIRST_MEMBER));
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    fixture.look();
    assert_eq!(fixture.sent, 4);
    assert!(!fixture.answer(0, "old;"), "only the reply to the latest send counts");
    for (number, reply) in (0..).zip(["a;", "b;", "c;", "read;"]) {
        assert!(fixture.queue.on_reply(number, MapIdx(1), Outcome::Done(reply.as_bytes())));
    }
    fixture.expect_output("a;b;c;read;");
}

#[test]
fn lookup_in_a_long_pipeline_visits_only_the_queued_requests_of_its_slot() {
    let (mut fixture, slots) = (Fixture::new(), Vec::from_iter(Slot::all().take(1000)));
    // The tickets wrap around, and the queue is never empty.
    let ticket_at = |idx: usize| u32::try_from(idx).unwrap().wrapping_sub(5000);
    for idx in 0..10_000 {
        let slot = slots[idx % slots.len()];
        let mut visited = Vec::new();
        fixture.queue.find_in_slot(slot, |reply| {
            visited.push(reply.pending_reply.first_ticket);
            None::<()>
        });
        let earlier = [1000, 2000].into_iter().filter_map(|it| idx.checked_sub(it));
        assert_eq!(visited, Vec::from_iter(earlier.map(ticket_at)), "request {idx}");
        assert_eq!(fixture.queue.would_overtake(&[slot], Kind::Read), idx >= 1000);
        fixture.push_direct_to(slot, ticket_at(idx), true);
        if let Some(oldest) = idx.checked_sub(2500) {
            assert!(fixture.answer(ticket_at(oldest), "+OK;"));
            fixture.expect_output("+OK;");
        }
    }
}

#[test]
fn new_map_takes_local_requests_off_the_fast_path() {
    let mut fixture = Fixture::new();
    fixture.push_direct(0, true);
    fixture.look();
    assert!(!fixture.queue.may_block());
    Arc::make_mut(&mut fixture.view.map).idx.0 += 1;
    fixture.look();
    assert!(fixture.queue.may_block() && fixture.sent == 0);
}

#[test]
fn first_replies_of_a_pipeline_wait_briefly_for_the_rest() {
    let mut fixture = Fixture::new();
    (0..2).for_each(|number| fixture.push_direct(number, false));
    let end = fixture.now.after(GATHER_TIME_MAX);
    fixture.now.0 += 1;
    fixture.push_direct(2, false);
    fixture.answer(0, "a");
    assert_eq!(fixture.queue.next_poll_at(fixture.now), Some(end));
    assert_eq!([fixture.now, end].map(|it| fixture.queue.gathers_until(it)), [Some(end), None]);
    fixture.answer(1, "b");
    assert_eq!(fixture.queue.gathers_until(fixture.now), None, "the third came later");
}

#[test]
fn queue_that_never_empties_keeps_a_bounded_buffer() {
    let mut fixture = Fixture::new();
    fixture.push_direct(0, false);
    for number in (0..10_000).step_by(2) {
        (1..=2).for_each(|it| fixture.push_direct(number + it, false));
        fixture.answer(number + 1, &number.to_string());
        fixture.expect_output("");
        fixture.answer(number, "+");
        fixture.expect_output(&format!("+{number}"));
        assert!(fixture.queue.directs.buffer.len() < 20_000 && fixture.is_slot_busy());
    }
}

#[test]
fn refused_group_of_keys_is_sent_again_by_slot() {
    check_refused_group(Outcome::NotPrimary(MapIdx(1)), 3);
    check_refused_group(Outcome::RetryLater, 1);
}

fn check_refused_group(refusal: Outcome<'_>, sent_without_memory: usize) {
    let mut fixture = Fixture::new();
    let args = Args { input: b"MGETab{a}", ranges: &[0..4, 4..5, 5..6, 6..9] };
    let parts = crate::tests::with_locator(|it| {
        Scatter::of_batch(
            ringhold_wire::resp::table::CommandId::MGet,
            args,
            ClientContext::RESP,
            it,
            crate::forward::split::keys::Readers::Primaries,
            &fixture.view,
        )
    });
    fixture.push(0, Dependency::Peers(Box::new(parts.expect("there are few keys"))), "");
    fixture.look();
    assert_eq!(fixture.sent, 1);
    fixture.now = fixture.now.after(2 * WAIT_TIMEOUT);
    fixture.queue.on_reply(0, MapIdx(0), refusal);
    fixture.look();
    assert_eq!(fixture.sent, sent_without_memory);
    fixture.queue.resume(Resume::Next, fixture.now, &fixture.view, || true);
    fixture.look();
    assert_eq!(fixture.sent, 3);
    assert!(fixture.answer(2, "*1\r\n:2\r\n") && fixture.answer(1, "*2\r\n:1\r\n:3\r\n"));
    fixture.expect_output("*3\r\n:1\r\n:2\r\n:3\r\n");
}
