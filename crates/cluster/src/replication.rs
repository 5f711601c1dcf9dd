//! The copies of the slots of one shard: who orders their operations, who follows, who is being filled.
//!
//! [`Replicas`] is the replication state of every slot of a shard. It is given views of the map, messages of other
//! members and the time; it is asked whether an operation may be executed ([`Replicas::may_write`],
//! [`Replicas::may_read`]), told what was executed ([`Replicas::append`]), and says when the answer may leave
//! ([`Event::Release`]). The data itself is the [`SlotStore`]'s.
//!
//! ```text
//!             a transfer begins            it ends
//!    Idle ───────────────────▶ Filling ─────────────▶ Backup ◀──────────────────┐
//!     ▲                           │ a hole, a newer map  │ the map names it       │ the map names another
//!     └───────────────────────────┴──────────────────────┤ primary                │
//!       a map without it                                 ▼                        │
//!                               Primary: Fence ─▶ Sync ─▶ Serving ─▶ Quiesce ─────┘
//! ```
//!
//! The log rule that all rests on: the logs of a slot's in-sync members are prefixes of one another, and the shortest
//! has everything that was ever acknowledged. (docs/design/replication.md, sections 5 to 9)
//!
//! Invariants: `promised`, `commit` and the map's index never decrease; the kept operations begin at or before `commit`;
//! only a primary has followers, transfers and waiting replies.

mod admission;
mod backup;
pub mod effect_buffer;
mod eviction;
pub mod hot_key_leases;
mod log;
pub mod message;
mod primary;
mod propose;
mod queue;
mod replica;
mod scheduler;
pub mod slow_backups;
mod transfer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_types::id::{Epoch, MapIdx, Member, Seq};
use ringhold_types::prefetch::{prefetch, prefetch_lines};
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use crate::map::slot_set::SlotSet;
use crate::map::view::View;
use crate::map::{FILLING_MAX, ISR_MAX, Map};
use crate::replication::effect_buffer::{EffectBuffer, EffectBytes};
use crate::replication::message::{Body, Message, Position, Stamp};
use crate::testing::mutants::{Rule, without};
use hot_key_leases::HotKeyLeases;
use log::Spares;
use replica::{Needs, Replica};
pub use replica::{Phase, Role};
use scheduler::{Next, Scheduler, Set};
use slow_backups::Paces;

/// Unanswered operations are sent again after this.
pub const RESEND_AFTER: Duration = Duration::from_millis(60);
/// A member that had no room for a slot's data, or does not follow once it has them, is given them anew after this.
pub const TRANSFER_STALL: Duration = Duration::from_millis(1500);
/// A backup that has had no room for the next operation for so long gives up.
pub const FULL_MAX: Duration = Duration::from_millis(500);
/// The most operations of a slot that wait for their commit; with more, writes wait.
pub const TAIL_COUNT_MAX: usize = 4096;
/// The most bytes of a slot's operations that wait for their commit; a single larger one passes alone.
pub const TAIL_LEN_MAX: usize = 4 << 20;

/// The oldest operation that may be lost where replies do not wait for commits, by its age.
pub const LAG_MAX: Duration = Duration::from_millis(10);
/// The most bytes of a slot's operations that may be lost there.
pub const LAG_LEN_MAX: usize = 1 << 20;

/// The members whose acknowledgement a primary needs, and whose lease.
pub(crate) type Required = ArrayVec<Member, { ISR_MAX + FILLING_MAX }>;

/// Where the data of the slots is.
pub trait SlotStore {
    /// Does what the operation does, whole or not at all.
    ///
    /// # Errors
    ///
    /// [`Refused`]: why it was not done.
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), Refused>;

    /// Forgets everything of a slot.
    fn clear(&mut self, slot: Slot);

    /// Says what a slot's data is now kept for.
    fn set_kept(&mut self, slot: Slot, kept: Kept);

    /// Hands out the entries of a slot from `cursor` on, a bounded number of them, as effects that make them; where to
    /// go on, or `None` when that was the last. An entry that is there from the first call to the last is handed out.
    fn scan(
        &mut self,
        slot: Slot,
        cursor: Option<u64>,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64>;

    /// The slot's clocks.
    fn stamp(&self, slot: Slot) -> Stamp;

    /// The slot's clocks must not be behind these from now on.
    fn observe(&mut self, slot: Slot, stamp: Stamp);
}

