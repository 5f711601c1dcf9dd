//! What the cluster's thread tells the rest of the node: the map it acts on, and when its membership has ended.

use std::fmt;
use std::io;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::node::NodeRecord;
use ringhold_cluster::map::view::View;
use ringhold_cluster::meta::membership::RaftId;
use ringhold_node::membership::peers::PEER_VERSION;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;
use tokio::sync::watch;

use super::events::{Events, Piece};
use super::notice::Notice;
use crate::shared::Shared;

/// Why a node is a member of its cluster no longer. It stops serving: what it holds is void.
#[derive(Debug)]
pub enum MembershipEnd {
    /// The others have taken it for dead, and others hold its slots now.
    Superseded,
    /// An operator let it go, after others had taken over what it held.
    Removed,
    /// It had founded a cluster of its own, which nobody has used, and a cluster that knows its name has called it back.
    CalledBack {
        /// Where others of that cluster are reached.
        peers: Vec<String>,
    },
    /// Another live process has its name.
    NameTaken {
        /// The name.
        name: String,
    },
    /// Its part of the metadata log could not be written.
    Disk(io::Error),
    /// The system refused what connections to other nodes need.
    System(io::Error),
}

impl fmt::Display for MembershipEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Superseded => f.write_str(
                "the cluster has declared this node dead while it could not be reached, and goes on without it: start it \
                 again, and it comes back as a new member",
            ),
            Self::Removed => f.write_str(
                "this node was removed from its cluster, which has taken over what it held: start it again to bring it back",
            ),
            Self::CalledBack { peers } => write!(
                f,
                "the cluster of {} has called this node back: start it again with --join",
                peers.join(", ")
            ),
            Self::NameTaken { name } => write!(
                f,
                "another running node of the cluster is called {name}: give this one another name with --node"
            ),
            Self::Disk(error) => write!(
                f,
                "the cluster's log cannot be written, and a node that forgets its votes must not vote: {error}; make \
                 room in --data-dir and start the node again"
            ),
            Self::System(error) => {
                write!(f, "the system refused what connections to other nodes need: {error}")
            }
        }
    }
}

impl std::error::Error for MembershipEnd {}

/// Another node speaks another version of the protocol between nodes than this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherVersion {
    /// The version of the other node.
    pub theirs: u8,
}

impl fmt::Display for OtherVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "it speaks version {} of the protocol between nodes, and this node version {PEER_VERSION}: run the same release of \
             ringhold on all nodes of a cluster",
            self.theirs
        )
    }
}

impl std::error::Error for OtherVersion {}

/// How long a membership lasts.
#[derive(Debug, Default)]
enum Life {
    /// The node is no member yet.
    #[default]
    Joining,
    Member,
    Ended(Arc<MembershipEnd>),
    /// The node stops.
    Stopped,
}

/// What somebody may wait for.
#[derive(Debug, Default)]
struct Told {
    life: Life,
    /// One for each kind of notice that there was.
    rare: Vec<Rare>,
}

/// Between two notices of one kind that are told.
const RARE_EVERY: Duration = Duration::from_secs(10);

/// What may happen often and is told at most once in [`RARE_EVERY`].
#[derive(Debug)]
struct Rare {
    kind: Discriminant<Notice>,
    /// What is to be told.
    next: Option<Notice>,
    /// When the last one was noted that was or is to be told.
    noted_at: Instant,
}

impl Told {
    /// Notes something; whether it is to be told.
    fn note(&mut self, now: Instant, notice: &Notice) -> bool {
        let kind = discriminant(notice);
        let rare = || Rare { kind, next: Some(notice.clone()), noted_at: now };
        match self.rare.iter_mut().find(|last| last.kind == kind) {
            Some(last) if now.since(last.noted_at) < RARE_EVERY => return false,
            Some(last) => *last = rare(),
            None => self.rare.push(rare()),
        }
        true
    }
}

/// Who keeps the metadata, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keepers {
    /// Who leads it.
    pub(crate) leader: Option<Member>,
    /// Whether a leader has answered lately: then a majority of the voters is there.
    pub(crate) is_led: bool,
    /// Who votes, as numbers that nodes announce; `None`: this node has no part of the log.
    pub(crate) voters: Option<Vec<RaftId>>,
    /// Whether this node does.
    pub(crate) is_voter: bool,
    /// The names of silent nodes whose death is left to an operator; only the leader knows them.
    pub(crate) undeclared: Vec<String>,
}

