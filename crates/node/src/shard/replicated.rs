//! The copies of a shard's slots: what this member executes is told to those that follow, and what it follows is done here.
//!
//! The order of a slot is [`Replicas`]'; the data is the engine's. While an operation of another member is done, the engine
//! removes nothing on its own: room is made beforehand, by operations of this member's own slots.

mod admission;
mod memory;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use ringhold_cluster::map::AckMode;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::effect_buffer::EffectBytes;
use ringhold_cluster::replication::message::{Message, Stamp};
use ringhold_cluster::replication::{
    Additions, Executed, Kept, Outbox, Proposals, Refused, Replicas, Role as ReplicaRole,
    SlotStore, Want,
};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::entry::{Change, Decision, Put, Role, Value};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_store::shard::{Probe, Shard};
use ringhold_types::entry::Version;
use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::prefetch::prefetch;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now, UnixTime};
use smallvec::SmallVec;

use super::{CellLog, Order, ShardState};
use crate::shard::content_types::ContentTypes;
use crate::shard::effect::{self, Effect, Plain, VERSION_MAX, Writer};
use crate::shard::fill_leases::Grant;

/// Bytes of entries that one step of a walk over a slot hands out, but always whole groups of equal fragment.
const SCAN_STEP_LEN: usize = 16 * 1024;
/// Entries that travel together have so many bytes, and the last of them may have more.
const PART_LEN: usize = 4 * 1024;
/// Operations that wait for their commit take at most one part in so many of the memory.
const TAILS_PART: u64 = 16;
/// And at most so many bytes of one shard.
const TAILS_LEN_MAX: usize = 4 << 20;
/// A slot's clock that is ahead of the node's loses one part in so many of the time that passes: it never goes back.
const SLEW_PART: u64 = 100;
/// The clocks of two nodes drift apart by at most one part in so many: the rate of each is off by 4 %, and 3 % are slewing.
const DRIFT_PART: u64 = 8;
/// Between two looks at which clocks are ahead, in microseconds.
const CLEAR_EVERY_US: u64 = 1_000_000;

/// The replication of a shard's slots.
#[derive(Debug)]
pub(super) struct Copied {
    replicas: Replicas,
    /// What it wants done.
    out: Outbox,
    /// The time of the present call.
    now: Instant,
    /// The step that is being executed: its changes are one operation.
    step: Option<Step>,
    clocks: Clocks,
    content_types: Arc<ContentTypes>,
    /// The namespaces that are not strict, and what they are.
    modes: Vec<(NamespaceId, AckMode)>,
    /// What an operation would have needed that found no room, in bytes; 0: none since.
    lacking: u64,
    /// Whether room was looked for since the last tick.
    is_crowded: bool,
    /// How many entries had been evicted by then.
    evicted: u64,
    /// What is charged for operations that wait for their commit, in bytes.
    tails_len: u64,
    /// Of how many slots this member is the primary, and of how many it has a copy beside, by the map of this index.
    parts: (MapIdx, (u64, u64)),
}

/// The clocks of slots, in microseconds since 1970: each goes on when the slot gets another primary (section 6.6).
///
/// It goes on where the earlier primary's would be now, neither behind (by more than a message takes) nor past it: entries
/// with a short time to live must not die of a hand-over.
#[derive(Debug)]
struct Clocks {
    /// How far the clock of a slot's other primary is ahead; index: slot number / shards.
    seen: Box<[Ahead]>,
    /// None of them is further ahead.
    furthest_seen: Ahead,
    shards_log2: u32,
    /// The slots of this primary whose clocks are ahead of the node's, or were a moment ago.
    ahead: BTreeMap<Slot, Ahead>,
    /// The one of them that is furthest ahead.
    furthest: Ahead,
    /// When those that were were taken out last, by the node's clock.
    cleared_at: u64,
}

/// How far a slot's clock was ahead of the node's, and what the node's said then, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Ahead {
    by: u64,
    at: u64,
}

impl Ahead {
    /// How far it is when the node's clock says `micros`.
    fn left(self, micros: u64) -> u64 {
        self.by.saturating_sub(micros.saturating_sub(self.at) / SLEW_PART)
    }
}