/// What a slot's data is kept for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// To serve it; what expires or must make room is removed by this node.
    Primary,
    /// To follow; only the primary's operations change it.
    Backup,
    /// Nothing.
    Nothing,
}

/// Why a store did not apply an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// There is no room for it.
    NoRoom,
    /// Its bytes are no operation.
    Malformed,
}

/// An operation that was executed and applied to the store.
#[derive(Clone, Debug)]
pub struct Executed {
    /// What it did.
    pub effect: EffectBytes,
    /// A hash of the key that it touched; 0: it touched more than one.
    pub touched: u64,
    /// The slot's clocks after it.
    pub stamp: Stamp,
}

/// What a caller gives a reply that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// How a reply that waited leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// As it is.
    Done,
    /// It was of a write, which may have happened or not.
    InDoubt,
    /// It was of a request that changed nothing, which may be sent elsewhere.
    NotExecuted,
}

/// What happened to a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A reply that waited may leave.
    Release {
        /// Which one.
        ticket: Ticket,
        /// How.
        release: Release,
    },
    /// Requests that were held may be tried again.
    Ready {
        /// Where.
        slot: Slot,
    },
    /// This member is no longer the primary: requests that are held go elsewhere.
    Deposed {
        /// Where.
        slot: Slot,
    },
    /// A check failed that never should; this copy is void.
    Void {
        /// Where.
        slot: Slot,
        /// Which check: A1 to A7 of section 16.
        check: &'static str,
    },
}

/// What a shard wants done.
#[derive(Debug, Default)]
pub struct Outbox {
    /// To be sent, in this order for each member and slot.
    pub messages: Vec<(Member, Message)>,
    /// To be acted on by whoever holds the requests.
    pub events: Vec<Event>,
}

/// What becomes of members that have been filled. Their acknowledgements are needed from then on in either case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Additions {
    /// They are proposed as in-sync now.
    Proposed,
    /// They wait for a later call, so that fewer changes of the map have more of them.
    Gathered,
}

/// What a shard asks of the metadata, each for some slots; said again with each tick until its effect is seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proposal {
    /// The member was filled in this stint, and is in sync.
    Add {
        /// The member.
        who: Member,
        /// The stint.
        transfer_id: MapIdx,
    },
    /// The primary has stopped serving for this successor.
    HandOver {
        /// The successor.
        to: Member,
    },
    /// The backup gave up or moves away.
    Remove {
        /// The backup.
        victim: Member,
    },
    /// This member's copy is void.
    Resign,
}

/// Proposals and the slots each is for.
pub type Proposals = BTreeMap<Proposal, SlotSet>;

/// What the metadata leader wants of a slot's primary while slots move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// That it hands over.
    HandOver {
        /// To whom.
        to: Member,
    },
    /// That it goes on without a backup.
    Remove {
        /// Which one.
        victim: Member,
    },
}

crate::codec::encoded_enum!(Want, "wish" { 0 => HandOver { to }, 1 => Remove { victim } });

/// Why a request is not executed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Another member is the slot's primary, as far as is known here; `None`: nobody is.
    Elsewhere(Option<Member>),
    /// Soon: the primary is not ready yet, or waits for a lease.
    Held,
    /// The slot has fewer in-sync copies than writes need.
    TooFewCopies,
}

