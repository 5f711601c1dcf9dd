//! Commands that run on the client's node but involve all others, because `--resp` presents the
//! cluster as one server: `INFO keyspace` counts every node's keys, and `CLIENT PAUSE` and
//! `SLOWLOG` apply to every node. So does `CONFIG SET` until the map can store it. The other nodes
//! are asked first, and the command then runs as usual with their replies. The [script
//! cache](super::scripts) is shared in the same way.

use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_wire::resp::table::CommandId;

use super::scripts;
use super::split::{Route, RoutedCommand, Subject};
use crate::commands;
use crate::connection::ConnectionState;
use crate::encoding::{encode_args, encode_command};
use crate::input::request::Request;
use crate::state::NodeState;

/// Returns whether the other nodes have yet to be asked for `request`.
#[inline]
pub(crate) fn is_needed(request: &Request<'_>, state: &ConnectionState, view: &View) -> bool {
    let Some((id, args)) = request.command.filter(|it| !it.0.is_keyed()) else { return false };
    state.is_authenticated
        && !state.is_peer()
        && state.broadcast.is_none()
        && requests(id, args, state, request.node, view).is_some_and(|it| !it.is_empty())
        // Without a quorum some nodes are unreachable, and `INFO` must report that at once.
        && (!matches!(id, CommandId::Info | CommandId::Exec) || view.has_quorum(request.now.instant))
}

/// Returns the requests that must precede a command, or `None` if it needs none.
pub(crate) fn requests(
    id: CommandId,
    args: Args<'_>,
    state: &ConnectionState,
    node: &NodeState,
    view: &View,
) -> Option<Vec<RoutedCommand>> {
    let queue = state.transaction.as_deref();
    let counts_keys = |(id, args)| id == CommandId::Info && commands::needs_totals(args, node);
    let is_pause = id == CommandId::Client && (args.is(1, "pause") || args.is(1, "unpause"));
    let is_query = matches!(id, CommandId::SlowLog | CommandId::CommandLog) && !args.is(1, "help")
        || id == CommandId::Cluster && args.is(1, "each-node") && state.record.is_internal();
    let needs_counts = match queue {
        _ if state.is_cluster_view || state.is_sentinel => false,
        Some(queue) => id == CommandId::Exec && queue.iter().any(counts_keys),
        None => counts_keys((id, args)),
    };
    let (bytes, subject) = if needs_counts {
        (encode_args(&[b"INFO", b"keyspace", b"own-totals"]), Subject::Slots(b"$0\r\n\r\n"))
    } else if let Some(bytes) = scripts::broadcast(id, args, queue, node) {
        (bytes, Subject::Settings)
    } else if id == CommandId::Acl && args.is(1, "load") && queue.is_none() {
        (encode_command(args), Subject::Settings)
    } else if state.is_cluster_view || state.is_sentinel {
        return None;
    } else if id == CommandId::Config
        && args.len() == 2
        && args.is(1, "resetstat")
        && queue.is_none()
    {
        (encode_args(&[b"INFO", b"reset-totals"]), Subject::Settings)
    } else if id == CommandId::Info && args.is(1, "evictions") && queue.is_none() {
        (encode_args(&[b"INFO", b"server", b"stats"]), Subject::Settings)
    } else if id == CommandId::Info && args.is(1, "writers") && queue.is_none() {
        (encode_args(&[b"INFO", b"own-writers"]), Subject::Settings)
    } else if (is_pause || is_query) && queue.is_none() {
        (encode_command(args), Subject::Settings)
    } else {
        return None;
    };
    let nodes = view.map.nodes().filter(|(_, it)| it.is_alive && !it.announced.is_witness);
    let members = nodes.map(|(node, record)| record.member(node));
    let asked = members.filter(|member| needs_counts || *member != view.me);
    Some(asked.map(|member| (Route::Member(member, subject), bytes.clone())).collect())
}
