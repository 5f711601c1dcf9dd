//! The memory budget of a node and its division into shards and segments.
//!
//! All shards charge the same [`Budget`] before they allocate and credit it after they free, so
//! `used <= limit` holds (guarantee G1 in docs/design/engine.md), except after a [`Refill`]. It
//! also tracks the usage of each shard, which determines the shard that should evict.

pub(crate) mod allowance;

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicUsize};

use ringhold_types::limits::{VALUE_LEN_CEILING, VALUE_LEN_DEFAULT};
use ringhold_types::memory::{ProcessMemory, Unlimited};
use ringhold_types::size::ByteSize;
use ringhold_types::slot::{SLOTS, Slot};

use self::allowance::Allowance;
pub use self::allowance::Refill;
use crate::atomic::AtomicU64;
use crate::large::charge_of;
use crate::quota::{Accounts, PerShard};
use crate::spare::spared_max;

/// Minimum memory limit of an engine, in bytes.
pub const LIMIT_MIN: u64 = 8 * MIB;
/// Maximum number of shards per node.
pub const SHARDS_MAX: u16 = 1024;
/// Minimum number of segments per shard at startup. The shard count is reduced to meet it.
const SHARD_SEGMENTS_MIN: u64 = 256;
/// Minimum number of segments per shard when the limit is lowered at run time.
const SHARD_SEGMENTS_FLOOR: u64 = 40;
/// Number of segments per shard in the smallest allowed namespace quota.
const QUOTA_SEGMENTS_MIN: u64 = 8;
/// The limit divided by this (4%) is reserved for entries of backup slots.
const RESERVE_DIVISOR: u64 = 25;
/// The limit divided by this (3%) is kept free of entries that may not be evicted.
const HEADROOM_DIVISOR: u64 = 32;
/// The table directories of all namespaces may use at most the limit divided by this.
const DIRECTORIES_DIVISOR: u64 = 2;
/// Values that are still being received may use at most the limit divided by this.
const WRITING_DIVISOR: u64 = 8;
/// New large writes are rejected while removed values that readers still hold exceed the limit
/// divided by this.
const PINNED_DIVISOR: u64 = 4;
/// Fragmentation is charged up to the evictable memory divided by this.
const FRAGMENTED_DIVISOR: u64 = 3;
/// That charge grows by at most the limit divided by this at a time, so that eviction keeps up.
const FRAGMENTED_STEP_DIVISOR: u64 = 128;
/// Typical extra bytes of an entry whose value is stored outside the log.
const LARGE_OVERHEAD: usize = 256;
const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;

/// Configuration of a storage engine.
#[derive(Clone, Copy, Debug)]
pub struct EngineConfig {
    /// Limit on all accounted memory, in bytes. At least [`LIMIT_MIN`].
    pub limit: u64,
    /// Number of threads that will use the engine. At least 1.
    pub cores: usize,
    /// Maximum value length, in bytes. `None` selects 8 MiB or an eighth of the limit, whichever is
    /// less.
    pub value_len_max: Option<usize>,
}

/// The reason why an [`EngineConfig`] is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The memory limit is below the minimum.
    #[error("memory limit of {} is below the minimum of {}", ByteSize(*.limit), ByteSize(*.min))]
    LimitTooLow {
        /// The requested limit, in bytes.
        limit: u64,
        /// The minimum limit, in bytes.
        min: u64,
    },
    /// The memory limit exceeds the range that the shards' segment ids can address.
    #[error("memory limit of {} exceeds the maximum of {}", ByteSize(*.limit), ByteSize(*.max))]
    LimitTooHigh {
        /// The requested limit, in bytes.
        limit: u64,
        /// The maximum limit, in bytes.
        max: u64,
    },
    /// `cores` is 0.
    #[error("the number of cores must be at least 1")]
    NoCores,
    /// The maximum value length exceeds an eighth of the memory limit or the fixed ceiling.
    #[error(
        "maximum value size of {} exceeds the limit of {}",
        ByteSize::from(*.len),
        ByteSize::from(*.max)
    )]
    ValueTooLong {
        /// The requested length, in bytes.
        len: usize,
        /// The largest allowed length, in bytes.
        max: usize,
    },
}

