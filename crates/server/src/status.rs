//! The state that the cluster thread publishes to the rest of the node: the applied map, notices
//! and the end of the membership.

pub mod change_counts;
mod decisions;
mod departures;
mod describe;
mod events;
pub(crate) mod notice;

use std::io;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use ringhold_cluster::failover::detector::Echo;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::node::NodeRecord;
use ringhold_cluster::map::view::View;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_cluster::readiness::Vote;
use ringhold_membership::Rejoin;
use ringhold_membership::controller::Controller;
use ringhold_membership::peers::PEER_VERSION;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;
use tokio::sync::watch;

pub use self::decisions::{
    decision_body, describe_decision, describe_level, number as level_number,
};
pub use self::describe::{ClusterSnapshot, NodeSnapshot, cluster_node, settings_body, state_name};
pub use self::events::{EventChunk, map_event};
pub use self::notice::Notice;
use crate::status::change_counts::ChangeCounts;
use crate::status::departures::Departures;
use crate::status::events::Events;
use ringhold_host::clock::boot_time;
use serde::{Deserialize, Serialize};

/// The reason why a node is no longer a member of its cluster. The node stops serving, and its data
/// is invalid.
#[derive(Debug, thiserror::Error)]
pub enum MembershipEnd {
    /// The cluster declared the node dead, and other nodes now hold its slots. This is no longer
    /// reported, because the node rejoins by itself.
    #[error(
        "the cluster declared this node dead while it was unreachable and continues without it: \
         restart it to rejoin as a new member"
    )]
    Superseded,
    /// An operator removed the node after other nodes had taken over its slots.
    #[error(
        "this node was removed from its cluster, which has taken over its data: restart it and \
         run `ringhold node add` to add it again"
    )]
    Removed,
    /// Another cluster misses a node with this one's name and address, but this node has a cluster
    /// of its own that has been used. Its entries are still valid, and a stop saves them.
    #[error(
        "the cluster at {list} misses a node with this name and address, but this node has a used \
         cluster of its own, so it has stopped and kept its files: to join without its entries, \
         start it once with --fresh --join {list}; to keep it apart, remove it there with \
         `ringhold node remove NAME --dead`",
        list = .peers.join(",")
    )]
    CalledBack {
        /// The peer addresses of members of the recalling cluster.
        peers: Vec<String>,
    },
    /// Another live process is registered under the node's name.
    #[error(
        "another running node of the cluster is named {name}: choose a different name with --node"
    )]
    NameTaken {
        /// The name that is in use.
        name: String,
    },
    /// The node could not load its snapshot.
    #[error(transparent)]
    Disk(io::Error),
    /// A system call needed for peer connections failed, or a member's release is too old.
    #[error("{}", describe_system_error(.0))]
    System(io::Error),
}

fn describe_system_error(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::Unsupported {
        return error.to_string();
    }
    format!("system error on the peer connections: {error}")
}

impl MembershipEnd {
    /// Returns the refusal of a cluster in which `node` is too old for this release.
    pub(super) fn outdated(node: &str) -> Self {
        let text = format!(
            "node {node} runs a release before 0.4.0, which cannot share a cluster with this one: \
             upgrade all nodes to 0.4.0 first"
        );
        Self::System(io::Error::new(io::ErrorKind::Unsupported, text))
    }
}

/// The error for a peer that uses a different version of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the peer uses protocol version {}, but this node uses version {PEER_VERSION}: run the same \
     release of ringhold on all nodes of a cluster",
    .theirs
)]
pub struct OtherVersion {
    /// The peer's protocol version.
    pub theirs: u8,
}

/// The stage of a node's membership.
#[derive(Debug, Default)]
enum Lifecycle {
    /// The node is not a member yet.
    #[default]
    Joining,
    Member,
    /// The node is starting a new instance.
    Rejoining(Rejoin),
    Ended(Arc<MembershipEnd>),
    /// The node is shutting down, or has a new instance.
    Stopped,
}

/// The state of a node's attempt to become a member.
pub(super) enum Admission {
    Pending,
    Member,
    /// The attempt must be repeated from discovery on.
    Again(Rejoin),
    Ended(Arc<MembershipEnd>),
}

/// The state that other threads can wait on.
#[derive(Debug, Default)]
struct WaitState {
    lifecycle: Lifecycle,
    /// One entry for each kind of notice that has occurred.
    rate_limited: Vec<RateLimitedNotice>,
}

