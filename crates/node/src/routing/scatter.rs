//! A request that other members execute, whole or in parts.
//!
//! Each part goes to the primary of its slot, or to a member for all its slots. What was certainly not executed is sent
//! again, by the newest map; what may have been executed is sent again only if it changes nothing.
//!
//! ```text
//!            it is sent                    an answer
//!   Unsent ────────────▶ Sent ──────────────────────▶ Answered
//!     ▲                    │ it was not sent, or another is the primary
//!     ├────────────────────┤
//!     │ a read is lost     │ a write is lost
//!     └────────────────────┴──▶ Failed
//! ```
//!
//! One whose answer has no room, there or here, is `PutOff`, and `Unsent` again when [`crate::session::reply_queue::reservation`] says so.

use std::collections::BTreeSet;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Ticket;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::error::Fault;
use crate::forward_frame::{Outcome, set_map, set_ticket, ticket_after, ticket_of};
use crate::limits::{REPLIES_TOO_LONG, REPLY_LEN_MAX};
use crate::output::Output;
use crate::routing::merge::{Merge, merge, tell_doubt};
use crate::routing::multi_step::MultiStepCommand;
use crate::routing::split::Kind;
use crate::session::reply_queue::reservation::{Claim, PATIENCE};
use crate::session::reply_queue::{ACK_TIMEOUT, HOLD, RETRY_EVERY, Words};

/// A request that is with a member whose slot was taken over is given up after this: that it was not even sent would have been
/// told by then.
pub(crate) const DESERTED: Duration = Duration::from_millis(100);

/// How many members that join while a command on all slots is under way can be asked as well; with more it is refused.
const NEWCOMERS_MAX: usize = 4;

/// An answer of at most so many bytes is always kept: it may tell the outcome of a write.
const SHORT_ANSWER_LEN: usize = 256;

/// The most parts of a request that are under way, counted from the first that is not over; the others wait.
const WINDOW: usize = 1024;

/// Who is to execute a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The primary of a slot.
    Slot(Slot),
    /// A member, if it has something to say.
    Member(Member, About),
}

/// What a member is asked about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum About {
    /// The slots that it is primary of; this is the answer of one that is primary of none.
    Slots(&'static [u8]),
    /// Itself, in an array: one that has copies alone has a load, and may have begun operations.
    Itself,
}

impl About {
    /// The answer of `member`, if it need not be asked for it.
    fn known_answer(self, member: Member, view: &View) -> Option<&'static [u8]> {
        match self {
            Self::Slots(nothing) => (!is_primary(view, member)).then_some(nothing),
            Self::Itself => view.map.is_empty_handed(member).then_some(b"*0\r\n"),
        }
    }
}

/// A request, or a part of one.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    /// The frame that asks for it.
    frame: Vec<u8>,
    to: Route,
    /// Whether it may change something.
    is_write: bool,
    /// Whether it is a write that is asked for anew although it may have been done.
    may_be_done: bool,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    /// It is to be sent, once a map of at least this index is known, and not before this time.
    Unsent(MapIdx, Instant),
    /// It was sent to this member, by this map if it is about all its slots, at this time.
    Sent(Member, MapIdx, Instant),
    /// There was no room for its answer, and nothing was changed. It is not sent before this time.
    PutOff(Instant),
    /// This is the answer.
    Answered(Vec<u8>),
    /// There will be none.
    Failed(Fault),
}

impl Part {
    /// A part that was not sent yet.
    pub(crate) fn new(frame: Vec<u8>, to: Route, is_write: bool) -> Self {
        let state = State::Unsent(MapIdx(0), Instant(0));
        Self { frame, to, is_write, may_be_done: false, state }
    }

    /// Whether it was never sent.
    fn is_new(&self) -> bool {
        matches!(self.state, State::Unsent(MapIdx(0), Instant(0)))
    }