impl Clocks {
    /// What the clock of `slot` says when the node's says `micros`.
    #[inline]
    fn of(&self, slot: Slot, micros: u64) -> u64 {
        if self.ahead.is_empty() {
            return micros;
        }
        micros + self.ahead.get(&slot).map_or(0, |ahead| ahead.left(micros))
    }

    /// Another primary of `slot` has told `clock_us` when the node's clock says `micros`.
    fn observe(&mut self, slot: Slot, clock_us: u64, micros: u64) {
        let by = clock_us.saturating_sub(micros);
        let furthest = self.furthest_seen.left(micros);
        if by == 0 && furthest == 0 {
            return;
        }
        let seen = &mut self.seen[slot.index() >> self.shards_log2];
        // One that was long on its way says less than what is known; but this node's clock may have caught up since.
        let known = seen.by.saturating_sub(micros.saturating_sub(seen.at).div_ceil(DRIFT_PART));
        *seen = Ahead { by: by.max(known), at: micros };
        if by > furthest {
            self.furthest_seen = *seen;
        }
    }

    /// This member is primary of `slot` from now on: its clock goes on from the earlier one's.
    fn take_over(&mut self, slot: Slot, micros: u64) {
        let by = self.seen[slot.index() >> self.shards_log2].left(micros);
        if micros + by > self.of(slot, micros) {
            self.ahead.insert(slot, Ahead { by, at: micros });
            self.furthest = Ahead { by: by.max(self.furthest.left(micros)), at: micros };
        }
    }

    /// Takes out those that are ahead no longer, from time to time: after a node's death there are thousands.
    fn tick(&mut self, micros: u64) {
        if micros.saturating_sub(self.cleared_at) >= CLEAR_EVERY_US {
            self.cleared_at = micros;
            self.ahead.retain(|_, ahead| ahead.left(micros) > 0);
        }
    }
}

/// Changes of one slot that happen together.
#[derive(Debug)]
struct Step {
    slot: Slot,
    writer: Option<Writer>,
    touched: Touched,
    stamp: Stamp,
}

/// Which keys an operation changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Touched {
    None,
    One(u64),
    All,
}

impl Touched {
    fn and(self, key: Option<u64>) -> Self {
        match (self, key) {
            (Self::None, Some(hash)) => Self::One(hash),
            (Self::One(one), Some(hash)) if one == hash => self,
            _ => Self::All,
        }
    }

    /// As [`Executed`] has it.
    fn hash(self) -> u64 {
        if let Self::One(hash) = self { hash } else { 0 }
    }
}

/// What a key is called among the operations that wait: never 0.
fn hash_of(hash: u64) -> u64 {
    hash | 1
}

impl Copied {
    pub(super) fn begin(&mut self, now: Instant) {
        self.now = now;
    }

    pub(super) fn may_remove(&self, slot: Slot) -> bool {
        self.replicas.may_remove(slot, self.now)
    }

    pub(super) fn may_evict(&self, slot: Slot) -> bool {
        self.replicas.may_evict(slot, self.now)
    }

    /// Whether this member is the primary of `slot`, in whatever phase.
    #[inline]
    pub(super) fn is_primary(&self, slot: Slot) -> bool {
        matches!(self.replicas.role(slot), ReplicaRole::Primary(_))
    }

    /// Whether what there is of a key may be told now, and need not wait.
    #[inline]
    pub(super) fn tells_at_once(&self, at: KeyHash, now: Now) -> bool {
        self.replicas.may_tell(at.slot, now.instant, hash_of(at.hash))
    }

    /// Whether no namespace has other promises than the strict ones.
    #[inline]
    pub(super) fn is_all_strict(&self) -> bool {
        self.modes.is_empty()
    }

    /// The slots that this member may tell of.
    pub(super) fn readable(&self, now: Instant) -> impl Iterator<Item = Slot> {
        self.replicas.readable(now)
    }

    /// Notes that room was looked for.
    pub(super) fn note_crowded(&mut self) {
        self.is_crowded = true;
    }

