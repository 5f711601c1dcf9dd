//! Admission: the checks before a request starts. They change only the connection's user and its
//! monitoring state.

mod request_id;

use std::mem::discriminant;

use ringhold_cluster::map::view::View;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_script::Script;
use ringhold_shard::Key;
use ringhold_shard::client_registry::Pause;
use ringhold_shard::write_log::Brake;
use ringhold_types::memory::UNRESERVED_LEN_MAX;
use ringhold_wire::memcache::encode::Envelope;
use ringhold_wire::memcache::{Format, Operation};
use ringhold_wire::resp::table::{CommandId, Flags, Traits};

use super::env::Env;
use super::order::ArrivalOrder;
use super::stop::{Flow, Stop};
use super::{monitor, pipeline};
use crate::commands::Limits;
use crate::commands::server::proposal;
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::forward::replies::{Pending, Replies};
use crate::input::decoded::{Body, HttpRequest};
use crate::input::footprint;
use crate::input::request::Request;
use crate::memcache::access;
use crate::session::continuation::{Continuation, Work};
use crate::session::wait::Wait;
use crate::state::NodeState;
use crate::timeouts::MEMORY_TIMEOUT;

/// Runs the checks in their order.
#[inline(always)]
pub(super) fn admit(
    request: &mut Request<'_>,
    state: &mut ConnectionState,
    replies: &Replies<'_>,
    continuation: &Continuation,
    order: &ArrivalOrder,
    env: &Env<'_>,
) -> Flow {
    let pause = env.node.clients.pause_at(env.now);
    Wait::ClientPause.when(pause != Pause::Off && pause_applies(request, state, pause))?;
    if let Some(work) = continuation.work() {
        Wait::PeerReplies.when(continuation.awaits_reply())?;
        // A request that has begun elsewhere is completed, even if its user is gone.
        if let Work::Transaction(..) | Work::Run(_) = work {
            return Ok(());
        }
    } else {
        // The later rounds of an earlier command use the state that the checks below change.
        Wait::EarlierReplies.when(replies.pending().blocks_all())?;
        if state.is_memcache() && !state.is_peer() {
            check_memcache(request, state, replies.pending(), env)?;
        }
        if (env.is_awaiting_users || env.is_restoring) && state.is_client() {
            Wait::Users.when(env.is_awaiting_users && needs_users(request))?;
            Wait::Restore.when(env.is_restoring && uses_entries(request, state))?;
            Wait::Restore.when(env.is_restoring && changes_users_early(request, env.node))?;
        }
        if state.login.needs_checks(env.users_generation)
            && let Some((id, args)) = request.command
        {
            refresh_user(state, env.node)?;
            state.authorize(id, args, env.node).map_err(Stop::Refuse)?;
        }
        if env.brake != Brake::Off && !state.is_peer() && needs_log(request, state, env) {
            return Err(match env.brake {
                Brake::Refuse => Stop::Fail(Failure::LOG_FAILS),
                Brake::Off | Brake::OnBacklog | Brake::Wait => Stop::Wait(Wait::WriteLog),
            });
        }
        if env.view.is_some() && !state.is_peer() {
            reserve_copies(request, state)?;
        }
        if env.node.telemetry.monitors.is_active() {
            monitor::show(request, state);
        }
    }
    if !state.watched.is_empty() && env.view.is_some() && request.is(CommandId::Exec) {
        follow_moved_watches(state, env);
    }
    if let Some(text) = request.id_text() {
        request.id = Some(request_id::check(text, request, state)?);
    }
    if state.messaging.is_some()
        && !state.is_peer()
        && let Some((id, _)) = request.command
    {
        state.set_caller(Some(id));
    }
    env.view.map_or(Ok(()), |view| check_order(request, state, replies, order, view))
}

/// Reserves the copies of a long request on its way to other nodes.
#[inline]
fn reserve_copies(request: &Request<'_>, state: &ConnectionState) -> Flow {
    let len = request.sent_len(state);
    if len <= UNRESERVED_LEN_MAX {
        return Ok(());
    }
    Limits::of(request.node).admit_command(len).map_err(|failure| {
        match request.has_waited(MEMORY_TIMEOUT) {
            true if request.command.is_some() => Stop::Refuse(failure),
            true => Stop::Fail(failure),
            false => Stop::Wait(Wait::SpareMemory),
        }
    })
}