    /// Whether it is answered, or will not be.
    fn is_over(&self) -> bool {
        matches!(self.state, State::Answered(_) | State::Failed(_))
    }

    /// Whether it is with a member that another has taken the slot over from: an answer may never come.
    fn is_deserted(&self, view: &View, now: Instant) -> bool {
        let (State::Sent(to, _, at), Route::Slot(slot)) = (&self.state, self.to) else {
            return false;
        };
        let config = view.map.slot(slot);
        config.primary != Some(*to) && !config.is_clean && now.since(*at) >= DESERTED
    }

    /// It was not executed, and is to be sent again once a map of index `idx` is known. Not at once: while nothing changes,
    /// whoever has turned it away turns it away again, be it this member itself.
    fn send_again(&mut self, idx: MapIdx) {
        let after = match self.state {
            State::Sent(.., at) => at.after(RETRY_EVERY),
            State::Unsent(_, after) | State::PutOff(after) => after,
            State::Answered(_) | State::Failed(_) => Instant(0),
        };
        self.state = State::Unsent(idx, after);
    }

    /// It is to be sent again once a map of index `idx` is known, whatever has become of it.
    fn repeat(&mut self, idx: MapIdx) {
        let was_sent = matches!(self.state, State::Sent(..) | State::Answered(_));
        self.may_be_done |= self.is_write && was_sent;
        self.send_again(idx);
    }

    /// Why it has no answer, if it is waited for no longer.
    fn fault(&self) -> Option<Fault> {
        match self.state {
            State::Answered(_) => None,
            _ if self.may_be_done => Some(Fault::InDoubt),
            State::Failed(fault) => Some(fault),
            State::Sent(..) if self.is_write => Some(Fault::InDoubt),
            State::Sent(..) | State::Unsent(..) | State::PutOff(_) => Some(Fault::NotServed),
        }
    }

    /// Its answer, or the error that says why it has none.
    fn into_answer(self, words: &impl Words) -> Vec<u8> {
        if let State::Answered(bytes) = self.state {
            return bytes;
        }
        let mut out = Output::default();
        self.fault().into_iter().for_each(|fault| words.fault(fault, false, &mut out));
        out.bytes
    }

    /// What it was sent for may have been done or not.
    fn lose(&mut self) {
        if self.is_write {
            self.state = State::Failed(Fault::InDoubt);
        } else {
            self.send_again(MapIdx(0));
        }
    }

    /// Sends it, if somebody is known who can execute it; `is_late`: it is not tried any longer.
    fn send(
        &mut self,
        (now, is_late): (Instant, bool),
        view: &View,
        send: &mut impl FnMut(Member, Vec<u8>),
    ) {
        let State::Unsent(idx, after) = self.state else { return };
        let (to, map) = match self.to {
            Route::Slot(slot) => (view.map.slot(slot).primary, MapIdx(0)),
            Route::Member(member, about) => {
                // By a map between two that members are asked by, each may have nothing in its turn.
                let known = about.known_answer(member, view).filter(|_| idx <= view.map.idx);
                if let Some(answer) = known {
                    self.state = State::Answered(answer.to_vec());
                    return;
                }
                (Some(member), view.map.idx)
            }
        };
        if is_late {
            self.state = State::Failed(Fault::NotServed);
        } else if now < after {
            // It is looked at again by then.
        } else if let Some(to) = to.filter(|to| idx <= view.map.idx && view.map.is_alive(*to)) {
            let mut frame = self.frame.clone();
            set_map(&mut frame, map);
            self.state = State::Sent(to, map, now);
            send(to, frame);
        }
    }
}

/// What stands for an answer that is one too many.
fn too_long() -> State {
    State::Answered(format!("-{REPLIES_TOO_LONG}\r\n").into_bytes())
}

/// How many members may come to be asked beside those of `parts`. Of a transaction each command's answers have their places:
/// nobody can.
fn newcomers_max(parts: &[Part], merge: &Merge) -> usize {
    let is_of_members = parts.iter().any(|part| matches!(part.to, Route::Member(..)));
    if is_of_members && !matches!(merge, Merge::Each(_)) { NEWCOMERS_MAX } else { 0 }
}