/// The replication state of the slots of one shard.
#[derive(Debug)]
pub struct Replicas {
    view: Arc<View>,
    shard: usize,
    shards_log2: u32,
    /// Index: slot / shards. Those after the last have never been anything here.
    slots: Vec<Replica>,
    /// What they are.
    idle: Replica,
    /// For slots that are written to.
    spares: Spares,
    /// The last session opened from here.
    sid: u64,
    /// Slots with something to do.
    agenda: Scheduler,
    /// Slots with operations that were not sent yet, each once.
    unsent: Vec<usize>,
    /// Slots whose data is being given to others.
    moving: Set,
    /// Which of them is next.
    moving_next: usize,
    /// How late the others are.
    paces: Paces,
    loans: HotKeyLeases,
    /// Bytes of the operations that are kept.
    tails: Tails,
    /// With so many bytes of them in the slots that this member is primary of, writes wait.
    tails_len_max: usize,
}

/// Bytes of operations that wait for their commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tails {
    /// Of all slots.
    all: usize,
    /// Of those that this member is primary of.
    own: usize,
}

impl Replicas {
    /// The slots of shard `shard` of `shards` (a power of two): all idle, whatever the view says, until
    /// [`Replicas::set_view`] brings a newer one.
    #[must_use]
    pub fn new(view: Arc<View>, shard: usize, shards: usize) -> Self {
        let slots = usize::from(SLOTS) / shards;
        Self {
            view,
            shard,
            shards_log2: shards.trailing_zeros(),
            slots: Vec::new(),
            idle: Replica::default(),
            spares: Spares::default(),
            sid: 0,
            agenda: Scheduler::new(slots),
            unsent: Vec::new(),
            moving: Set::new(slots),
            moving_next: 0,
            paces: Paces::default(),
            loans: HotKeyLeases::default(),
            tails: Tails::default(),
            tails_len_max: usize::MAX,
        }
    }

    /// The slots of shard `shard` of `shards` (a power of two) of a member that has served all of them alone until now: it
    /// goes on as their primary, with the data that is there.
    ///
    /// # Panics
    ///
    /// Unless `view` names the member the only one in sync and the primary of each of them.
    #[must_use]
    pub fn alone(view: Arc<View>, shard: usize, shards: usize) -> Self {
        let mut replicas = Self::new(view, shard, shards);
        let (map, me) = (replicas.map(), replicas.view.me);
        for slot in map.slots().filter(|slot| slot.index() & (shards - 1) == shard) {
            let config = map.slot(slot);
            assert!(
                config.primary == Some(me) && config.isr[..] == [me],
                "a member alone is all that a slot has"
            );
            *replicas.replica_mut(slot) = Replica::alone(config.epoch, config.generation);
            replicas.wake(slot);
        }
        replicas
    }

    /// Has writes wait while the operations that wait for their commit have so many bytes; a single longer one passes alone.
    pub fn bound_tails(&mut self, len_max: usize) {
        self.tails_len_max = len_max;
    }

    /// Bytes of the operations that are kept.
    #[must_use]
    pub fn tails_len(&self) -> usize {
        self.tails.all
    }

    #[inline]
    fn tail_of(&self, slot: Slot) -> Tails {
        let replica = self.replica(slot);
        let all = replica.tail.len();
        Tails { all, own: if replica.primary.is_some() { all } else { 0 } }
    }

    /// Counts what has become of the operations of `slot`, which had `before`.
    #[inline]
    fn count_tail(&mut self, slot: Slot, before: Tails, out: &mut Outbox) {
        let after = self.tail_of(slot);
        let was_full = self.tails.own >= self.tails_len_max;
        self.tails.all = self.tails.all + after.all - before.all;
        self.tails.own = self.tails.own + after.own - before.own;
        if was_full && self.tails.own < self.tails_len_max {
            out.events.push(Event::Ready { slot });
        }
    }

    /// What it acts on.
    #[must_use]
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// What this member is to `slot`, a slot of this shard.
    #[must_use]
    pub fn role(&self, slot: Slot) -> Role {
        self.replica(slot).role
    }

    /// The last operation of `slot` here.
    #[must_use]
    pub fn last(&self, slot: Slot) -> Seq {
        self.replica(slot).tail.last().seq
    }

    /// The operation `seq` of `slot` with its epoch; `None`: it is no longer kept, or has not come.
    #[must_use]
    pub fn position(&self, slot: Slot, seq: Seq) -> Option<Position> {
        self.replica(slot).tail.at(seq)
    }

