//! The requests that a coordinator sends at one time.

use ringhold_request::buffer_budget::{BufferBudget, FREE_LEN_MAX};
use ringhold_request::forward_frame::{ClientProtocol, PEER_SESSION_FIRST, SHORT_LEN_MAX, ticket};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use crate::commands::Limits;
use crate::cross_slot::coordinator::Context;
use crate::cross_slot::survey::NO_SLOTS;
use crate::forward::client_context::ClientContext;
use crate::forward::faults::FaultFormatter;
use crate::forward::merge::Merge;
use crate::forward::probes;
use crate::forward::scatter::{Part, Scatter, SendContext};
use crate::forward::slot_order::SlotOrder;
use crate::forward::split::{Route, Subject};
use crate::input::footprint::Kind;
use crate::timeouts::Timeouts;

/// The connection index in a coordinator's tickets. No session has it.
pub(crate) const CONNECTION: usize = 2 * PEER_SESSION_FIRST - 1;

#[derive(Debug)]
pub(crate) enum Requests {
    /// An exactly-once write to each of some slots.
    ToSlots(Vec<(Slot, Vec<u8>)>),
    /// A read of each of some groups of slots. Only that of one slot follows it to another member.
    Reads(Vec<(Vec<Slot>, Vec<u8>)>),
    /// A round of a survey, for all primaries under one map.
    ToPrimaries(Vec<u8>),
    /// The same for some members, which get this much more time than for a broadcast.
    ToMembers(Vec<u8>, Vec<Member>, Duration),
}

/// The replies of a round, or the errors for their absence.
#[derive(Debug)]
pub(crate) struct Replies {
    /// The slot of each reply. Surveys and reads have none.
    pub(crate) slots: Vec<Slot>,
    pub(crate) bytes: Vec<Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct Round {
    slots: Vec<Slot>,
    pub(crate) parts: Scatter,
    since: Instant,
    /// The bytes of the attempt that the buffer budget knows of.
    charged_len: usize,
}

impl Round {
    /// Returns the number of the first request, and the unsent round.
    pub(crate) fn new(requests: &Requests, ctx: &mut Context<'_>) -> (u64, Self) {
        let kind = Kind::of(matches!(requests, Requests::ToSlots(_)));
        let part =
            |bytes: &Vec<u8>, to| Part::new(ClientContext::RESP.frame(bytes, false), to, kind);
        let (slots, parts): (Vec<_>, _) = match requests {
            Requests::Reads(all) => {
                let group = |(slots, bytes): &(Vec<Slot>, _)| {
                    part(bytes, Route::Slot(slots[0])).with_other_slots_once(slots[1..].to_vec())
                };
                (Vec::new(), all.iter().map(group).collect())
            }
            Requests::ToSlots(all) => {
                all.iter().map(|(slot, bytes)| (*slot, part(bytes, Route::Slot(*slot)))).unzip()
            }
            Requests::ToMembers(bytes, members, _) => {
                let routes = members.iter().map(|&it| Route::Member(it, Subject::Clients));
                (Vec::new(), routes.map(|to| part(bytes, to)).collect())
            }
            Requests::ToPrimaries(bytes) => {
                let routes =
                    ctx.view.map.members().map(|it| Route::Member(it, Subject::Slots(NO_SLOTS)));
                (Vec::new(), routes.map(|to| part(bytes, to)).collect())
            }
        };
        let mut parts = Scatter::new(parts, Merge::Each);
        parts.has_distinct_slots = slots.is_sorted_by(|one, next| one < next);
        parts.replies_len_max =
            parts.replies_len_max.max(Limits::of(ctx.node).across_slots_len_available());
        if let Requests::ToMembers(.., time) = requests {
            // The next attempt leaves out a member that has failed meanwhile.
            parts.broadcast_at = Some(ctx.now.instant.after(*time));
        }
        let first = ctx.take_numbers(parts.tickets().max(1));
        let low = u32::try_from(first & u64::from(u32::MAX)).expect("the mask has 32 bits");
        parts.set_tickets(ticket(ctx.origin.worker.into(), CONNECTION, low));
        (first, Self { slots, parts, since: ctx.now.instant, charged_len: 0 })
    }

    /// Sends the requests that are due. Returns whether all have a reply or have timed out.
    pub(crate) fn poll(&mut self, ctx: &Context<'_>) -> bool {
        let (now, view, number_next) = (ctx.now.instant, ctx.view, *ctx.number_next);
        let timeouts = Timeouts::of(ctx.node, view, now);
        let sending = SendContext { now, view, timeouts, number_next, has_deferred: false };
        if self.parts.has_deferred() {
            self.parts.resume(now, view, || true);
        }
        let mut order = SlotOrder::over(1);
        if self.parts.prepare(&mut self.since, &mut order, &sending) {
            let send = &mut |to, frame: &[u8]| ctx.send(to, frame);
            self.parts.send_window(&mut self.since, &mut order, &sending, send);
        }
        probes::send(self.parts.take_probe(now), view, ctx.shards);
        self.parts.is_finished() || view.busy().has_passed(timeouts.sent, self.since, now)
    }

    /// Charges the replies so far, and `attempt_len` more bytes, to `budget`.
    pub(crate) fn charge(&mut self, attempt_len: usize, budget: &BufferBudget) {
        let len = attempt_len + self.parts.replies_len;
        budget.change(std::mem::replace(&mut self.charged_len, len), len);
    }

    /// Returns whether a reply of `len` bytes can be kept.
    pub(crate) fn has_capacity(&self, len: usize, budget: &BufferBudget) -> bool {
        // A program that only writes much gets short replies, and need not start over for them.
        len <= SHORT_LEN_MAX && self.parts.replies_len <= FREE_LEN_MAX
            || self.charged_len + len <= FREE_LEN_MAX
            || !budget.is_full()
    }

    pub(crate) fn into_replies(self, ctx: &Context<'_>) -> Replies {
        ctx.node.buffer_budget.change(self.charged_len, 0);
        let formatter = FaultFormatter::of_peer(ClientProtocol::Resp2, ctx.node);
        Replies { slots: self.slots, bytes: self.parts.into_part_replies(&formatter) }
    }
}