/// The division of memory into shards and segments. Fixed for the lifetime of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// Memory limit at startup, in bytes.
    pub limit: u64,
    /// Segment size in bytes, a power of two.
    pub seg_len: usize,
    /// Number of shards, a power of two.
    pub shards: usize,
    /// Maximum value length, in bytes.
    pub value_len_max: usize,
    /// Size threshold in bytes. A longer item stores its key and value outside the log.
    pub large_len_min: usize,
}

impl Geometry {
    /// Derives the segment size and the shard count from `config`.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] that identifies the setting that is out of range.
    pub fn new(config: &EngineConfig) -> Result<Self, ConfigError> {
        let limit = config.limit;
        if limit < LIMIT_MIN {
            return Err(ConfigError::LimitTooLow { limit, min: LIMIT_MIN });
        }
        if config.cores == 0 {
            return Err(ConfigError::NoCores);
        }
        let seg_len: u64 = match limit {
            _ if limit <= 128 * MIB => 16 * KIB,
            _ if limit <= GIB => 32 * KIB,
            _ if limit <= 64 * GIB => 64 * KIB,
            _ => 256 * KIB,
        };
        let shards_max = u64::from(SHARDS_MAX);
        let cores = u64::try_from(config.cores).unwrap_or(u64::MAX).min(shards_max);
        let max = (16 * cores).min(shards_max).min(limit / (SHARD_SEGMENTS_MIN * seg_len)).max(1);
        let shards = 1 << max.ilog2();
        let max = Self::limit_max(shards, seg_len);
        if limit > max {
            return Err(ConfigError::LimitTooHigh { limit, max });
        }
        let ceiling = usize::try_from(limit / 8).unwrap_or(usize::MAX).min(VALUE_LEN_CEILING);
        let value_len_max = config.value_len_max.unwrap_or_else(|| VALUE_LEN_DEFAULT.min(ceiling));
        if value_len_max > ceiling {
            return Err(ConfigError::ValueTooLong { len: value_len_max, max: ceiling });
        }
        let seg_len = usize::try_from(seg_len).unwrap_or(usize::MAX);
        let shards = usize::try_from(shards).unwrap_or(usize::MAX);
        Ok(Self { limit, seg_len, shards, value_len_max, large_len_min: seg_len / 4 })
    }

    /// Returns the index of the shard that stores `slot`.
    #[inline]
    #[must_use]
    pub fn shard_of(&self, slot: Slot) -> usize {
        slot.index() & (self.shards - 1)
    }

    /// Returns whether an item of `len` bytes is stored in the log with its key and value.
    ///
    /// Besides long items, this excludes lengths that would leave over a tenth of a segment unused
    /// if all items had that length, and that waste less as large values.
    #[inline]
    pub(crate) fn is_inline(&self, len: usize) -> bool {
        len <= self.large_len_min / 4
            || len <= self.large_len_min && {
                let (count, unused) = (self.seg_len / len, self.seg_len % len);
                unused <= self.seg_len / 10 || unused <= count * LARGE_OVERHEAD
            }
    }

    /// Returns the number of slots in each shard.
    #[must_use]
    pub(crate) fn slots_per_shard(&self) -> usize {
        usize::from(SLOTS) / self.shards
    }

    /// Returns the smallest allowed namespace quota, in bytes summed over all shards.
    ///
    /// In each shard, the quota must cover the table directory and enough segments to evict one
    /// while others are being written.
    #[must_use]
    pub fn quota_min(&self) -> u64 {
        let shards = u64::try_from(self.shards).unwrap_or(u64::MAX);
        shards * crate::namespace::NamespaceStore::fixed_charge(self) + self.working_segments_len()
    }

    /// Returns the bytes of the segments that the shards need to evict and write at the same time.
    pub(crate) fn working_segments_len(&self) -> u64 {
        QUOTA_SEGMENTS_MIN * u64::try_from(self.shards * self.seg_len).unwrap_or(u64::MAX)
    }

