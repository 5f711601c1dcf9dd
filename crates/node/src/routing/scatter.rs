//! Tracks a request that other members execute, as a whole or in parts.
//!
//! Each part goes to the primary of its slot, or to one member for all of that member's slots. A
//! part that was definitely not executed is resent using the newest map. A part that may have been
//! executed is resent only if it is a read.
//!
//! ```text
//!               sent                          reply
//!   Unsent ────────────▶ Sent ──────────────────────▶ Answered
//!     ▲                    │ send failed, or another member is the primary
//!     ├────────────────────┤
//!     │ read lost          │ write lost
//!     └────────────────────┴──▶ Failed
//! ```
//!
//! A command on all slots needs every primary to serve under the same map, which can take several
//! attempts while slots move. It is repeated, even as a write, for up to [`ACK_TIMEOUT`].
//!
//! If either node lacks memory for the reply, the part becomes `Deferred`.
//! [`crate::session::reply_queue::reservation`] decides when it returns to `Unsent`.

mod key_groups;

use std::collections::BTreeSet;
use std::sync::Arc;

use key_groups::KeyGroups;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Ticket;
use ringhold_request::error::Fault;
use ringhold_request::forward_frame::{Outcome, set_map, set_ticket, ticket_after, ticket_of};
use ringhold_request::limits::{REPLIES_TOO_LONG, REPLY_LEN_MAX};
use ringhold_request::output::Output;
use ringhold_script::Script;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::routing::merge::{Merge, merge, write_in_doubt};
use crate::routing::multi_step::MultiStepCommand;
use crate::routing::split::Kind;
use crate::routing::{broadcast, scripts};
use crate::session::reply_queue::reservation::{Claim, DEFERRAL_TIMEOUT};
use crate::session::reply_queue::{ACK_TIMEOUT, HOLD_TIMEOUT, RETRY_INTERVAL, ReplyFormatter};

/// Time after which a request to a member whose slot has failed over is considered lost. A failure
/// to send the request would have been reported by then.
pub(crate) const FAILOVER_GRACE: Duration = Duration::from_millis(100);

/// Maximum number of members that can be added to a command on all slots while it is in flight. If
/// more join, the command fails.
const NEW_MEMBERS_MAX: usize = 4;

/// Replies up to this many bytes are always kept, because they may report the outcome of a write.
const SHORT_REPLY_LEN: usize = 256;

/// Maximum number of parts in flight, counted from the first unfinished part.
const WINDOW: usize = 1024;

/// The destination of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The primary of a slot.
    Slot(Slot),
    /// A specific member. It is skipped if the map shows that its reply would be empty.
    Member(Member, Subject),
}

/// The subject of a request to a specific member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The slots for which the member is the primary. The bytes are the reply of a member without
    /// such slots.
    Slots(&'static [u8]),
    /// The member itself, reported in an array. Even a member with only backups has a load and may
    /// have started operations.
    Node,
    /// The member's settings, which matter even while it holds no slots.
    Settings,
}

impl Subject {
    /// Returns the reply of `member` if it follows from the map, so that no request is needed.
    fn known_reply(self, member: Member, view: &View) -> Option<&'static [u8]> {
        match self {
            Self::Slots(empty_reply) => (!is_primary(view, member)).then_some(empty_reply),
            Self::Node => view.map.holds_no_slots(member).then_some(b"*0\r\n"),
            Self::Settings => None,
        }
    }
}

