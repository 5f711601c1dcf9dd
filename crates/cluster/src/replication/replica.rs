//! The state of one copy of a slot.

use arrayvec::ArrayVec;
use ringhold_types::id::{Epoch, Generation, MapIdx, Member, Seq};
use ringhold_types::time::Instant;
use smallvec::SmallVec;

use super::log::{SlotLog, Spares};
use super::{TAIL_COUNT_MAX, TAIL_LEN_MAX, Want};
use crate::map::FILLING_MAX;
use crate::replication::message::Position;
use crate::testing::mutants::{Rule, without};

const _: () = assert!(std::mem::offset_of!(Replica, sid) <= 64, "one line");
const _: () = assert!(std::mem::offset_of!(Replica, auth_ver) <= 128, "two lines");
const _: () = assert!(std::mem::offset_of!(Primary, transfers) <= 128, "two lines");

/// What a member is to a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Nothing; it has no data of it.
    #[default]
    Idle,
    /// It is being given the slot's data.
    Filling,
    /// It follows the primary; whether it may take over is said by the map.
    Backup,
    /// It orders the slot's operations, in some phase.
    Primary(Phase),
}

/// How far a primary is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// What was granted to earlier primaries has not run out.
    Fence,
    /// The logs of the in-sync members are made equal.
    Sync,
    /// Requests are executed.
    Serving,
    /// No new request is executed, so that this successor can be named.
    Quiesce(Member),
}

/// One copy of a slot. What a read needs comes first, in one line of memory, and what a write needs in the next: there are thousands, and memory is slow.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(super) struct Replica {
    pub(super) role: Role,
    /// Whose acknowledgements a primary needs: what follows from the map and from `pending_add`.
    pub(super) needs: Needs,
    /// A check failed: this copy answers nothing until a map without it, or a new generation.
    pub(super) is_void: bool,
    /// Whether it is among the slots with operations that were not sent yet.
    pub(super) is_unsent: bool,
    pub(super) commit: Seq,
    pub(super) tail: SlotLog,
    /// The session of whom we follow with us.
    pub(super) sid: u64,
    /// Whom we follow.
    pub(super) follows: Option<Member>,
    /// The highest epoch that was accepted; nothing of a lower one is.
    pub(super) promised: Epoch,
    pub(super) primary: Option<Box<Primary>>,
    /// It has no room for the next operation, since then.
    pub(super) full_since: Option<Instant>,
    /// The highest configuration that a session we follow was named with.
    pub(super) auth_ver: MapIdx,
    pub(super) generation: Generation,
    /// The stint that our data was filled in.
    pub(super) transfer_id: MapIdx,
    /// The parts of the transfer that have come.
    pub(super) parts: u64,
    /// What was granted to earlier primaries ends then.
    pub(super) fence_until: Instant,
}

/// What only a primary has; what a write needs first, too.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub(super) struct Primary {
    pub(super) followers: SmallVec<[Follower; 1]>,
    /// False only while nobody is to be filled, has given up, or is wanted elsewhere: a write then reads none of the fields below.
    pub(super) is_changing: bool,
    pub(super) transfers: Vec<Transfer>,
    /// Members whose addition was proposed under the present configuration.
    pub(super) pending_add: ArrayVec<Member, FILLING_MAX>,
    /// Backups that have no room, or hold nothing.
    pub(super) gave_up: ArrayVec<Member, FILLING_MAX>,
    /// What the metadata leader wants, and of which configuration.
    pub(super) want: Option<(MapIdx, Want)>,
}

impl Primary {
    /// Whether it has a part in a change of the slot's owners.
    pub(super) fn has_change(&self) -> bool {
        !self.transfers.is_empty() || !self.gave_up.is_empty() || self.want.is_some()
    }
}

/// Whose acknowledgements a primary needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Needs {
    Nobody,
    One(Member),
    /// Those that the map names, and who is no primary has this.
    #[default]
    ByMap,
}

/// A backup as its primary sees it.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) member: Member,
    pub(super) sid: u64,
    /// The stint it was filled in by this primary; 0: it was in sync before.
    pub(super) transfer_id: MapIdx,
    /// The next operation to send.
    pub(super) next: Seq,
    /// It has everything up to here.
    pub(super) matched: Seq,
    /// The commit that it was told.
    pub(super) told: Seq,
    /// Whether it has answered in this session.
    pub(super) is_synced: bool,
    /// When something was last sent that it has to answer.
    pub(super) sent_at: Instant,
    /// When it last answered.
    pub(super) answered_at: Instant,
    /// An operation that it has not acknowledged yet, and when that was sent.
    pub(super) timed: Option<(Seq, Instant)>,
    /// While one is timed: nothing that it has not acknowledged was sent before this.
    pub(super) owes_since: Instant,
}

/// A member that is being given the slot's data.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    pub(super) member: Member,
    pub(super) transfer_id: MapIdx,
    pub(super) sid: u64,
    /// Where the walk goes on; `None`: at the beginning.
    pub(super) cursor: Option<u64>,
    /// The parts sent.
    pub(super) parts: u64,
    /// Bytes of the last step of the walk.
    pub(super) step_len: usize,
    /// When the member had no room: it is asked again later.
    pub(super) refused_at: Option<Instant>,
}

impl Transfer {
    pub(super) fn is_refused(&self) -> bool {
        self.refused_at.is_some()
    }
}

impl Replica {
    /// Of a primary that serves, and of which no other copy has ever been.
    pub(super) fn alone(promised: Epoch, generation: Generation) -> Self {
        let (role, primary) = (Role::Primary(Phase::Serving), Some(Box::default()));
        Self { role, needs: Needs::Nobody, promised, generation, primary, ..Self::default() }
    }

    /// Forgets the log; the data is the store's to forget.
    pub(super) fn forget(&mut self) {
        self.tail.reset(Position::default());
        self.commit = Seq(0);
        self.full_since = None;
    }

    /// The backup `member`, when `sid` is the session with it.
    pub(super) fn follower(&mut self, member: Member, sid: u64) -> Option<&mut Follower> {
        let mut followers = self.primary.as_mut()?.followers.iter_mut();
        followers.find(|follower| {
            follower.member == member && (follower.sid == sid || without(Rule::SessionIds))
        })
    }

    /// Who is being given its data.
    pub(super) fn transfers(&self) -> &[Transfer] {
        self.primary.as_ref().map_or(&[], |primary| &primary.transfers)
    }

    /// Whether `member` is being given the slot's data, or has been.
    pub(super) fn knows(&self, member: Member) -> bool {
        let Some(primary) = &self.primary else { return false };
        primary.transfers.iter().any(|transfer| transfer.member == member)
            || primary.followers.iter().any(|follower| follower.member == member)
    }

    /// Whether writes have to wait for others to be acknowledged.
    pub(super) fn is_tail_full(&self) -> bool {
        self.tail.count() >= TAIL_COUNT_MAX || self.tail.len() >= TAIL_LEN_MAX
    }

    /// Forgets the operations that nobody will be sent any more.
    #[inline]
    pub(super) fn trim(&mut self, spares: &mut Spares) {
        let followers = self.primary.as_ref().map_or(&[][..], |primary| &primary.followers);
        let kept = followers.iter().map(|follower| follower.matched).fold(self.commit, Seq::min);
        self.tail.trim(kept, spares);
    }
}
