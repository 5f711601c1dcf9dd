//! Routing: chooses the destination of a request. It takes no shard lock and changes no connection.

#[cfg(test)]
mod tests;

use ringhold_cluster::codec::Decode;
use ringhold_cluster::map::SlotConfig;
use ringhold_cluster::map::view::View;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::forward_frame::Outcome;
use ringhold_types::id::MapIdx;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::resp::table::{CommandId, Flags, Routing};

use super::stop::{Flow, Stop};
use super::{key_list, nearest, pipeline};
use crate::commands::layout::cross_slot as cross_slot_error;
use crate::commands::server::proposal;
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::cross_slot::{self, CommitMessage};
use crate::forward::broadcast;
use crate::forward::hot_key_cache::is_cacheable;
use crate::forward::multi_step::MultiStepCommand;
use crate::forward::replies::Pending;
use crate::forward::scatter::PIPELINED_PARTS_MAX;
use crate::input::footprint::{self, Scope};
use crate::input::request::{Footprint, Request};
use crate::session::continuation::Work;
use crate::session::wait::Wait;

/// Maximum time to delay a redirect to a member that may not yet know that it owns the slot. That
/// member would redirect the client back, and clients follow only a few redirects. Members report
/// their current map to each other every 50 ms. A redirect to a process that has exited waits
/// too, because the failover usually commits within this time.
const REDIRECT_DELAY_MAX: Duration = Duration::from_millis(250);

/// Where a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The metadata log carries it out, and its handler then writes the reply.
    MetadataLog,
    /// It makes attempts until it has an element or times out.
    Block,
    /// It lists or counts the keys of all members for a memcached client.
    KeyList,
    /// It runs in one program with the next requests of its pipeline.
    Run,
    Here(Place),
    Elsewhere(Way),
}

/// The data of this node on which a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// Nothing that is replicated: the connection, the node, or the shards of a standalone node.
    Node,
    /// The connection, for the local commands of a transaction that has run elsewhere.
    Connection,
    /// Slots whose primary is this member. Their shards check that again under their locks.
    Primary,
    /// A backup of the slot, if it is current enough.
    Replica,
}

/// How a request gets to other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// All nodes are asked, and the request is then routed with their replies.
    Broadcast,
    /// A transaction leaves its local commands behind, and is then routed without them.
    Transaction,
    /// Its values were streamed into this node's pages, and it is routed again with them buffered.
    Buffered,
    /// It is committed in two phases.
    CrossSlot,
    /// It reads in several rounds, or uses the watches of other members.
    MultiStep,
    /// Its reply may be cached here under a lease.
    HotKey,
    /// Its client is sent to the primary.
    Redirect,
    /// It is sent to the primaries, in parts if there are several.
    Primaries,
}

/// Returns the first destination that applies, and that comes after the one last `tried`.
#[inline(always)]
pub(super) fn route(
    request: &Request<'_>,
    state: &ConnectionState,
    pending: Pending<'_>,
    work: Option<&Work>,
    view: Option<&View>,
    tried: Option<Destination>,
) -> Flow<Destination> {
    if tried.is_none()
        && let Some(destination) = preparation(request, state, pending, work, view)?
    {
        return Ok(destination);
    }
    let is_placed = match tried {
        None | Some(Destination::MetadataLog | Destination::Block | Destination::Run) => false,
        Some(Destination::KeyList | Destination::Here(_)) => true,
        Some(Destination::Elsewhere(way)) => way != Way::Broadcast,
    };
    if !is_placed {
        Wait::MapChange
            .when(request.node.layouts().is_suspended() && uses_entries(request, state))?;
        check_moves(request, state)?;
    }
    let Some(view) = view else {
        return Ok(Destination::Here(Place::Node));
    };
    let footprint = request.footprint(state);
    let is_redirectable = request.is_redirectable(state);
    Router { request, state, footprint, pending, view, is_redirectable }
        .route(tried.filter(|_| is_placed))
}