/// A forwarded request, or one part of it.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    /// The encoded request frame.
    frame: Vec<u8>,
    to: Route,
    /// Whether the part may change data.
    is_write: bool,
    /// Whether the part is a write that is being repeated although it may already have been
    /// applied.
    may_be_applied: bool,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    /// Waiting to be sent, which requires a map of at least this index and happens no earlier than
    /// this time.
    Unsent(MapIdx, Instant),
    /// In flight: the member, the map index (0 unless the part is routed to a member) and the send
    /// time.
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
    pub(crate) fn new(frame: Vec<u8>, to: Route, is_write: bool) -> Self {
        let state = State::Unsent(MapIdx(0), Instant(0));
        Self { frame, to, is_write, may_be_applied: false, state }
    }

    /// Keeps a new part from being sent before `time`, if there is one.
    pub(crate) fn delayed(self, time: Option<Instant>) -> Self {
        Self { state: State::Unsent(MapIdx(0), time.unwrap_or_default()), ..self }
    }

    /// Marks a new part, which is routed by its slot, as sent to `member` at `time`.
    pub(crate) fn sent(self, member: Member, time: Instant) -> Self {
        Self { state: State::Sent(member, MapIdx(0), time), ..self }
    }

    /// Returns whether the part has never been sent.
    fn is_new(&self) -> bool {
        matches!(self.state, State::Unsent(MapIdx(0), Instant(0)))
    }

    /// Returns whether the part has a reply or has failed.
    fn is_finished(&self) -> bool {
        matches!(self.state, State::Replied(_) | State::Failed(_))
    }

    /// Returns whether the part is in flight to a member whose slot has failed over, so that a
    /// reply may never arrive.
    fn is_orphaned(&self, view: &View, now: Instant) -> bool {
        let (State::Sent(to, _, at), Route::Slot(slot)) = (&self.state, self.to) else {
            return false;
        };
        let config = view.map.slot(slot);
        config.primary != Some(*to) && !config.is_clean && now.since(*at) >= FAILOVER_GRACE
    }

    /// Schedules a part that was not executed to be resent once map `idx` is known.
    ///
    /// The retry is delayed, because the member that rejected the part (possibly this one) will
    /// reject it again until something changes.
    fn send_again(&mut self, idx: MapIdx) {
        let after = match self.state {
            State::Sent(.., at) => at.after(RETRY_INTERVAL),
            State::Unsent(_, after) | State::Deferred(after) => after,
            State::Replied(_) | State::Failed(_) => Instant(0),
        };
        self.state = State::Unsent(idx, after);
    }

    /// Schedules the part to be resent once map `idx` is known, even if it was already executed.
    fn repeat(&mut self, idx: MapIdx) {
        let was_sent = matches!(self.state, State::Sent(..) | State::Replied(_));
        self.may_be_applied |= self.is_write && was_sent;
        self.send_again(idx);
    }

    /// Returns the fault to report if the wait for this part ends now, or `None` if it has a reply.
    fn fault(&self) -> Option<Fault> {
        match self.state {
            State::Replied(_) => None,
            _ if self.may_be_applied => Some(Fault::InDoubt),
            State::Failed(fault) => Some(fault),
            State::Sent(..) if self.is_write => Some(Fault::InDoubt),
            State::Sent(..) | State::Unsent(..) | State::Deferred(_) => Some(Fault::NotServed),
        }
    }

    /// Returns the part's reply, or the encoded error if there is none.
    fn into_reply(self, formatter: &impl ReplyFormatter) -> Vec<u8> {
        if let State::Replied(bytes) = self.state {
            return bytes;
        }
        let mut out = Output::default();
        self.fault().into_iter().for_each(|fault| formatter.fault(fault, false, &mut out));
        out.bytes
    }

    /// Handles an unknown outcome: a write fails as in doubt, and a read is resent.
    fn mark_lost(&mut self) {
        if self.is_write {
            self.state = State::Failed(Fault::InDoubt);
        } else {
            self.send_again(MapIdx(0));
        }
    }

    /// Sends the part if a live member can execute it. If `is_late`, the retry period is over and
    /// the part fails instead.
    fn send(
        &mut self,
        now: Instant,
        is_late: bool,
        view: &View,
        send: &mut impl FnMut(Member, Vec<u8>),
    ) {
        let State::Unsent(idx, after) = self.state else { return };
        let (to, map) = match self.to {
            Route::Slot(slot) => (view.map.slot(slot).primary, MapIdx(0)),
            // No member answers for such a slot, but a backup or a snapshot may restore its keys.
            Route::Member(_, Subject::Slots(_)) if has_dead_primary(view) => (None, view.map.idx),
            Route::Member(member, subject) => {
                // Do not skip a member based on an outdated map. With different maps, every member
                // could appear to have no slots.
                let known = subject.known_reply(member, view).filter(|_| idx <= view.map.idx);
                if let Some(reply) = known {
                    self.state = State::Replied(reply.to_vec());
                    return;
                }
                (Some(member), view.map.idx)
            }
        };
        if is_late {
            self.state = State::Failed(Fault::NotServed);
        } else if now < after {
            // Too early to retry. The session is polled again by then.
        } else if let Some(to) = to.filter(|to| idx <= view.map.idx && view.map.is_alive(*to)) {
            let mut frame = self.frame.clone();
            set_map(&mut frame, map);
            self.state = State::Sent(to, map, now);
            send(to, frame);
        }
    }
}

