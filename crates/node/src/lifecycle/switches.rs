//! Tells this node's Sentinel clients when a service names another node, or to ask again.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_shard::messaging::SWITCH_CHANNEL;
use ringhold_types::time::Instant;

use crate::commands::server::sentinel::{targets, targets_by};
use crate::state::NodeState;

/// How long a node must be in a minority. An election takes less.
const CUT_OFF_DELAY: Duration = Duration::from_secs(2);

/// Disconnects the Sentinel clients of a node that is cut off. It would never hear of a switch.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    since: Option<Instant>,
}

impl Isolation {
    pub(super) fn tick(&mut self, view: &View, node: &NodeState, now: Instant) {
        // If only the metadata log is stuck, the node still serves, and no other would be named.
        let is_in_minority = !view.has_quorum(now) && {
            let reached =
                view.map.members().filter(|it| *it == view.me || view.leases.held_until(*it) > now);
            2 * reached.count() <= view.map.members().count()
        };
        self.since = is_in_minority.then(|| self.since.unwrap_or(now));
        let is_cut_off =
            self.since.is_some_and(|it| view.busy().has_passed(CUT_OFF_DELAY, it, now));
        if !node.process.is_cut_off.swap(is_cut_off, Relaxed) && is_cut_off {
            node.clients.kill(|it| it.uses_sentinel.load(Relaxed));
        }
    }
}

pub(super) fn announce(before: &Map, map: &Map, node: &NodeState) {
    if !node.broker.may_notify(SWITCH_CHANNEL) {
        return;
    }
    // A new rule is no reason to disconnect clients. They may thus still use the node that they
    // would get without rules.
    let with_rules = targets_by(before, node, |id| {
        map.used_home(id).filter(|_| map.home(id).is_none()).or_else(|| before.home(id))
    });
    let [without_rules, still] = [before, map].map(|it| targets_by(it, node, |id| it.home(id)));
    for (name, new) in targets(map, node) {
        let lost = without_rules.get(&name).filter(|it| still.get(&name) != Some(it));
        if let Some(old) = with_rules
            .get(&name)
            .into_iter()
            .chain(lost)
            .find(|it| (it.host, it.port) != (new.host, new.port))
        {
            let text = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port);
            node.broker.notify_local(SWITCH_CHANNEL, text.as_bytes());
        }
    }
}