/// Returns the destination that a request continues at, or that it needs before its slots matter.
#[inline(always)]
fn preparation(
    request: &Request<'_>,
    state: &ConnectionState,
    pending: Pending<'_>,
    work: Option<&Work>,
    view: Option<&View>,
) -> Flow<Option<Destination>> {
    use CommandId as C;
    let Some((id, args)) = request.command else {
        let is_list = key_list::applies(request, state);
        Wait::EarlierReplies.when(is_list && pending.is_any)?;
        return Ok(is_list.then_some(Destination::KeyList));
    };
    let runs_now = || state.is_authenticated && !state.is_peer() && state.transaction.is_none();
    let destination = match work {
        Some(Work::Proposal(_)) => Destination::MetadataLog,
        Some(Work::Attempt) => Destination::Block,
        Some(Work::Broadcast) => Destination::Elsewhere(Way::Broadcast),
        Some(Work::Transaction(..)) => Destination::Here(Place::Connection),
        Some(Work::Run(_)) => Destination::Run,
        _ if state.is_in_subscribed_mode() && !id.is_allowed_while_subscribed() => {
            // Its handler refuses it.
            return Ok(Some(Destination::Here(Place::Node)));
        }
        _ if matches!(id, C::Acl | C::Config | C::Function | C::Import | C::Save | C::BgSave)
            && runs_now()
            && proposal::is_needed(id, args, request.node) =>
        {
            Destination::MetadataLog
        }
        _ if request.blocking().is_some() && runs_now() && may_attempt(request, state) => {
            Destination::Block
        }
        _ if view.is_some_and(|view| broadcast::is_needed(request, state, view)) => {
            Destination::Elsewhere(Way::Broadcast)
        }
        None if view.is_some() && !pending.is_any && pipeline::may_begin_run(request, state) => {
            Destination::Run
        }
        Some(Work::CrossSlot(_) | Work::KeyList(_)) | None => return Ok(None),
    };
    Wait::EarlierReplies.when(pending.is_any)?;
    Ok(Some(destination))
}

/// Holds a request on moving keys, and lets a copy pass only in the phase that it names.
#[inline]
fn check_moves(request: &Request<'_>, state: &ConnectionState) -> Flow {
    let is_held = match request.command {
        Some((CommandId::Cluster, args)) if state.is_peer() && args.is(1, "move-page") => {
            let phase_id = MapIdx::from_bytes(args.get(3));
            !request.node.layouts().round_is(|it| Ok(it.phase_id) == phase_id)
                && !without(Rule::CopyPhase)
        }
        Some(_) | None => request.is_held(state),
    };
    // Its sender has another map or has given up, and nothing should wait behind it.
    if is_held && state.is_peer() {
        return Err(Stop::Return(Outcome::NotPrimary(MapIdx(0))));
    }
    Wait::Move.when(is_held)?;
    Wait::FullHome.when(
        request.node.layouts().is_any_throttled()
            && request.is_throttled(state)
            && !request.has_waited(request.throttle_time(state)),
    )
}

/// Routes a request in a cluster.
struct Router<'a> {
    request: &'a Request<'a>,
    state: &'a ConnectionState,
    footprint: &'a Footprint,
    pending: Pending<'a>,
    view: &'a View,
    is_redirectable: bool,
}