    /// Whether another member that has to have what is written to `slot` has hardly any room left.
    pub(super) fn is_short_of_room(&self, slot: Slot) -> bool {
        self.replicas.is_short_of_room(slot)
    }

    /// What the clock of `slot` says, in microseconds, when the node's says `micros`.
    #[inline]
    pub(super) fn clock_of(&self, slot: Slot, micros: u64) -> u64 {
        self.clocks.of(slot, micros)
    }

    /// Takes a change that was made into the slot's order.
    pub(super) fn append(
        &mut self,
        (namespace, slot): (NamespaceId, Slot),
        change: &Change<'_>,
        (version, stamp): (Version, Stamp),
        seed: HashSeed,
    ) {
        if !self.replicas.is_followed(slot) {
            return;
        }
        let key = match change {
            Change::Put { key, .. }
            | Change::Touch { key, .. }
            | Change::Delete { key }
            | Change::Expire { key }
            | Change::Evict { key } => Some(hash_of(seed.hash(key))),
            Change::Clear => None,
        };
        let is_removal = matches!(change, Change::Expire { .. } | Change::Evict { .. });
        // A hash that no key asks for.
        let key = if is_removal && without(Rule::EvictionGate) { Some(2) } else { key };
        self.record((slot, key), stamp, |writer, content_types| {
            writer.change(namespace, change, version, content_types);
        });
    }

    /// Takes a lease that was given into its slot's order.
    pub(super) fn append_lease(
        &mut self,
        (namespace, at): (NamespaceId, KeyHash),
        grant: Grant,
        stamp: Stamp,
    ) {
        if self.replicas.is_followed(at.slot) {
            let touched = (at.slot, Some(hash_of(at.hash)));
            self.record(touched, stamp, |writer, _| writer.lease(namespace, at.hash, grant));
        }
    }

    /// Writes a change to the operation of the present step, or to one of its own.
    fn record(
        &mut self,
        (slot, key): (Slot, Option<u64>),
        stamp: Stamp,
        write: impl FnOnce(&mut Writer, &ContentTypes),
    ) {
        let clock = UnixTime(stamp.clock_us / 1000);
        if let Some(step) = self.step.as_mut().filter(|step| step.slot == slot) {
            let replicas = &mut self.replicas;
            let writer = step.writer.get_or_insert_with(|| Writer::on(replicas.buffer(), clock));
            write(writer, &self.content_types);
            step.touched = step.touched.and(key);
            step.stamp = stamp;
            return;
        }
        let mut writer = Writer::on(self.replicas.buffer(), clock);
        write(&mut writer, &self.content_types);
        self.take(slot, writer, Touched::None.and(key), stamp);
    }

    fn take(&mut self, slot: Slot, writer: Writer, touched: Touched, stamp: Stamp) {
        let executed = Executed { effect: writer.finish(), touched: touched.hash(), stamp };
        self.replicas.append(slot, executed, &mut self.out);
    }
}

impl ShardState {
    /// Makes this shard's slots copies of a cluster's: from now on they are to this member what its views say.
    pub fn copy(&mut self, mut replicas: Replicas, content_types: Arc<ContentTypes>) {
        let share = self.shard.limit() / TAILS_PART / self.shard.count();
        replicas.bound_tails(usize::try_from(share).unwrap_or(usize::MAX).min(TAILS_LEN_MAX));
        let modes = admission::modes_of(&replicas.view().map);
        // What is served here may be another cluster's now.
        self.log.marks = None;
        self.log.order = Order::Copied(Box::new(Copied {
            replicas,
            out: Outbox::default(),
            now: Instant::default(),
            step: None,
            clocks: Clocks {
                furthest: Ahead::default(),
                furthest_seen: Ahead::default(),
                seen: vec![Ahead::default(); self.log.versions.len()].into_boxed_slice(),
                shards_log2: self.log.shards_log2,
                ahead: BTreeMap::new(),
                cleared_at: 0,
            },
            content_types,
            modes,
            lacking: 0,
            is_crowded: false,
            evicted: 0,
            tails_len: 0,
            parts: (MapIdx(0), (0, 0)),
        }));
    }

