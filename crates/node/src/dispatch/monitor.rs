//! Shows clients' requests to the connections that have sent `MONITOR`.

use ringhold_types::time::Instant;
use ringhold_wire::resp::table::{CommandId, Flags};

use super::env::Env;
use crate::connection::{ConnectionState, Disposition};
use crate::input::memcache::key_of;
use crate::input::request::Request;
use crate::memcache::access::equivalents;
use crate::telemetry::monitor::POLL_INTERVAL;
use crate::telemetry::{http_args, redacted};

/// Publishes a request, unless that was done before it waited.
#[cold]
pub(super) fn show(request: &Request<'_>, state: &mut ConnectionState) {
    if !state.is_client()
        || std::mem::replace(&mut state.is_request_shown, true)
        || !state.is_authenticated
    {
        return;
    }
    let feed = &request.node.telemetry.monitors;
    let wall = request.node.clock.wall(request.now);
    let namespace = request.namespace(state).unwrap_or_default();
    let address = &state.record.address;
    if let Some((id, args)) = request.command {
        state.is_monitored = id.runs_script() || id == CommandId::Exec;
        if !id.resolve(args.get(1)).flags.has(Flags::ADMIN) {
            feed.publish(wall, namespace, address, redacted(id, args));
        }
    } else if let Some(exchange) = request.memcache().filter(|it| it.request.operation.is_keyed())
        && let [(id, _), ..] = equivalents(&exchange.request.operation)
    {
        let args = [id.command().name.as_bytes(), &key_of(exchange)];
        feed.publish(wall, namespace, address, args.into_iter());
    } else if let Some(http) = request.http().filter(|it| it.access.is_ok()) {
        feed.publish(wall, namespace, address, http_args(http.head).into_iter());
    }
}

/// Appends the new lines to the output of a monitor, if there is `out`. Returns when to continue.
#[cold]
pub(super) fn feed(
    state: &mut ConnectionState,
    out: Option<&mut Vec<u8>>,
    &Env { node, now, .. }: &Env<'_>,
) -> Option<Instant> {
    if !state.refresh_user(node) {
        state.disposition = Disposition::Close;
    }
    let monitor = state.monitor.as_mut()?;
    let wall = node.clock.wall(now);
    for (namespace, args) in node.broker.take_monitored() {
        node.telemetry.monitors.publish(wall, namespace, "lua", args.iter().map(|it| &**it));
    }
    let has_more =
        state.disposition == Disposition::Open && out.is_some_and(|it| monitor.poll(wall, it));
    Some(if has_more { now.instant } else { now.instant.after(POLL_INTERVAL) })
}
