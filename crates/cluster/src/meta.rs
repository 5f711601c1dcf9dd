//! The metadata log: a Raft log of commands, and the map that results from applying them.
//!
//! [`MetaLog`] wraps the `raft` crate (from `TiKV`, with pre-vote, check-quorum, leader transfer,
//! read-index, learners and joint consensus) in a narrow interface without I/O. Each call takes one
//! input (a message, a 10 ms tick, or commands) and appends its results to the caller's
//! [`MetaOut`]: messages to send, records to persist, and entries that were committed and applied.
//!
//! ```text
//! Idle ── step, tick, propose, … ──▶ out ──▶ Idle            nothing to be kept
//!                                     │
//!                                     └────▶ Persisting ── persisted() ──▶ out ─▶ Idle/Persisting
//! ```
//!
//! The log must not be stepped while records are being written ([`MetaOut::persist`]). The caller
//! either queues incoming messages, up to a limit, or drops them, which Raft tolerates. Output that
//! depends on the records (votes, acknowledgments and the resulting commits) is released by
//! [`MetaLog::persisted`]. A leader sends its entries earlier, because its own disk is only one
//! member of the quorum. `stalled` has what the log can still do during a long or failed write.
//!
//! Invariants: the map's index is the last applied index, and every entry advances it by one, even
//! an entry without commands. Peer input is decoded (`message`) and validated against the node's
//! state (`check`) before `raft` sees it. The same seed and inputs give the same outputs, because
//! the random election timeout that `raft` picks is replaced after every call.
//!
//! The caller batches commands into entries, forwards followers' commands to the leader, and
//! performs file I/O ([`disk`] defines the format). Sources: Ongaro, "Consensus: Bridging Theory
//! and Practice", 2014, sections 3, 4, 6.4, 9.6; docs/design/replication.md, section 15.

pub mod check;
pub mod disk;
pub mod entry;
pub mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod membership;
pub mod message;
pub mod observers;
pub mod output;
mod ready;
mod requests;
mod stalled;
pub(crate) mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use raft::{Config, RawNode, StateRole, Storage};
use ringhold_types::id::MapIdx;
use ringhold_types::limits::NODES_MAX;
use ringhold_types::prng::Prng;

use self::check::{Verdict, Violation};
use self::disk::{Recovered, Saved};
use self::entry::{LogEntry, SavedMap};
use self::membership::{Membership, RaftId};
use self::message::{Body, MetaMessage};
use self::observers::{CatchUp, History};
use self::output::MetaOut;
use self::ready::Pending;
use self::store::Store;
use crate::codec::Encode;
use crate::map::Map;
use crate::testing::coverage::mark;

/// Range of the election timeout, in ticks. A follower picks a new value in each term.
pub(crate) const ELECTION_TICKS: std::ops::Range<usize> = 25..50;
/// Interval between a leader's heartbeats, in ticks.
pub(crate) const HEARTBEAT_TICKS: usize = 5;
/// Maximum size of the commands in one entry, in bytes. Larger proposals are rejected, and the
/// caller must split them.
pub(crate) const ENTRY_LEN_MAX: usize = 1 << 20;
const _: () = assert!(
    crate::map::libraries::LIBRARIES_LEN_MAX + 1024 <= ENTRY_LEN_MAX,
    "all libraries fit one entry"
);
/// Size limit of an append message, in bytes. A message always carries at least one entry.
pub(crate) const APPEND_LEN_MAX: usize = 1 << 20;
/// Maximum size of a leader's uncommitted entries, in bytes. Further proposals fail with
/// [`error::ProposeError::Busy`].
pub(crate) const UNCOMMITTED_LEN_MAX: usize = 16 << 20;
/// Maximum number of unacknowledged append messages per follower.
pub(crate) const INFLIGHT_MAX: usize = 256;
/// Maximum size of the map in a snapshot, in bytes.
pub(crate) const SNAPSHOT_LEN_MAX: usize = 16 << 20;
/// Maximum number of ids accepted by [`MetaLog::admit`].
pub(crate) const ADMITTED_MAX: usize = NODES_MAX;
/// Number of ticks after which an unacknowledged snapshot is considered lost and is resent.
pub(crate) const SNAPSHOT_TICKS_MAX: u32 = 500;
/// The term of a log's initial map.
const GENESIS_TERM: u64 = 1;

