//! Puts a detected problem into words.

use ringhold_types::slot::SLOTS;

use super::Facts;

/// A sentence names at most this many nodes or namespaces.
const NAMES_MAX: usize = 3;

/// A problem that the cluster has.
pub(super) struct Finding {
    pub(super) summary: String,
    /// The affected nodes or namespaces.
    pub(super) subjects: Vec<String>,
    /// Advice that fits better than that of the rule.
    pub(super) remedy: Option<String>,
}

impl<T: Into<String>> From<T> for Finding {
    fn from(summary: T) -> Self {
        Self { summary: summary.into(), subjects: Vec::new(), remedy: None }
    }
}

pub(super) fn some(count: usize, singular: &str, plural: &str, rest: &str) -> Option<Finding> {
    (count > 0)
        .then(|| format!("{count} {} {rest}.", if count == 1 { singular } else { plural }).into())
}

pub(super) fn nodes_are(names: &[String], state: &str) -> Option<Finding> {
    subjects_are("Node", names, state)
}

pub(super) fn subjects_are(kind: &str, names: &[String], state: &str) -> Option<Finding> {
    let summary = match names.split_last()? {
        (only, []) => format!("{kind} {only} is {state}."),
        _ if names.len() > NAMES_MAX => {
            format!("{} {}s are {state}.", names.len(), kind.to_lowercase())
        }
        (last, others) => format!("{kind}s {} and {last} are {state}.", others.join(", ")),
    };
    Some(Finding { subjects: names.to_vec(), ..summary.into() })
}

/// Names what is full. It need not be the node that refuses, because a write needs all replicas.
pub(super) fn out_of_memory(facts: &Facts) -> Option<Finding> {
    let refusing = facts.nodes_with(|it| it.is_out_of_memory);
    let other =
        nodes_are(&refusing, "refusing requests for lack of memory, although it is not full now")?;
    let with_remedy = |it, remedy: &str| Finding { remedy: Some(remedy.to_owned()), ..it };
    let state = facts.full_of("refusing writes, with the memory full");
    let full = nodes_are(&facts.nodes_with(|it| it.storage.is_full), &state);
    let at_quota = facts.all(|it| &it.storage.at_quota);
    let at_quota = subjects_are("Namespace", &at_quota, "at the quota and refusing writes");
    let remedy = "Raise it with `ringhold ns update NAME --quota SIZE`, or delete entries.";
    full.or_else(|| Some(with_remedy(at_quota?, remedy))).or_else(|| {
        let remedy = "If this lasts, the requests are too large for the free memory: split them, \
                      or raise the container's limit and --memory.";
        Some(with_remedy(other, remedy))
    })
}

/// Names the size of the loss, and the last backup from before it.
pub(super) fn data_lost(facts: &Facts) -> Option<Finding> {
    let losses = facts.conditions.values().filter_map(|it| it.loss);
    let (lost_at_ms, count) = losses.max_by_key(|(_, count)| *count)?;
    let summary = format!(
        "{} of {SLOTS} slots lost every replica in the last ten minutes and were emptied.",
        count.min(SLOTS.into())
    );
    if facts.conditions.values().any(|it| it.is_restored) {
        let remedy = "The cluster restores its last backup by itself, so only later writes are \
                      lost. Do not load it again: that would undo deletions.";
        return Some(Finding { remedy: Some(remedy.to_owned()), ..summary.into() });
    }
    let backups = facts.conditions.iter().flat_map(|(node, it)| {
        it.backups.iter().map(move |(time_ms, path)| (*time_ms, node, path))
    });
    let remedy = backups.filter(|it| it.0 < lost_at_ms).max().map(|(_, node, path)| {
        format!(
            "To bring back their entries as of the last backup, run once on node {node}: `ringhold \
             restore --lost-slots {path}`."
        )
    });
    Some(Finding { remedy, ..summary.into() })
}

pub(super) fn slow_links(facts: &Facts) -> Option<Finding> {
    let names = facts.all(|it| &it.lagging_peers);
    let round_trips = facts.conditions.values().flat_map(|it| &it.round_trips);
    let longest = round_trips.filter(|it| names.contains(it.0)).map(|it| it.1.as_millis()).max();
    let figure = longest.filter(|it| *it > 0).map(|it| format!(", with round trips of {it} ms"));
    nodes_are(&names, &format!("at the end of a slow link{}", figure.unwrap_or_default()))
}

/// Names a node only while clients wait. Its peers see the delays, and any node may have the waits.
pub(super) fn erratic_nodes(facts: &Facts) -> Option<Finding> {
    let are_clients_waiting =
        facts.conditions.values().any(|node| node.has_slow_replication || node.has_slow_requests);
    let state = "often slow to reply, and requests wait for that";
    nodes_are(&facts.all(|node| &node.erratic_peers), state).filter(|_| are_clients_waiting)
}