/// Whether `member` is the primary of any slot.
fn is_primary(view: &View, member: Member) -> bool {
    view.map.configs().any(|(config, _)| config.primary == Some(member))
}

/// A procedure that waits for the answers of a round.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) procedure: MultiStepCommand,
    /// The number of its client's connection.
    pub(crate) connection: usize,
    /// Whether the client wants no reply.
    pub(crate) is_silent: bool,
}

/// The parts of a request, and what makes one reply of their answers.
#[derive(Debug)]
pub(crate) struct Scatter {
    parts: Vec<Part>,
    merge: Merge,
    /// The map by which those about all slots of a member were sent last: which slots are whose must be the same for all.
    by: MapIdx,
    /// The most parts that there can be: each has a ticket, and all tickets are given at once.
    tickets: usize,
    /// Who takes the answers instead of the client, if the parts are a round.
    running: Option<Box<Running>>,
    /// Whether the request touches more than one slot: the routes of its parts need not name all of them.
    pub(crate) is_wide: bool,
    /// The bytes of the answers that were kept.
    pub(crate) answered_len: usize,
    /// How many of the first parts are known to be over.
    over: usize,
    /// Whether an answer has come since the last look.
    has_moved: bool,
    /// Since when room for an answer is waited for, and when it was looked for last.
    awaits_room: Option<(Instant, Instant)>,
}

impl Scatter {
    pub(crate) fn new(parts: Vec<Part>, merge: Merge) -> Self {
        let tickets = parts.len() + newcomers_max(&parts, &merge);
        Self {
            parts,
            merge,
            by: MapIdx(0),
            tickets,
            running: None,
            is_wide: false,
            answered_len: 0,
            over: 0,
            has_moved: false,
            awaits_room: None,
        }
    }

    /// A round of a procedure.
    pub(crate) fn of_round(parts: Vec<Part>, running: Box<Running>) -> Self {
        Self { running: Some(running), ..Self::new(parts, Merge::One) }
    }

    /// Whether they are a round of a procedure.
    pub(crate) fn are_round(&self) -> bool {
        self.running.is_some()
    }

    /// The procedure of a round, and each part's answer or the error that says why it has none.
    pub(crate) fn into_answers(self, words: &impl Words) -> Option<(Box<Running>, Vec<Vec<u8>>)> {
        Some((self.running?, self.parts.into_iter().map(|part| part.into_answer(words)).collect()))
    }

    /// Gives each part its ticket: `first` and those after it, as many as [`Scatter::tickets`].
    pub(crate) fn set_tickets(&mut self, first: Ticket) {
        for (number, part) in (0..).zip(&mut self.parts) {
            set_ticket(&mut part.frame, ticket_after(first, number));
        }
    }

    /// Says which parts write, if they are commands of a transaction.
    pub(crate) fn set_kinds(&mut self, kinds: &[Kind]) {
        for (part, &kind) in self.parts.iter_mut().zip(kinds) {
            part.is_write = kind != Kind::Read;
        }
    }

    /// How many tickets it takes.
    pub(crate) fn tickets(&self) -> u32 {
        u32::try_from(self.tickets).unwrap_or(u32::MAX)
    }

    /// One read of `slot`, whose frame gets its ticket here.
    pub(crate) fn of_read(frame: Vec<u8>, ticket: Ticket, slot: Slot) -> Self {
        let mut parts = Self::new(vec![Part::new(frame, Route::Slot(slot), false)], Merge::One);
        parts.set_tickets(ticket);
        parts
    }

    /// Whether all that follows them on their connection has to wait.
    pub(crate) fn are_spread(&self) -> bool {
        self.parts.len() > 1 || self.is_wide || self.are_round()
    }