    /// The replication of its slots; `None`: the node is alone.
    #[must_use]
    pub fn replicas(&self) -> Option<&Replicas> {
        self.copied().map(|copied| &copied.replicas)
    }

    /// Has the processor fetch what it needs of the order of `slot`; see [`Replicas::fetch`].
    #[inline]
    pub(crate) fn fetch_order(&self, slot: Slot, may_write: bool) {
        match self.replicas() {
            Some(replicas) if may_write => replicas.fetch_to_write(slot),
            Some(replicas) => replicas.fetch(slot),
            None => {}
        }
        if may_write {
            prefetch(&self.log.versions[slot.index() >> self.log.shards_log2]);
        }
    }

    /// The rest, when that has come; see [`Replicas::fetch_more`].
    #[inline]
    pub(crate) fn fetch_more_order(&self, slot: Slot) {
        if let Some(replicas) = self.replicas() {
            replicas.fetch_more(slot);
        }
    }

    fn copied(&self) -> Option<&Copied> {
        if let Order::Copied(copied) = &self.log.order { Some(copied) } else { None }
    }

    fn copied_mut(&mut self) -> Option<&mut Copied> {
        if let Order::Copied(copied) = &mut self.log.order { Some(copied) } else { None }
    }

    /// What replication wants done, to be taken out; `None`: the node is alone.
    pub fn outbox(&mut self) -> Option<&mut Outbox> {
        self.copied_mut().map(|copied| &mut copied.out)
    }

    /// Begins a step: the changes of `slot` until [`ShardState::end_step`] are one operation.
    pub fn begin_step(&mut self, slot: Slot) {
        if let Some(copied) = self.copied_mut() {
            assert!(copied.step.is_none(), "one step is executed at a time");
            let (touched, stamp) = (Touched::None, Stamp::default());
            copied.step = Some(Step { slot, writer: None, touched, stamp });
        }
    }

    /// Ends a step.
    pub fn end_step(&mut self) {
        let Some(copied) = self.copied_mut() else { return };
        let Some(step) = copied.step.take() else { return };
        if let Some(writer) = step.writer {
            copied.take(step.slot, writer, step.touched, step.stamp);
        }
    }

    /// Acts on a newer view.
    pub fn set_view(&mut self, now: Now, view: Arc<View>) {
        self.with_copies(now, |replicas, store, out| {
            replicas.set_view(now.instant, view, store, out);
        });
        if let Some(copied) = self.copied_mut() {
            copied.modes = admission::modes_of(&copied.replicas.view().map);
        }
    }

