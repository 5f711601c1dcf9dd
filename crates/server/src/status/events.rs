//! The cluster event stream, derived by comparing each applied map with the previous one.
//!
//! The events of one map form a *batch*, encoded as `text/event-stream` (WHATWG HTML, "Server-sent
//! events"). The last event of a batch describes the map itself and is the only one with an id, the
//! map index. A client that reconnects in the middle of a batch therefore receives the whole batch
//! again and misses nothing.
//!
//! The newest [`RETAINED_LEN_MAX`] bytes of batches are retained, and there is no per-client state.
//! Each event and notice is also logged through `tracing`.
//!
//! This node's own notices appear between batches. They have no id, and no other node reports them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::node::NodeRecord;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;
use serde_json::{Value, json};

use crate::status::{Notice, decision_body, settings_body, state_name};
use ringhold_host::clock::Clock;

/// Maximum bytes of retained batches. A batch is usually under 1 KB, so this covers a few thousand
/// maps.
const RETAINED_LEN_MAX: usize = 1 << 20;
/// A chunk for a client takes whole batches until it has this many bytes.
const CHUNK_LEN: usize = 64 * 1024;

/// Maximum number of retained notices. Each kind occurs at most once in ten seconds.
const NOTICES_MAX: usize = 64;

/// The recent events and notices.
#[derive(Debug, Default)]
pub(crate) struct Events {
    batches: VecDeque<Batch>,
    /// Total size of `batches` in bytes.
    len: usize,
    /// The index of the map that precedes the oldest batch.
    since: u64,
    /// The most recent notices, encoded as events.
    notices: VecDeque<String>,
    /// Number of notices since the node started.
    notice_count: u64,
    /// The nodes whose failover has been logged, and that have had no new replica since.
    failed: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct Batch {
    idx: u64,
    text: String,
}

/// The next chunk of the event stream for one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventChunk {
    /// The encoded events, or an empty string if there are none.
    pub text: String,
    /// The map index after which the next chunk starts.
    pub idx: u64,
}

impl Events {
    /// Adds the events for the change from `before` to `map`.
    pub(super) fn add(&mut self, before: Option<&Map>, map: &Map) {
        let Some(before) = before.filter(|before| before.idx > Default::default()) else {
            self.since = map.idx.0;
            return;
        };
        let text = batch(before, map, &mut self.failed);
        self.len += text.len();
        self.batches.push_back(Batch { idx: map.idx.0, text });
        while self.len > RETAINED_LEN_MAX
            && let Some(oldest) = self.batches.pop_front()
        {
            self.len -= oldest.text.len();
            self.since = oldest.idx;
        }
    }

    /// Adds a notice from this node.
    pub(super) fn add_notice(&mut self, notice: &Notice) {
        if matches!(notice, Notice::Removed) {
            tracing::info!(notice = notice.name(), "{notice}");
        } else {
            tracing::warn!(notice = notice.name(), "{notice}");
        }
        let mut text = String::new();
        write(
            &mut text,
            "notice",
            &json!({ "name": notice.name(), "message": notice.to_string() }),
        );
        if self.notices.len() == NOTICES_MAX {
            self.notices.pop_front();
        }
        self.notices.push_back(text);
        self.notice_count += 1;
    }

    /// Returns the retained notices after the first `seen`, and sets `seen` to the total count.
    pub(super) fn notices_after(&self, seen: &mut u64) -> String {
        let new = self.notice_count.saturating_sub(std::mem::replace(seen, self.notice_count));
        let old = self.notices.len().saturating_sub(usize::try_from(new).unwrap_or(usize::MAX));
        self.notices.range(old..).map(String::as_str).collect()
    }

    /// Returns the next chunk of batches after map index `after`. It starts with a `missed` event
    /// if some of them are no longer retained.
    pub(crate) fn after(&self, after: u64) -> EventChunk {
        let mut chunk = EventChunk { text: String::new(), idx: after };
        if after < self.since {
            write(&mut chunk.text, "missed", &json!({ "after": after, "until": self.since }));
            chunk.idx = self.since;
        }
        let first = self.batches.partition_point(|batch| batch.idx <= chunk.idx);
        for batch in self.batches.range(first..) {
            if chunk.text.len() >= CHUNK_LEN {
                break;
            }
            chunk.text.push_str(&batch.text);
            chunk.idx = batch.idx;
        }
        chunk
    }
}