    /// Every in-sync member of `slot` has everything up to here, as far as is known.
    #[must_use]
    pub fn commit(&self, slot: Slot) -> Seq {
        self.replica(slot).commit
    }

    /// Of how many slots this member is the primary, and of how many it has a copy beside; O(slots of the shard).
    #[must_use]
    pub fn parts(&self) -> (u64, u64) {
        self.slots.iter().fold((0, 0), |(own, copies), replica| match replica.role {
            Role::Idle => (own, copies),
            Role::Filling | Role::Backup => (own, copies + 1),
            Role::Primary(_) => (own + 1, copies),
        })
    }

    /// Whether `slot` is one of this shard.
    #[must_use]
    pub fn has(&self, slot: Slot) -> bool {
        slot.index() & ((1 << self.shards_log2) - 1) == self.shard
    }

    /// Where `slot` is among those of this shard.
    #[inline]
    fn index(&self, slot: Slot) -> usize {
        slot.index() >> self.shards_log2
    }

    #[inline]
    fn replica(&self, slot: Slot) -> &Replica {
        self.slots.get(self.index(slot)).unwrap_or(&self.idle)
    }

    #[inline]
    fn replica_mut(&mut self, slot: Slot) -> &mut Replica {
        self.replica_with_spares(slot).0
    }

    /// The same, and what slots that are written to are given.
    #[inline]
    fn replica_with_spares(&mut self, slot: Slot) -> (&mut Replica, &mut Spares) {
        let idx = self.index(slot);
        if idx >= self.slots.len() {
            self.make_slots(idx + 1);
        }
        (&mut self.slots[idx], &mut self.spares)
    }

    #[cold]
    fn make_slots(&mut self, count: usize) {
        self.slots.resize_with(count, Replica::default);
    }

    /// The slot of this index in `slots`.
    fn slot_at(&self, idx: usize) -> Slot {
        let number = u16::try_from(idx << self.shards_log2 | self.shard).ok();
        number.and_then(Slot::new).expect("the index is one of a slot")
    }

    /// Has the processor fetch what it needs of `slot` for a read.
    #[inline]
    pub fn fetch(&self, slot: Slot) {
        prefetch(self.replica(slot));
    }

    /// The same for a write, or for a message. What [`Replicas::fetch_more`] reads comes with it.
    #[inline]
    pub fn fetch_to_write(&self, slot: Slot) {
        prefetch_lines::<2>(self.replica(slot));
    }

    /// The rest, when that has come.
    #[inline]
    pub fn fetch_more(&self, slot: Slot) {
        let replica = self.replica(slot);
        let is_under_way = replica.tail.fetch();
        if let Some(primary) = &replica.primary {
            prefetch_lines::<2>(&**primary);
            if !is_under_way {
                self.spares.fetch();
            }
        }
    }

    /// A buffer for the next operation.
    #[inline]
    pub fn buffer(&mut self) -> EffectBuffer {
        self.spares.buffers.take()
    }

    /// Something has happened to `slot`: the next tick looks at it.
    fn wake(&mut self, slot: Slot) {
        self.agenda.wake(self.index(slot));
    }

    fn map(&self) -> Arc<Map> {
        Arc::clone(&self.view.map)
    }

    /// Acts on a newer view. Once it returns, the slots of this shard act on nothing older.
    pub fn set_view(
        &mut self,
        now: Instant,
        view: Arc<View>,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let old = std::mem::replace(&mut self.view, view);
        if self.view.map.idx < old.map.idx {
            self.view = old;
            return;
        }
        let map = Arc::clone(&self.view.map);
        self.paces.retain(|member| map.is_alive(member));
        let shard = (self.shard, self.shards_log2);
        for slot in map.changed_of_shard(&old.map, shard) {
            let tail = self.tail_of(slot);
            self.configure(now, (slot, old.map.slot(slot)), store, out);
            self.count_tail(slot, tail, out);
        }
    }