/// Returns the error that replaces a part's reply once the total reply is too long.
fn too_long() -> State {
    State::Replied(format!("-{REPLIES_TOO_LONG}\r\n").into_bytes())
}

/// Returns how many parts may be added for members that join later. A transaction allows none,
/// because each of its commands has a fixed number of parts.
fn new_members_max(parts: &[Part], merge: &Merge) -> usize {
    let has_member_parts = parts.iter().any(|part| matches!(part.to, Route::Member(..)));
    if has_member_parts && !matches!(merge, Merge::PerCommand(_)) { NEW_MEMBERS_MAX } else { 0 }
}

fn has_dead_primary(view: &View) -> bool {
    view.map.configs().any(|(config, _)| config.primary.is_some_and(|it| !view.map.is_alive(it)))
}

/// Returns whether `member` is the primary of any slot.
fn is_primary(view: &View, member: Member) -> bool {
    view.map.configs().any(|(config, _)| config.primary == Some(member))
}

/// A multi-step command that is waiting for the replies of a step.
#[derive(Debug)]
pub(crate) struct RunningCommand {
    pub(crate) command: MultiStepCommand,
    /// Index of the client's connection.
    pub(crate) connection: usize,
    /// Whether the client has turned replies off.
    pub(crate) is_suppressed: bool,
}

/// The parts of a forwarded request and the rule for merging their replies.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Scatter {
    parts: Vec<Part>,
    merge: Merge,
    /// Index of the map last used for the parts that are routed to members. All of them must use
    /// the same slot assignment.
    map_idx: MapIdx,
    /// Maximum number of parts. Each part needs a ticket, and all tickets are reserved up front.
    tickets: usize,
    /// The multi-step command that receives the replies instead of the client, if the parts are one
    /// of its steps.
    running: Option<Box<RunningCommand>>,
    /// Whether the request touches more than one slot. The routes of its parts may not name all of
    /// those slots.
    pub(crate) is_multi_slot: bool,
    /// Whether the request must not be resent before the one ahead of it has finished.
    pub(crate) is_chained: bool,
    /// Total bytes of the retained replies.
    pub(crate) replies_len: usize,
    /// Number of leading parts that are known to be finished.
    finished_count: usize,
    /// Whether a reply has arrived since the last poll.
    has_progressed: bool,
    /// The retry period, which is extended when moving slots interrupt a command on all slots.
    retry_period: Duration,
    /// When the wait for reply memory began, and when memory was last checked.
    memory_wait: Option<(Instant, Instant)>,
    /// The start of a [broadcast], whose parts fail sooner than usual.
    pub(crate) broadcast_at: Option<Instant>,
    /// For `EVALSHA`, the script to supply if the primary lacks it.
    pub(crate) script: Option<Arc<Script>>,
    groups: Option<Box<KeyGroups>>,
}

impl Scatter {
    pub(crate) fn new(parts: Vec<Part>, merge: Merge) -> Self {
        let tickets = parts.len() + new_members_max(&parts, &merge);
        Self {
            parts,
            merge,
            map_idx: MapIdx(0),
            tickets,
            running: None,
            is_multi_slot: false,
            is_chained: false,
            replies_len: 0,
            finished_count: 0,
            has_progressed: false,
            retry_period: HOLD_TIMEOUT,
            memory_wait: None,
            broadcast_at: None,
            script: None,
            groups: None,
        }
    }