    fn limit_max(shards: u64, seg_len: u64) -> u64 {
        shards.saturating_mul((1 << 20) - 1).saturating_mul(seg_len)
    }
}

/// The class of an allocation, which determines how much of the limit it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BudgetClass {
    /// Entries of primary slots and all other allocations. These may not use the backup reserve.
    Normal,
    /// Entries applied to backup slots. These may use the whole limit.
    Backup,
}

/// The memory account of a node, shared by all of its shards.
#[derive(Debug)]
pub struct Budget {
    limit: AtomicU64,
    process: &'static dyn ProcessMemory,
    allowance: Allowance,
    /// Bytes by which open transactions have raised the limit, to evict only when they commit.
    loans: AtomicU64,
    used: AtomicU64,
    /// Bytes of large values that are not committed yet. Included in `used`.
    writing: AtomicU64,
    /// Bytes of large values that were removed from the store but are still held by readers.
    /// Included in `used`.
    pinned: AtomicU64,
    /// Bytes charged for the allocator's fragmentation. Included in `used`.
    fragmented: AtomicU64,
    /// Bytes of the dictionaries. Included in `used` and in `committed`.
    dictionaries: AtomicU64,
    /// Number of backup slots on this node. The backup reserve applies only while this is nonzero.
    backups: AtomicU64,
    /// Whether those slots are about to be dropped, so that the reserve does not apply.
    is_reserve_waived: AtomicBool,
    has_evicted: AtomicBool,
    /// Bytes of the namespaces' table directories. Included in `used` and never evicted.
    directories: AtomicU64,
    /// Bytes charged to each shard. Excludes `writing` and `pinned`, which eviction cannot free.
    shard_bytes: Box<[AtomicU64]>,
    /// The part of each shard's bytes that neither eviction nor compaction can free.
    shard_protected: PerShard,
    /// Bytes of the collections that eviction [spares](crate::spare), per shard and in total.
    shard_spared: Box<[AtomicU64]>,
    spared: AtomicU64,
    /// Bytes that the entries that may not be evicted would take without dead space, if each had a
    /// TTL.
    committed: AtomicU64,
    /// Bytes of backup slots, which only their primaries evict. Excludes `shard_protected`.
    pub(crate) backup_bytes: PerShard,
    /// The part of those in values that are long enough for their primaries to spare.
    pub(crate) backup_spareable_bytes: PerShard,
    /// The instant from which a shard may offer some of those for eviction again.
    pub(crate) spared_offer_due: AtomicU64,
    /// Bytes of large primary slots that count for the node, but not for their shard.
    pub(crate) skew: PerShard,
    /// The fullest shard with such slots, which a random sample of the shards would rarely find.
    pub(crate) skewed_idx: AtomicUsize,
    /// The number of each shard's primary slots, but at least 1.
    pub(crate) weights: PerShard,
    pub(crate) quotas: Accounts,
    /// Bytes that [captures](crate::shard::capture) have copied. Not included in `used`.
    pub(crate) captured: CaptureTotals,
    /// Minimum and maximum limit that this geometry supports, in bytes.
    limits: (u64, u64),
    /// Fault injection: the nth charge from now fails even if memory is free. 0 disables it.
    #[cfg(test)]
    pub(crate) fail_countdown: AtomicU64,
}

impl Budget {
    /// Creates an empty budget for an engine with the given geometry.
    #[must_use]
    pub fn new(geometry: &Geometry) -> Arc<Self> {
        Self::within(geometry, &Unlimited)
    }