    /// Takes a message of another member.
    pub fn receive(
        &mut self,
        now: Instant,
        (from, message): (Member, &Message),
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let slot = message.slot;
        // Only new data makes a void copy a good one.
        let is_new = matches!(message.body, Body::TransferStart { .. });
        if !self.has(slot) || self.replica(slot).is_void && !is_new {
            return;
        }
        let at = (slot, from);
        let tail = self.tail_of(slot);
        match &message.body {
            &Body::Sync { epoch, generation, sid, ver } => {
                let session = backup::Session { epoch, generation, sid, ver };
                self.on_sync(at, session, store, out);
            }
            &Body::SyncAck { epoch, sid, last } => {
                self.on_sync_ack(now, at, (epoch, sid, last), store, out);
            }
            &Body::Fetch { epoch, sid, from } => self.on_fetch(at, (epoch, sid, from), store, out),
            &Body::Fetched { epoch, sid, from, ref operations } => {
                self.on_fetched(now, at, ((epoch, sid, from), operations), store, out);
            }
            &Body::Replicate { epoch, sid, prev, ref operations, commit, stamp } => {
                let head = backup::Head { epoch, sid, prev, commit, stamp };
                self.on_replicate(now, at, (head, operations), store, out);
            }
            &Body::Ack { epoch, sid, seq } => self.on_ack(now, at, (epoch, sid, seq), store, out),
            &Body::Gap { epoch, sid, last } => self.on_gap(now, at, (epoch, sid, last), out),
            &Body::Stale { promised } => self.on_stale(slot, promised, store, out),
            &Body::TransferStart { epoch, generation, sid, ver, transfer_id } => {
                let session = backup::Session { epoch, generation, sid, ver };
                self.on_transfer_start(at, session, transfer_id, store, out);
            }
            &Body::TransferPart { sid, number, ref effect } => {
                self.on_transfer_part(at, (sid, number), effect, store, out);
            }
            &Body::TransferDone { sid, number, base, ref tail, stamp } => {
                self.on_transfer_done(at, (sid, number), (base, tail, stamp), store, out);
            }
            &Body::GaveUp { sid } => self.on_gave_up(now, at, sid),
            // What is evicted for others is an operation as any other, made by who executes.
            Body::Room { .. } => {}
        }
        self.count_tail(slot, tail, out);
    }

    /// Does what time brings: the end of fences, what must be sent again, transfers that begin. To be called every 10 ms.
    pub fn tick(&mut self, now: Instant, store: &mut impl SlotStore, out: &mut Outbox) {
        self.paces.judge(now);
        self.loans.tick(now);
        for idx in self.agenda.due(now) {
            let slot = self.slot_at(idx);
            if self.replica(slot).is_void {
                let is_listed = self.view.map.slot(slot).isr.contains(&self.view.me);
                self.agenda.keep(idx, if is_listed { Next::Turn } else { Next::Nothing });
            } else if self.replica(slot).primary.is_some() {
                let tail = self.tail_of(slot);
                self.tick_primary(now, slot, store, out);
                self.count_tail(slot, tail, out);
                let replica = self.replica(slot);
                if replica.role == Role::Primary(Phase::Fence) {
                    self.agenda.fence(idx, replica.fence_until);
                } else {
                    let next = match self.has_work(slot) {
                        false => Next::Nothing,
                        // All else goes on when something comes: an answer, a map, the end of a fence.
                        true if replica.tail.has_waiting() => Next::Tick,
                        true => Next::Turn,
                    };
                    self.agenda.keep(idx, next);
                }
                if self.may_propose(slot) {
                    self.agenda.proposing.insert(idx);
                }
            }
        }
    }

    /// The members whose acknowledgement (and read lease) the primary of `slot` needs: the in-sync set of the newest
    /// map, and every addition it has proposed under this configuration.
    pub(crate) fn requires(&self, slot: Slot) -> impl Iterator<Item = Member> {
        let needs = self.replica(slot).needs;
        let one = if let Needs::One(member) = needs { Some(member) } else { None };
        let by_map = (needs == Needs::ByMap).then(|| self.requires_by_map(slot));
        one.into_iter().chain(by_map.into_iter().flatten())
    }