    /// Takes messages of another member, in their order; each probe is of what its message changes first, if that was looked for.
    pub fn receive<'m>(
        &mut self,
        now: Now,
        from: Member,
        mut messages: impl Iterator<Item = (&'m Message, &'m Probe)>,
    ) {
        loop {
            // Room is made by operations of this member's own, which the shard takes only between those of others.
            let mut stopped_at = None;
            self.with_copies(now, |replicas, store, out| {
                for (message, probe) in messages.by_ref() {
                    if !store.is_ready_for(message) {
                        stopped_at = Some(message);
                        return;
                    }
                    store.probe = probe;
                    replicas.receive(now.instant, (from, message), store, out);
                }
            });
            let Some(message) = stopped_at else { return };
            self.receive_with_room(now, from, message);
        }
    }

    /// Does what time brings to its slots; see [`Replicas::tick`]. Returns how far the clock of one that it took over is ahead of the node's, at most.
    pub fn tick_copies(&mut self, now: Now) -> Duration {
        self.with_copies(now, |replicas, store, out| replicas.tick(now.instant, store, out));
        self.ask_for_room();
        let Some(copied) = self.copied_mut() else { return Duration::ZERO };
        copied.clocks.tick(now.unix_micros);
        Duration::from_micros(copied.clocks.furthest.left(now.unix_micros))
    }

    /// Whether slots are being given to others; see [`Replicas::transfer`].
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.replicas().is_some_and(Replicas::is_transferring)
    }

    /// Sends data of slots to those that are being filled; see [`Replicas::transfer`].
    pub fn transfer(&mut self, now: Now, len_left: &mut isize) {
        self.with_copies(now, |replicas, store, out| {
            replicas.transfer(now.instant, len_left, store, out);
        });
    }

    /// What is asked of the metadata now, added to `proposals`; see [`Replicas::propose`].
    pub fn propose(&mut self, now: Now, additions: Additions, proposals: &mut Proposals) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.propose(now.instant, additions, proposals);
        }
    }

    /// Sends what was executed since the last call.
    pub fn flush(&mut self, now: Now) {
        let Order::Copied(copied) = &mut self.log.order else { return };
        copied.replicas.flush(now.instant, &mut copied.out);
        let len = copied.replicas.tails_len() as u64;
        if len != copied.tails_len {
            self.shard.recharge(mem::replace(&mut copied.tails_len, len), len);
        }
    }

    /// Takes a wish of the metadata leader about a slot, for its configuration `ver`.
    pub fn want(&mut self, slot: Slot, ver: MapIdx, want: Want) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.want(slot, ver, want);
        }
    }

    /// A new connection to `member` took the place of one that broke.
    pub fn reconnected(&mut self, now: Now, member: Member) {
        if let Some(copied) = self.copied_mut() {
            copied.replicas.reconnected(now.instant, member, &mut copied.out);
        }
    }

    /// Calls `act` with the replication of the slots and their data.
    fn with_copies<'m>(
        &mut self,
        now: Now,
        act: impl FnOnce(&mut Replicas, &mut Copies<'_, 'm>, &mut Outbox),
    ) {
        self.log.begin(now);
        let order = mem::replace(&mut self.log.order, Order::Applied(Version::default()));
        let Order::Copied(mut copied) = order else {
            self.log.order = order;
            return;
        };
        let Copied { replicas, out, clocks, content_types, lacking, .. } = &mut *copied;
        let (shard, log) = (&mut self.shard, &mut self.log);
        let probe = &Probe::NONE;
        act(replicas, &mut Copies { shard, log, clocks, content_types, lacking, probe }, out);
        self.log.order = Order::Copied(copied);
    }
}

#[cfg(test)]
impl ShardState {
    /// Has the clock of `slot` be ahead of the node's, as after a primary whose clock was.
    pub(crate) fn put_ahead(&mut self, slot: Slot, now: Now, by_us: u64) {
        self.with_copies(now, |_, store, _| {
            store.observe(slot, Stamp { clock_us: now.unix_micros + by_us, version: 0 });
            store.set_kept(slot, Kept::Primary);
        });
    }
}

/// The data of a shard's slots, as replication changes it.
struct Copies<'a, 'm> {
    shard: &'a mut Shard,
    log: &'a mut CellLog,
    clocks: &'a mut Clocks,
    content_types: &'a ContentTypes,
    lacking: &'a mut u64,
    /// Of the entry that is changed next, if it was looked for.
    probe: &'m Probe,
}