impl Router<'_> {
    fn route(&self, tried: Option<Destination>) -> Flow<Destination> {
        let Self { request, state, footprint: Footprint { scope, .. }, pending, view, .. } = *self;
        if tried.is_none() {
            self.check_namespaces()?;
        }
        let is_cross_slot = cross_slot::is_needed(request, state);
        if !is_cross_slot && let Some(place) = self.place(tried)? {
            return Ok(Destination::Here(place));
        }
        if state.incoming.is_some() {
            return Ok(Destination::Elsewhere(Way::Buffered));
        }
        let is_sent = matches!(tried, Some(Destination::Elsewhere(_)));
        if state.transaction.is_some() && !self.is_redirectable && !is_sent {
            return Ok(Destination::Elsewhere(Way::Transaction));
        }
        // The requests in flight may still be rerouted, so one that runs alone could overtake them.
        Wait::EarlierReplies
            .when(pending.has_forwarded() && (is_cross_slot || self.runs_alone()))?;
        Ok(Destination::Elsewhere(if is_cross_slot {
            Way::CrossSlot
        } else if !self.is_redirectable && self.is_multi_step() {
            Way::MultiStep
        } else if !is_sent
            && is_cacheable(**request, state, request.node)
            && self.nearest_backup().is_none()
            && !pending.uses_any(scope.slots())
        {
            Way::HotKey
        } else if self.is_redirectable && !self.is_replica_read() {
            let is_early = !are_primaries_current(view, scope.slots());
            Wait::RedirectTarget.when(is_early && !request.has_waited(REDIRECT_DELAY_MAX))?;
            Way::Redirect
        } else {
            Way::Primaries
        }))
    }

    /// Checks that the namespaces allow a transaction across slots.
    fn check_namespaces(&self) -> Flow {
        let Self { request, state, .. } = *self;
        let layouts = request.node.layouts();
        if let Some(queue) = state
            .transaction
            .as_ref()
            .filter(|_| self.footprint.scope.spans_slots() && !state.is_peer())
        {
            let mut used = Locator::of(request.node, state).through(queue).map(|it| it.2.namespace);
            if let Some(id) = used.find(|&id| layouts.refuses_cross_slot(id)) {
                return Err(Stop::Fail(cross_slot_error(request.node, id)));
            }
        }
        Ok(())
    }

    /// Returns where the request can run on this member, or `None` if it is to be sent on.
    #[inline]
    fn place(&self, tried: Option<Destination>) -> Flow<Option<Place>> {
        let Self {
            request,
            state,
            footprint: Footprint { scope, is_write, .. },
            pending,
            view,
            ..
        } = *self;
        match tried {
            None => {
                let is_behind = pending
                    .queue
                    .is_some_and(|it| it.would_overtake(scope.slots(), request.ordering(state)));
                // Other requests get in line by being forwarded, which these two cannot be.
                Wait::EarlierReplies
                    .when(is_behind && (state.incoming.is_some() || self.is_redirectable))?;
                if *scope == Scope::Session {
                    return Ok(Some(Place::Node));
                } else if !is_behind && self.is_primary() {
                    return Ok(Some(Place::Primary));
                }
            }
            Some(Destination::Here(Place::Primary)) => {}
            Some(_) if state.is_peer() => {
                return Err(Stop::Return(Outcome::NotPrimary(view.map.idx)));
            }
            Some(_) => return Ok(None),
        }
        if self.nearest_backup() == Some(view.me) && !pending.uses_any(scope.slots()) {
            return Ok(Some(Place::Replica));
        }
        if state.is_peer() {
            return Err(Stop::Return(Outcome::NotPrimary(view.map.idx)));
        }
        // Without a current map, the member that is listed as primary may be gone too.
        Wait::MetadataLease
            .when(self.is_redirectable && !view.has_meta_lease(request.now.instant))?;
        // Without a leader, this member would not learn that it is no longer in sync.
        let may_be_eventual = request.http().is_some_and(|it| {
            it.plain.is_none()
                && view.map.slot(it.at.slot).isr.contains(&view.me)
                && view.has_leader(request.now.instant)
        });
        let may_read = !is_write && (may_be_eventual || self.is_replica_read());
        Ok((may_read && !pending.uses_any(scope.slots())).then_some(Place::Replica))
    }

    /// Returns the nearest replica for a read of one slot, unless that is the primary.
    fn nearest_backup(&self) -> Option<Member> {
        let Scope::Slot(slot) = self.footprint.scope else { return None };
        let reader =
            nearest::readers(**self.request, self.state, self.request.node).of(slot, self.view);
        reader.filter(|it| self.view.map.slot(slot).primary != Some(*it))
    }

    /// Returns whether this member is to execute the whole request.
    #[inline]
    fn is_primary(&self) -> bool {
        let Self { request, state, footprint, view: View { map, me, .. }, .. } = *self;
        if let Some(peer) = state.peer() {
            // A sender that has missed a move may expect all keys of a database in its home.
            let is_outdated = || {
                footprint.scope == Scope::AllSlots
                    && request.runs_any(state, |id, _, locator| {
                        footprint::covers_database(id) && locator.home().is_none()
                    })
            };
            return peer.map == map.idx || peer.map == MapIdx(0) && !is_outdated();
        }
        let slots = footprint.scope.slots();
        // Only in parts does a batch of writes get the completion records with which a deposed
        // member can send it again.
        let needs_records = footprint.is_write
            && slots.len() > 1
            && state.incoming.is_none()
            && !self.is_redirectable
            && request
                .command
                .is_some_and(|it| matches!(it.0.command().routing, Routing::PerSlot(_)))
            && slots.iter().any(|&slot| map.slot(slot).isr.len() > 1);
        match slots {
            [] => self.is_redirectable,
            _ => !needs_records && slots.iter().all(|&it| map.slot(it).primary == Some(*me)),
        }
    }

    fn is_multi_step(&self) -> bool {
        let slots = self.footprint.scope.slots();
        self.request
            .command
            .is_some_and(|(id, _)| MultiStepCommand::is_needed(id, slots, self.state))
    }

    /// Returns whether the request cannot be in flight together with the earlier ones.
    fn runs_alone(&self) -> bool {
        let queued = self.state.transaction.iter().flat_map(|queue| queue.iter());
        let part_count_max =
            || queued.chain(self.request.command).map(|it| it.1.len()).sum::<usize>();
        match self.footprint.scope {
            Scope::AllSlots => true,
            Scope::Slots(_) => part_count_max() > PIPELINED_PARTS_MAX || self.is_multi_step(),
            Scope::Slot(slot) => self.is_multi_step() && self.pending.uses_any(&[slot]),
            Scope::Session => self.is_multi_step(),
        }
    }

    /// Returns whether a cluster client has sent a read to a replica. Such a read is served or
    /// forwarded, because a redirect would make the client reload the topology.
    fn is_replica_read(&self) -> bool {
        let Self { request, state, view: View { map, me, .. }, .. } = *self;
        let Scope::Slot(slot) = self.footprint.scope else { return false };
        let is_backed_up =
            |it: &SlotConfig| it.primary == map.slot(slot).primary && it.isr.contains(me);
        state.is_read_only
            && state.is_plain()
            && request.node.has_replica_reads
            && request.command.is_some_and(|(id, args)| {
                id.resolve(args.get(1)).flags.has(Flags::READONLY) && !id.runs_script()
            })
            // Redirects move the clients away before the node stops.
            && map.node(me.node).is_some_and(|it| !it.state.is_draining())
            // Some clients assume that all slots of a primary have the same replicas.
            && (is_backed_up(map.slot(slot)) || map.configs().any(|(it, _)| is_backed_up(it)))
    }
}

