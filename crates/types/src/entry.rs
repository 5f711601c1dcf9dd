//! Entry metadata: versions, content types and deadlines.

use core::fmt;

use crate::time::UnixTime;

/// The version of an entry. Versions increase with every write to the entry's slot.
///
/// The range is 0 to [`Version::MAX`] (56 bits), and no written entry has version 0. The version is
/// the HTTP `ETag` and the value that compare-and-swap checks in every protocol. Changing the TTL
/// does not change it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

impl Version {
    /// The highest version. Unix time in microseconds reaches it after the year 4200.
    pub const MAX: Self = Self((1 << 56) - 1);

    /// Returns the version for the next write, `max(self + 1, micros)`, where `self` is the slot's
    /// last version and `micros` is the slot's clock in Unix microseconds.
    ///
    /// # Panics
    ///
    /// Panics if the result exceeds [`Version::MAX`], which takes about two thousand years.
    #[must_use]
    pub fn next(self, micros: u64) -> Self {
        let next = Self((self.0 + 1).max(micros));
        assert!(next <= Self::MAX, "a version fits in 56 bits");
        next
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An index into a table of content types, where each row holds a type and an encoding. Opaque to
/// the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContentTypeId(pub u16);

impl ContentTypeId {
    /// The entry has no content type.
    pub const NONE: Self = Self(0);
    /// Marks a content type whose text is stored with the entry because the table was full. Never a
    /// valid index.
    pub const INLINE: Self = Self(0xFFFF);
}

/// The stored form of an entry's content type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentType<'a> {
    /// An index into the caller's content type table. Never [`ContentTypeId::INLINE`].
    Interned(ContentTypeId),
    /// Inline text of at most [`ContentType::TEXT_LEN_MAX`] bytes.
    Text(&'a [u8]),
}

impl ContentType<'_> {
    /// No content type. This takes no space in the item.
    pub const NONE: Self = Self::Interned(ContentTypeId::NONE);
    /// Maximum length of inline text, in bytes.
    pub const TEXT_LEN_MAX: usize = 255;
}

/// How long the writer of an entry needs it. Eviction policies are defined by this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lifetime {
    /// Until it is deleted.
    Persistent,
    /// While there is memory for it: it has no TTL, and a cache interface wrote it.
    Cached,
    /// Until its hard deadline at most.
    Expiring,
}

/// The times at which an entry becomes stale and expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deadlines {
    /// The time from which the entry is expired. `None` means that it never expires.
    pub hard: Option<UnixTime>,
    /// The time from which hits are marked as stale. `None` means that the entry never becomes
    /// stale.
    pub soft: Option<UnixTime>,
    /// Whether the lifetime is [`Lifetime::Cached`] if there is no hard deadline. A write that
    /// keeps the TTL keeps this too.
    pub is_cached: bool,
}

/// The encoded hard deadline of [`Lifetime::Cached`]. It needs feature version 6.
const CACHED_MS: u64 = u64::MAX - 1;

impl Deadlines {
    /// Deadlines of a persistent entry that never becomes stale.
    pub const NEVER: Self = Self { hard: None, soft: None, is_cached: false };
    /// Deadlines of a cached entry that never becomes stale.
    pub const CACHED: Self = Self { is_cached: true, ..Self::NEVER };

    /// Returns the deadlines of an entry that expires at `hard`, or else is persistent.
    #[inline]
    #[must_use]
    pub const fn until(hard: Option<UnixTime>) -> Self {
        Self { hard, ..Self::NEVER }
    }

    /// Decodes the result of [`Self::to_millis`].
    #[inline]
    #[must_use]
    pub fn from_millis([soft, hard]: [Option<u64>; 2]) -> Self {
        let is_cached = hard == Some(CACHED_MS);
        let hard = if is_cached { None } else { hard.map(UnixTime) };
        Self { hard, soft: soft.map(UnixTime), is_cached }
    }

    /// Returns the soft and the hard deadline as files and peer messages have them.
    #[inline]
    #[must_use]
    pub fn to_millis(self) -> [Option<u64>; 2] {
        let hard = match self.lifetime() {
            Lifetime::Cached => Some(CACHED_MS),
            Lifetime::Persistent | Lifetime::Expiring => self.hard.map(UnixTime::as_millis),
        };
        [self.soft.map(UnixTime::as_millis), hard]
    }

    /// Returns how long the entry's writer needs it.
    #[inline]
    #[must_use]
    pub const fn lifetime(&self) -> Lifetime {
        match (self.hard, self.is_cached) {
            (Some(_), _) => Lifetime::Expiring,
            (None, true) => Lifetime::Cached,
            (None, false) => Lifetime::Persistent,
        }
    }

    /// Returns whether the entry has expired at `now`. It is already expired at the deadline
    /// itself.
    #[must_use]
    pub fn is_expired(&self, now: UnixTime) -> bool {
        self.hard.is_some_and(|deadline| deadline <= now)
    }

    /// Returns whether the entry has reached its soft deadline at `now`.
    #[must_use]
    pub fn is_stale(&self, now: UnixTime) -> bool {
        self.soft.is_some_and(|deadline| deadline <= now)
    }
}