impl Copies<'_, '_> {
    /// What `changes`, which travelled as `len` bytes, may take here in all.
    fn need_of(&self, slot: Slot, changes: &[Effect<'_>], len: usize) -> u64 {
        // What most operations are, without the lists.
        if let [Effect::Put { namespace, .. }] = changes {
            let of_space = self.shard.need_of_space(*namespace);
            return self.shard.need_of_copies(slot, 1, len).saturating_add(of_space);
        }
        let mut namespaces = SmallVec::<[NamespaceId; 4]>::new();
        let mut written = 0;
        for change in changes {
            if let Effect::Put { namespace, .. } | Effect::Touch { namespace, .. } = change {
                written += 1;
                if !namespaces.contains(namespace) {
                    namespaces.push(*namespace);
                }
            }
        }
        if written == 0 {
            return 0;
        }
        let spaces = namespaces.into_iter().map(|namespace| self.shard.need_of_space(namespace));
        spaces.fold(self.shard.need_of_copies(slot, written, len), u64::saturating_add)
    }

    /// The entry that is written next has `version`.
    fn apply_as(&mut self, version: Version) {
        if let Order::Applied(next) = &mut self.log.order {
            *next = version;
        }
    }

    fn version(&mut self, slot: Slot) -> &mut Version {
        &mut self.log.versions[slot.index() >> self.log.shards_log2]
    }

    /// Hands out the fill leases of a slot, in one operation.
    fn hand_out_leases(&self, slot: Slot, clock: UnixTime, emit: &mut dyn FnMut(EffectBytes)) {
        let mut writer = Writer::new(clock);
        for (namespace, hash, grant) in self.log.leases.of_slot(slot) {
            writer.lease(namespace, hash, grant);
        }
        if !writer.is_empty() {
            emit(writer.finish());
        }
    }

    /// Does one change. False: there is no room for it.
    fn change(&mut self, slot: Slot, clock: UnixTime, change: &Effect<'_>) -> bool {
        let (namespace, key) = match *change {
            Effect::Put { namespace, key, version, .. } => {
                self.apply_as(version);
                let last = self.version(slot);
                *last = version.max(*last);
                (namespace, key)
            }
            Effect::Touch { namespace, key, .. }
            | Effect::Delete { namespace, key }
            | Effect::Remove { namespace, key } => (namespace, key),
            Effect::Clear { namespace } => {
                self.shard.clear(namespace, slot, self.log);
                self.log.leases.end_slot(namespace, slot);
                return true;
            }
            Effect::Reserve { .. } => return true,
            Effect::Lease { namespace, hash, grant } => {
                // Without room for it here it will have ended when this member takes over: who fills asks again.
                self.log.leases.keep((namespace, KeyHash { slot, hash }), grant);
                return true;
            }
        };
        // It was seen that the key is one of this slot.
        let at = KeyHash { slot, hash: self.log.seed.hash(key) };
        if !self.log.leases.is_empty()
            && matches!(change, Effect::Put { .. } | Effect::Delete { .. })
        {
            self.log.leases.end(namespace, at.hash);
        }
        let own_type;
        let decision = match *change {
            Effect::Put { kind, client_flags, deadlines, content_type, value, .. } => {
                own_type = self.content_types.keep_text(content_type);
                let content_type = own_type.borrow();
                let value = Value::Bytes(value);
                let put = Put { value, kind, deadlines, client_flags, content_type };
                if self.shard.add_copy((namespace, key, at), &put, clock, self.log).is_some() {
                    return true;
                }
                Decision::Put(put)
            }
            Effect::Touch { deadlines, .. } => Decision::Touch(deadlines),
            Effect::Delete { .. }
            | Effect::Remove { .. }
            | Effect::Clear { .. }
            | Effect::Lease { .. }
            | Effect::Reserve { .. } => Decision::Delete,
        };
        self.shard.update(namespace, key, at, clock, self.log, |_| decision).is_ok()
    }

    /// Writes a plain value over one of the same length, if that is what `effect` does; false: nothing was done.
    fn replace(&mut self, slot: Slot, effect: &[u8]) -> bool {
        // A write ends the lease to fill its key.
        if self.probe.at().slot != slot || !self.log.leases.is_empty() {
            return false;
        }
        let Some(Plain { namespace, key, version, value }) = effect::plain_put(effect) else {
            return false;
        };
        self.apply_as(version);
        let is_done = self.shard.replace(self.probe, (namespace, key), value, self.log).is_some();
        if is_done {
            let last = self.version(slot);
            *last = version.max(*last);
        }
        is_done
    }
}

impl SlotStore for Copies<'_, '_> {
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), Refused> {
        if self.replace(slot, effect) {
            return Ok(());
        }
        let (clock, changes) = effect::read(effect).map_err(|_| Refused::Malformed)?;
        let is_here = |key: &[u8]| Slot::of_key(key) == slot;
        if !changes.iter().all(|change| change.key().is_none_or(is_here)) {
            return Err(Refused::Malformed);
        }
        let need = self.need_of(slot, &changes, effect.len());
        if need > 0 && !self.shard.has_room_for_copies(slot, need) {
            // No room is enough where there are too many namespaces.
            *self.lacking = if need < u64::MAX { need } else { 0 };
            return Err(Refused::NoRoom);
        }
        for (number, change) in changes.iter().enumerate() {
            if !self.change(slot, clock, change) {
                // With room for all of them none but the first can fail; half an operation is no copy.
                return Err(if number == 0 { Refused::NoRoom } else { Refused::Malformed });
            }
        }
        // For the parts that follow: the room that was made for this one did not include it.
        if let [Effect::Reserve { namespace, entries }, .., Effect::Put { key, .. }] = changes[..] {
            self.shard.reserve(namespace, KeyHash { slot, hash: self.log.seed.hash(key) }, entries);
        }
        Ok(())
    }

