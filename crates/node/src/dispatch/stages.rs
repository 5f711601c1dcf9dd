//! The way of one request, for every protocol, for clients and peers, alone or in a cluster.
//!
//! A stage gets only the parts that it may change, returns a value, and calls no other stage.
//! Plain reads and writes take the [`fast`](super::fast) loops instead, so a new check on
//! them must also keep them out of those.

use super::admit::admit;
use super::env::Env;
use super::execute::{Effects, Executor};
use super::finish::Finisher;
use super::forward::Forwarder;
use super::key_list::KeyLister;
use super::order::ArrivalOrder;
use super::pipeline::Runner;
use super::route::{Destination, route};
use super::stop::Stop;
use super::{blocking, propose};
use crate::cross_slot::coordinator::Coordinator;
use crate::forward::hot_key_cache::HotKeyCache;
use crate::forward::replies::ReplyBuffer;
use crate::input::decoded::Decoded;
use crate::input::request::Request;
use crate::mover::Mover;
use crate::session::Session;

/// The state of a worker that outlasts its batches.
#[derive(Debug, Default)]
pub(super) struct Parts {
    pub(super) effects: Effects,
    pub(super) order: ArrivalOrder,
    pub(super) hot_keys: HotKeyCache,
    pub(super) coordinator: Coordinator,
    pub(super) mover: Mover,
}

/// Takes a request as far as it can go now. Afterward it is done, unless the session has a wait.
#[inline(never)]
pub(super) fn serve(
    decoded: Decoded<'_>,
    connection: usize,
    session: &mut Session,
    buffer: &mut ReplyBuffer,
    parts: &mut Parts,
    env: &Env<'_>,
) {
    let Session { state, reply_queue, wait, continuation, .. } = session;
    let Parts { effects, order, hot_keys, .. } = parts;
    let replies = &mut buffer.of(connection, reply_queue);
    let start = replies.start();

    // Resolve: what the request is.
    let mut request = Request::resolve(decoded, env.node, env.now);
    request.waiting_since = wait.as_ref().and_then(|it| it.since);

    // Admit: whether it may start. Pauses, permissions, request ids and the order of requests.
    let mut result = admit(&mut request, state, replies, continuation, order, env);
    let request = &request;

    // Route: where it runs. A destination may pass it on to a later one, as when a slot has moved.
    let mut tried = None;
    while matches!((&result, tried), (Ok(()), None) | (Err(Stop::PassOn), _)) {
        let destination =
            route(request, state, replies.pending(), continuation.work(), env.view, tried);
        // Execute or forward.
        result = destination.and_then(|destination| match *tried.insert(destination) {
            Destination::MetadataLog => propose::change(request, state, continuation, env),
            Destination::Block => blocking::run(request, state, replies, continuation, env),
            Destination::KeyList => KeyLister { request, state, replies, continuation, env }.run(),
            Destination::Run => Runner { request, state, replies, continuation, env }.run(),
            Destination::Here(place) => {
                Executor { request, state, replies, continuation, effects, order, env }
                    .execute(place)
            }
            Destination::Elsewhere(way) => {
                Forwarder { request, state, replies, continuation, hot_keys, env }.forward(way)
            }
        });
    }

    // Finish: a wait follows its policy in `session::wait`, and any other `Stop` is the reply.
    Finisher { request, state, replies, continuation, order, env, start }.finish(result, wait);
}
