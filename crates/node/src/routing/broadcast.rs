//! Commands that run on the client's node but involve all others, because `--resp` presents the
//! cluster as one server: `INFO keyspace` counts every node's keys, and `CLIENT PAUSE` and
//! `SLOWLOG` apply to every node. So does `CONFIG SET` until the map can store it. The other nodes
//! are asked first, and the command then runs as usual with their replies. The [script
//! cache](super::scripts) is shared in the same way.

use std::collections::BTreeMap;

use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_types::time::Duration;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::merge::{elements, head};
use super::scatter::{Route, Subject};
use super::scripts;
use super::split::{RoutedCommand, encode_args, encode_command};
use crate::commands::{
    KeyCounts, {self},
};
use crate::session::resp::RespSession;
use crate::state::NodeState;

/// How long the other nodes have to reply. Health checks rely on `INFO`, so it must not wait for a
/// failover.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(750);

/// How an older release refuses `SLOWLOG` and `COMMANDLOG`.
const UNSUPPORTED: [&[u8]; 2] =
    [b"-ERR unknown command 'slowlog'", b"-ERR unknown command 'commandlog'"];

/// The combined replies of the nodes.
#[derive(Debug, Default)]
pub(crate) struct BroadcastResult {
    /// Number of nodes that failed or did not reply.
    pub(crate) missing_count: usize,
    /// For `INFO`, the totals of each database.
    pub(crate) databases: BTreeMap<u16, KeyCounts>,
    /// An array with the reply of each node.
    replies: Vec<u8>,
}

/// Returns the requests that must precede a command, or `None` if it needs none.
pub(crate) fn requests(
    id: CommandId,
    args: Args<'_>,
    session: &RespSession,
    node: &NodeState,
    view: &View,
) -> Option<Vec<RoutedCommand>> {
    let queue = session.queue.as_deref();
    let counts_keys = |(id, args)| id == CommandId::Info && commands::has_keyspace_section(args);
    let is_pause = id == CommandId::Client && (args.is(1, "pause") || args.is(1, "unpause"));
    let is_query = matches!(id, CommandId::SlowLog | CommandId::CommandLog) && !args.is(1, "help")
        || id == CommandId::Cluster && args.is(1, "each-node") && session.record.is_internal();
    let is_config_set =
        id == CommandId::Config && args.is(1, "set") && view.map.node_below(3).is_some();
    let needs_counts = match queue {
        _ if session.is_cluster_view => false,
        Some(queue) => id == CommandId::Exec && queue.iter().any(counts_keys),
        None => counts_keys((id, args)),
    };
    let (bytes, subject) = if needs_counts {
        (encode_args(&[b"INFO", b"keyspace"]), Subject::Slots(b"$0\r\n\r\n"))
    } else if let Some(bytes) = scripts::broadcast(id, args, queue, node) {
        (bytes, Subject::Settings)
    } else if id == CommandId::Acl && args.is(1, "load") && queue.is_none() {
        (encode_command(args), Subject::Settings)
    } else if session.is_cluster_view {
        return None;
    } else if id == CommandId::Info && args.is(1, "evictions") && queue.is_none() {
        (encode_args(&[b"INFO", b"server", b"stats"]), Subject::Settings)
    } else if id == CommandId::Info && args.is(1, "writers") && queue.is_none() {
        (encode_args(&[b"INFO", b"own-writers"]), Subject::Settings)
    } else if (is_pause || is_query) && queue.is_none() {
        (encode_command(args), Subject::Settings)
    } else if is_config_set && queue.is_none() {
        (encode_args(&commands::shared_config_set(args)?), Subject::Settings)
    } else {
        return None;
    };
    let nodes = view.map.nodes().filter(|(_, it)| it.is_alive && !it.announced.is_witness);
    let members = nodes.map(|(node, record)| record.member(node));
    let asked = members.filter(|member| needs_counts || *member != view.me);
    Some(asked.map(|member| (Route::Member(member, subject), bytes.clone())).collect())
}

impl BroadcastResult {
    /// Parses an array with the reply of each node.
    pub(crate) fn of(replies: Vec<u8>) -> Self {
        let mut result = Self::default();
        for reply in elements(&replies) {
            if let Some(Item::Bulk(text)) = head(reply) {
                for (database, counts) in KeyCounts::parse_lines(text) {
                    result.databases.entry(database).or_default().add(counts);
                }
            }
            // An older release has nothing to reset, so a retry would not help.
            let is_unsupported = UNSUPPORTED.iter().any(|text| {
                reply.get(..text.len()).is_some_and(|it| it.eq_ignore_ascii_case(text))
            });
            result.missing_count += usize::from(reply.starts_with(b"-") && !is_unsupported);
        }
        Self { replies, ..result }
    }

    /// Returns the replies that are not errors.
    pub(crate) fn replies(&self) -> impl Iterator<Item = &[u8]> {
        elements(&self.replies).into_iter().filter(|reply| !reply.starts_with(b"-"))
    }
}