    fn clear(&mut self, slot: Slot) {
        let namespaces: Vec<NamespaceId> = self.shard.namespaces().collect();
        namespaces.into_iter().for_each(|namespace| self.shard.clear(namespace, slot, self.log));
        self.log.leases.forget_slot(slot);
        self.clocks.ahead.remove(&slot);
    }

    fn set_kept(&mut self, slot: Slot, kept: Kept) {
        let role = match kept {
            Kept::Primary | Kept::Nothing => Role::Primary,
            Kept::Backup => Role::Backup,
        };
        if kept == Kept::Primary {
            self.clocks.take_over(slot, self.log.micros);
        } else {
            self.clocks.ahead.remove(&slot);
        }
        if let Some(marks) = &mut self.log.marks {
            marks.note_role(slot);
        }
        self.shard.set_role(slot, role);
    }

    fn scan(
        &mut self,
        slot: Slot,
        cursor: Option<u64>,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        let (first, from) = place_of(cursor.unwrap_or(0));
        let mut namespaces: SmallVec<[NamespaceId; 8]> =
            self.shard.namespaces().filter(|namespace| *namespace >= first).collect();
        namespaces.sort_unstable();
        let clock = UnixTime(self.clocks.of(slot, self.log.micros) / 1000);
        let mut namespaces = namespaces.into_iter().peekable();
        let Some(namespace) = namespaces.next() else {
            self.hand_out_leases(slot, clock, emit);
            return None;
        };
        let from = if namespace == first { from } else { 0 };
        // Some go together, since there are millions; few, since whoever gets them needs room for all of them at once.
        let all = (namespace, self.shard.slot_stats(namespace, slot).entries);
        let mut part = None;
        let next = self.shard.scan(namespace, slot, from, SCAN_STEP_LEN, clock, |entry| {
            let writer = part.get_or_insert_with(|| Writer::of_part(clock, all, 2 * PART_LEN));
            writer.entry(namespace, &entry, self.content_types);
            if let Some(writer) = part.take_if(|writer| writer.len() >= PART_LEN) {
                emit(writer.finish());
            }
        });
        if let Some(writer) = part {
            emit(writer.finish());
        }
        match next {
            Some(fragment) => Some(cursor_of(namespace, fragment)),
            None => match namespaces.peek() {
                Some(&namespace) => Some(cursor_of(namespace, 0)),
                None => {
                    self.hand_out_leases(slot, clock, emit);
                    None
                }
            },
        }
    }

    fn stamp(&self, slot: Slot) -> Stamp {
        let version = self.log.versions[slot.index() >> self.log.shards_log2].0;
        Stamp { clock_us: self.clocks.of(slot, self.log.micros), version }
    }

    fn observe(&mut self, slot: Slot, stamp: Stamp) {
        let last = self.version(slot);
        *last = Version(stamp.version).min(VERSION_MAX).max(*last);
        self.clocks.observe(slot, stamp.clock_us.min(VERSION_MAX.0), self.log.micros);
    }
}

/// Where a walk over a slot goes on: the namespace and the fragment.
fn cursor_of(namespace: NamespaceId, fragment: u32) -> u64 {
    u64::from(namespace.0) << 32 | u64::from(fragment)
}

fn place_of(cursor: u64) -> (NamespaceId, u32) {
    let namespace = u16::try_from(cursor >> 32).unwrap_or(u16::MAX);
    (NamespaceId(namespace), u32::try_from(cursor & 0xFFFF_FFFF).unwrap_or(u32::MAX))
}