/// Encodes the `map` event that ends a batch. Its wall time dates the batch when it is replayed.
pub fn map_event(map: &Map) -> String {
    let slots = SlotCounts::of(map);
    let mut text = format!("id: {}\n", map.idx.0);
    let data = json!({
        "index": map.idx.0,
        "served": slots.served,
        "degraded": slots.degraded,
        "time_ms": Clock::start().now().unix().as_millis(),
    });
    write(&mut text, "map", &data);
    text
}

fn write(text: &mut String, event: &str, data: &Value) {
    text.extend(["event: ", event, "\ndata: ", &data.to_string(), "\n\n"]);
}

fn batch(before: &Map, map: &Map, failed: &mut BTreeSet<NodeId>) -> String {
    let mut text = String::new();
    for (id, record) in map.nodes() {
        if let Some(change) = change_of_node(before.node(id), record) {
            let data = json!({ "node": record.name.as_str(), "change": change });
            write(&mut text, "node", &data);
            log_node_change(record, change);
        }
    }
    if (before.settings, before.ack, before.memory) != (map.settings, map.ack, map.memory)
        || before.config().values != map.config().values
    {
        let settings = json!(settings_body(map));
        tracing::info!("the cluster settings changed to {settings}");
        write(&mut text, "settings", &settings);
    }
    let ended_count = map.ended_override_count(before);
    if ended_count > 0 {
        tracing::info!("the balancer's moves of {ended_count} slots have ended");
    }
    for decision in &map.balancing.decisions {
        if !before.balancing.decisions.contains(decision) {
            let data = decision_body(map, decision);
            tracing::info!("balancer decision {}: {}", data.number, data.text);
            write(&mut text, "balancer", &json!(data));
        }
    }
    let name = |node: Option<NodeId>| node.and_then(|id| Some(map.node(id)?.name.to_string()));
    for ((event, from, to), slots) in moves(before, map) {
        let data = json!({ "slots": slots, "from": name(from), "to": name(to) });
        write(&mut text, event, &data);
        log_move(event, &data);
        match (event, from, to) {
            ("failover", Some(from), _) if failed.insert(from) => log_failover(from, map),
            ("filled" | "restored", _, Some(to)) => _ = failed.remove(&to),
            _ => {}
        }
    }
    text + &map_event(map)
}

fn log_node_change(record: &NodeRecord, change: &str) {
    let node = record.name.as_str();
    match change {
        "joined" => tracing::info!(node, "node {node} joined the cluster"),
        "gone" if record.state.is_draining() => {
            tracing::info!(node, "node {node} left the cluster");
        }
        "gone" => tracing::warn!(node, "node {node} was declared dead"),
        "weight" | "zone" => tracing::info!(node, "node {node} has a new {change}"),
        state => tracing::info!(node, "node {node} is now {state}"),
    }
}

/// Logs the first of the changes in which other nodes take over the slots of node `id`.
fn log_failover(id: NodeId, map: &Map) {
    let Some(record) = map.node(id) else { return };
    let cause = match record.is_alive {
        false => "is dead",
        true if map.is_slow(record.member(id)) => "has links that are late or lose data",
        true => "has exited or restarted, or has missed its heartbeats",
    };
    let from = record.name.as_str();
    tracing::warn!(from, "failover of slots from node {from} to their other replicas: it {cause}");
}

/// Logs a change of slots. Planned moves are frequent, so they are logged only for debugging.
fn log_move(event: &str, data: &Value) {
    let slots = data["slots"].as_u64().unwrap_or_default();
    let [from, to] = ["from", "to"].map(|field| data[field].as_str().unwrap_or("none"));
    match event {
        "restored" => {
            tracing::info!(slots, from, to, "node {to} resumed {slots} slots after a restart");
        }
        "reset" => tracing::error!(
            slots,
            to,
            "{slots} slots lost every replica and were reset to empty on node {to}"
        ),
        _ => tracing::debug!(slots, from, to, "slot change: {event}"),
    }
}

