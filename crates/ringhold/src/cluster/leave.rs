//! Leaving a cluster in order: the others take over what this node holds while it goes on serving, and its last act is to say
//! that it is gone, so that nobody waits for it.

use std::time::Duration;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::NodeState;
use ringhold_cluster::map::view::View;

use crate::settings::Drain;
use crate::shared::Shared;

/// Between two looks at the map.
const LOOK_PERIOD: Duration = Duration::from_millis(10);
/// What was asked of the leader is asked again after so many looks: it may be lost.
const LOOKS_PER_QUESTION: usize = 10;
/// How long the last word may take to be heard. Without it the others find out by themselves.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

/// What is still to be done before a node may go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leaving {
    /// The map does not say yet that it leaves.
    Unsaid,
    /// It holds something, or the others need its vote.
    Needed,
    /// Nothing, or nobody is there to take it.
    Over,
}

/// Has the others take over what this node holds, as far as its settings say, at most for `within`; whether it is done, or there is nobody.
pub(crate) fn hand_over(shared: &Shared, within: Duration) -> bool {
    let looks = within.as_millis() / LOOK_PERIOD.as_millis();
    for look in 0..=looks {
        let Some(view) = shared.board.view() else { return true };
        let is_voter = shared.board.keepers().is_voter;
        match leaving(&view, is_voter, shared.drain) {
            Leaving::Over => return true,
            Leaving::Unsaid if look % LOOKS_PER_QUESTION as u128 == 0 => {
                shared.shards.post.operate(set_state(&view, NodeState::Draining));
            }
            Leaving::Unsaid | Leaving::Needed => {}
        }
        std::thread::park_timeout(LOOK_PERIOD);
    }
    false
}

/// Tells the others that this node is gone: to be called when it serves nobody any more.
pub(crate) fn say_farewell(shared: &Shared) {
    let Some(view) = shared.board.view().filter(|view| has_others(view)) else { return };
    shared.shards.post.operate(Command::DeclareDead { member: view.me, term: None });
    // Who does not hear it finds out.
    let _is_heard = shared.board.await_end(FAREWELL_TIMEOUT);
}

/// Whether an operator has this node leave, and nobody needs it any more. While it holds anything it stays, whoever else is gone.
pub(super) fn is_let_go(view: &View, is_voter: bool) -> bool {
    let state = view.map.node(view.me.node).map(|record| record.state);
    state == Some(NodeState::Leaving) && !is_voter && view.map.is_empty_handed(view.me)
}

fn leaving(view: &View, is_voter: bool, drain: Drain) -> Leaving {
    let mut others = view.map.nodes().filter(|(id, _)| *id != view.me.node);
    if !others.any(|(_, record)| record.takes_data()) {
        return Leaving::Over;
    }
    let state = view.map.node(view.me.node).map(|record| record.state);
    if !state.is_some_and(NodeState::gives_up) {
        Leaving::Unsaid
    } else if is_voter || is_needed(view, drain) {
        Leaving::Needed
    } else {
        Leaving::Over
    }
}

/// Whether this node has what others do not have yet.
fn is_needed(view: &View, drain: Drain) -> bool {
    let is_ours = |slot| {
        let config = view.map.slot(slot);
        config.isr.contains(&view.me) && config.primary == Some(view.me)
    };
    match drain {
        Drain::Copies => !view.map.is_empty_handed(view.me),
        Drain::Primaries => view.map.slots().any(is_ours),
    }
}

fn has_others(view: &View) -> bool {
    view.map.members().any(|member| member != view.me)
}

fn set_state(view: &View, state: NodeState) -> Command {
    let weight = view.map.node(view.me.node).map(|record| record.announced.weight);
    Command::SetNode { node: view.me.node, state, weight: weight.unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringhold_cluster::map::node::{Announcement, NodeName};
    use ringhold_cluster::map::{ClusterId, FOUNDER, Founding, Map, Settings};
    use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
    use ringhold_types::slot::SLOTS;

    use super::*;

    #[test]
    fn who_is_removed_stays_while_it_holds_anything() {
        let second = Member { node: NodeId(2), incarnation: Incarnation(1) };
        let name = |text| NodeName::new(text).expect("a name");
        let (cluster, settings) = (ClusterId(1), Settings::STANDARD);
        let founding = Founding { cluster, hash_seed: 1, settings, slots: SLOTS };
        let mut map = Map::founded(founding, name("a"), Announcement::of(1, 1, "a:1"));
        let mut apply = |command| {
            map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
            Arc::new(map.clone())
        };
        let view = |map, me| View { map, me, leases: Arc::default() };
        let announced = Box::new(Announcement::of(2, 2, "b:1"));
        apply(Command::Register { name: name("b"), after: Incarnation(0), announced });
        let leave = |node| {
            let (state, weight) = (NodeState::Leaving, Default::default());
            Command::SetNode { node, state, weight }
        };
        let map = apply(leave(second.node));
        assert!(is_let_go(&view(Arc::clone(&map), second), false), "it holds nothing");
        assert!(!is_let_go(&view(map, second), true), "its vote is needed");
        apply(leave(FOUNDER.node));
        let map = apply(Command::DeclareDead { member: second, term: None });
        assert!(!is_let_go(&view(map, FOUNDER), false), "nobody else has its entries");
    }
}