    /// Whether they are several and may change something, which can be done in part.
    pub(crate) fn are_divided_write(&self) -> bool {
        self.parts.len() > 1 && self.are_writes()
    }

    /// The bytes that are kept to be sent again, or for later rounds.
    pub(crate) fn held_len(&self) -> usize {
        let later = self.running.as_ref().map_or(0, |running| running.procedure.held_len());
        later + self.parts.iter().map(|part| part.frame.len()).sum::<usize>()
    }

    /// Whether they may change something.
    pub(crate) fn are_writes(&self) -> bool {
        self.parts.iter().any(|part| part.is_write)
    }

    /// Whether each is answered, or will not be.
    pub(crate) fn are_over(&self) -> bool {
        self.parts[self.over..].iter().all(Part::is_over)
    }

    /// Whether any is to be sent.
    pub(crate) fn are_to_be_sent(&self) -> bool {
        self.window().any(|part| matches!(part.state, State::Unsent(..) | State::PutOff(_)))
    }

    /// Whether any waits for room for its answer.
    pub(crate) fn are_put_off(&self) -> bool {
        self.window().any(|part| matches!(part.state, State::PutOff(_)))
    }

    /// Those that may be under way.
    fn window(&self) -> impl Iterator<Item = &Part> {
        self.parts[self.over..].iter().take(WINDOW)
    }

    fn move_window(&mut self) {
        self.over += self.parts[self.over..].iter().take_while(|part| part.is_over()).count();
    }

    /// Whether the answers are as long as a reply may be. A round has at most one long answer of each member.
    fn are_full(&self) -> bool {
        self.answered_len > REPLY_LEN_MAX && !self.are_round()
    }

    /// What an answer to part `number`, by `map`, needs wherever its reply stands; `None`: it is a read's, which can be dropped.
    pub(crate) fn claim(&self, number: usize, map: MapIdx) -> Option<Claim> {
        let is_awaited = |part: &&Part| matches!(part.state, State::Sent(_, by, _) if by == map);
        let part = self.parts.get(number).filter(is_awaited).filter(|_| !self.are_full());
        let Some(part) = part else { return Some(Claim::Nothing) };
        // The checks of a transaction end its watches.
        let is_check = self.running.as_ref().is_some_and(|it| !it.procedure.awaits_value());
        (part.is_write || is_check).then_some(Claim::Spare)
    }

    /// Has those that were put off sent again if there is room, or fail if that was waited for too long; whether they are sent.
    pub(crate) fn resume(&mut self, now: Instant, has_room: impl FnOnce() -> bool) -> bool {
        // Nobody looks while the client takes no answers, and that time is not counted.
        let waiting = self.awaits_room.filter(|(_, last)| now.since(*last) < ACK_TIMEOUT);
        let since = waiting.map_or(now, |(since, _)| since);
        self.awaits_room = Some((since, now));
        let is_in_vain = now.since(since) >= PATIENCE;
        if !is_in_vain && !has_room() {
            return false;
        }
        for part in self.parts[self.over..].iter_mut().take(WINDOW) {
            match part.state {
                State::PutOff(_) if is_in_vain => part.state = State::Failed(Fault::NotServed),
                // It is sent at once or stays as it is: before the next look its time could be over.
                State::PutOff(after) if after <= now => part.send_again(MapIdx(0)),
                State::PutOff(_)
                | State::Unsent(..)
                | State::Sent(..)
                | State::Answered(_)
                | State::Failed(_) => {}
            }
        }
        !is_in_vain
    }

    /// The answer of part `number` was dropped.
    pub(crate) fn lose_answer(&mut self, number: usize) {
        self.parts.get_mut(number).into_iter().for_each(Part::lose);
    }

    /// Whether a request that touches one of `slots` would overtake one of them.
    pub(crate) fn are_ahead(&self, slots: &[Slot]) -> bool {
        self.parts.iter().any(|part| match part.to {
            Route::Slot(slot) => slots.contains(&slot),
            Route::Member(..) => true,
        })
    }

