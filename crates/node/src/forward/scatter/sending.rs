//! One request's share of a [pass](SlotOrder) over the requests of its connection.

use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::error::Fault;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::{Part, Scatter, SendContext, State, WINDOW, too_long};
use crate::forward::merge::Merge;
use crate::forward::slot_order::{Predecessor, SlotOrder};
use crate::forward::split::Route;
use crate::input::footprint::Kind;
use crate::timeouts::{BROADCAST_TIMEOUT, LEADERLESS_TIMEOUT};

impl Scatter {
    /// Returns the slots of all parts, possibly with repeats.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.parts.iter().flat_map(Part::slots)
    }

    /// Returns what this request is to a new one for `slot`, or `None` if that does not depend on
    /// it.
    pub(crate) fn predecessor(&self, slot: Slot, number_next: u64) -> Option<Predecessor> {
        let mut parts = self.parts.iter().rev().filter(|part| part.slots().any(|it| it == slot));
        let predecessor_of = |part: &Part| match part.predecessor(number_next) {
            Predecessor::Clear => part.is_repeatable().then_some(Predecessor::Reads),
            predecessor
            @ (Predecessor::Recorded(_) | Predecessor::Reads | Predecessor::Blocked) => {
                Some(predecessor)
            }
        };
        parts.find_map(predecessor_of)
    }

    /// Returns whether part `number` is a read that was sent to be recorded.
    pub(crate) fn is_recorded_read(&self, number: usize) -> bool {
        self.parts.get(number).is_some_and(|part| part.is_recorded() && !part.is_write())
    }

    /// Returns whether a part for `slot` may yet be sent, or sent again.
    pub(crate) fn has_open(&self, slot: Slot) -> bool {
        let is_open = |part: &&Part| !part.is_finished() || part.is_repeatable();
        self.parts.iter().filter(is_open).any(|part| part.slots().any(|it| it == slot))
    }

    /// Returns whether an unfinished part stores data in a slot other than `slot`.
    pub(crate) fn writes_other_than(&self, slot: Slot) -> bool {
        self.window().any(|part| {
            matches!(part.kind, Kind::Write | Kind::WriteReturningValue)
                && !part.is_finished()
                && part.slots().any(|it| it != slot)
        })
    }

    /// Returns when [`Self::take_probe`] has a probe.
    pub(crate) fn probe_at(&self) -> Option<Instant> {
        self.window().next()?.probe_at()
    }

    /// Returns the probe for the first unfinished part and its recipient, if that is due.
    pub(crate) fn take_probe(&mut self, now: Instant) -> Option<(Member, Vec<u8>)> {
        self.parts.get_mut(self.finished_count)?.take_probe(now)
    }

    /// Brings the parts up to date with the newest map, before the pass. `since` is the start of
    /// the wait. Returns whether any part has to be sent.
    pub(crate) fn prepare(
        &mut self,
        since: &mut Instant,
        order: &mut SlotOrder,
        &SendContext { now, view, .. }: &SendContext<'_>,
    ) -> bool {
        if self.broadcast_at.is_some_and(|at| view.busy().has_passed(BROADCAST_TIMEOUT, at, now)) {
            self.fail_pending();
        }
        let routed_under = *self.routed_under.get_or_insert(view.map.idx);
        if view.map.has_missed_switch(view.me, routed_under) && self.needs_drain(|_| false) {
            // Its keys may have moved without their completion records.
            self.is_abandoned = true;
        }
        if std::mem::take(&mut self.has_progressed) && self.window().any(Part::is_new) {
            // Parts that were waiting for earlier ones get the whole timeout for themselves.
            *since = now;
        }
        let window = self.parts[self.finished_count..].iter_mut().take(WINDOW);
        window.filter(|it| it.is_superseded(view)).for_each(|it| it.repeat(view.map.idx));
        let is_to_be_sent = |part: &Part| {
            let is_known = matches!(part.state, State::Unsent(idx, _) if idx <= view.map.idx);
            matches!(part.to, Route::Member(..)) && is_known
        };
        if self.map_idx != view.map.idx && self.window().any(is_to_be_sent) {
            if self.map_idx != MapIdx(0) {
                self.resend_to_members(view.map.idx);
                self.add_new_members(view);
            }
            self.map_idx = view.map.idx;
        }
        for part in self.parts[self.finished_count..].iter_mut().take(WINDOW) {
            if part.is_orphaned(view, now) {
                part.mark_lost();
            }
            if part.is_write() && part.is_unsent() && !(order.is_at_last && self.has_distinct_slots)
            {
                part.slots().for_each(|slot| order.expect_write(slot));
            }
        }
        self.move_window();
        self.has_unsent()
    }

    /// Makes a read start over if it has overtaken a request that the pass has sent.
    fn repeat_if_overtaking(&mut self, number: usize, order: &SlotOrder) {
        let part = &mut self.parts[number];
        let is_overtaking = part.is_repeatable()
            && matches!(part.state, State::Sent(..) | State::Replied(_))
            && part.slots().any(|slot| order.has_sent(slot));
        if !is_overtaking || without(Rule::RepeatReads) {
            return;
        }
        mark("forward.read-repeated");
        if let State::Replied(reply) = &part.state {
            self.replies_len = self.replies_len.saturating_sub(reply.len());
        }
        part.state = State::Unsent(MapIdx(0), Instant(0));
        self.finished_count = self.finished_count.min(number);
    }

    /// Sends the parts that have their turn, and fails those whose wait since `since` has timed
    /// out. Returns the bytes of the replies that it has discarded.
    pub(crate) fn send_window(
        &mut self,
        since: &mut Instant,
        order: &mut SlotOrder,
        ctx: &SendContext<'_>,
        send: &mut dyn FnMut(Member, &[u8]),
    ) -> usize {
        self.ungroup_before_writes(order);
        let is_blocked = |part: &Part| part.is_unsent() && part.turn(order, ctx).is_none();
        // A split write that has begun must complete even if its client is gone.
        let may_send = !self.is_split_write() || self.has_begun() || !self.window().any(is_blocked);
        let is_paused = may_send && self.permit.as_mut().is_some_and(|it| !it.try_start(ctx.now));
        let may_send = may_send && !is_paused;
        if is_paused || ctx.has_deferred && self.window().any(is_blocked) {
            // A backup, or an earlier request's wait for memory, may outlast the timeout.
            *since = ctx.now;
        }
        let timeout = ctx.timeouts.unsent;
        let timeout = if self.is_spanning { timeout.min(LEADERLESS_TIMEOUT) } else { timeout };
        let is_late = self.is_abandoned || ctx.view.busy().has_passed(timeout, *since, ctx.now);
        let is_full = self.is_full();
        let replies_len = self.replies_len;
        let is_transaction = matches!(self.merge, Merge::PerCommand(_));
        let is_followed = !order.is_at_last || !self.has_distinct_slots;
        let first = if self.is_barrier { self.finished_count } else { 0 };
        for number in first..self.parts.len() {
            let is_for_member = matches!(self.parts[number].to, Route::Member(..));
            let is_behind = is_transaction && is_for_member && number > self.finished_count;
            if is_behind || number >= self.finished_count + WINDOW {
                break;
            }
            self.repeat_if_overtaking(number, order);
            let part = &mut self.parts[number];
            if is_followed && part.is_write() && part.is_unsent() {
                part.slots().for_each(|slot| order.reach_write(slot));
            }
            if is_full && !part.is_write() && matches!(part.state, State::Unsent(..)) {
                part.state = too_long();
            } else if is_late && matches!(part.state, State::Unsent(..)) {
                part.state = State::Failed(Fault::NotServed);
            } else if may_send && part.send(order, ctx, send).is_some() && is_followed {
                part.slots().for_each(|slot| order.note_sent(slot));
            }
            if is_followed {
                part.pass(order, ctx);
            }
            self.finished_count += usize::from(number == self.finished_count && part.is_finished());
            // The later commands of a transaction must not overtake one on all slots.
            if is_transaction && is_for_member && !part.is_finished() {
                break;
            }
        }
        self.permit.take_if(|_| self.finished_count == self.parts.len());
        replies_len - self.replies_len
    }
}

impl Part {
    fn pass(&self, order: &mut SlotOrder, ctx: &SendContext<'_>) {
        // An answered read starts over as a whole, so it is final only once all its slots are
        // clear.
        let predecessor = match self.predecessor(ctx.number_next) {
            Predecessor::Clear if self.is_repeatable() && !order.are_clear(self.slots()) => {
                Predecessor::Reads
            }
            Predecessor::Clear => return,
            // If its reply is too long to be recorded, all requests behind it are refused.
            Predecessor::Recorded(_) if ctx.has_deferred && !self.is_write() => {
                Predecessor::Blocked
            }
            predecessor
            @ (Predecessor::Recorded(_) | Predecessor::Reads | Predecessor::Blocked) => predecessor,
        };
        self.slots().for_each(|slot| order.pass(slot, self.kind, predecessor));
    }
}