/// Makes the watch of a key that has moved refer to the new slot, which has inherited it.
fn follow_moved_watches(state: &mut ConnectionState, &Env { shards, node, .. }: &Env<'_>) {
    for (&(namespace, _), watched) in &mut state.watched {
        let slot = node.layouts().slot_of(namespace, &watched.key);
        if slot != watched.at.slot {
            if !std::mem::replace(&mut watched.is_detached, true) {
                shards.write(shards.shard_of(watched.at.slot)).unwatch(namespace, watched.at);
            }
            watched.at.slot = slot;
        }
    }
}

/// Checks that the request overtakes nothing in a cluster.
#[inline]
fn check_order(
    request: &Request<'_>,
    state: &mut ConnectionState,
    replies: &Replies<'_>,
    order: &ArrivalOrder,
    view: &View,
) -> Flow {
    let pending = replies.pending();
    if let Some((id, _)) = request.command.filter(|it| it.0.command().traits.has(Traits::MESSAGING))
        && !state.is_in_subscribed_mode()
        && request.runs_any(state, may_publish)
    {
        let is_congested = request.node.broker.is_congested();
        if state.is_peer() {
            // A forwarded script publishes over the links of this node.
            Wait::Congestion.when(is_congested && !order.has(replies.connection))?;
        } else {
            // A subscriber must find the data that the connection wrote before it published.
            let is_next = state.command == id as u16 && id.publishes() && !pending.has_forwarded();
            Wait::EarlierReplies
                .when(pending.is_any && !is_next && !without(Rule::PublishOrder))?;
            Wait::Congestion.when(is_congested || !view.map.is_alive(view.me))?;
        }
    }
    if state.messaging.is_some() && subscribes(state.command) {
        // A subscriber must get the notifications of its own later writes.
        let is_next = request.command.is_some_and(|(id, _)| subscribes(id as u16));
        Wait::EarlierReplies.when(pending.is_any && !is_next)?;
    }
    if state.needs_order() {
        pipeline::check_order(request, state, pending)?;
    }
    if !order.is_empty() && ArrivalOrder::applies_to(request, state) {
        let first = order.first(request.footprint(state).scope.slots());
        Wait::OlderRequest.when(first.is_some_and(|it| it != replies.connection))?;
    }
    Ok(())
}

fn subscribes(command: u16) -> bool {
    [CommandId::Subscribe as u16, CommandId::PSubscribe as u16].contains(&command)
}

#[cold]
fn pause_applies(request: &Request<'_>, state: &ConnectionState, pause: Pause) -> bool {
    let may_pause = match request.command {
        Some((id, _)) => !id.command().traits.has(Traits::IGNORES_PAUSE),
        None => request.memcache().is_some(),
    };
    // The client's node does the pausing. If a primary did, a write would time out in doubt.
    may_pause && !state.is_peer() && (pause == Pause::All || is_write(request, state))
}

/// Returns whether the request may change an entry now.
#[cold]
fn is_write(request: &Request<'_>, state: &ConnectionState) -> bool {
    match (request.command, request.memcache(), &state.transaction) {
        (Some((CommandId::Exec, _)), _, queue) => {
            queue.iter().flat_map(|it| it.iter()).any(|(id, _)| id.command().is_write())
        }
        (Some((id, args)), _, queue) => queue.is_none() && footprint::is_write(id, args),
        (None, Some(exchange), _) => exchange.request.operation.is_write(),
        (None, None, _) => {
            request.http().and_then(HttpRequest::parse).is_some_and(|it| it.method.is_write())
        }
    }
}