    /// A member has answered part `number`, by `map`. Whether that was waited for.
    pub(crate) fn answer(&mut self, number: usize, map: MapIdx, outcome: Outcome<'_>) -> bool {
        // Of one command in parts, what one did counts for what the client is told; those of a transaction are each on their own.
        let is_divided = self.parts.len() > 1 && !matches!(self.merge, Merge::Each(_));
        let is_full = self.are_full();
        let Some(part) = self.parts.get_mut(number) else { return false };
        let State::Sent(_, by, at) = part.state else { return false };
        if by != map {
            return false;
        }
        match (outcome, part.to) {
            (Outcome::Done(bytes) | Outcome::Lent(_, bytes), _) => {
                part.state = match Fault::told_by(bytes).filter(|_| is_divided || part.may_be_done)
                {
                    Some(fault) => State::Failed(fault),
                    None if is_full && bytes.len() > SHORT_ANSWER_LEN => too_long(),
                    None => {
                        self.answered_len += bytes.len();
                        State::Answered(bytes.to_vec())
                    }
                };
                (self.has_moved, self.awaits_room) = (true, None);
                self.move_window();
            }
            (Outcome::Later, _) => part.state = State::PutOff(at.after(RETRY_EVERY)),
            (Outcome::Elsewhere(idx), Route::Slot(_)) => part.send_again(idx),
            // It is behind. Were the others asked again by the same map, their first answers would pass for the second.
            (Outcome::Elsewhere(idx), Route::Member(..)) if idx <= by => part.send_again(idx),
            // Which slots are whose has changed: all members are asked again, by one map.
            (Outcome::Elsewhere(idx), Route::Member(..)) => {
                part.send_again(idx);
                self.ask_members_again(idx);
            }
        }
        true
    }

    /// Has all members asked for their slots, once a map of at least `idx` is known.
    fn ask_members_again(&mut self, idx: MapIdx) {
        let of_members = |part: &&mut Part| {
            let is_repeated = !part.is_new() && !matches!(part.state, State::Failed(_));
            matches!(part.to, Route::Member(..)) && is_repeated
        };
        let from = self.command_start();
        self.parts[from..].iter_mut().filter(of_members).for_each(|part| part.repeat(idx));
        self.over = self.over.min(from);
        self.move_window();
    }

    /// The first part of the command that a transaction has come to: to repeat an earlier one would put it behind that.
    fn command_start(&self) -> usize {
        let Merge::Each(commands) = &self.merge else { return 0 };
        let ends = commands.iter().scan(0, |end, (_, count)| {
            *end += count;
            Some(*end)
        });
        ends.take_while(|&end| end <= self.over).last().unwrap_or(0)
    }

    /// Has members asked that have become primaries since the others were: they have slots of theirs now.
    fn ask_newcomers(&mut self, view: &View) {
        let is_asked = |parts: &[Part], member| {
            parts.iter().any(|part| matches!(part.to, Route::Member(asked, _) if asked == member))
        };
        for member in view.map.members().filter(|&member| is_primary(view, member)) {
            if is_asked(&self.parts, member) {
                continue;
            }
            let number = self.parts.len();
            let of_members = |part: &&Part| matches!(part.to, Route::Member(..));
            let like = self.parts.iter().find(of_members).filter(|_| number < self.tickets);
            let Some(Part { frame, to: Route::Member(_, about), is_write, .. }) = like else {
                return self.give_up();
            };
            let mut part = Part::new(frame.clone(), Route::Member(member, *about), *is_write);
            let first = self.parts.first().and_then(|part| ticket_of(&part.frame));
            if let (Some(first), Ok(number)) = (first, u32::try_from(number)) {
                set_ticket(&mut part.frame, ticket_after(first, number));
            }
            self.parts.push(part);
        }
    }