/// Minimum interval between two reported notices of the same kind.
const NOTICE_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The rate limit for one kind of notice, which is reported at most once per
/// [`NOTICE_INTERVAL_MIN`].
#[derive(Debug)]
struct RateLimitedNotice {
    kind: Discriminant<Notice>,
    /// The notice that is waiting to be delivered.
    next: Option<Notice>,
    /// When the last notice of this kind passed the rate limit.
    noted_at: Instant,
}

impl WaitState {
    /// Queues a notice unless its kind is rate limited. Returns whether it was queued.
    fn note(&mut self, now: Instant, notice: &Notice) -> bool {
        let kind = discriminant(notice);
        let rate_limited = || RateLimitedNotice { kind, next: Some(notice.clone()), noted_at: now };
        match self.rate_limited.iter_mut().find(|last| last.kind == kind) {
            Some(last) if now.since(last.noted_at) < NOTICE_INTERVAL_MIN => return false,
            Some(last) => *last = rate_limited(),
            None => self.rate_limited.push(rate_limited()),
        }
        true
    }
}

/// Number of recent stalls from which they are reported. A single one is no lasting problem.
const REPEATED_STALLS_MIN: usize = 3;

/// The metadata leader and voters, as known to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterStatus {
    /// The metadata leader.
    pub leader: Option<Member>,
    /// Whether a leader has replied recently, which implies a quorum of voters.
    pub has_quorum: bool,
    /// The Raft ids of the voters, or `None` if this node does not hold the log.
    pub voters: Option<Vec<RaftId>>,
    /// The previous voters during a change, whose quorum is still needed too.
    pub(crate) outgoing: Vec<RaftId>,
    /// The Raft term, or `None` if this node does not hold the log.
    pub term: Option<u64>,
    /// Whether the cluster needs this node's vote, and whether it has it.
    pub vote: Vote,
    /// The names of unresponsive nodes that only an operator may declare dead. Only the leader
    /// fills this in.
    pub undeclared: Vec<String>,
    /// The names of the nodes that are too full for their new replicas. Only the leader fills this
    /// in.
    pub full: Vec<String>,
    /// Members that this node's failure detector suspects.
    pub suspects: Vec<Member>,
    /// The names of running voters that acknowledge no entries. Only the leader fills this in.
    pub stuck: Vec<String>,
    /// The problem of the disk that holds this node's log.
    pub disk: Option<DiskProblem>,
    /// The names of the peers to which this node's link is late or stalled.
    pub lagging: Vec<String>,
    /// The last answered heartbeat to each peer.
    pub echoes: Vec<(Member, Echo)>,
    /// The time that failure detection adds, if nodes have stalled repeatedly, and otherwise zero.
    pub backoff: Duration,
    /// See [`Controller::other_cluster`].
    pub other_cluster: Option<Arc<str>>,
}

impl VoterStatus {
    /// Reads the status from the controller.
    pub(super) fn of(controller: &Controller, disk: Option<DiskProblem>, now: Instant) -> Self {
        let name = |member: &Member| Some(controller.map().node(member.node)?.name.to_string());
        let is_stalling = controller.recent_stall_count(now) >= REPEATED_STALLS_MIN;
        Self {
            leader: controller.leader(),
            has_quorum: controller.has_leader(now),
            voters: controller.log().map(|log| log.membership().voters.clone()),
            outgoing: controller
                .log()
                .filter(|_| controller.is_voter())
                .map(|log| log.membership().outgoing.clone())
                .unwrap_or_default(),
            term: controller.log().map(|log| log.term()),
            vote: controller.vote(),
            suspects: controller.suspects(now),
            other_cluster: controller.other_cluster(now).cloned(),
            stuck: controller.stuck_voters().iter().filter_map(name).collect(),
            disk,
            lagging: controller.lagging_peers().iter().filter_map(name).collect(),
            echoes: controller.echoes().collect(),
            backoff: if is_stalling { controller.failover_backoff(now) } else { Duration::ZERO },
            full: controller.full_members().iter().filter_map(name).collect(),
            undeclared: controller.undeclared().iter().filter_map(name).collect(),
        }
    }

    /// Returns the number of slots whose live in-sync replicas are all suspected.
    pub fn silent_slot_count(&self, map: &Map) -> usize {
        let silent = map.configs().filter(|(config, _)| {
            let mut alive = config.isr.iter().filter(|it| map.is_alive(**it)).peekable();
            alive.peek().is_some() && alive.all(|it| self.suspects.contains(it))
        });
        silent.map(|(_, count)| usize::from(count)).sum()
    }

