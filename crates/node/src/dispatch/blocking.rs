//! Drives a [`Blocked`] command.
//!
//! The request waits at the head of the connection's input, and passes the stages again after each
//! event. It is therefore authorized again, and follows changes of the layout. In a cluster, every
//! attempt is forwarded, even if this member is the primary, so that one path handles all failures.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::codec::Extension;
use ringhold_cluster::map::view::View;
use ringhold_request::args::blocking::Request as Pop;
use ringhold_request::error::Fault;
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::Unblocked;
use ringhold_shard::messaging::Sleeper;
use ringhold_shard::messaging::caller::{Attempt, AttemptId, Caller};
use ringhold_types::slot::Slot;
use ringhold_wire::resp::encode::Encoder;

use super::env::Env;
use super::stop::{Flow, Stop};
use crate::commands::server::cluster;
use crate::commands::{self, Call};
use crate::connection::blocked::{Blocked, Next, Plan};
use crate::connection::locator::Locator;
use crate::connection::transaction::Queue;
use crate::connection::{ConnectionState, ReplyMode};
use crate::cross_slot;
use crate::encoding::{encode_command, error};
use crate::forward::client_context::ClientContext;
use crate::forward::merge::Merge;
use crate::forward::replies::Replies;
use crate::forward::scatter::{Part, Scatter};
use crate::forward::split::Route;
use crate::input::footprint::{self, Kind, Scope};
use crate::input::request::Request;
use crate::session::continuation::{Continuation, Work};
use crate::session::wait::Wait;
use crate::state::BatchContext;
use crate::timeouts::RETRY_INTERVAL;

/// Starts or continues a client's blocking command, until it ends or has to wait.
#[inline(never)]
pub(super) fn run(
    request: &Request<'_>,
    state: &mut ConnectionState,
    replies: &mut Replies<'_>,
    continuation: &mut Continuation,
    env: &Env<'_>,
) -> Flow {
    let pop = &request.blocking().expect("the command blocks");
    let locator = Locator::of(env.node, state);
    let plan = if env.view.is_some() { plan_of(pop, locator) } else { Plan::Together };
    let mut next = if let Some((_, reply)) = continuation.take() {
        blocked_of(state).on_reply(reply, env.now.instant)
    } else if env.view.is_some() && is_refused(pop, request, state) {
        return Err(Stop::PassOn);
    } else if state.blocked().is_some() {
        Next::Sleep
    } else if let Err(failure) = pop.check_key_count() {
        Next::Reply(error(&failure.text))
    } else {
        begin(pop, state, env.batch()).begin_round(plan);
        Next::Attempt
    };
    loop {
        if let Some(blocked) = state.blocked().filter(|_| state.is_input_closed) {
            next = blocked.without_client(next);
        }
        next = match next {
            Next::Attempt if env.view.is_none() => attempt_here(pop, state, replies, env),
            Next::Attempt => match attempt_parts(request, pop, state, env.cluster()) {
                Ok(parts) => {
                    replies.release();
                    replies.await_parts(parts);
                    continuation.begin(Work::Attempt, None);
                    return Err(Stop::Wait(Wait::PeerReplies));
                }
                Err(next) => next,
            },
            // Clients reconnect after a close, whereas few expect a timeout that is early.
            Next::Sleep if env.node.process.is_draining.load(Relaxed) => Next::Close,
            Next::Sleep => wake(request, state, plan).ok_or(Stop::Wait(Wait::Blocked))?,
            Next::Close => return Err(Stop::Close),
            Next::Fail(fault) => Next::Reply(error(commands::fault_text(fault))),
            Next::Reply(reply) => {
                if !state.skips_reply() {
                    replies.output.bytes.extend(reply);
                }
                return Ok(());
            }
        };
    }
}

/// Marks the caller with the current attempt. Returns its command for `key`, or for all keys.
fn prepare_attempt(pop: &Pop<'_>, key: Option<usize>, state: &mut ConnectionState) -> Queue {
    let blocked = blocked_of(state);
    let dry = Extension((!blocked.dry_keys.is_empty()).then_some(true));
    let attempt = Some(Attempt { dry, ..blocked.attempt });
    let caller = Caller { client: state.record.id, attempt, ..state.caller().unwrap_or_default() };
    state.messaging().caller = Some(caller);
    state.set_last_command(pop.id);
    Queue::of(pop.id, &blocked_of(state).argv(pop, key))
}

fn attempt_here(
    pop: &Pop<'_>,
    state: &mut ConnectionState,
    replies: &mut Replies<'_>,
    env: &Env<'_>,
) -> Next {
    let command = prepare_attempt(pop, blocked_of(state).key, state);
    let (id, args) = command.iter().next().expect("an attempt is one command");
    let from = replies.output.position();
    let mode = std::mem::replace(&mut state.reply_mode, ReplyMode::On);
    let access = &mut Access::each(env.shards);
    commands::command(Some(id), None, Call { args, ..env.call(state, access, replies) })
        .expect("a command that may exceed the budget does not wait");
    state.reply_mode = mode;
    match replies.take_output(from) {
        // There is no failover to wait for, so every error is final.
        reply if reply.starts_with(b"-") => Next::Reply(reply),
        reply => blocked_of(state).on_reply(reply, env.now.instant),
    }
}

