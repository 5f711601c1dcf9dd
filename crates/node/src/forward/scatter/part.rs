//! One frame of a forwarded request, from its first send to its reply.
//!
//! ```text
//!               sent                          reply
//!   Unsent ────────────▶ Sent ──────────────────────▶ Replied
//!     ▲                    │ refused, or lost            │ a read whose
//!     ├────────────────────┤                             │ predecessor is sent again
//!     ├────────────────────┼─────────────────────────────┘
//!     │                    │ a write without a record is lost, or the wait times out
//!     └────────────────────┴──▶ Failed
//! ```
//!
//! Only the reply to the latest send counts. If either node lacks memory for the reply, the part
//! becomes `Deferred`, and [`crate::forward::reply_queue::reservation`] decides when it returns to
//! `Unsent`.

use ringhold_cluster::failover::neighbors::is_failed_over;
use ringhold_cluster::map::view::View;
use ringhold_cluster::testing::coverage::mark;
use ringhold_request::error::Fault;
use ringhold_request::forward_frame::make_nearest;
use ringhold_request::forward_frame::{
    Frame, Sequence, add_sequence, connection_and_number_of, set_map, ticket_of,
};
use ringhold_request::output::Output;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::forward::faults::ReplyFormatter;
use crate::forward::slot_order::{Predecessor, SlotOrder};
use crate::forward::split::keys::Readers;
use crate::forward::split::{Route, Subject};
use crate::input::footprint::Kind;
use crate::timeouts::{RETRY_INTERVAL, Timeouts, WAIT_TIMEOUT};

/// Time after which a request to a member whose slot has failed over is considered lost. A failure
/// to send the request would have been reported by then.
pub(crate) const FAILOVER_GRACE: Duration = Duration::from_millis(100);

/// Time after which a read that a backup has not answered goes to the primary.
const BACKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// Time from a send to its first probe. Each probe doubles the time since the send.
const PROBE_DELAY_MIN: Duration = Duration::from_millis(50);
/// Stands for the reply of a member that a broadcast does not wait for.
const NO_REPLY: &[u8] = b"-TRYAGAIN the node is unresponsive\r\n";

impl Subject {
    /// Returns the reply of `member` if it follows from the map, so that no request is needed.
    fn known_reply(self, member: Member, view: &View) -> Option<&'static [u8]> {
        match self {
            Self::Slots(empty_reply) => (!is_primary(view, member)).then_some(empty_reply),
            Self::Node => view.map.holds_no_slots(member).then_some(b"*0\r\n"),
            Self::Settings => None,
            Self::Cut => (!view.map.is_alive(member)).then_some(b"*0\r\n"),
            Self::Clients => (!view.map.is_alive(member)).then_some(b"$-1\r\n"),
        }
    }
}

fn has_dead_primary(view: &View) -> bool {
    view.map.configs().any(|(config, _)| config.primary.is_some_and(|it| !view.map.is_alive(it)))
}

/// Returns whether `member` is the primary of any slot.
pub(super) fn is_primary(view: &View, member: Member) -> bool {
    view.map.configs().any(|(config, _)| config.primary == Some(member))
}

/// The worker's state at the moment when it sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendContext<'a> {
    pub(crate) now: Instant,
    pub(crate) view: &'a View,
    pub(crate) timeouts: Timeouts,
    /// The number of the worker's next request.
    pub(crate) number_next: u64,
    /// Whether the connection's replies are long or have lacked memory. Its reads then go one at a
    /// time, and are not recorded.
    pub(crate) has_deferred: bool,
}

/// Returns the full number of the latest request before `next` that has this 32-bit `ticket`.
#[inline]
pub(crate) fn number_of(ticket: u32, next: u64) -> u64 {
    next - (next.wrapping_sub(ticket.into()) & u64::from(u32::MAX))
}

