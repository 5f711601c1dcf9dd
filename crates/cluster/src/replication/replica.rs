//! The state of one replica of a slot.

use arrayvec::ArrayVec;
use ringhold_types::id::{Epoch, Generation, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};
use smallvec::SmallVec;

use super::log::{SlotLog, Spares};
use super::{LOG_COUNT_MAX, LOG_LEN_MAX, MigrationStep};
use crate::map::TRANSFER_TARGETS_MAX;
use crate::replication::effect_buffer::EffectBytes;
use crate::replication::message::{Body, Message, Position, ScanRange};
use crate::testing::mutants::{Rule, without};

const _: () =
    assert!(std::mem::offset_of!(Replica, sid) <= 64, "the fields for reads fit in one cache line");
const _: () = assert!(
    std::mem::offset_of!(Replica, auth_ver) <= 128,
    "the fields for writes fit in two cache lines"
);
const _: () = assert!(
    std::mem::offset_of!(Primary, transfers) <= 128,
    "the fields for writes fit in two cache lines"
);

/// A member's role for a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The member holds no data for the slot, or only outdated entries that it never serves.
    #[default]
    Idle,
    /// The member is receiving the slot's data in a state transfer.
    Syncing,
    /// The member follows the primary. It may take over only if the map lists it as in sync.
    Backup,
    /// The member executes and orders the slot's operations.
    Primary(Phase),
}

/// The phase of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for the leases granted to earlier primaries to expire.
    Fence,
    /// Aligning the logs of the in-sync members.
    Sync,
    /// Executing requests.
    Serving,
    /// Holding new requests in order to hand the slot over to the given member.
    Quiesce(Member),
}

/// Writes wait for a transfer target only while it acknowledges operations within this time.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// One replica of a slot. A node has thousands, so the layout minimizes cache misses: the fields
/// that a read needs fill the first cache line, and those that a write needs fill the second.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(super) struct Replica {
    pub(super) role: Role,
    /// A primary's required set, cached from the map and `pending_add`.
    pub(super) required_set: RequiredSet,
    /// Whether an invariant check failed. The replica then ignores replication messages until a map
    /// drops it or starts a new generation.
    pub(super) is_invalid: bool,
    /// Whether the slot is in the shard's list of slots with unsent operations.
    pub(super) is_unsent: bool,
    pub(super) commit: Seq,
    pub(super) log: SlotLog,
    /// The id of the session with the primary in `follows`.
    pub(super) sid: u64,
    /// The primary that this replica follows.
    pub(super) follows: Option<Member>,
    /// The highest epoch accepted. Messages from lower epochs are rejected.
    pub(super) promised: Epoch,
    pub(super) primary: Option<Box<Primary>>,
    /// The time since which the replica has lacked memory for the next operation.
    pub(super) full_since: Option<Instant>,
    /// The highest configuration version named by any session that this replica has followed.
    pub(super) auth_ver: MapIdx,
    pub(super) generation: Generation,
    /// The transfer that supplied this replica's data.
    pub(super) transfer_id: MapIdx,
    /// Number of parts received in the current transfer.
    pub(super) parts: u64,
    /// When the leases granted to earlier primaries expire.
    pub(super) fence_until: Instant,
    /// In a transfer, the cursor from which the entries await their comparison with the primary's.
    pub(super) compared: u64,
    /// The outdated entries that an idle replica holds.
    pub(super) retained: Option<Retained>,
}

/// The origin of the entries that an idle replica retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retained {
    /// A whole replica, as of the last position of its log.
    Whole,
    /// An unfinished transfer.
    Partial,
    /// A snapshot, which may still be loading.
    Saved,
}

/// The state that only a primary has. The fields that every write needs come first.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(super) struct Primary {
    pub(super) followers: SmallVec<Follower, 1>,
    /// False only if there is no transfer target, no backup that gave up and no migration step. A
    /// write then reads none of the fields below.
    pub(super) is_changing: bool,
    pub(super) transfers: Vec<Transfer>,
    /// The transfer targets that are required. The addition of one that has every committed
    /// operation may have been proposed under the current configuration.
    pub(super) pending_add: ArrayVec<Member, TRANSFER_TARGETS_MAX>,
    /// Backups that gave up the slot and must be removed.
    pub(super) gave_up: ArrayVec<Member, TRANSFER_TARGETS_MAX>,
    /// The migration step that the metadata leader requested, and the configuration version to
    /// which it applies.
    pub(super) migration_step: Option<(MapIdx, MigrationStep)>,
}

impl Primary {
    /// Returns whether a transfer, removal or migration step is in progress.
    pub(super) fn has_change(&self) -> bool {
        !self.transfers.is_empty() || !self.gave_up.is_empty() || self.migration_step.is_some()
    }
}

/// A cached summary of the members whose acknowledgments a primary needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RequiredSet {
    Empty,
    One(Member),
    /// The set must be computed from the map. This is also the value for replicas that are not the
    /// primary.
    #[default]
    ByMap,
}