    /// Creates one step of a multi-step command.
    pub(crate) fn of_step(parts: Vec<Part>, running: Box<RunningCommand>) -> Self {
        Self { running: Some(running), ..Self::new(parts, Merge::One) }
    }

    /// Returns whether the parts are a step of a multi-step command.
    pub(crate) fn is_step(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the multi-step command of this step, and each part's reply or error.
    pub(crate) fn into_replies(
        self,
        formatter: &impl ReplyFormatter,
    ) -> Option<(Box<RunningCommand>, Vec<Vec<u8>>)> {
        Some((
            self.running?,
            self.parts.into_iter().map(|part| part.into_reply(formatter)).collect(),
        ))
    }

    /// Assigns consecutive tickets to the parts, starting at `first`. The caller must have reserved
    /// [`Scatter::tickets`] of them.
    pub(crate) fn set_tickets(&mut self, first: Ticket) {
        for (number, part) in (0..).zip(&mut self.parts) {
            set_ticket(&mut part.frame, ticket_after(first, number));
        }
    }

    /// Sets which parts are writes, for the commands of a transaction.
    pub(crate) fn set_kinds(&mut self, kinds: &[Kind]) {
        for (part, &kind) in self.parts.iter_mut().zip(kinds) {
            part.is_write = kind != Kind::Read;
        }
    }

    /// Returns the number of tickets to reserve.
    pub(crate) fn tickets(&self) -> u32 {
        u32::try_from(self.tickets).unwrap_or(u32::MAX)
    }

    /// Creates a single read of `slot` and writes `ticket` into its frame.
    pub(crate) fn of_read(frame: Vec<u8>, ticket: Ticket, slot: Slot) -> Self {
        let mut parts = Self::new(vec![Part::new(frame, Route::Slot(slot), false)], Merge::One);
        parts.set_tickets(ticket);
        parts
    }

    /// Returns whether all later requests of the connection must wait for this one.
    pub(crate) fn is_barrier(&self) -> bool {
        self.parts.len() > 1 || self.is_multi_slot || self.is_step()
    }

    /// Returns whether this is a write with several parts, which can be partially applied.
    pub(crate) fn is_split_write(&self) -> bool {
        self.parts.len() > 1 && self.has_writes()
    }

    /// Returns the bytes retained for resending or for later steps.
    pub(crate) fn buffered_len(&self) -> usize {
        let later = self.running.as_ref().map_or(0, |running| running.command.buffered_len());
        let keys_len = self.groups.as_ref().map_or(0, |groups| groups.bytes.len());
        keys_len + later + self.parts.iter().map(|part| part.frame.len()).sum::<usize>()
    }

    /// Returns whether any part may change data.
    pub(crate) fn has_writes(&self) -> bool {
        self.parts.iter().any(|part| part.is_write)
    }

    /// Returns whether every part has a reply or has failed.
    pub(crate) fn is_finished(&self) -> bool {
        self.parts[self.finished_count..].iter().all(Part::is_finished)
    }

    /// Returns whether any part in the window is waiting to be sent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.window().any(|part| matches!(part.state, State::Unsent(..) | State::Deferred(_)))
    }

    /// Returns whether any part in the window is deferred for lack of reply memory.
    pub(crate) fn has_deferred(&self) -> bool {
        self.window().any(|part| matches!(part.state, State::Deferred(_)))
    }

    /// Returns the parts that are allowed to be in flight.
    fn window(&self) -> impl Iterator<Item = &Part> {
        self.parts[self.finished_count..].iter().take(WINDOW)
    }

    fn move_window(&mut self) {
        self.finished_count +=
            self.parts[self.finished_count..].iter().take_while(|part| part.is_finished()).count();
    }

    /// Returns whether the replies exceed the maximum reply length. A step is exempt, because it
    /// has at most one long reply per member.
    fn is_full(&self) -> bool {
        self.replies_len > REPLY_LEN_MAX && !self.is_step()
    }