/// Returns whether the request may add to this node's write log. A key's primary checks its own.
fn needs_log(request: &Request<'_>, state: &ConnectionState, env: &Env<'_>) -> bool {
    let would_log = |key: Key<'_>, lifetime| {
        let slot = key.at.slot;
        env.view.is_none_or(|view| view.map.slot(slot).isr.contains(&view.me))
            && env.shards.read(env.shards.shard_of(slot)).would_log(key, lifetime, env.now)
    };
    // The intents of a transaction are logged, whatever its keys are.
    let is_transaction = || env.view.is_some() && request.footprint(state).scope.spans_slots();
    is_write(request, state)
        && (request.would_log(state, would_log).unwrap_or(true) || is_transaction())
}

/// Adopts the changes to the user, and closes the connection if that is gone.
fn refresh_user(state: &mut ConnectionState, node: &NodeState) -> Flow {
    let is_known = state.refresh_user(node);
    state.is_authenticated &= is_known;
    is_known.then_some(()).ok_or(Stop::Close)
}

#[inline(never)]
fn check_memcache(
    request: &Request<'_>,
    state: &mut ConnectionState,
    pending: Pending<'_>,
    env: &Env<'_>,
) -> Flow {
    let exchange = request.as_memcache();
    let is_end = exchange.request.format == Format::End;
    // The end of a list depends on whether any of its keys fails.
    Wait::EarlierReplies.when(is_end && pending.is_any)?;
    // The remaining keys of a failed list are skipped, since each might wait for a timeout.
    let has_failed = state.memcache_mut().is_some_and(|it| it.list_error.is_some());
    if has_failed && (is_end || exchange.request.envelope() == Envelope::Listed) {
        return Err(Stop::Skip);
    }
    if exchange.request.operation.is_write()
        && let Some(memcache) = state.memcache_mut()
    {
        // With `noreply`, a client cannot wait, so its unlock would overtake the write before it.
        let operation = exchange.request.operation;
        let is_silent = exchange.request.format == Format::Silent;
        let may_overtake = |earlier| is_silent && is_alike(earlier, operation);
        Wait::EarlierReplies
            .when(pending.is_any && !memcache.silent_write.is_none_or(may_overtake))?;
        memcache.silent_write = is_silent.then_some(operation);
    }
    Wait::Users.when(env.is_awaiting_users)?;
    refresh_user(state, env.node)?;
    if access::is_optional_login(exchange, state, env.node) {
        state.set_user(None);
    }
    access::admit(exchange, state, env.node).map_err(Stop::Fail)
}

/// Returns whether two writes may belong to one batch of a client, such as `set_many`.
fn is_alike(one: Operation, other: Operation) -> bool {
    match (one, other) {
        (Operation::Store(one), Operation::Store(other)) => one.mode == other.mode,
        _ => discriminant(&one) == discriminant(&other),
    }
}

/// Returns whether the request is more than a health check or an error.
#[cold]
fn needs_users(request: &Request<'_>) -> bool {
    match request.command {
        Some((id, _)) => !matches!(id, CommandId::Ping | CommandId::Info | CommandId::Quit),
        None => matches!(request.body(), Body::Http(_) | Body::Memcache(_)),
    }
}

#[cold]
fn uses_entries(request: &Request<'_>, state: &ConnectionState) -> bool {
    matches!(request.body(), Body::Http(_) | Body::Memcache(_))
        || request.runs_any(state, |id, args, _| {
            let command = id.resolve(args.get(1));
            command.is_write() || command.flags.has(Flags::READONLY) || id.runs_script()
        })
}

/// Returns whether the request would create a way in that outlasts the restore of a password.
#[cold]
fn changes_users_early(request: &Request<'_>, node: &NodeState) -> bool {
    node.may_lack_password()
        && request.command.is_some_and(|(id, args)| proposal::changes_users(id, args))
}

fn may_publish(id: CommandId, args: Args<'_>, locator: Locator<'_>) -> bool {
    if id == CommandId::EvalSha {
        return locator.node.scripts.cache.named(args.get(1)).is_some_and(|it| it.may_publish);
    }
    if id == CommandId::FCall {
        return locator.node.functions.get(args.get(1)).is_some_and(|it| it.library.may_publish);
    }
    id.publishes() || id == CommandId::Eval && Script::mentions_publish(args.get(1))
}