/// Returns whether a blocking command can continue. A new round on moving keys would be
/// routed by rules that are about to change, whereas ending the wait touches no entry.
fn may_attempt(request: &Request<'_>, state: &ConnectionState) -> bool {
    !(request.node.layouts().is_suspended() && uses_entries(request, state)
        || request.is_held(state))
        || state.record.is_unblocked()
        || state.blocked().is_some_and(|it| it.is_expired(request.now.instant))
        || state.is_asleep()
}

/// Returns whether the request must wait while the node is suspended.
#[cold]
fn uses_entries(request: &Request<'_>, state: &ConnectionState) -> bool {
    if request.command.is_none() {
        return request.footprint(state).scope != Scope::Session;
    }
    // Open transactions must be able to end. They check their calls.
    CommitMessage::of(request).is_none()
        && request.runs_any(state, |id, args, locator| {
            id.command().routing == Routing::SameSlot
                || id.resolve(args.get(1)).routing != Routing::AllNodes
                    && footprint::scope(id, args, locator) != Scope::Session
        })
}

/// Returns whether the primaries of `slots` are known to have applied the map that made them
/// primary. A dead primary is ignored, because it cannot redirect a client back.
fn are_primaries_current(view: &View, slots: &[Slot]) -> bool {
    slots.iter().all(|&slot| {
        let config = view.map.slot(slot);
        let primary = config.primary.filter(|primary| view.map.is_alive(*primary));
        primary.is_none_or(|primary| view.leases.has_applied(primary, config.ver))
    })
}