/// A primary's record of one backup.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) member: Member,
    pub(super) sid: u64,
    /// The transfer with which this primary synced the backup, or 0 if the backup was already in
    /// sync.
    pub(super) transfer_id: MapIdx,
    /// The next operation to send.
    pub(super) next: Seq,
    /// The last operation that the backup has acknowledged.
    pub(super) matched: Seq,
    /// The last commit position sent to the backup.
    pub(super) commit_sent: Seq,
    /// Whether the backup has replied in this session.
    pub(super) is_synced: bool,
    /// The start of the retransmission timer: when a message that needs a reply was last sent.
    pub(super) sent_at: Instant,
    /// When the backup last replied.
    pub(super) replied_at: Instant,
    /// The unacknowledged operation whose latency is being sampled, and its send time.
    pub(super) latency_sample: Option<(Seq, Instant)>,
    /// While `latency_sample` is set, a lower bound on the send time of every unacknowledged
    /// operation.
    pub(super) unacked_since: Instant,
    /// The end of the log when this transfer target became required.
    pub(super) required_at: Seq,
}

impl Follower {
    /// Returns whether this required target has every operation that any member takes for
    /// committed. A sole backup does so on receipt, so it can be ahead of the primary's `commit`.
    pub(super) fn has_committed(&self, commit: Seq) -> bool {
        self.matched >= commit.max(self.required_at)
    }

    /// Returns whether writes should stop waiting for this required target. One that has `commit`
    /// is no slower than the backups, so it may take its time as long as it replies.
    pub(super) fn has_stalled(&self, commit: Seq, now: Instant) -> bool {
        !self.has_committed(commit)
            && !self.is_catching_up(now)
            && (self.matched < commit || now.since(self.replied_at) >= CATCH_UP_TIME)
    }

    /// Returns whether writes may wait for this transfer target, although it is behind.
    pub(super) fn is_catching_up(&self, now: Instant) -> bool {
        self.latency_sample.is_none_or(|(_, sent_at)| now.since(sent_at) < CATCH_UP_TIME)
    }
}

/// An outgoing state transfer to one member.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    pub(super) member: Member,
    pub(super) transfer_id: MapIdx,
    pub(super) sid: u64,
    /// Whether the target has been told. Until then the transfer is queued, and sends nothing.
    pub(super) is_started: bool,
    /// The ranges that the target lacks, with the next to send at the end.
    pub(super) unsent: SmallVec<ScanRange, 1>,
    /// The cursor from which the target's entries await their comparison.
    pub(super) compared: u64,
    /// When digests were requested that have not arrived yet.
    pub(super) requested_at: Option<Instant>,
    /// Number of parts sent.
    pub(super) parts: u64,
    /// Bytes sent in the last step of the scan.
    pub(super) step_len: usize,
    /// When the target reported that it was out of memory. The transfer restarts after a delay.
    pub(super) refused_at: Option<Instant>,
}

impl Transfer {
    pub(super) fn is_refused(&self) -> bool {
        self.refused_at.is_some()
    }

    /// Returns whether the target needs the slot's operations.
    pub(super) fn is_active(&self) -> bool {
        self.is_started && !self.is_refused()
    }

    /// Returns whether a timeout may restart the transfer.
    pub(super) fn has_timer(&self) -> bool {
        self.is_refused() || self.requested_at.is_some()
    }

    /// Returns the next part, which carries `effect`.
    pub(super) fn part(&mut self, slot: Slot, effect: EffectBytes) -> (Member, Message) {
        self.parts += 1;
        let body = Body::TransferPart { sid: self.sid, number: self.parts, effect };
        (self.member, Message::new(slot, body))
    }
}

impl Replica {
    /// Creates a serving primary for a slot that has never had another replica.
    pub(super) fn standalone(promised: Epoch, generation: Generation) -> Self {
        let (role, primary) = (Role::Primary(Phase::Serving), Some(Box::default()));
        Self {
            role,
            required_set: RequiredSet::Empty,
            promised,
            generation,
            primary,
            ..Self::default()
        }
    }

    /// Clears the log. The caller must clear the slot's data in the store.
    pub(super) fn clear_log(&mut self) {
        self.log.reset(Position::default());
        self.commit = Seq(0);
        self.full_since = None;
        self.retained = None;
    }

    /// Returns the follower `member` if its current session is `sid`.
    pub(super) fn follower(&mut self, member: Member, sid: u64) -> Option<&mut Follower> {
        let mut followers = self.primary.as_mut()?.followers.iter_mut();
        followers.find(|follower| {
            follower.member == member && (follower.sid == sid || without(Rule::SessionIds))
        })
    }

    /// See [`Primary::is_changing`].
    #[inline]
    pub(super) fn is_changing(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.is_changing)
    }

    /// Returns the outgoing state transfers.
    pub(super) fn transfers(&self) -> &[Transfer] {
        self.primary.as_ref().map_or(&[], |primary| &primary.transfers)
    }

    /// Returns whether this primary has a transfer to `member` or a session with it.
    pub(super) fn has_session_with(&self, member: Member) -> bool {
        let Some(primary) = &self.primary else { return false };
        primary.transfers.iter().any(|transfer| transfer.member == member)
            || primary.followers.iter().any(|follower| follower.member == member)
    }

    /// Returns whether the log is full, so that new writes must wait for acknowledgments.
    pub(super) fn is_log_full(&self) -> bool {
        self.log.count() >= LOG_COUNT_MAX || self.log.len() >= LOG_LEN_MAX
    }

    /// Discards the committed operations that every follower has acknowledged.
    #[inline]
    pub(super) fn trim(&mut self, spares: &mut Spares) {
        let followers = self.primary.as_ref().map_or(&[][..], |primary| &primary.followers);
        let trim_to = followers.iter().map(|follower| follower.matched).fold(self.commit, Seq::min);
        self.log.trim(trim_to, spares);
    }
}
