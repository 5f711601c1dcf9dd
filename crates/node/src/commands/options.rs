//! Options that several commands share: times to live, and conditions of a write.

use ringhold_store::entry::EntryRef;
use ringhold_types::entry::Deadlines;
use ringhold_types::time::{Duration, UnixTime};

use super::Call;
use crate::error::Failure;
use crate::shard::access::ShardLocks;

/// The latest time that an entry can end at, in milliseconds since 1970: in November 2059, since the store keeps
/// deadlines in 40 bits from 2025 on. What a client sets beyond it ends then.
pub(super) const DEADLINE_MAX_MILLIS: u64 = 1_735_689_600_000 + (1 << 40) - 2;

/// What becomes of a key's time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// It gets the default of its namespace.
    Default,
    /// It stays as it is; a new key gets the default.
    Keep,
    /// It ends.
    Never,
    /// It ends after this, by the clock of the key's slot.
    For(Duration),
    /// It ends at this time.
    Until(UnixTime),
}

impl Lifetime {
    /// The end that it names, when the clock of the key's slot says `clock`.
    pub(super) fn end(self, clock: UnixTime) -> Option<UnixTime> {
        match self {
            Self::For(ttl) => Some(UnixTime(clock.after(ttl).as_millis().min(DEADLINE_MAX_MILLIS))),
            Self::Until(time) => Some(time),
            Self::Default | Self::Keep | Self::Never => None,
        }
    }

    /// The deadlines of an entry after a write when the clock of its slot says `clock`; `default_ttl` is that of its
    /// namespace.
    pub(super) fn deadlines(
        self,
        old: Option<&EntryRef<'_>>,
        (clock, default_ttl): (UnixTime, Option<Duration>),
    ) -> Deadlines {
        let fresh = Deadlines { hard: default_ttl.map(|ttl| clock.after(ttl)), soft: None };
        match self {
            Self::Default => fresh,
            Self::Keep => old.map_or(fresh, EntryRef::deadlines),
            Self::Never => Deadlines::NEVER,
            Self::For(_) | Self::Until(_) => Deadlines { hard: self.end(clock), soft: None },
        }
    }
}

/// The unit of a time in a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Millis,
}

impl Unit {
    /// The number in milliseconds; `None` beyond 64 bits.
    pub(super) fn millis(self, number: i64) -> Option<i64> {
        number.checked_mul(match self {
            Self::Seconds => 1000,
            Self::Millis => 1,
        })
    }
}

/// What a time in a command counts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Base {
    Now,
    /// 1970.
    Epoch,
}

/// A time among the words of a command. Its number is looked at when all words are known to be right, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExpiryOption {
    /// Which argument the number is.
    pub idx: usize,
    pub unit: Unit,
    pub base: Base,
}

impl<C: ShardLocks> Call<'_, '_, C> {
    /// What a positive time to live, or a time since 1970, makes of a key; `command` is named in the error.
    pub(super) fn lifetime(
        &self,
        ExpiryOption { idx, unit, base }: ExpiryOption,
        command: &str,
    ) -> Result<Lifetime, Failure> {
        let from = match base {
            Base::Now => self.now.unix().as_millis(),
            Base::Epoch => 0,
        };
        let millis = unit.millis(self.integer(idx)?).and_then(|millis| u64::try_from(millis).ok());
        let millis = millis.filter(|millis| {
            let is_in_range = |end: u64| i64::try_from(end).is_ok();
            *millis > 0 && millis.checked_add(from).is_some_and(is_in_range)
        });
        let millis = millis.ok_or_else(|| Failure::invalid_expire(command))?;
        Ok(match base {
            Base::Now => Lifetime::For(Duration::from_millis(millis)),
            Base::Epoch => Lifetime::Until(UnixTime(millis.min(DEADLINE_MAX_MILLIS))),
        })
    }

    /// The time that the option at `idx` gives, if it is one of `EX PX EXAT PXAT`, which take the next argument.
    ///
    /// # Errors
    ///
    /// [`Failure::SYNTAX`] when it is none, or another one than that of `before`: the same may be repeated.
    pub(super) fn time(
        &self,
        idx: usize,
        before: Option<ExpiryOption>,
    ) -> Result<ExpiryOption, Failure> {
        let known = [
            ("ex", Unit::Seconds, Base::Now),
            ("px", Unit::Millis, Base::Now),
            ("exat", Unit::Seconds, Base::Epoch),
            ("pxat", Unit::Millis, Base::Epoch),
        ];
        let option = known.iter().find(|(word, _, _)| self.args.is(idx, word));
        let option = option.filter(|_| idx + 1 < self.args.len());
        let time = option.map(|&(_, unit, base)| ExpiryOption { idx: idx + 1, unit, base });
        let is_allowed = |time: &ExpiryOption| {
            before.is_none_or(|before| (before.unit, before.base) == (time.unit, time.base))
        };
        time.filter(is_allowed).ok_or(Failure::SYNTAX)
    }
}
