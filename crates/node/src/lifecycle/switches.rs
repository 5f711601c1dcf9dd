//! Tells this node's Sentinel clients when a service names another node.

use ringhold_cluster::map::Map;
use ringhold_shard::messaging::{Reach, SWITCH_CHANNEL, TopicKind};

use crate::commands::server::sentinel::{targets, targets_by};
use crate::state::NodeState;

pub(super) fn announce(before: &Map, map: &Map, node: &NodeState) {
    if node.broker.subscriber_count(TopicKind::Channel, SWITCH_CHANNEL, Reach::Node) == 0 {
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