/// A forwarded request, or one part of it.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Part {
    /// The encoded request frame, without a sequence.
    pub(super) frame: Vec<u8>,
    pub(super) to: Route,
    /// The further slots of a part that needs them all on one member.
    pub(super) other_slots: Vec<Slot>,
    pub(super) kind: Kind,
    /// Where its first send goes. Any later one goes to the primary.
    pub(crate) readers: Readers,
    /// The index of the map under which the part was first sent to be recorded.
    recorded_since: Option<MapIdx>,
    /// Whether the part is a write that is being repeated although it may already have been
    /// applied.
    pub(super) may_be_applied: bool,
    /// Whether it is never sent again: it was read in place, or other parts have replaced it.
    is_settled: bool,
    /// Whether it fails instead of being sent again, because its sender can divide it.
    is_sent_once: bool,
    send_count: u64,
    /// When its recipient was last asked about it.
    probed_at: Instant,
    pub(super) state: State,
}

#[derive(Clone, Debug)]
pub(super) enum State {
    /// Waiting to be sent, which requires a map of at least this index and happens no earlier than
    /// this time.
    Unsent(MapIdx, Instant),
    /// In flight: the member, the value that its reply echoes, and the send time.
    Sent(Member, MapIdx, Instant),
    /// Deferred for lack of memory for the reply, without any effect. It is resent no earlier than
    /// this time.
    Deferred(Instant),
    /// Completed with this reply.
    Replied(Vec<u8>),
    /// Failed without a reply.
    Failed(Fault),
}

impl Part {
    /// Creates an unsent part.
    pub(crate) fn new(frame: Vec<u8>, to: Route, kind: Kind) -> Self {
        Self {
            frame,
            to,
            other_slots: Vec::new(),
            kind,
            readers: Readers::Primaries,
            recorded_since: None,
            may_be_applied: false,
            is_settled: false,
            is_sent_once: false,
            send_count: 0,
            probed_at: Instant(0),
            state: State::Unsent(MapIdx(0), Instant(0)),
        }
    }

    /// Keeps a new part from being sent before `time`, if there is one.
    pub(crate) fn delayed(self, time: Option<Instant>) -> Self {
        Self { state: State::Unsent(MapIdx(0), time.unwrap_or_default()), ..self }
    }

    /// Adds slots that must have the same primary as the one that routes the part.
    pub(crate) fn with_other_slots(self, other_slots: Vec<Slot>) -> Self {
        Self { other_slots, ..self }
    }

    /// Like [`Self::with_other_slots`], for a read that fails unless its first recipient serves it.
    pub(crate) fn with_other_slots_once(self, other_slots: Vec<Slot>) -> Self {
        Self { is_sent_once: !other_slots.is_empty(), other_slots, ..self }
    }

    /// Marks a new part, which is routed by its slot, as sent to `member` at `time`. If it was sent
    /// to be recorded, `recorded_since` is the map that routed it.
    pub(crate) fn sent(
        self,
        member: Member,
        time: Instant,
        recorded_since: Option<MapIdx>,
    ) -> Self {
        Self { state: State::Sent(member, MapIdx(0), time), recorded_since, send_count: 1, ..self }
    }

    /// Gives the part a reply that is final.
    pub(super) fn settle(&mut self, reply: Vec<u8>) {
        (self.state, self.is_settled) = (State::Replied(reply), true);
    }

    /// Returns whether it is in flight to a member that may serve it as a backup.
    pub(super) fn is_on_backup(&self) -> bool {
        self.readers == Readers::Nearest && matches!(self.state, State::Sent(..))
    }

    pub(super) fn is_write(&self) -> bool {
        self.kind != Kind::Read
    }

    pub(super) fn is_recorded(&self) -> bool {
        self.recorded_since.is_some()
    }

    /// Returns whether the part is a read that runs again if it is sent again.
    pub(super) fn is_repeatable(&self) -> bool {
        !self.is_write() && !self.is_recorded() && !self.is_settled
    }