    /// Returns the memory claim for a reply to part `number` under `map`, if it does not depend on
    /// the position in the reply queue. Returns `None` for the reply to a read, which can be
    /// discarded.
    pub(crate) fn claim(&self, number: usize, map: MapIdx) -> Option<Claim> {
        let is_awaited =
            |part: &&Part| matches!(part.state, State::Sent(_, map_idx, _) if map_idx == map);
        let part = self.parts.get(number).filter(is_awaited).filter(|_| !self.is_full());
        let Some(part) = part else { return Some(Claim::Nothing) };
        // The checks of a transaction end its watches, so they cannot be repeated.
        let is_check = self.running.as_ref().is_some_and(|it| !it.command.awaits_value());
        (part.is_write || is_check).then_some(Claim::Reserve)
    }

    /// Schedules deferred parts for resending if memory is available, or fails them if the wait has
    /// timed out. Returns whether they can be resent.
    pub(crate) fn resume(
        &mut self,
        now: Instant,
        view: &View,
        has_capacity: impl FnOnce() -> bool,
    ) -> bool {
        // This is not called while the client is not reading replies, and that time does not count
        // toward the timeout.
        let waiting = self.memory_wait.filter(|(_, last)| now.since(*last) < ACK_TIMEOUT);
        let since = waiting.map_or(now, |(since, _)| since);
        self.memory_wait = Some((since, now));
        let has_timed_out = view.busy().has_passed(DEFERRAL_TIMEOUT, since, now);
        if !has_timed_out && !has_capacity() {
            return false;
        }
        for part in self.parts[self.finished_count..].iter_mut().take(WINDOW) {
            match part.state {
                State::Deferred(_) if has_timed_out => part.state = State::Failed(Fault::NotServed),
                // Resume a part only if it can be sent now. Otherwise its retry period could end
                // before the next poll.
                State::Deferred(after) if after <= now => part.send_again(MapIdx(0)),
                State::Deferred(_)
                | State::Unsent(..)
                | State::Sent(..)
                | State::Replied(_)
                | State::Failed(_) => {}
            }
        }
        !has_timed_out
    }

    /// Records that the reply to part `number` was discarded.
    pub(crate) fn discard_reply(&mut self, number: usize) {
        self.parts.get_mut(number).into_iter().for_each(Part::mark_lost);
    }

    /// Returns whether a request on any of `slots` would overtake one of the parts.
    pub(crate) fn conflicts_with(&self, slots: &[Slot]) -> bool {
        self.parts.iter().any(|part| match part.to {
            Route::Slot(slot) => slots.contains(&slot),
            Route::Member(..) => true,
        })
    }

    /// Handles a member's reply to part `number`, which was sent under `map`. Returns whether the
    /// reply was expected.
    pub(crate) fn on_reply(&mut self, number: usize, map: MapIdx, outcome: Outcome<'_>) -> bool {
        // In a split command, a fault in one part affects the whole reply. The commands of a
        // transaction fail independently.
        let is_split = self.parts.len() > 1 && !matches!(self.merge, Merge::PerCommand(_));
        let is_full = self.is_full();
        let Some(&Part { state: State::Sent(_, map_idx, at), .. }) = self.parts.get(number) else {
            return false;
        };
        if map_idx != map {
            return false;
        }
        let is_served = matches!(outcome, Outcome::Done(bytes) if !bytes.starts_with(b"-"));
        if !is_served
            && self
                .ungroup(number, (outcome == Outcome::RetryLater).then(|| at.after(RETRY_INTERVAL)))
        {
            return true;
        }
        let part = &mut self.parts[number];
        let is_missing =
            |_: &mut _| matches!(outcome, Outcome::Done(it) if scripts::is_missing(it));
        if let Some(script) = self.script.take_if(is_missing) {
            *part = Part::new(scripts::with_load(&part.frame, &script), part.to, part.is_write);
            self.has_progressed = true;
            return true;
        }
        let is_transaction = matches!(self.merge, Merge::PerCommand(_));
        match (outcome, part.to) {
            (Outcome::Done(bytes), Route::Member(_, Subject::Slots(_)))
                if !is_transaction && Fault::is_transient(bytes) =>
            {
                part.may_be_applied |= Fault::from_reply(bytes) == Some(Fault::InDoubt);
                part.send_again(map_idx);
                self.retry_period = ACK_TIMEOUT;
            }
            (Outcome::Done(bytes) | Outcome::Leased(_, bytes), _) => {
                part.state =
                    match Fault::from_reply(bytes).filter(|_| is_split || part.may_be_applied) {
                        Some(fault) => State::Failed(fault),
                        None if is_full && bytes.len() > SHORT_REPLY_LEN => too_long(),
                        None => {
                            self.replies_len += bytes.len();
                            State::Replied(bytes.to_vec())
                        }
                    };
                (self.has_progressed, self.memory_wait) = (true, None);
                self.move_window();
            }
            (Outcome::RetryLater, _) => part.state = State::Deferred(at.after(RETRY_INTERVAL)),
            (Outcome::NotPrimary(idx), Route::Slot(_)) => part.send_again(idx),
            // The member's map is behind, so retry only this part. If the others were resent under
            // the same map, their first replies would be mistaken for the second.
            (Outcome::NotPrimary(idx), Route::Member(..)) if idx <= map_idx => part.send_again(idx),
            // The slot assignment has changed, so resend to all members under one map.
            (Outcome::NotPrimary(idx), Route::Member(..)) => {
                part.send_again(idx);
                self.resend_to_members(idx);
            }
        }
        true
    }