    /// Returns the live voters, or `None` if this node does not know the voters.
    pub fn live_voters(&self, map: &Map) -> Option<Vec<NodeId>> {
        let node_of = |id: &RaftId| {
            let mut nodes = map.nodes().filter(|(_, record)| record.is_alive);
            nodes.find(|(_, record)| record.announced.raft_id == id.0).map(|(node, _)| node)
        };
        Some(self.voters.as_ref()?.iter().filter_map(node_of).collect())
    }

    /// Returns the names of the known voters, including dead ones.
    pub(super) fn voter_names(&self, map: &Map) -> Vec<String> {
        let is_voter = |record: &NodeRecord| {
            self.voters.iter().flatten().any(|id| id.0 == record.announced.raft_id)
        };
        let voters = map.nodes().filter(|(_, record)| is_voter(record));
        voters.map(|(_, record)| record.name.as_str().to_owned()).collect()
    }

    /// Returns whether the cluster has the nodes to survive the loss of a voter, but this node's
    /// log does not have the voters for that yet.
    pub fn awaits_voters(&self, View { map, me, .. }: &View) -> bool {
        let count = map.members().filter(|it| map.may_vote(it.node)).count();
        if count < 3 || map.settings.voters == 1 || !map.may_vote(me.node) {
            return false;
        }
        // Of three nodes all must vote, even before the leader says so.
        let is_needed = self.vote != Vote::NotNeeded || count == 3;
        is_needed && (self.voters.as_ref().map_or(0, Vec::len) < 3 || !self.outgoing.is_empty())
    }

    /// Returns the number of dead voters, or `None` if this node does not know the voters.
    pub fn missing_voters(&self, map: &Map) -> Option<usize> {
        let is_dead =
            |id: &&RaftId| !map.nodes().any(|(_, it)| it.is_alive && it.announced.raft_id == id.0);
        [self.voters.as_ref()?, &self.outgoing]
            .map(|ids| ids.iter().filter(is_dead).count())
            .into_iter()
            .max()
    }
}

/// The cluster state that the cluster thread publishes to other threads.
#[derive(Debug)]
pub struct MemberStatus {
    view: watch::Sender<Option<Arc<View>>>,
    /// The events up to the current view.
    events: Mutex<Events>,
    departures: Mutex<Departures>,
    change_counts: Mutex<ChangeCounts>,
    voter_status: Mutex<VoterStatus>,
    /// Number of nodes that are reachable only through a relay.
    cut_links: AtomicUsize,
    /// Number of replicas that failed an invariant check and were discarded.
    invalidated_replicas: AtomicU64,
    /// Number of protocol violations by other nodes.
    violations: AtomicU64,
    /// Number of rejoins, over all instances of the node.
    rejoin_count: AtomicU64,
    state: Mutex<WaitState>,
    changed: Condvar,
}

impl Default for MemberStatus {
    fn default() -> Self {
        Self {
            view: watch::Sender::new(None),
            events: Mutex::default(),
            departures: Mutex::default(),
            change_counts: Mutex::default(),
            voter_status: Mutex::default(),
            cut_links: AtomicUsize::new(0),
            invalidated_replicas: AtomicU64::new(0),
            violations: AtomicU64::new(0),
            rejoin_count: AtomicU64::new(0),
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }
}

impl MemberStatus {
    /// Returns the applied view, or `None` if the node is not a member yet.
    pub fn view(&self) -> Option<Arc<View>> {
        self.view.borrow().clone()
    }

    /// Returns the nodes of `map` that have left and are no longer listed.
    pub fn unlisted_nodes(&self, map: &Map) -> Vec<NodeId> {
        self.departures.lock().unlisted(boot_time(), map)
    }

    /// Returns the changes of slots that this node has seen.
    pub fn change_counts(&self) -> ChangeCounts {
        *self.change_counts.lock()
    }

    /// Returns the metadata leader and voters.
    pub fn voter_status(&self) -> VoterStatus {
        self.voter_status.lock().clone()
    }

    /// Updates the metadata leader and voters.
    pub(super) fn set_voter_status(&self, voter_status: VoterStatus) {
        *self.voter_status.lock() = voter_status;
    }

    /// Waits until the applied map satisfies `predicate`.
    pub async fn await_map(&self, predicate: impl Fn(&Map) -> bool) {
        let mut views = self.view.subscribe();
        // The wait cannot fail, because `self` owns the sender.
        drop(views.wait_for(|view| view.as_ref().is_some_and(|view| predicate(&view.map))).await);
    }