/// Where a node stores its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// In memory only. Nothing is persisted, and a restarted node is a different voter.
    Memory,
    /// On disk, in the format of [`disk`].
    Disk,
}

/// One voter's or learner's replica of the metadata log.
pub struct MetaLog {
    raft_id: RaftId,
    seed: u64,
    durability: Durability,
    raw: RawNode<Store>,
    history: History,
    /// Ids whose messages are accepted even though the local log does not list them.
    admitted: Vec<RaftId>,
    /// Number of ticks for which each follower's snapshot has been unacknowledged.
    snapshot_ticks: BTreeMap<u64, u32>,
    /// Work that is waiting for a disk write.
    pending: Option<Pending>,
    /// The map decoded from the last snapshot message, kept until `raft` has processed that
    /// message.
    received: Option<Arc<Map>>,
    /// Whether the next write must replace the whole file.
    is_rewrite_due: bool,
    /// Approximate number of bytes appended since the file was last rewritten.
    appended_len: usize,
    /// The (term, vote, commit) last written to disk.
    persisted_hard: (u64, u64, u64),
}

impl fmt::Debug for MetaLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetaLog")
            .field("raft_id", &self.raft_id)
            .field("term", &self.term())
            .field("leader", &self.leader())
            .field("applied", &self.map().idx)
            .field("last", &self.last_idx())
            .field("membership", self.membership())
            .finish_non_exhaustive()
    }
}

impl MetaLog {
    /// Bootstraps a log that starts with `map` and has this node as its only voter. The node leads
    /// immediately: the first [`MetaLog::ready`] commits its leadership entry, after the disk write
    /// if there is one.
    ///
    /// # Panics
    ///
    /// If `raft_id` or the map's index is 0.
    #[must_use]
    pub fn bootstrap(raft_id: RaftId, seed: u64, durability: Durability, map: Map) -> Self {
        Self::bootstrap_at_term(raft_id, seed, durability, map, GENESIS_TERM)
    }

    /// Like [`MetaLog::bootstrap`], but replaces an earlier log of the same cluster whose terms are
    /// all below `term`.
    ///
    /// # Panics
    ///
    /// If `raft_id` or the map's index is 0.
    #[must_use]
    pub fn bootstrap_at_term(
        raft_id: RaftId,
        seed: u64,
        durability: Durability,
        map: Map,
        term: u64,
    ) -> Self {
        assert!(map.idx.0 > 0, "a log must start with a map");
        let mut store = Store::empty();
        let saved = SavedMap {
            idx: map.idx.0,
            term,
            membership: Membership::single_voter(raft_id),
            map: map.to_bytes().into(),
        };
        store.install(&saved, Arc::new(map));
        let mut log = Self::new(raft_id, seed, durability, store);
        log.campaign_raw();
        log
    }

    /// Creates an empty log that waits for a leader to add it as a learner. Use [`MetaLog::admit`]
    /// to specify whose messages it accepts.
    ///
    /// # Panics
    ///
    /// If `raft_id` is 0.
    #[must_use]
    pub fn join(raft_id: RaftId, seed: u64, durability: Durability) -> Self {
        Self::new(raft_id, seed, durability, Store::empty())
    }

    /// Restores a log from disk. The first [`MetaLog::ready`] applies the entries known to be
    /// committed. A sole voter becomes leader after [`MetaLog::campaign`].
    #[must_use]
    pub fn recover(seed: u64, recovered: &Recovered) -> Self {
        let saved = &recovered.saved;
        let mut store = Store::empty();
        if let (Some(saved_map), Some(map)) = (&saved.map, &recovered.map) {
            store.install(saved_map, Arc::clone(map));
        }
        store.append(saved.entries.iter().cloned().map(LogEntry::into_raft).collect());
        store.hard = saved.hard.to_raft();
        let persisted_hard = (saved.hard.term, saved.hard.vote.0, saved.hard.commit);
        Self {
            persisted_hard,
            ..Self::new(recovered.header.raft_id, seed, Durability::Disk, store)
        }
    }

    /// Replays a recovered log in isolation: applies all entries known to be committed, and elects
    /// this node if it is the only voter. Nothing is persisted, so the result must only be
    /// inspected and then dropped.
    #[must_use]
    pub fn dry_run(recovered: &Recovered) -> Self {
        let (mut log, mut out) = (Self::recover(0, recovered), MetaOut::default());
        for step in [Self::ready, Self::campaign] {
            step(&mut log, &mut out);
            while log.is_persisting() {
                log.persisted(&mut out);
            }
        }
        log
    }