/// Returns what to send for the current attempt, or else how the command ends.
fn attempt_parts(
    request: &Request<'_>,
    pop: &Pop<'_>,
    state: &mut ConnectionState,
    view: &View,
) -> Result<Scatter, Next> {
    let locator = Locator::of(request.node, state);
    let blocked = blocked_of(state);
    if !blocked.dry_keys.is_empty() {
        return Ok(dry_parts(pop, locator, state));
    }
    let slot = slot_of(pop, blocked.key.unwrap_or(0), locator);
    let is_repeated = blocked.attempt.is_repeated;
    let not_before = blocked.failing_since.map(|_| request.now.instant.after(RETRY_INTERVAL));
    let command = prepare_attempt(pop, blocked.key, state);
    if request.is_redirectable(state)
        && view.map.slot(slot).primary != Some(view.me)
        && !is_repeated
    {
        return Err(Next::Reply(error(&cluster::redirect(request, slot, &view.map).text)));
    }
    let (id, args) = command.iter().next().expect("an attempt is one command");
    if let scope @ Scope::Slots(_) = footprint::scope(id, args, locator) {
        // A transaction across slots leaves no receipt, and its completion record is gone.
        return match is_repeated {
            true => Err(Next::Reply(error(commands::fault_text(Fault::InDoubt)))),
            false => Ok(cross_slot::submit(request, args, &scope, state, view)),
        };
    }
    Ok(Scatter::new(vec![part_for(&command, slot, state).delayed(not_before)], Merge::One))
}

fn dry_parts(pop: &Pop<'_>, locator: Locator<'_>, state: &mut ConnectionState) -> Scatter {
    let parts = blocked_of(state).dry_keys.clone().map(|key| {
        let command = prepare_attempt(pop, Some(key), state);
        part_for(&command, slot_of(pop, key, locator), state)
    });
    Scatter::new(parts.collect(), Merge::Each)
}

fn part_for(command: &Queue, slot: Slot, state: &ConnectionState) -> Part {
    let (id, args) = command.iter().next().expect("an attempt is one command");
    let frame = ClientContext::of(state).frame_for(state, &encode_command(args), false);
    Part::new(frame, Route::Slot(slot), Kind::of(id.command().is_write()))
}

/// Returns the slot of the command's key at position `number`.
fn slot_of(pop: &Pop<'_>, number: usize, locator: Locator<'_>) -> Slot {
    locator.key(pop.args.get(pop.keys.start + number)).slot
}

fn plan_of(pop: &Pop<'_>, locator: Locator<'_>) -> Plan {
    match locator.spans_slots(pop.id, pop.args) {
        false => Plan::Together,
        true if pop.is_stream_read() => Plan::DryThenEach,
        true if pop.is_move() => Plan::EachKey,
        true => Plan::FirstThenAll,
    }
}

fn blocked_of(state: &mut ConnectionState) -> &mut Blocked {
    state.messaging().blocked.as_mut().expect("a command is blocked")
}

/// Returns whether ordinary routing must reject the command.
fn is_refused(pop: &Pop<'_>, request: &Request<'_>, state: &ConnectionState) -> bool {
    let locator = Locator::of(request.node, state);
    let must_be_atomic = pop.is_move() && !locator.is_atomic() || request.is_redirectable(state);
    must_be_atomic && locator.spans_slots(pop.id, pop.args)
}

fn begin<'s>(
    pop: &Pop<'_>,
    state: &'s mut ConnectionState,
    BatchContext { node, now, .. }: BatchContext<'_>,
) -> &'s mut Blocked {
    state.record.inbox.set_woken(false);
    state.record.begin_wait(pop.timeout.is_some());
    let waiter = node.broker.add_sleeper(Sleeper {
        record: Arc::clone(&state.record),
        namespace: state.namespace,
        slots: pop.keys.clone().map(|idx| Slot::of_key(pop.args.get(idx))).collect(),
    });
    let attempt = Attempt {
        id: AttemptId { waiter, number: 0 },
        since_us: now.unix_micros,
        ..Attempt::default()
    };
    let deadline = pop.timeout.map(|timeout| now.instant.after(timeout));
    let mut blocked = Blocked::new(attempt, deadline, pop.keys.len());
    blocked.reads_all = pop.is_stream_read();
    state.messaging().blocked.insert(Box::new(blocked))
}

/// Returns how a sleeping command continues, or `None` if it sleeps on.
fn wake(request: &Request<'_>, state: &mut ConnectionState, plan: Plan) -> Option<Next> {
    if state.record.is_unblocked() || blocked_of(state).is_expired(request.now.instant) {
        let mut reply = Vec::new();
        let mut encoder = Encoder::new(&mut reply, state.protocol);
        match state.record.end_wait() {
            Unblocked::WithError => encoder.error(commands::UNBLOCKED),
            Unblocked::No | Unblocked::AsTimedOut => encoder.null_array(),
        }
        return Some(Next::Reply(reply));
    }
    (state.record.inbox.is_woken() && !request.is_held(state)).then(|| {
        state.record.inbox.set_woken(false);
        blocked_of(state).begin_round(plan);
        Next::Attempt
    })
}