    /// Waits until the index of the applied map exceeds `after`.
    pub async fn await_newer(&self, after: u64) {
        self.await_map(|map| map.idx.0 > after).await;
    }

    /// Returns the next chunk of events after map index `after`.
    pub fn events_after(&self, after: u64) -> EventChunk {
        self.events.lock().after(after)
    }

    /// Publishes a view that every shard has applied.
    pub(super) fn publish(&self, view: &Arc<View>) {
        let before = self.view();
        self.events.lock().add(before.as_ref().map(|before| &*before.map), &view.map);
        if let Some(before) = &before {
            self.change_counts.lock().record(&before.map, &view.map);
            self.departures.lock().record(boot_time(), &before.map, &view.map);
        }
        self.view.send_replace(Some(Arc::clone(view)));
        let mut state = self.state.lock();
        if matches!(state.lifecycle, Lifecycle::Joining) {
            state.lifecycle = Lifecycle::Member;
            self.changed.notify_all();
        }
    }

    /// Records that the membership has ended.
    pub fn end(&self, why: Arc<MembershipEnd>) {
        self.state.lock().lifecycle = Lifecycle::Ended(why);
        self.changed.notify_all();
    }

    /// Records that the node must enter a cluster again.
    pub(super) fn rejoin(&self, rejoin: Rejoin) {
        self.state.lock().lifecycle = Lifecycle::Rejoining(rejoin);
        self.changed.notify_all();
    }

    /// Records that the node is shutting down voluntarily, or that a new instance has replaced this
    /// one.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        if !matches!(state.lifecycle, Lifecycle::Ended(_)) {
            state.lifecycle = Lifecycle::Stopped;
        }
        self.changed.notify_all();
    }

    /// Reports a notice to the operator, subject to the rate limit.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers build the notice just for this call"
    )]
    pub(super) fn note(&self, now: Instant, notice: Notice) {
        if self.state.lock().note(now, &notice) {
            self.events.lock().add_notice(&notice);
            self.changed.notify_all();
        }
    }

    /// Asks the node's owner to stop it, because an operator is stopping the cluster.
    pub(super) fn note_cluster_stop(&self, now: Instant) {
        if self.state.lock().note(now, &Notice::Removed) {
            tracing::info!("an operator is stopping the cluster");
            self.changed.notify_all();
        }
    }

    /// Returns the notices after the first `seen` as events, and sets `seen` to the total count.
    pub fn notices_after(&self, seen: &mut u64) -> String {
        self.events.lock().notices_after(seen)
    }

    /// Records a protocol violation by the node named `node`.
    pub(super) fn note_violation(&self, now: Instant, node: String) {
        self.violations.fetch_add(1, Ordering::Relaxed);
        self.note(now, Notice::ProtocolViolation { node });
    }

    /// Returns the number of protocol violations since this node started.
    pub fn violations(&self) -> u64 {
        self.violations.load(Ordering::Relaxed)
    }

    /// Sets the number of nodes that are reachable only through a relay.
    pub(super) fn set_cut_links(&self, count: usize) {
        self.cut_links.store(count, Ordering::Relaxed);
    }

    /// Returns the number of nodes that are reachable only through a relay.
    pub fn cut_links(&self) -> usize {
        self.cut_links.load(Ordering::Relaxed)
    }

    /// Records that this node's replica of `slot` failed `check` and was discarded.
    pub(super) fn note_invalidated(&self, now: Instant, slot: Slot, check: &'static str) {
        self.invalidated_replicas.fetch_add(1, Ordering::Relaxed);
        self.note(now, Notice::ReplicaInvalidated { slot: slot.number(), check });
    }

    /// Returns the number of replicas discarded after a failed check since the node started.
    pub fn invalidated_replicas(&self) -> u64 {
        self.invalidated_replicas.load(Ordering::Relaxed)
    }

    /// Waits up to `within` for the node to become a member.
    pub(super) fn await_admission(&self, within: Duration) -> Admission {
        let mut state = self.state.lock();
        let is_joining = |state: &mut WaitState| matches!(state.lifecycle, Lifecycle::Joining);
        self.changed.wait_while_for(&mut state, is_joining, within);
        match &state.lifecycle {
            Lifecycle::Ended(why) => Admission::Ended(Arc::clone(why)),
            Lifecycle::Rejoining(rejoin) if self.view().is_none() => {
                Admission::Again(rejoin.clone())
            }
            Lifecycle::Joining | Lifecycle::Stopped => Admission::Pending,
            Lifecycle::Member | Lifecycle::Rejoining(_) => Admission::Member,
        }
    }

    /// Blocks until the node must rejoin. Returns `None` if its membership ends otherwise.
    pub fn await_rejoin(&self) -> Option<Rejoin> {
        let mut state = self.state.lock();
        loop {
            match &state.lifecycle {
                Lifecycle::Rejoining(rejoin) => return Some(rejoin.clone()),
                Lifecycle::Ended(_) | Lifecycle::Stopped => return None,
                Lifecycle::Joining | Lifecycle::Member => self.changed.wait(&mut state),
            }
        }
    }

    /// Continues the count of the instance with status `old`.
    pub fn count_rejoin(&self, old: &Self) {
        self.rejoin_count.store(old.rejoin_count() + 1, Ordering::Relaxed);
    }

    /// Returns how often the node has rejoined.
    pub fn rejoin_count(&self) -> u64 {
        self.rejoin_count.load(Ordering::Relaxed)
    }

    /// Waits up to `within` for the membership to end. Returns whether it did.
    pub(super) fn await_end(&self, within: Duration) -> bool {
        let mut state = self.state.lock();
        let is_member = |state: &mut WaitState| {
            matches!(state.lifecycle, Lifecycle::Joining | Lifecycle::Member)
        };
        !self.changed.wait_while_for(&mut state, is_member, within).timed_out()
    }

    /// Blocks until there is a notice. Returns `None` when the node shuts down.
    pub fn await_notice(&self) -> Option<Notice> {
        let mut state = self.state.lock();
        loop {
            if let Some(notice) =
                state.rate_limited.iter_mut().find_map(|rate_limited| rate_limited.next.take())
            {
                return Some(notice);
            }
            match &state.lifecycle {
                Lifecycle::Ended(why) => return Some(Notice::Ended(Arc::clone(why))),
                Lifecycle::Stopped => return None,
                Lifecycle::Joining | Lifecycle::Member | Lifecycle::Rejoining(_) => {
                    self.changed.wait(&mut state);
                }
            }
        }
    }
}