impl Keepers {
    /// The nodes that vote and are alive; `None`: this node does not know who votes.
    pub(crate) fn live_voters(&self, map: &Map) -> Option<Vec<NodeId>> {
        let node_of = |id: &RaftId| {
            let mut nodes = map.nodes().filter(|(_, record)| record.is_alive);
            nodes.find(|(_, record)| record.announced.raft_id == id.0).map(|(node, _)| node)
        };
        Some(self.voters.as_ref()?.iter().filter_map(node_of).collect())
    }

    /// The names of the nodes that vote, dead ones too, as far as this node knows.
    pub(super) fn voter_names(&self, map: &Map) -> Vec<String> {
        let is_voter = |record: &NodeRecord| {
            self.voters.iter().flatten().any(|id| id.0 == record.announced.raft_id)
        };
        let voters = map.nodes().filter(|(_, record)| is_voter(record));
        voters.map(|(_, record)| record.name.as_str().to_owned()).collect()
    }

    /// How many voters are dead; `None`: this node does not know who votes.
    pub(crate) fn missing_voters(&self, map: &Map) -> Option<usize> {
        Some(self.voters.as_ref()?.len() - self.live_voters(map)?.len())
    }
}

/// Where the cluster's thread says what others want to know.
#[derive(Debug)]
pub(crate) struct MemberStatus {
    view: watch::Sender<Option<Arc<View>>>,
    /// What has happened up to that view.
    events: Mutex<Events>,
    keepers: Mutex<Keepers>,
    /// How many nodes are reached only through a third.
    cut_links: AtomicUsize,
    /// How many copies of slots failed a check and were given up.
    voided_copies: AtomicU64,
    /// How often another node broke a rule of the protocol.
    violations: AtomicU64,
    told: Mutex<Told>,
    changed: Condvar,
}

impl Default for MemberStatus {
    fn default() -> Self {
        Self {
            view: watch::Sender::new(None),
            events: Mutex::default(),
            keepers: Mutex::default(),
            cut_links: AtomicUsize::new(0),
            voided_copies: AtomicU64::new(0),
            violations: AtomicU64::new(0),
            told: Mutex::default(),
            changed: Condvar::new(),
        }
    }
}

impl MemberStatus {
    /// What the node acts on; `None`: it is no member yet.
    pub(crate) fn view(&self) -> Option<Arc<View>> {
        self.view.borrow().clone()
    }

    /// Who keeps the metadata.
    pub(crate) fn keepers(&self) -> Keepers {
        self.keepers.lock().clone()
    }

    /// The metadata is kept by these now.
    pub(super) fn set_keepers(&self, keepers: Keepers) {
        *self.keepers.lock() = keepers;
    }

    /// Waits until the node acts on a map that is as `is_it` wants it.
    pub(crate) async fn await_map(&self, is_it: impl Fn(&Map) -> bool) {
        let mut views = self.view.subscribe();
        // The sender lives as long as this board.
        drop(views.wait_for(|view| view.as_ref().is_some_and(|view| is_it(&view.map))).await);
    }

    /// Waits until the node acts on a map that is newer than that of index `after`.
    pub(crate) async fn await_newer(&self, after: u64) {
        self.await_map(|map| map.idx.0 > after).await;
    }

    /// What has happened since the map of index `after`.
    pub(crate) fn events_after(&self, after: u64) -> Piece {
        self.events.lock().after(after)
    }

    /// Every shard acts on `view`.
    pub(super) fn publish(&self, view: &Arc<View>) {
        let before = self.view();
        self.events.lock().add(before.as_ref().map(|before| &*before.map), &view.map);
        self.view.send_replace(Some(Arc::clone(view)));
        let mut told = self.told.lock();
        if matches!(told.life, Life::Joining) {
            told.life = Life::Member;
            self.changed.notify_all();
        }
    }

    /// The membership is over.
    pub(super) fn end(&self, why: MembershipEnd) {
        self.told.lock().life = Life::Ended(Arc::new(why));
        self.changed.notify_all();
    }

    /// The node stops of its own will.
    pub(super) fn stop(&self) {
        let mut told = self.told.lock();
        if !matches!(told.life, Life::Ended(_)) {
            told.life = Life::Stopped;
        }
        self.changed.notify_all();
    }

    /// Something has happened that the node's operator should know.
    #[expect(clippy::needless_pass_by_value, reason = "notices are made for the call")]
    pub(super) fn note(&self, now: Instant, notice: Notice) {
        if self.told.lock().note(now, &notice) {
            self.events.lock().add_notice(&notice);
            self.changed.notify_all();
        }
    }

