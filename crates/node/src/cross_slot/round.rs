//! The requests that a coordinator sends at one time, each to the primary of a slot.

use ringhold_request::forward_frame::{ClientProtocol, PEER_SESSION_FIRST, ticket};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::coordinator::Context;
use crate::routing::client_context::ClientContext;
use crate::routing::merge::Merge;
use crate::routing::patience::Patience;
use crate::routing::scatter::{Part, Route, Scatter, SendContext};
use crate::routing::slot_order::SlotOrder;
use crate::routing::split::Kind;
use crate::session::pending::SessionFormatter;

/// The connection index in a coordinator's tickets. No session has it.
pub(crate) const CONNECTION: usize = 2 * PEER_SESSION_FIRST - 1;

/// The slot and the bytes of each request, or of each reply.
pub(super) type Messages = Vec<(Slot, Vec<u8>)>;

#[derive(Debug)]
pub(super) struct Round {
    slots: Vec<Slot>,
    pub(super) parts: Scatter,
    since: Instant,
}

impl Round {
    /// Returns the number of the first request, and the unsent round.
    pub(super) fn new(requests: &Messages, ctx: &mut Context<'_>) -> (u64, Self) {
        let part = |(slot, bytes): &(Slot, Vec<u8>)| {
            Part::new(ClientContext::RESP.frame(bytes, false), Route::Slot(*slot), Kind::Write)
        };
        let mut parts = Scatter::new(requests.iter().map(part).collect(), Merge::Each);
        let first = ctx.take_numbers(parts.tickets().max(1));
        let low = u32::try_from(first & u64::from(u32::MAX)).expect("the mask has 32 bits");
        parts.set_tickets(ticket(ctx.origin.worker.into(), CONNECTION, low));
        let slots = requests.iter().map(|(slot, _)| *slot).collect();
        (first, Self { slots, parts, since: ctx.now.instant })
    }

    /// Sends the requests that are due. Returns whether all have a reply or have timed out.
    pub(super) fn poll(&mut self, ctx: &Context<'_>) -> bool {
        let (now, view, number_next) = (ctx.now.instant, ctx.view, *ctx.number_next);
        let patience = Patience::of(ctx.node, view, now);
        let sending = SendContext { now, view, patience, number_next, has_deferred: false };
        if self.parts.has_deferred() {
            self.parts.resume(now, view, || true);
        }
        let mut order = SlotOrder::default();
        if self.parts.prepare(&mut self.since, &mut order, &sending) {
            let send = &mut |to, frame: &[u8]| ctx.send(to, frame);
            self.parts.send_window(&mut self.since, &mut order, &sending, send);
        }
        self.parts.is_finished() || view.busy().has_passed(patience.sent, self.since, now)
    }

    /// Returns each slot's reply, or the error for its absence.
    pub(super) fn into_replies(self, ctx: &Context<'_>) -> Messages {
        let formatter = SessionFormatter::of_peer(ClientProtocol::Resp2, ctx.node);
        self.slots.into_iter().zip(self.parts.into_part_replies(&formatter)).collect()
    }
}