fn change_of_node(before: Option<&NodeRecord>, record: &NodeRecord) -> Option<&'static str> {
    match before {
        None => Some("joined"),
        Some(before) if before.incarnation != record.incarnation => Some("joined"),
        Some(before) if before.is_alive && !record.is_alive => Some("gone"),
        Some(before) if before.state != record.state => Some(state_name(record)),
        Some(before) if before.announced.weight != record.announced.weight => Some("weight"),
        Some(before) if before.announced.zone != record.announced.zone => Some("zone"),
        Some(_) => None,
    }
}

/// An event name with the source and target nodes of the slots that it covers.
type Move = (&'static str, Option<NodeId>, Option<NodeId>);

/// Counts the slots that changed between two maps, grouped by event and nodes.
fn moves(before: &Map, map: &Map) -> BTreeMap<Move, usize> {
    let mut moves = BTreeMap::new();
    for slot in map.changed_since(before) {
        moves_of(slot, before, map, |one| *moves.entry(one).or_default() += 1);
    }
    moves
}

pub(super) fn moves_of(slot: Slot, before: &Map, map: &Map, mut add: impl FnMut(Move)) {
    let (old, new) = (before.slot(slot), map.slot(slot));
    let node = |member: Option<Member>| member.map(|member| member.node);
    let (from, to) = (node(old.primary), node(new.primary));
    if old.generation.resets() != new.generation.resets() {
        return add(("reset", None, to));
    }
    // Only a snapshot makes a later process of an in-sync member the primary.
    let is_successor =
        |it: Member| !old.isr.contains(&it) && old.isr.iter().any(|old| old.node == it.node);
    if new.primary.is_some_and(is_successor) {
        return add(("restored", from, to));
    }
    if old.primary != new.primary {
        // A stopping node hands nothing over to one that is stopping too.
        let is_stopping = |it: Option<NodeId>| it.is_some_and(|it| map.is_stopped(it));
        let is_planned = new.is_clean || is_stopping(from) && is_stopping(to);
        add((if is_planned { "hand-over" } else { "failover" }, from, to));
    }
    for target in &new.transfer_targets {
        if old.transfer_id_of(target.member).is_none() {
            add(("filling", to, Some(target.member.node)));
        }
    }
    for member in new.isr.iter().filter(|member| !old.isr.contains(member)) {
        add(("filled", None, Some(member.node)));
    }
    for member in old.isr.iter().filter(|member| !new.isr.contains(member)) {
        add(("removed", Some(member.node), None));
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::command::{Batch as Slots, Command};
    use ringhold_cluster::map::node::{NodeName, Registration};
    use ringhold_cluster::map::slot_set::SlotSet;
    use ringhold_cluster::map::snapshots::SnapshotChange;
    use ringhold_cluster::map::stops::StopScope;
    use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Settings};
    use ringhold_types::id::{Incarnation, MapIdx};
    use ringhold_types::slot::SLOTS;

    use super::*;

    fn bootstrapped() -> Map {
        let bootstrap = BootstrapParams {
            cluster: ClusterId(1),
            hash_seed: 1,
            settings: Settings::DEFAULT,
            slots: SLOTS,
        };
        Map::bootstrap(
            bootstrap,
            NodeName::new("a").expect("the name is valid"),
            Registration::of(1, 1, "a:1"),
        )
    }

    /// Applies a command and records the resulting events.
    fn apply(events: &mut Events, map: &mut Map, command: Command) {
        let before = map.clone();
        map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
        events.add(Some(&before), map);
    }

    fn names(text: &str) -> Vec<&str> {
        text.lines().filter_map(|line| line.strip_prefix("event: ")).collect()
    }

    #[test]
    fn events_are_reported_once_and_resume_from_any_map() {
        let (mut events, mut map) = (Events::default(), bootstrapped());
        events.add(None, &map);
        assert_eq!(events.after(1), EventChunk { text: String::new(), idx: 1 });
        let announced = Box::new(Registration::of(2, 2, "b:1"));
        let name = NodeName::new("b").expect("the name is valid");
        let register = Command::Register { name, after: Incarnation(0), announced };
        apply(&mut events, &mut map, register);
        let member = map.members().last().expect("the node is registered");
        let all = |as_of| Slots { slots: SlotSet::all(), as_of: MapIdx(as_of) };
        let fill = Command::SetTransferTargets { batch: all(2), members: vec![member], term: 1 };
        apply(&mut events, &mut map, fill);
        let add = Command::AddReplica {
            batch: all(3),
            by: FIRST_MEMBER,
            target: member,
            transfer_id: MapIdx(3),
        };
        apply(&mut events, &mut map, add);
        let one = Slots { slots: [Slot::MIN].into_iter().collect(), as_of: MapIdx(4) };
        apply(
            &mut events,
            &mut map,
            Command::HandOver { batch: one, by: FIRST_MEMBER, to: member },
        );
        apply(&mut events, &mut map, Command::DeclareDead { member, term: None });
        apply(&mut events, &mut map, Command::TakeOver { batch: all(6), by: FIRST_MEMBER });
        let chunk = events.after(1);
        let expected = [
            "node",
            "map",
            "filling",
            "map",
            "filled",
            "map",
            "hand-over",
            "map",
            "node",
            "map",
            "failover",
            "removed",
            "map",
        ];
        assert_eq!((names(&chunk.text), chunk.idx), (expected.to_vec(), 7));
        let hand_over =
            "event: hand-over\ndata: {\"from\":\"a\",\"slots\":1,\"to\":\"b\"}\n\nid: 5\n";
        assert!(chunk.text.contains(hand_over), "{}", chunk.text);
        assert_eq!(names(&events.after(5).text), expected[8..]);
        assert_eq!(events.after(7).text, "");
    }

    #[test]
    fn takeover_between_stopping_nodes_is_no_failover() {
        let (mut events, mut map, first) = (Events::default(), bootstrapped(), FIRST_MEMBER);
        let (name, announced) =
            (NodeName::new("b").unwrap(), Box::new(Registration::of(2, 2, "b:1")));
        apply(&mut events, &mut map, Command::Register { name, after: Incarnation(0), announced });
        let second = map.members().last().unwrap();
        let all = |as_of| Slots { slots: SlotSet::all(), as_of: MapIdx(as_of) };
        let save = |by| Command::Snapshot { by, change: SnapshotChange::Set { is_saving: true } };
        for command in [
            Command::SetTransferTargets { batch: all(2), members: vec![second], term: 1 },
            Command::AddReplica {
                batch: all(3),
                by: first,
                target: second,
                transfer_id: MapIdx(3),
            },
            save(first),
            save(second),
            Command::Stop { by: first, scope: StopScope::Cluster },
            Command::TakeOver { batch: all(7), by: second },
        ] {
            apply(&mut events, &mut map, command);
        }
        assert_eq!(names(&events.after(7).text), ["hand-over", "removed", "map"]);
    }

    #[test]
    fn late_client_gets_a_missed_event() {
        let (mut events, mut map) = (Events::default(), bootstrapped());
        events.add(None, &map);
        for number in 0..20_000 {
            let settings = Settings { transfer_rate: 1 + number, ..Settings::DEFAULT };
            apply(&mut events, &mut map, Command::SetCluster { settings });
            assert!(events.len <= RETAINED_LEN_MAX, "the retained events are bounded");
        }
        let mut chunk = events.after(2);
        assert_eq!(names(&chunk.text)[..3], ["missed", "settings", "map"]);
        while chunk.idx < map.idx.0 {
            assert!(chunk.text.len() < CHUNK_LEN + 1024, "each chunk is bounded");
            chunk = events.after(chunk.idx);
            assert!(!chunk.text.contains("missed"), "later chunks miss nothing");
        }
    }
}