    fn new(raft_id: RaftId, seed: u64, durability: Durability, store: Store) -> Self {
        assert!(raft_id.0 != 0, "a Raft id must not be 0");
        let config = Config {
            id: raft_id.0,
            election_tick: ELECTION_TICKS.start,
            min_election_tick: ELECTION_TICKS.start,
            max_election_tick: ELECTION_TICKS.end,
            heartbeat_tick: HEARTBEAT_TICKS,
            check_quorum: true,
            pre_vote: true,
            applied: store.map.idx.0,
            max_size_per_msg: APPEND_LEN_MAX as u64,
            max_inflight_msgs: INFLIGHT_MAX,
            max_uncommitted_size: UNCOMMITTED_LEN_MAX as u64,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, store, &logger).expect("the log state was validated");
        let mut log = Self {
            raft_id,
            seed,
            durability,
            raw,
            history: History::default(),
            admitted: Vec::new(),
            snapshot_ticks: BTreeMap::new(),
            pending: None,
            received: None,
            // Any existing file belongs to an earlier process and must be replaced.
            is_rewrite_due: true,
            appended_len: 0,
            persisted_hard: (0, 0, 0),
        };
        log.set_election_timeout();
        log
    }

    /// Returns this node's Raft id.
    #[must_use]
    pub fn raft_id(&self) -> RaftId {
        self.raft_id
    }

    /// Returns the map as of the last applied entry.
    #[must_use]
    pub fn map(&self) -> &Arc<Map> {
        &self.store().map
    }

    /// Returns the voters and learners as of the last applied entry.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.store().membership
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Returns the leader, if one is known.
    #[must_use]
    pub fn leader(&self) -> Option<RaftId> {
        Some(RaftId(self.raw.raft.leader_id)).filter(|id| id.0 != 0)
    }

    /// Returns whether this node considers itself the leader. If it has been deposed without
    /// noticing, its proposals will not commit.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether this node has voted for itself and waits for the other votes.
    #[must_use]
    pub fn is_candidate(&self) -> bool {
        self.raw.raft.state == StateRole::Candidate
    }

    /// Returns whether this node is the leader and has committed an entry in its own term. Only
    /// then does it know all committed entries and confirm reads.
    #[must_use]
    pub fn is_established(&self) -> bool {
        self.is_leader() && self.raw.raft.commit_to_current_term()
    }