    /// Has what is not answered fail: a write may have been done by those who were asked before.
    fn give_up(&mut self) {
        let is_open = |part: &&mut Part| !matches!(part.state, State::Answered(_));
        for part in self.parts.iter_mut().filter(is_open) {
            let fault = if part.is_write { Fault::InDoubt } else { Fault::NotServed };
            part.state = State::Failed(fault);
        }
    }

    /// Part `number` was not sent. Whether that was waited for.
    pub(crate) fn was_not_sent(&mut self, number: usize) -> bool {
        let part = self.parts.get_mut(number);
        let Some(part) = part.filter(|part| matches!(part.state, State::Sent(..))) else {
            return false;
        };
        part.send_again(MapIdx(0));
        true
    }

    /// What was sent to `member` may be lost, or its answer. Whether anything was.
    pub(crate) fn lose(&mut self, member: Member) -> bool {
        let is_with = |part: &&mut Part| matches!(part.state, State::Sent(to, ..) if to == member);
        let lost = self.parts.iter_mut().filter(is_with);
        lost.map(Part::lose).count() > 0
    }

    /// Sends what is to be sent, by the newest map; `since`: when its time has begun.
    pub(crate) fn look(
        &mut self,
        (now, since): (Instant, &mut Instant),
        view: &View,
        send: &mut impl FnMut(Member, Vec<u8>),
    ) {
        if std::mem::take(&mut self.has_moved) && self.window().any(Part::is_new) {
            // Parts that have waited for others have all the time that those had.
            *since = now;
        }
        let is_to_be_sent = |part: &Part| {
            let is_known = matches!(part.state, State::Unsent(idx, _) if idx <= view.map.idx);
            matches!(part.to, Route::Member(..)) && is_known
        };
        if self.by != view.map.idx && self.window().any(is_to_be_sent) {
            if self.by != MapIdx(0) {
                self.ask_members_again(view.map.idx);
                self.ask_newcomers(view);
            }
            self.by = view.map.idx;
        }
        self.send_window((now, now.since(*since) >= HOLD), view, send);
    }

    /// Sends the parts that need not wait for others; `is_late`: they are not tried any longer.
    fn send_window(
        &mut self,
        (now, is_late): (Instant, bool),
        view: &View,
        send: &mut impl FnMut(Member, Vec<u8>),
    ) {
        let (is_full, mut barred) = (self.are_full(), BTreeSet::new());
        let are_queued = matches!(self.merge, Merge::Each(_));
        for (number, part) in self.parts.iter_mut().enumerate().skip(self.over) {
            match part.to {
                _ if number >= self.over + WINDOW => break,
                Route::Slot(slot) if barred.contains(&slot) => continue,
                Route::Member(..) if are_queued && number > self.over => break,
                Route::Slot(_) | Route::Member(..) => {}
            }
            if part.is_deserted(view, now) {
                part.lose();
            }
            if is_full && !part.is_write && matches!(part.state, State::Unsent(..)) {
                part.state = too_long();
            }
            part.send((now, is_late), view, send);
            self.over += usize::from(number == self.over && part.is_over());
            // It may yet be sent again, and later commands of its transaction must not overtake it.
            if are_queued && !part.is_over() {
                let Route::Slot(slot) = part.to else { break };
                barred.insert(slot);
            }
        }
    }

    /// Appends the one reply that the answers make.
    pub(crate) fn answer_client(self, words: &impl Words, is_head: bool, out: &mut Output) {
        let fault = self.parts.iter().find_map(Part::fault);
        let is_divided_write = self.are_divided_write();
        let answers: Vec<_> = self.parts.into_iter().map(|part| part.into_answer(words)).collect();
        match fault {
            None => merge(&self.merge, answers, words.protocol(), &mut out.bytes),
            Some(_) if is_divided_write && tell_doubt(&answers, &mut out.bytes) => {}
            Some(fault) => words.fault(fault, is_head, out),
        }
    }
}