    /// Like [`Self::new`], in a process whose memory is limited.
    #[must_use]
    pub fn within(geometry: &Geometry, process: &'static dyn ProcessMemory) -> Arc<Self> {
        let shards = u64::try_from(geometry.shards).unwrap_or(u64::MAX);
        let seg_len = u64::try_from(geometry.seg_len).unwrap_or(u64::MAX);
        let min = shards * SHARD_SEGMENTS_FLOOR * seg_len;
        Arc::new(Self {
            limit: AtomicU64::new(geometry.limit),
            process,
            allowance: Allowance::default(),
            loans: AtomicU64::new(0),
            used: AtomicU64::new(0),
            writing: AtomicU64::new(0),
            pinned: AtomicU64::new(0),
            fragmented: AtomicU64::new(0),
            dictionaries: AtomicU64::new(0),
            backups: AtomicU64::new(0),
            is_reserve_waived: AtomicBool::new(false),
            has_evicted: AtomicBool::new(false),
            directories: AtomicU64::new(0),
            shard_bytes: (0..geometry.shards).map(|_| AtomicU64::new(0)).collect(),
            shard_protected: PerShard::new(geometry.shards, 0),
            shard_spared: (0..geometry.shards).map(|_| AtomicU64::new(0)).collect(),
            spared: AtomicU64::new(0),
            committed: AtomicU64::new(0),
            backup_bytes: PerShard::new(geometry.shards, 0),
            backup_spareable_bytes: PerShard::new(geometry.shards, 0),
            spared_offer_due: AtomicU64::new(0),
            skew: PerShard::new(geometry.shards, 0),
            skewed_idx: AtomicUsize::new(0),
            weights: PerShard::new(geometry.shards, geometry.slots_per_shard() as u64),
            quotas: Accounts::new(geometry.shards),
            captured: CaptureTotals::default(),
            limits: (min, Geometry::limit_max(shards, seg_len)),
            #[cfg(test)]
            fail_countdown: AtomicU64::new(0),
        })
    }

    /// Charges `bytes` of the caller's own memory, such as replication logs and fill leases.
    ///
    /// Returns false and charges nothing if the limit would be exceeded.
    #[must_use]
    pub fn charge(&self, bytes: u64) -> bool {
        self.try_charge(bytes, self.ceiling(BudgetClass::Backup))
    }

    /// Moves the charge for memory that the allocator holds between entries toward `bytes`. One
    /// thread calls it before each round of ticks, which evict for an increase.
    ///
    /// The charge only displaces evictable entries. It ends well before the others fill the memory,
    /// because a delete must then make room although it leaves a hole.
    pub fn charge_fragmentation(&self, bytes: u64) {
        let (limit, before) = (self.limit(), self.fragmented.load(Relaxed));
        let kept = self.committed.load(Relaxed) + self.spared();
        let evictable = spared_max(limit).saturating_sub(kept);
        let step = (limit / FRAGMENTED_STEP_DIVISOR).min(self.fragmentation_growth_max());
        let now = bytes.min(evictable / FRAGMENTED_DIVISOR).min(before + step);
        self.fragmented.store(now, Relaxed);
        self.used.fetch_add(now.wrapping_sub(before), Relaxed);
    }

    /// Charges `bytes` that are already allocated, even if that exceeds the limit.
    pub fn charge_unchecked(&self, bytes: u64) {
        self.used.fetch_add(bytes, Relaxed);
    }

    /// Replaces a charge of `before` bytes for dictionaries with one of `now`, even past the limit.
    /// No eviction frees them, so they count as committed.
    pub fn change_dictionaries(&self, before: u64, now: u64) {
        for bytes in [&self.used, &self.committed, &self.dictionaries] {
            bytes.fetch_add(now.wrapping_sub(before), Relaxed);
        }
    }

    /// Releases bytes that were charged with [`Budget::charge`].
    ///
    /// # Panics
    ///
    /// Panics if more bytes are released than were charged.
    pub fn release(&self, bytes: u64) {
        let before = self.used.fetch_sub(bytes, Relaxed);
        assert!(before >= bytes, "released bytes do not exceed charged bytes");
    }

