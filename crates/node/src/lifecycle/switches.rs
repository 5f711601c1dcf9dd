//! Tells this node's Sentinel clients when a service names another node.

use ringhold_cluster::map::Map;
use ringhold_shard::messaging::{Reach, SWITCH_CHANNEL, TopicKind};

use crate::commands::server::sentinel::targets;
use crate::state::NodeState;

pub(super) fn announce(before: &Map, map: &Map, node: &NodeState) {
    if node.broker.subscriber_count(TopicKind::Channel, SWITCH_CHANNEL, Reach::Node) == 0 {
        return;
    }
    let before = targets(before, node);
    for (name, new) in targets(map, node) {
        if let Some(old) = before.get(&name).filter(|it| (it.host, it.port) != (new.host, new.port))
        {
            let text = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port);
            node.broker.notify_local(SWITCH_CHANNEL, text.as_bytes());
        }
    }
}