    /// Schedules the parts that are routed to members to be resent once a map of at least `idx` is
    /// known.
    fn resend_to_members(&mut self, idx: MapIdx) {
        let is_member_part = |part: &&mut Part| {
            let is_repeated = !part.is_new() && !matches!(part.state, State::Failed(_));
            matches!(part.to, Route::Member(..)) && is_repeated
        };
        let from = self.command_start();
        self.parts[from..].iter_mut().filter(is_member_part).for_each(|part| part.repeat(idx));
        self.finished_count = self.finished_count.min(from);
        self.move_window();
    }

    /// Returns the index of the first part of the transaction's current command. Repeating an
    /// earlier command would reorder it after this one.
    fn command_start(&self) -> usize {
        let Merge::PerCommand(commands) = &self.merge else { return 0 };
        let ends = commands.iter().scan(0, |end, (_, count)| {
            *end += count;
            Some(*end)
        });
        ends.take_while(|&end| end <= self.finished_count).last().unwrap_or(0)
    }

    /// Adds a part for each member that has become a primary since the request was split, because
    /// it now owns slots that other members had.
    fn add_new_members(&mut self, view: &View) {
        let has_part = |parts: &[Part], member| {
            parts.iter().any(|part| matches!(part.to, Route::Member(target, _) if target == member))
        };
        for member in view.map.members().filter(|&member| is_primary(view, member)) {
            if has_part(&self.parts, member) {
                continue;
            }
            let number = self.parts.len();
            let is_member_part = |part: &&Part| matches!(part.to, Route::Member(..));
            let template = self.parts.iter().find(is_member_part).filter(|_| number < self.tickets);
            let Some(Part { frame, to: Route::Member(_, subject), is_write, .. }) = template else {
                return self.fail_pending();
            };
            let mut part = Part::new(frame.clone(), Route::Member(member, *subject), *is_write);
            let first = self.parts.first().and_then(|part| ticket_of(&part.frame));
            if let (Some(first), Ok(number)) = (first, u32::try_from(number)) {
                set_ticket(&mut part.frame, ticket_after(first, number));
            }
            self.parts.push(part);
        }
    }

    /// Fails all parts that have no reply. Writes fail as in doubt, because an earlier attempt may
    /// have been applied.
    fn fail_pending(&mut self) {
        let is_open = |part: &&mut Part| !matches!(part.state, State::Replied(_));
        for part in self.parts.iter_mut().filter(is_open) {
            let fault = if part.is_write { Fault::InDoubt } else { Fault::NotServed };
            part.state = State::Failed(fault);
        }
    }