    /// Returns whether the part has never been sent.
    pub(super) fn is_new(&self) -> bool {
        matches!(self.state, State::Unsent(MapIdx(0), Instant(0)))
    }

    pub(super) fn is_unsent(&self) -> bool {
        matches!(self.state, State::Unsent(..) | State::Deferred(_))
    }

    /// Returns whether the part has a reply or has failed.
    pub(super) fn is_finished(&self) -> bool {
        matches!(self.state, State::Replied(_) | State::Failed(_))
    }

    /// Returns the slots of a part that is routed by a slot.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        let first = if let Route::Slot(slot) = self.to { Some(slot) } else { None };
        first.into_iter().chain(self.other_slots.iter().copied())
    }

    /// Returns whether the part is in flight to a member whose slot has failed over, so that a
    /// reply may never arrive.
    pub(super) fn is_orphaned(&self, view: &View, now: Instant) -> bool {
        let (State::Sent(to, _, at), Route::Slot(slot)) = (&self.state, self.to) else {
            return false;
        };
        if now.since(*at) < FAILOVER_GRACE {
            return false;
        }
        let config = view.map.slot(slot);
        if self.is_on_backup() {
            // The primary can answer as well, so there is no need to wait for a failover.
            return now.since(*at) >= BACKUP_TIMEOUT || !config.isr.contains(to);
        }
        // A handover may have followed the failover.
        let has_failed = !config.is_clean || !config.isr.contains(to) && !view.map.is_alive(*to);
        // A member that was only slow stays alive, so the map may keep no trace of its failure.
        let is_overdue = now.since(*at) >= WAIT_TIMEOUT
            && (self.is_repeatable() || self.is_recorded() && self.other_slots.is_empty());
        config.primary != Some(*to) && (has_failed || is_overdue)
    }

    /// Returns whether the part is in flight to a member that has since lost the slots for which it
    /// was to answer. That member may be alive and connected, and still never reply.
    pub(super) fn is_superseded(&self, view: &View) -> bool {
        let (&State::Sent(to, sent_under, _), Route::Member(_, subject)) = (&self.state, self.to)
        else {
            return false;
        };
        sent_under < view.map.idx
            && (subject.known_reply(to, view).is_some()
                || matches!(subject, Subject::Slots(_)) && !view.map.is_alive(to))
    }

    /// Returns when to ask whether the reply is still to come, if the part can be sent again.
    pub(super) fn probe_at(&self) -> Option<Instant> {
        let (&State::Sent(.., at), Route::Slot(_)) = (&self.state, self.to) else { return None };
        let delay = (2 * self.probed_at.since(at)).max(PROBE_DELAY_MIN);
        (self.is_recorded() || self.is_repeatable()).then(|| at.after(delay))
    }

    /// Returns the part's [probe](crate::forward::probes) and its recipient, if that is due.
    pub(super) fn take_probe(&mut self, now: Instant) -> Option<(Member, Vec<u8>)> {
        let State::Sent(to, map, _) = self.state else { return None };
        let ticket =
            self.probe_at().filter(|at| *at <= now).and_then(|_| ticket_of(&self.frame))?;
        self.probed_at = now;
        Some((to, Frame::Probe { ticket, map }.to_bytes()))
    }

    /// Schedules a part that was not executed to be resent once map `idx` is known.
    ///
    /// The retry is delayed, because the member that rejected the part (possibly this one) will
    /// reject it again until something changes.
    pub(super) fn send_again(&mut self, idx: MapIdx) {
        if self.is_sent_once {
            self.state = State::Failed(Fault::NotServed);
            return;
        }
        let after = match self.state {
            State::Sent(.., at) => at.after(RETRY_INTERVAL),
            State::Unsent(_, after) | State::Deferred(after) => after,
            State::Replied(_) | State::Failed(_) => Instant(0),
        };
        self.state = State::Unsent(idx, after);
    }

    /// Schedules the part to be resent once map `idx` is known, even if it was already executed.
    pub(super) fn repeat(&mut self, idx: MapIdx) {
        let was_sent = matches!(self.state, State::Sent(..) | State::Replied(_));
        self.may_be_applied |= self.is_write() && was_sent;
        self.send_again(idx);
    }

    /// Handles an unknown outcome. A write can be resent only if it leaves a completion record.
    pub(crate) fn mark_lost(&mut self) {
        if self.is_write() && !self.is_recorded() {
            self.state = State::Failed(Fault::InDoubt);
        } else {
            self.repeat(MapIdx(0));
        }
    }

    /// Returns the fault to report if the wait for this part ends now, or `None` if it has a reply.
    pub(super) fn fault(&self) -> Option<Fault> {
        match self.state {
            State::Replied(_) => None,
            _ if self.may_be_applied => Some(Fault::InDoubt),
            State::Failed(fault) => Some(fault),
            State::Sent(..) if self.is_write() => Some(Fault::InDoubt),
            State::Sent(..) | State::Unsent(..) | State::Deferred(_) => Some(Fault::NotServed),
        }
    }

    /// Returns the part's reply, or the encoded error if there is none.
    pub(super) fn into_reply(self, formatter: &impl ReplyFormatter) -> Vec<u8> {
        if let State::Replied(bytes) = self.state {
            return bytes;
        }
        let mut out = Output::default();
        self.fault().into_iter().for_each(|fault| formatter.fault(fault, false, &mut out));
        out.bytes
    }

    /// Returns what the part is to the later requests for its slots, if it is unfinished.
    pub(super) fn predecessor(&self, number_next: u64) -> Predecessor {
        match self.state {
            // A later read on another replica could run first, and see an older value.
            State::Sent(..) if self.is_on_backup() => Predecessor::Blocked,
            State::Sent(..) if self.is_repeatable() => Predecessor::Reads,
            State::Sent(..) if self.is_recorded() && self.other_slots.is_empty() => {
                Predecessor::Recorded(self.number(number_next))
            }
            State::Sent(..) | State::Unsent(..) | State::Deferred(_) => Predecessor::Blocked,
            State::Replied(_) | State::Failed(_) => Predecessor::Clear,
        }
    }

    fn number(&self, next: u64) -> u64 {
        let ticket = ticket_of(&self.frame).expect("a part is a request");
        number_of(connection_and_number_of(ticket).1, next)
    }

    /// Returns the predecessor to name if the earlier requests allow the part to be sent, and
    /// whether it is to be recorded.
    pub(super) fn turn(&self, order: &SlotOrder, ctx: &SendContext<'_>) -> Option<(u64, bool)> {
        let Route::Slot(slot) = self.to else { return Some((0, false)) };
        let is_spanning = !self.other_slots.is_empty();
        let is_followed = !is_spanning && !ctx.has_deferred && order.is_write_waiting(slot);
        let is_recorded = self.is_recorded() || self.is_write() || is_followed;
        if self.kind == Kind::Enqueue && order.awaits_data(slot) {
            None
        } else if order.are_clear(self.slots()) {
            Some((0, is_recorded))
        } else if is_recorded {
            Some((order.predecessor(slot).predecessor().filter(|_| !is_spanning)?, true))
        } else {
            let must_wait = ctx.has_deferred || is_spanning && self.readers == Readers::Nearest;
            let is_free = self.slots().all(|slot| order.predecessor(slot) != Predecessor::Blocked);
            (is_free && !must_wait).then_some((0, false))
        }
    }

    /// Passes the frame to `send` and returns its recipient, if the part is due, has its turn, and
    /// a live member can execute it.
    pub(super) fn send(
        &mut self,
        order: &SlotOrder,
        ctx: &SendContext<'_>,
        send: &mut dyn FnMut(Member, &[u8]),
    ) -> Option<Member> {
        let (State::Unsent(idx, after), map) = (&self.state, &ctx.view.map) else { return None };
        let is_known = *idx <= map.idx;
        let is_due = *after <= ctx.now;
        let to = match self.to {
            Route::Slot(slot) => map.slot(slot).primary,
            // No member answers for such a slot, but a backup or a snapshot may restore its keys.
            Route::Member(_, Subject::Slots(_)) if has_dead_primary(ctx.view) => None,
            Route::Member(member, subject) => {
                // Do not skip a member based on an outdated map. With different maps, every member
                // could appear to have no slots.
                if let Some(reply) = subject.known_reply(member, ctx.view).filter(|_| is_known) {
                    self.state = State::Replied(reply.to_vec());
                    return None;
                }
                Some(member)
            }
        };
        let to = to.filter(|to| is_known && is_due && map.is_alive(*to))?;
        let (predecessor, is_recorded) = self.turn(order, ctx)?;
        let backup = self.choose_backup(order, is_recorded, ctx.view);
        let to = backup.unwrap_or(to);
        // The sequence differs for each send, so it is removed again below.
        let tag = self.frame[0];
        let len = self.frame.len();
        let echo = match self.to {
            Route::Member(..) => map.idx,
            Route::Slot(_) if backup.is_some() => {
                make_nearest(&mut self.frame);
                MapIdx(0)
            }
            Route::Slot(slot) if self.has_lost_record(slot, ctx.view) => {
                self.state = State::Failed(Fault::InDoubt);
                return None;
            }
            Route::Slot(slot) if is_recorded || self.is_sequenced(order) => {
                self.recorded_since =
                    self.recorded_since.or_else(|| is_recorded.then_some(map.idx));
                let number = if is_recorded { self.number(ctx.number_next) } else { 0 };
                let epoch = map.request_epoch(slot);
                let may_be_applied = self.may_be_applied;
                add_sequence(
                    &mut self.frame,
                    0,
                    Sequence { number, predecessor, epoch, may_be_applied },
                );
                MapIdx(self.send_count)
            }
            Route::Slot(_) => MapIdx(0),
        };
        if self.may_be_applied && is_recorded {
            mark("forward.resent");
        }
        set_map(&mut self.frame, echo);
        send(to, &self.frame);
        self.frame.truncate(len);
        self.frame[0] = tag;
        self.send_count += 1;
        // Such a member still gets the change, and applies it if it returns.
        let is_unawaited = matches!(self.to, Route::Member(_, Subject::Settings))
            && is_failed_over(ctx.view, to, ctx.now);
        self.state = if is_unawaited {
            State::Replied(NO_REPLY.to_vec())
        } else {
            State::Sent(to, echo, ctx.now)
        };
        Some(to)
    }

    /// Returns the recipient of this send if that is to read a backup.
    fn choose_backup(
        &mut self,
        order: &SlotOrder,
        is_recorded: bool,
        view: &View,
    ) -> Option<Member> {
        let readers = std::mem::replace(&mut self.readers, Readers::Primaries);
        if readers == Readers::Primaries || is_recorded || self.is_sequenced(order) {
            return None;
        }
        let member = readers.of(self.slots().next()?, view)?;
        self.slots().find(|&it| view.map.slot(it).primary != Some(member))?;
        mark("nearest.forwarded");
        self.readers = readers;
        Some(member)
    }

    /// Returns whether an unrecorded read needs a sequence. Without one, it may get a hot-key
    /// lease.
    fn is_sequenced(&self, order: &SlotOrder) -> bool {
        self.send_count > 0 || !order.are_clear(self.slots())
    }

    fn has_lost_record(&self, slot: Slot, view: &View) -> bool {
        self.may_be_applied
            && self.recorded_since.is_some_and(|since| view.map.may_lack_records(slot, since))
    }
}