    /// What [`Replicas::requires`] gives, as a list for who changes the slot meanwhile.
    #[must_use]
    pub(crate) fn required(&self, slot: Slot) -> Required {
        let mut required = Required::new();
        match self.replica(slot).needs {
            Needs::Nobody => {}
            Needs::One(member) => required.push(member),
            Needs::ByMap => required.extend(self.requires_by_map(slot)),
        }
        required
    }

    fn requires_by_map(&self, slot: Slot) -> impl Iterator<Item = Member> {
        let isr = &self.view.map.slot(slot).isr;
        let in_sync = isr.iter().copied().filter(|member| *member != self.view.me);
        let pending = self.replica(slot).primary.iter().flat_map(|primary| &primary.pending_add);
        let is_added = |member: &Member| !isr.contains(member) && !without(Rule::PendingAdditions);
        in_sync.chain(pending.copied().filter(is_added))
    }

    /// Notes what the primary of `slot` needs, after a change of the map or of what it has proposed.
    fn note_needs(&mut self, slot: Slot) {
        let mut required = self.requires_by_map(slot);
        let needs = match (required.next(), required.next()) {
            (None, _) => Needs::Nobody,
            (Some(one), None) => Needs::One(one),
            (Some(_), Some(_)) => Needs::ByMap,
        };
        drop(required);
        let has_filling = !self.view.map.slot(slot).filling.is_empty();
        let replica = self.replica_mut(slot);
        if let Some(primary) = &mut replica.primary {
            replica.needs = needs;
            primary.is_changing = has_filling || primary.has_change();
        }
    }

    /// The last operation of `slot`, if it was not sent to anybody yet.
    #[must_use]
    pub fn last_unsent(&self, slot: Slot) -> Option<Seq> {
        self.replica(slot).is_unsent.then(|| self.last(slot))
    }

    fn has_meta_lease(&self, now: Instant) -> bool {
        self.view.has_meta_lease(now) || without(Rule::MetaLease)
    }

    /// Raises the epoch below which nothing is accepted any more.
    fn promise(&mut self, slot: Slot, epoch: Epoch) {
        let replica = self.replica_mut(slot);
        replica.promised = replica.promised.max(epoch);
    }

    /// The next session.
    fn next_sid(&mut self) -> u64 {
        self.sid += 1;
        self.sid
    }

    /// Makes this copy void: a check failed that never should.
    fn void(
        &mut self,
        slot: Slot,
        check: &'static str,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        self.step_down(slot, out);
        let replica = self.replica_mut(slot);
        replica.is_void = true;
        replica.role = Role::Idle;
        replica.forget();
        store.clear(slot);
        store.set_kept(slot, Kept::Nothing);
        self.wake(slot);
        out.events.push(Event::Void { slot, check });
    }

    /// Checks what must always hold.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn check_invariants(&self) {
        let mut tails = Tails::default();
        for slot in Slot::all().filter(|&slot| self.has(slot)) {
            let replica = self.replica(slot);
            assert!(replica.tail.base().seq <= replica.commit, "what is kept begins at the commit");
            assert!(replica.commit <= replica.tail.last().seq, "what is committed is there");
            let is_primary = matches!(replica.role, Role::Primary(_));
            assert_eq!(replica.primary.is_some(), is_primary, "only a primary leads");
            let is_noted = replica.primary.iter().all(|it| it.is_changing || !it.has_change());
            assert!(is_noted, "a change of owners is noted");
            let required = self.requires_by_map(slot);
            assert!(self.requires(slot).eq(required), "what a primary needs is noted");
            assert!(is_primary || !replica.tail.has_waiting(), "only a primary's replies wait");
            assert!(replica.tail.is_in_order(replica.commit), "replies leave in order, and once");
            let Tails { all, own } = self.tail_of(slot);
            tails = Tails { all: tails.all + all, own: tails.own + own };
        }
        assert_eq!(tails, self.tails, "what is kept is counted");
    }
}
