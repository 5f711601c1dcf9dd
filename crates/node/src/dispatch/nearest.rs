//! Decides which reads a backup may serve (docs/design/replication.md, section 12).

use ringhold_request::args::Args;
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::table::{CommandId, Flags};

use crate::connection::ConnectionState;
use crate::forward::split::keys::Readers;
use crate::input::decoded::Decoded;
use crate::memcache::read;
use crate::state::NodeState;

/// Returns whether the connection's reads in `namespace` go to the nearest replica.
#[inline]
pub(super) fn is_enabled(
    state: &ConnectionState,
    namespace: NamespaceId,
    node: &NodeState,
) -> bool {
    // A transaction would commit on an old value if the watch had begun after the newer one.
    let is_ordinary = || {
        state.is_client() && state.is_plain() && !state.is_cluster_view && state.watched.is_empty()
    };
    node.layouts().reads_nearest(namespace)
        && state.peer().map_or_else(is_ordinary, |it| it.is_nearest)
}

/// Returns whether `request` is such a read.
#[inline]
pub(super) fn applies_to(request: Decoded<'_>, state: &ConnectionState, node: &NodeState) -> bool {
    node.layouts().has_nearest_reads() && {
        let namespace = match (request.command(), request.http(), request.memcache()) {
            (Some((id, args)), ..) => suits_backup(id, args).then_some(state.namespace),
            (_, Some(http), _) => http.is_read().then(|| http.namespace(node)).flatten(),
            (.., exchange) => {
                exchange.filter(|it| read::is_plain(&it.request.operation)).map(|_| state.namespace)
            }
        };
        namespace.is_some_and(|it| is_enabled(state, it, node))
    }
}

#[inline]
pub(super) fn readers(request: Decoded<'_>, state: &ConnectionState, node: &NodeState) -> Readers {
    if applies_to(request, state, node) { Readers::Nearest } else { Readers::Primaries }
}

/// Returns whether a command only reads the keys that it names. Only the primary knows how much an
/// entry is used, and the patterns of `SORT_RO` name keys that cannot be checked in advance.
pub(super) fn suits_backup(id: CommandId, args: Args<'_>) -> bool {
    let command = id.resolve(args.get(1));
    command.flags.has(Flags::READONLY)
        && !command.keys.is_empty()
        && !id.runs_script()
        && !matches!(id, CommandId::Touch | CommandId::Object | CommandId::SortRo)
}