    /// The events of the notices after the first `seen`, which becomes the number of all that there were.
    pub(crate) fn notices_after(&self, seen: &mut u64) -> String {
        self.events.lock().notices_after(seen)
    }

    /// The node of this name broke a rule of the protocol.
    pub(super) fn note_violation(&self, now: Instant, node: String) {
        self.violations.fetch_add(1, Ordering::Relaxed);
        self.note(now, Notice::Misbehaved { node });
    }

    /// How often that happened since this node started.
    pub(crate) fn violations(&self) -> u64 {
        self.violations.load(Ordering::Relaxed)
    }

    /// Says how many nodes are reached only through a third.
    pub(super) fn set_cut_links(&self, count: usize) {
        self.cut_links.store(count, Ordering::Relaxed);
    }

    /// How many nodes are reached only through a third.
    pub(crate) fn cut_links(&self) -> usize {
        self.cut_links.load(Ordering::Relaxed)
    }

    /// A check failed on this node's copy of `slot`, which was given up.
    pub(super) fn note_voided(&self, now: Instant, slot: Slot, check: &'static str) {
        self.voided_copies.fetch_add(1, Ordering::Relaxed);
        self.note(now, Notice::CopyVoided { slot: slot.number(), check });
    }

    /// How many copies of slots failed a check and were given up since the node started.
    pub(crate) fn voided_copies(&self) -> u64 {
        self.voided_copies.load(Ordering::Relaxed)
    }

    /// Waits until the node is a member, at most for `within`; false: it is none by then.
    pub(super) fn await_member(&self, within: Duration) -> Result<bool, Arc<MembershipEnd>> {
        let mut told = self.told.lock();
        let is_joining = |told: &mut Told| matches!(told.life, Life::Joining);
        self.changed.wait_while_for(&mut told, is_joining, within);
        match &told.life {
            Life::Ended(why) => Err(Arc::clone(why)),
            Life::Joining | Life::Stopped => Ok(false),
            Life::Member => Ok(true),
        }
    }

    /// Waits until the membership is over, at most for `within`; whether it is.
    pub(super) fn await_end(&self, within: Duration) -> bool {
        let mut told = self.told.lock();
        let is_member = |told: &mut Told| matches!(told.life, Life::Joining | Life::Member);
        !self.changed.wait_while_for(&mut told, is_member, within).timed_out()
    }

    /// Waits for something to tell; `None`: the node stops.
    fn await_notice(&self) -> Option<Notice> {
        let mut told = self.told.lock();
        loop {
            if let Some(notice) = told.rare.iter_mut().find_map(|rare| rare.next.take()) {
                return Some(notice);
            }
            match &told.life {
                Life::Ended(why) => return Some(Notice::Ended(Arc::clone(why))),
                Life::Stopped => return None,
                Life::Joining | Life::Member => self.changed.wait(&mut told),
            }
        }
    }
}

/// A node's membership, for whoever watches it.
#[derive(Clone, Debug)]
pub struct Membership(Arc<Shared>);

impl Membership {
    pub(crate) fn of(shared: &Arc<Shared>) -> Self {
        Self(Arc::clone(shared))
    }

    /// Waits for the next thing to know; `None`: the node was told to stop. After [`Notice::Ended`] nothing else comes.
    #[must_use]
    pub fn next(&self) -> Option<Notice> {
        self.0.board.await_notice()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_voided_copy_is_counted_and_one_in_ten_seconds_is_told() {
        let board = MemberStatus::default();
        let start = Instant(1_000_000_000);
        let slot = |number| Slot::new(number).expect("a slot");
        board.note_voided(start, slot(7), "A1");
        board.note_voided(start.after(RARE_EVERY / 2), slot(8), "A4");
        board.note_violation(start, "b".to_owned());
        let told = || board.await_notice();
        assert!(matches!(told(), Some(Notice::CopyVoided { slot: 7, check: "A1" })));
        assert!(matches!(told(), Some(Notice::Misbehaved { .. })), "another kind is told as well");
        board.note_voided(start.after(RARE_EVERY), slot(9), "A5");
        assert!(matches!(told(), Some(Notice::CopyVoided { slot: 9, check: "A5" })));
        assert_eq!((board.voided_copies(), board.violations()), (3, 1));
        let mut seen = 1;
        let events = board.notices_after(&mut seen);
        assert_eq!((events.matches("event: notice\n").count(), seen), (2, 3), "{events}");
        assert!(
            events.contains(r#""name":"misbehaved""#) && events.contains("slot 9 failed"),
            "{events}"
        );
        board.stop();
        assert!(told().is_none(), "the one between is not told");
    }
}