    /// Returns the index of the last entry, committed or not.
    #[must_use]
    pub fn last_idx(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the highest index that this node knows to be committed.
    #[must_use]
    pub(crate) fn commit_idx(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Returns the term of the entry at `idx`, or `None` if the entry does not exist or was
    /// compacted.
    #[must_use]
    pub fn term_at(&self, idx: u64) -> Option<u64> {
        self.store().term(idx).ok()
    }

    /// Returns the highest index known to be replicated on `id`, or `None` if this node is not the
    /// leader or `id` is not a member.
    #[must_use]
    pub fn matched(&self, id: RaftId) -> Option<u64> {
        let progress = self.raw.raft.prs().get(id.0).filter(|_| self.is_leader())?;
        Some(progress.matched)
    }

    /// Returns the updates needed by an observer whose map is at `idx`.
    #[must_use]
    pub fn since(&self, idx: MapIdx) -> CatchUp {
        self.history.since(idx, self.map())
    }

    /// Returns the complete durable state, for rewriting the log file.
    ///
    /// # Panics
    ///
    /// If records are being written.
    #[must_use]
    pub fn saved(&self) -> Saved {
        self.assert_idle();
        let store = self.store();
        Saved {
            map: store.saved(),
            entries: store.unapplied().collect(),
            hard: disk::PersistentState::from_raft(&self.raw.raft.hard_state()),
        }
    }

    /// Returns whether records are being written, during which the log must not be stepped.
    #[must_use]
    pub fn is_persisting(&self) -> bool {
        self.pending.is_some()
    }

    fn store(&self) -> &Store {
        self.raw.store()
    }

    /// Accepts messages from `ids` even though the local log does not list them yet, such as a
    /// reported leader or the voters of a newer map. Replaces the previous list. Ids beyond
    /// [`ADMITTED_MAX`] are ignored.
    pub fn admit(&mut self, ids: &[RaftId]) {
        self.admitted = ids.iter().copied().take(ADMITTED_MAX).collect();
    }

    /// Handles a message that arrived on the connection of peer `from`.
    ///
    /// # Errors
    ///
    /// [`Violation`] if the message breaks a protocol rule. The node's state is unchanged.
    /// [`Violation::CommitBeyondLog`] also results if this node has lost entries that it had
    /// acknowledged; see [`MetaMessage::report_of_lost_entries`].
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn step(
        &mut self,
        from: RaftId,
        message: MetaMessage,
        out: &mut MetaOut,
    ) -> Result<(), Violation> {
        self.assert_idle();
        self.received = match self.check(from, &message)? {
            Verdict::Drop => return Ok(()),
            Verdict::Step => None,
            Verdict::StepMap(map) => Some(map),
        };
        if matches!(message.body, Body::AppendRejected { hint: 0, .. })
            && message.term == self.term()
        {
            self.forget_progress(from);
        }
        // Messages that `raft` rejects, such as replies from former members, have no effect.
        drop(self.raw.step(message.into_raft()));
        self.ready(out);
        Ok(())
    }

    /// Makes a leader find out again which entries a follower has. `raft` assumes that acknowledged
    /// entries are never lost, and ignores a rejection of them.
    fn forget_progress(&mut self, id: RaftId) {
        let next_idx = self.last_idx() + 1;
        if self.matched(id) > Some(0)
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(id.0)
        {
            mark("log.progress-reset");
            progress.become_probe();
            (progress.matched, progress.next_idx) = (0, next_idx);
        }
    }

    /// Advances time by [`TICK_MS`](crate::timing::TICK_MS).
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn tick(&mut self, out: &mut MetaOut) {
        self.assert_idle();
        self.raw.tick();
        self.expire_snapshots();
        self.ready(out);
    }

    /// Reports that the connection to `to` broke, so that recent messages may have been lost.
    ///
    /// # Panics
    ///
    /// If records are being written.
    pub fn unreachable(&mut self, to: RaftId, out: &mut MetaOut) {
        self.assert_idle();
        self.raw.report_unreachable(to.0);
        self.raw.report_snapshot(to.0, raft::SnapshotStatus::Failure);
        self.ready(out);
    }

    fn assert_idle(&self) {
        assert!(
            self.pending.is_none(),
            "the log must not be stepped while records are being written"
        );
    }

    /// Marks snapshots that have been unacknowledged for too long as failed, so that they are
    /// resent.
    fn expire_snapshots(&mut self) {
        let is_awaiting_snapshot = |state| state == raft::ProgressState::Snapshot;
        let progress = self.raw.raft.prs().iter();
        let awaiting: Vec<u64> = progress
            .filter(|(_, progress)| self.is_leader() && is_awaiting_snapshot(progress.state))
            .map(|(&id, _)| id)
            .collect();
        self.snapshot_ticks.retain(|id, _| awaiting.contains(id));
        for id in awaiting {
            let ticks = self.snapshot_ticks.entry(id).or_default();
            *ticks += 1;
            if *ticks > SNAPSHOT_TICKS_MAX {
                self.snapshot_ticks.remove(&id);
                self.raw.report_snapshot(id, raft::SnapshotStatus::Failure);
            }
        }
    }

    /// Replaces the random election timeout of `raft` with one derived from the seed, id and term.
    fn set_election_timeout(&mut self) {
        let mut prng = Prng::new(self.seed);
        let seed = prng.next_u64() ^ self.raft_id.0.rotate_left(17) ^ self.term().rotate_left(41);
        let range = ELECTION_TICKS.len() as u64;
        let drawn = usize::try_from(Prng::new(seed).below(range)).unwrap_or(0);
        self.raw.raft.set_randomized_election_timeout(ELECTION_TICKS.start + drawn);
    }

    /// Checks the log's invariants.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        self.store().check_invariants();
        self.history.check_invariants(self.map());
        assert!(self.map().idx.0 <= self.commit_idx(), "applied entries must be committed");
        assert!(
            self.membership().is_unknown() || self.membership().is_valid(),
            "the membership must be valid"
        );
        assert_eq!(
            self.map().idx.0 == 0,
            self.membership().is_unknown(),
            "the membership is known if and only if there is a map"
        );
    }
}