    /// Handles a failure to send part `number`. Returns whether the part was in flight.
    pub(crate) fn on_send_failed(&mut self, number: usize) -> bool {
        let part = self.parts.get_mut(number);
        let Some(part) = part.filter(|part| matches!(part.state, State::Sent(..))) else {
            return false;
        };
        part.send_again(MapIdx(0));
        true
    }

    /// Handles the possible loss of requests to `member` or of their replies. Returns whether any
    /// part was affected.
    pub(crate) fn mark_lost(&mut self, member: Member) -> bool {
        let is_in_flight =
            |part: &&mut Part| matches!(part.state, State::Sent(to, ..) if to == member);
        let lost = self.parts.iter_mut().filter(is_in_flight);
        lost.map(Part::mark_lost).count() > 0
    }

    /// Sends all parts that are due, using the newest map. `since` is the start of the retry
    /// period.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        since: &mut Instant,
        view: &View,
        send: &mut impl FnMut(Member, Vec<u8>),
    ) {
        if self.broadcast_at.is_some_and(|at| view.busy().has_passed(broadcast::TIMEOUT, at, now)) {
            return self.fail_pending();
        }
        if std::mem::take(&mut self.has_progressed) && self.window().any(Part::is_new) {
            // Parts that were waiting for earlier ones get a full retry period of their own.
            *since = now;
        }
        let is_to_be_sent = |part: &Part| {
            let is_known = matches!(part.state, State::Unsent(idx, _) if idx <= view.map.idx);
            matches!(part.to, Route::Member(..)) && is_known
        };
        if self.map_idx != view.map.idx && self.window().any(is_to_be_sent) {
            if self.map_idx != MapIdx(0) {
                self.resend_to_members(view.map.idx);
                self.add_new_members(view);
                self.retry_period = ACK_TIMEOUT;
            }
            self.map_idx = view.map.idx;
        }
        self.send_window(now, view.busy().has_passed(self.retry_period, *since, now), view, send);
    }

    /// Sends the parts that do not have to wait for others. If `is_late`, the retry period is over
    /// and unsent parts fail.
    fn send_window(
        &mut self,
        now: Instant,
        is_late: bool,
        view: &View,
        send: &mut impl FnMut(Member, Vec<u8>),
    ) {
        let (is_full, mut blocked_slots) = (self.is_full(), BTreeSet::new());
        let is_transaction = matches!(self.merge, Merge::PerCommand(_));
        for (number, part) in self.parts.iter_mut().enumerate().skip(self.finished_count) {
            match part.to {
                _ if number >= self.finished_count + WINDOW => break,
                Route::Slot(slot) if blocked_slots.contains(&slot) => continue,
                Route::Member(..) if is_transaction && number > self.finished_count => break,
                Route::Slot(_) | Route::Member(..) => {}
            }
            if part.is_orphaned(view, now) {
                part.mark_lost();
            }
            if is_full && !part.is_write && matches!(part.state, State::Unsent(..)) {
                part.state = too_long();
            }
            part.send(now, is_late, view, send);
            self.finished_count += usize::from(number == self.finished_count && part.is_finished());
            // This part may still be resent, and later commands of the transaction must not
            // overtake it.
            if is_transaction && !part.is_finished() {
                let Route::Slot(slot) = part.to else { break };
                blocked_slots.insert(slot);
            }
        }
    }

    /// Appends the merged reply, or the error if a part failed.
    pub(crate) fn write_reply(
        self,
        formatter: &impl ReplyFormatter,
        is_head: bool,
        out: &mut Output,
    ) {
        let fault = self.parts.iter().find_map(Part::fault);
        let fault = fault.filter(|_| !matches!(self.merge, Merge::Each));
        let is_split_write = self.is_split_write();
        if let Some(fault) = fault {
            formatter.count(fault);
            if !is_split_write {
                return formatter.fault(fault, is_head, out);
            }
        }
        let replies: Vec<_> =
            self.parts.into_iter().map(|part| part.into_reply(formatter)).collect();
        match fault {
            None => merge(&self.merge, replies, formatter.protocol(), &mut out.bytes),
            Some(_) if write_in_doubt(&replies, &mut out.bytes) => {}
            Some(fault) => formatter.fault(fault, is_head, out),
        }
    }
}