    /// Returns the account for all memory beyond the limit.
    #[inline]
    #[must_use]
    pub fn process(&self) -> &'static dyn ProcessMemory {
        self.process
    }

    /// Returns the memory limit, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// Returns the bytes in use. This can exceed the limit just after the limit was lowered.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Returns the bytes charged to `shard`, excluding values that are still being received or are
    /// held only by readers.
    #[must_use]
    pub fn shard_bytes(&self, shard: usize) -> u64 {
        self.shard_bytes.get(shard).map_or(0, |shard_bytes| shard_bytes.load(Relaxed))
    }

    /// Sets the memory limit, in bytes. If usage exceeds it, ticks and writes evict until it is
    /// met.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::LimitTooLow`] or [`ConfigError::LimitTooHigh`] if `limit` is outside
    /// the range that this engine's geometry supports.
    pub fn set_limit(&self, limit: u64) -> Result<(), ConfigError> {
        self.check_limit(limit).inspect(|()| self.limit.store(limit, Relaxed))
    }

    /// Checks a limit without setting it.
    ///
    /// # Errors
    ///
    /// See [`Self::set_limit`].
    pub fn check_limit(&self, limit: u64) -> Result<(), ConfigError> {
        let (min, max) = self.limits;
        if limit < min {
            return Err(ConfigError::LimitTooLow { limit, min });
        }
        if limit > max {
            return Err(ConfigError::LimitTooHigh { limit, max });
        }
        Ok(())
    }

    pub(crate) fn charge_shard(&self, shard: usize, bytes: u64, budget_class: BudgetClass) -> bool {
        let is_charged = self.try_charge(bytes, self.ceiling(budget_class));
        if is_charged && let Some(shard_bytes) = self.shard_bytes.get(shard) {
            shard_bytes.fetch_add(bytes, Relaxed);
        }
        is_charged
    }

    pub(crate) fn release_shard(&self, shard: usize, bytes: u64) {
        if let Some(shard_bytes) = self.shard_bytes.get(shard) {
            let before = shard_bytes.fetch_sub(bytes, Relaxed);
            assert!(before >= bytes, "a shard releases no more than it was charged");
        }
        self.release(bytes);
    }

    /// Replaces `charged` bytes of `shard` with the `actual` bytes that are already allocated.
    #[inline]
    pub(crate) fn correct_shard(&self, shard: usize, charged: u64, actual: u64) {
        if actual < charged {
            self.release_shard(shard, charged - actual);
        } else if actual > charged {
            self.shard_bytes[shard].fetch_add(actual - charged, Relaxed);
            self.charge_unchecked(actual - charged);
        }
    }

    /// Returns the bytes of all spared collections.
    pub(crate) fn spared(&self) -> u64 {
        self.spared.load(Relaxed)
    }

    /// Returns the bytes of the namespaces' table directories.
    pub(crate) fn directory_bytes(&self) -> u64 {
        self.directories.load(Relaxed)
    }

    /// Replaces `before` spared bytes of `shard` with `now`.
    pub(crate) fn report_spared(&self, shard: usize, before: u64, now: u64) {
        for bytes in [&self.spared, &self.shard_spared[shard]] {
            bytes.fetch_add(now.wrapping_sub(before), Relaxed);
        }
    }

    /// Returns the total usage, in bytes, up to which allocations of the given class succeed.
    pub(crate) fn ceiling(&self, budget_class: BudgetClass) -> u64 {
        self.base_ceiling(budget_class) + self.allowance() + self.loans.load(Relaxed)
    }

    pub(crate) fn loans(&self) -> u64 {
        self.loans.load(Relaxed)
    }

    /// Replaces a loan of `before` bytes with one of `now`.
    pub(crate) fn change_loans(&self, before: u64, now: u64) {
        self.loans.fetch_add(now.wrapping_sub(before), Relaxed);
    }

    /// Sets whether the node's backup slots are only passing, and not worth evicting for a reserve.
    pub fn waive_reserve(&self, is_waived: bool) {
        self.is_reserve_waived.store(is_waived, Relaxed);
    }

    fn base_ceiling(&self, budget_class: BudgetClass) -> u64 {
        let limit = self.limit();
        match budget_class {
            BudgetClass::Normal
                if self.backups.load(Relaxed) > 0 && !self.is_reserve_waived.load(Relaxed) =>
            {
                limit - limit / RESERVE_DIVISOR
            }
            BudgetClass::Normal | BudgetClass::Backup => limit,
        }
    }

    /// Returns the bytes of `shard` that eviction or compaction may be able to free, without spared
    /// collections, backup slots and skew.
    pub(crate) fn shard_bytes_freeable(&self, shard: usize) -> u64 {
        let spared = self.shard_spared.get(shard).map_or(0, |bytes| bytes.load(Relaxed));
        let kept = spared + self.shard_protected.of(shard) + self.backup_bytes.of(shard);
        self.shard_bytes(shard).saturating_sub(kept + self.skew.of(shard))
    }

    /// Records the `protected` bytes of `shard`, and that its committed bytes changed from `before`
    /// to `now`.
    pub(crate) fn report_protected(&self, shard: usize, protected: u64, before: u64, now: u64) {
        self.shard_protected.set(shard, protected);
        if now != before {
            self.committed.fetch_add(now.wrapping_sub(before), Relaxed);
        }
    }

    /// Returns the bytes that the entries that may not be evicted need, with the dictionaries.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed.load(Relaxed)
    }

    /// Returns whether entries that may not be evicted take three quarters of the limit.
    #[must_use]
    pub fn is_mostly_protected(&self) -> bool {
        self.committed.load(Relaxed) > self.limit() / 4 * 3
    }

    /// Returns the part of the limit that entries which may not be evicted leave.
    #[must_use]
    pub fn unprotected_bytes(&self) -> u64 {
        self.limit().saturating_sub(self.committed.load(Relaxed))
    }

    /// Returns the bytes that are kept free of entries that may not be evicted.
    pub(crate) fn headroom(&self) -> u64 {
        self.limit() / HEADROOM_DIVISOR
    }

    /// Returns whether `bytes` more of entries that may not be evicted leave `headroom` bytes free.
    pub(crate) fn can_commit(&self, bytes: u64, headroom: u64) -> bool {
        let committed = self.committed.load(Relaxed).saturating_add(bytes);
        committed.saturating_add(headroom)
            <= self.base_ceiling(BudgetClass::Normal) + self.allowance()
    }

    /// Returns whether `shard` holds at least its fair share less `slack` bytes.
    ///
    /// The shards share the memory that is not in flight, fragmented, protected, spared or in
    /// backup slots.
    pub(crate) fn has_fair_share(&self, shard: usize, slack: u64) -> bool {
        let taken = self.in_flight()
            + self.shard_protected.total()
            + self.spared()
            + self.backup_bytes.total()
            + self.skew.total()
            + self.dictionaries.load(Relaxed)
            + self.fragmented.load(Relaxed);
        let shared = self.ceiling(BudgetClass::Normal).saturating_sub(taken);
        self.shard_bytes_freeable(shard).saturating_add(slack) >= self.share_of(shard, shared)
    }

    /// Returns the part of `bytes` that is due to the primary slots of `shard`.
    pub(crate) fn share_of(&self, shard: usize, bytes: u64) -> u64 {
        bytes.saturating_mul(self.weights.of(shard)) / self.weights.total().max(1)
    }

    /// Scales `bytes` of `shard`, so that shards with different numbers of primary slots compare.
    pub(crate) fn weighted(&self, shard: usize, bytes: u64) -> u64 {
        bytes.saturating_mul(SLOTS.into()) / self.weights.of(shard).max(1)
    }

    /// Returns whether `bytes` more could currently be charged for entries of primary slots.
    #[must_use]
    pub fn has_capacity(&self, bytes: u64) -> bool {
        self.used().saturating_add(bytes) <= self.ceiling(BudgetClass::Normal)
    }

    /// Returns the bytes of values that are being received or are held only by readers. These
    /// cannot be evicted, but are short-lived.
    pub(crate) fn in_flight(&self) -> u64 {
        self.writing.load(Relaxed).saturating_add(self.pinned.load(Relaxed))
    }

    /// Charges `bytes` for an incoming large value without attributing them to a shard. The caller
    /// has already registered them with [`Budget::begin_writing`].
    pub(crate) fn charge_pages(&self, bytes: u64, budget_class: BudgetClass) -> bool {
        self.try_charge(bytes, self.ceiling(budget_class))
    }

    /// Returns whether another directory of `bytes` would leave half of the limit for entries.
    pub(crate) fn can_add_directory(&self, bytes: u64) -> bool {
        self.directories.load(Relaxed).saturating_add(bytes) <= self.limit() / DIRECTORIES_DIVISOR
    }

    /// Accounts for a new directory. Returns false if directories would exceed half of the limit.
    pub(crate) fn add_directory(&self, bytes: u64) -> bool {
        let max = self.limit() / DIRECTORIES_DIVISOR;
        let raised = |now: u64| now.checked_add(bytes).filter(|&sum| sum <= max);
        self.directories.try_update(Relaxed, Relaxed, raised).is_ok()
    }

    pub(crate) fn drop_directory(&self, bytes: u64) {
        self.directories.fetch_sub(bytes, Relaxed);
    }

    pub(crate) fn add_backup(&self) {
        self.backups.fetch_add(1, Relaxed);
    }

    pub(crate) fn drop_backup(&self) {
        self.backups.fetch_sub(1, Relaxed);
    }

    /// Returns whether the values that only readers hold are within their share of memory.
    pub(crate) fn may_pin_more(&self) -> bool {
        self.pinned.load(Relaxed) <= self.limit() / PINNED_DIVISOR
    }

    /// Registers `bytes` of an incoming value. Returns false if all incoming values together would
    /// exceed `max`, or if readers pin too much memory.
    pub(crate) fn begin_writing(&self, bytes: u64, max: u64) -> bool {
        let raised = |now: u64| now.checked_add(bytes).filter(|&sum| sum <= max);
        self.may_pin_more() && self.writing.try_update(Relaxed, Relaxed, raised).is_ok()
    }

    /// Registers `bytes` of a replicated value that has already arrived and only needs to be
    /// copied. The limit on incoming values does not apply.
    pub(crate) fn begin_writing_unchecked(&self, bytes: u64) {
        self.writing.fetch_add(bytes, Relaxed);
    }

    /// Returns the limit on the total charge of incoming values, in bytes. One value of the maximum
    /// length fits, including its metadata.
    pub(crate) fn writing_max(&self) -> u64 {
        charge_of(usize::try_from(self.limit() / WRITING_DIVISOR).unwrap_or(usize::MAX))
    }

    pub(crate) fn end_writing(&self, bytes: u64) {
        self.writing.fetch_sub(bytes, Relaxed);
    }

    /// Attributes the bytes of a completely received value to `shard`.
    pub(crate) fn commit_pages(&self, shard: usize, bytes: u64) {
        self.end_writing(bytes);
        if let Some(shard_bytes) = self.shard_bytes.get(shard) {
            shard_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// Moves the bytes of a removed value from `shard` to the pinned total, where they stay until
    /// the last reader drops the value.
    pub(crate) fn pin(&self, shard: usize, bytes: u64) {
        self.pinned.fetch_add(bytes, Relaxed);
        if let Some(shard_bytes) = self.shard_bytes.get(shard) {
            let before = shard_bytes.fetch_sub(bytes, Relaxed);
            assert!(before >= bytes, "a shard pins no more than it was charged");
        }
    }

    pub(crate) fn unpin(&self, bytes: u64) {
        self.pinned.fetch_sub(bytes, Relaxed);
    }

    fn try_charge(&self, bytes: u64, ceiling: u64) -> bool {
        #[cfg(test)]
        if self.fail_countdown.try_update(Relaxed, Relaxed, |n| n.checked_sub(1)) == Ok(1) {
            return false;
        }
        let raised = |used: u64| used.checked_add(bytes).filter(|&sum| sum <= ceiling);
        self.used.try_update(Relaxed, Relaxed, raised).is_ok()
    }
}

/// The sums over the [accounts](crate::shard::capture::Account) of a node. They have their own
/// cache line, which every copy changes.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct CaptureTotals {
    pub(crate) len: AtomicU64,
    pub(crate) account_count: AtomicU64,
}
