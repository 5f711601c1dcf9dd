//! Parsing of the TTL options that several commands share.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::limits::DEADLINE_MAX_MILLIS;
use ringhold_store::entry::EntryRef;
use ringhold_types::entry::Deadlines;
use ringhold_types::time::{Duration, UnixTime};

use super::Call;
use super::wall_time::WallTime;
use crate::state::NodeState;

/// How a write sets a key's TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// Use the namespace's default TTL.
    Default,
    /// Like `Default`, for a cache interface: without a TTL, the entry is cached.
    Cached,
    /// Keep the current TTL. A new key gets the default.
    Keep,
    /// Remove the TTL.
    Never,
    /// Expire after this duration, measured on the clock of the key's slot.
    For(Duration),
    /// Expire at this Unix time in milliseconds.
    Until(i64, WallTime),
}

impl Expiry {
    /// Returns the expiry of a write without a TTL through a cache interface.
    #[inline]
    pub(super) fn of_cache(node: &NodeState) -> Self {
        if node.namespaces.has_cached_entries() { Self::Cached } else { Self::Default }
    }

    /// Returns the explicit deadline, if any, for a write at slot time `clock`.
    pub(super) fn deadline(self, clock: UnixTime) -> Option<UnixTime> {
        match self {
            Self::For(ttl) => Some(UnixTime(clock.after(ttl).as_millis().min(DEADLINE_MAX_MILLIS))),
            Self::Until(unix_ms, wall) => {
                let millis = u64::try_from(wall.to_deadline(unix_ms, clock)).unwrap_or(0);
                Some(UnixTime(millis))
            }
            Self::Default | Self::Cached | Self::Keep | Self::Never => None,
        }
    }

    /// Returns an entry's deadlines after a write at slot time `clock`. `default_ttl` is the
    /// namespace's default.
    pub(super) fn deadlines(
        self,
        old: Option<&EntryRef<'_>>,
        clock: UnixTime,
        default_ttl: Option<Duration>,
    ) -> Deadlines {
        let fresh = Deadlines::until(default_ttl.map(|ttl| clock.after(ttl)));
        match self {
            Self::Default => fresh,
            Self::Cached => Deadlines { is_cached: fresh.hard.is_none(), ..fresh },
            Self::Keep => old.map_or(fresh, EntryRef::deadlines),
            Self::Never => Deadlines::NEVER,
            Self::For(_) | Self::Until(..) => Deadlines::until(self.deadline(clock)),
        }
    }
}

/// The unit of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Millis,
}

impl Unit {
    /// Converts `number` to milliseconds. Returns `None` on overflow.
    pub(super) fn millis(self, number: i64) -> Option<i64> {
        number.checked_mul(match self {
            Self::Seconds => 1000,
            Self::Millis => 1,
        })
    }
}

/// The origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Base {
    Now,
    /// The Unix epoch.
    Epoch,
}

/// A TTL option of a command. As in Redis, its number is parsed only after all options have passed
/// the syntax check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExpiryOption {
    /// Index of the argument that holds the number.
    pub idx: usize,
    pub unit: Unit,
    pub base: Base,
}

impl ExpiryOption {
    /// Parses the `EX`, `PX`, `EXAT` or `PXAT` option at `idx`, whose number is the next argument.
    ///
    /// # Errors
    ///
    /// [`Failure::SYNTAX`] if the argument is none of these or differs from the earlier option
    /// `before`. Repeating the same option is allowed.
    pub(super) fn parse(args: Args<'_>, idx: usize, before: Option<Self>) -> Result<Self, Failure> {
        let known = [
            ("ex", Unit::Seconds, Base::Now),
            ("px", Unit::Millis, Base::Now),
            ("exat", Unit::Seconds, Base::Epoch),
            ("pxat", Unit::Millis, Base::Epoch),
        ];
        let option = known.iter().find(|(name, _, _)| args.is(idx, name));
        let option = option.filter(|_| idx + 1 < args.len());
        let time = option.map(|&(_, unit, base)| Self { idx: idx + 1, unit, base });
        let is_allowed = |time: &Self| {
            before.is_none_or(|before| (before.unit, before.base) == (time.unit, time.base))
        };
        time.filter(is_allowed).ok_or(Failure::SYNTAX)
    }
}

impl Call<'_, '_> {
    /// Parses the number of a TTL option, which must be positive. `command` is the name used in the
    /// error.
    pub(super) fn parse_expiry(
        &self,
        ExpiryOption { idx, unit, base }: ExpiryOption,
        command: &str,
    ) -> Result<Expiry, Failure> {
        let from = match base {
            Base::Now => self.now.unix().as_millis(),
            Base::Epoch => 0,
        };
        let millis = unit.millis(self.integer(idx)?).and_then(|millis| u64::try_from(millis).ok());
        let millis = millis.filter(|millis| {
            let is_in_range = |deadline: u64| i64::try_from(deadline).is_ok();
            *millis > 0 && millis.checked_add(from).is_some_and(is_in_range)
        });
        let millis = millis.ok_or_else(|| Failure::invalid_expire(command))?;
        Ok(match base {
            Base::Now => Expiry::For(Duration::from_millis(millis)),
            Base::Epoch => Expiry::Until(millis.cast_signed(), self.wall_time()),
        })
    }
}
