//! Determines the namespaces that a request to a cluster may flush or link.
//!
//! The client's node does not learn what a script has done on other nodes, so its source and its
//! arguments decide. A script is not allowed to flush more than they show.

use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_script::FlushWords;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::resp::table::CommandId;

use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::databases::parse_database;
use crate::dispatch::stop::Flow;
use crate::forward::replies::Pending;
use crate::input::footprint::Scope;
use crate::input::request::{Footprint, Request};
use crate::session::wait::Wait;
use crate::state::NodeState;
use crate::state::unsaved::FlushedSet;

/// Notes what `request` flushes, so that its reply waits until that is saved.
///
/// The node that saves a flush must know which databases have exchanged keys. So a request waits
/// until the map has its link. A node that has linked databases while it was alone holds its part
/// of a flush until then.
pub(super) fn check(
    request: &Request<'_>,
    state: &mut ConnectionState,
    pending: Pending<'_>,
    view: &View,
) -> Flow {
    let Effects { flushed, is_link } =
        if state.is_client() { effects_of(request, state, view) } else { Effects::default() };
    if request.node.process.unsaved.unreported_links(&view.map).is_some() {
        let Footprint { scope, is_write, .. } = request.footprint(state);
        let may_write = *is_write || request.is(CommandId::Cluster);
        let may_flush = !flushed.is_empty() || *scope == Scope::AllSlots && may_write;
        Wait::MapChange.when(is_link || may_flush)?;
    }
    if !flushed.is_empty() {
        Wait::EarlierReplies.when(pending.is_any)?;
        state.flushed = flushed;
    }
    Ok(())
}

#[derive(Default)]
struct Effects {
    flushed: FlushedSet,
    /// Whether keys may pass between databases.
    is_link: bool,
}

/// Also notes the databases that `request` links.
fn effects_of(request: &Request<'_>, state: &ConnectionState, view: &View) -> Effects {
    let Effects { mut flushed, mut is_link } = Effects::default();
    // A transaction may load the script that it runs.
    let mut loaded = FlushWords::default();
    request.runs_any(state, |id, args, locator @ Locator { node, namespace, .. }| {
        is_link |= locator.note_link(id, args);
        let mut reaches_all = id == CommandId::FlushAll;
        if id == CommandId::FlushDb {
            flushed.insert(namespace);
        } else if id == CommandId::SwapDb {
            args.from(1).values().flat_map(parse_database).for_each(|it| flushed.insert(it));
        } else if id == CommandId::Script && args.is(1, "load") {
            loaded = loaded.union(FlushWords::in_source(args.get(2)));
        } else if id.runs_script() && id.command().is_write() {
            let words = in_code(id, args, node).union(loaded).with_args(args);
            if words.may_flush() {
                flushed.insert(namespace);
            }
            reaches_all = words.may_flush_others();
            if words.may_transfer() {
                let reached = (0..DATABASES).map(NamespaceId).chain([namespace]);
                node.process.unsaved.note_link(reached, &view.map);
                is_link = true;
            }
        }
        if reaches_all {
            (0..DATABASES).for_each(|it| flushed.insert(NamespaceId(it)));
        }
        false
    });
    Effects { flushed, is_link }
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