/// The worst problem of the disk that holds the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskProblem {
    /// The log cannot be written.
    Failing,
    /// Only the log's reserve is left.
    Full,
    Slow,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_replicas_are_all_counted_and_notices_are_rate_limited() {
        let status = MemberStatus::default();
        let start = Instant(1_000_000_000);
        let slot = |number| Slot::new(number).expect("the slot number is valid");
        status.note_invalidated(start, slot(7), "A1");
        status.note_invalidated(start.after(NOTICE_INTERVAL_MIN / 2), slot(8), "A4");
        status.note_violation(start, "b".to_owned());
        let state = || status.await_notice();
        assert!(matches!(state(), Some(Notice::ReplicaInvalidated { slot: 7, check: "A1" })));
        assert!(
            matches!(state(), Some(Notice::ProtocolViolation { .. })),
            "each kind has its own rate limit"
        );
        status.note_invalidated(start.after(NOTICE_INTERVAL_MIN), slot(9), "A5");
        assert!(matches!(state(), Some(Notice::ReplicaInvalidated { slot: 9, check: "A5" })));
        assert_eq!((status.invalidated_replicas(), status.violations()), (3, 1));
        let mut seen = 1;
        let events = status.notices_after(&mut seen);
        assert_eq!((events.matches("event: notice\n").count(), seen), (2, 3), "{events}");
        assert!(
            events.contains(r#""name":"misbehaved""#) && events.contains("slot 9 failed"),
            "{events}"
        );
        status.stop();
        assert!(state().is_none(), "the rate-limited notice is dropped");
    }

    #[test]
    fn dead_voter_is_missing_until_its_replacement_is_complete() {
        use ringhold_cluster::map::node::{NodeName, Registration};
        use ringhold_cluster::map::{BootstrapParams, ClusterId, Settings};

        let params = BootstrapParams {
            cluster: ClusterId(1),
            hash_seed: 1,
            settings: Settings::DEFAULT,
            slots: 1,
        };
        let map =
            Map::bootstrap(params, NodeName::new("a").unwrap(), Registration::of(1, 1, "a:1"));
        let mut status = VoterStatus { voters: Some(vec![RaftId(1)]), ..VoterStatus::default() };
        assert_eq!(status.missing_voters(&map), Some(0));
        status.outgoing = vec![RaftId(1), RaftId(2)];
        assert_eq!(status.missing_voters(&map), Some(1));
    }
}
