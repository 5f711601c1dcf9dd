//! Determines the namespaces that a request to a cluster may flush.
//!
//! The client's node does not learn what a script has done on other nodes, so its source and its
//! arguments decide. A script is not allowed to flush more than they show.

use ringhold_request::args::Args;
use ringhold_script::FlushWords;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::resp::table::CommandId;

use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::databases::parse_database;
use crate::input::request::Request;
use crate::state::NodeState;
use crate::state::unsaved::FlushedSet;

/// Returns `None` if `request` flushes nothing. Also notes the databases that it links, so that the
/// next flush through this node finds them.
pub(super) fn of(request: &Request<'_>, state: &ConnectionState) -> Option<FlushedSet> {
    let mut flushed = FlushedSet::default();
    // A transaction may load the script that it runs.
    let mut loaded = FlushWords::default();
    request.runs_any(state, |id, args, locator @ Locator { node, namespace, .. }| {
        locator.note_link(id, args);
        let mut reaches_all = id == CommandId::FlushAll;
        if id == CommandId::FlushDb {
            flushed.insert(namespace);
        } else if id == CommandId::SwapDb {
            args.from(1).values().flat_map(parse_database).for_each(|it| flushed.insert(it));
        } else if id == CommandId::Script && args.is(1, "load") {
            loaded = loaded.union(FlushWords::in_source(args.get(2)));
        } else if id.runs_script() && id.command().is_write() {
            let words = in_code(id, args, node).union(loaded).union(FlushWords::in_args(args));
            if words.may_flush() {
                flushed.insert(namespace);
            }
            reaches_all = words.may_flush_others();
        }
        if reaches_all {
            (0..DATABASES).for_each(|it| flushed.insert(NamespaceId(it)));
        }
        false
    });
    Some(flushed).filter(|it| !it.is_empty())
}

fn in_code(id: CommandId, args: Args<'_>, node: &NodeState) -> FlushWords {
    let text = args.get(1);
    if id == CommandId::Eval {
        FlushWords::in_source(text)
    } else if id.calls_function() {
        node.functions.get(text).map(|it| it.library.flush_words).unwrap_or_default()
    } else {
        node.scripts.cache.named(text).map(|it| it.flush_words).unwrap_or_default()
    }
}
