//! Commands that read or change a key's TTL. Changing the TTL does not change the entry's version.

use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_store::entry::{Decision, Outcome};
use ringhold_types::entry::{Deadlines, Lifetime};
use ringhold_types::time::UnixTime;

use crate::commands::entry::{
    Usage, ValueType, {self},
};
use crate::commands::options::{Base, Unit};
use crate::commands::{Call, CommandResult};

/// `TTL key`
pub(crate) fn ttl(call: &mut Call<'_, '_>) -> CommandResult {
    // Redis rounds to the nearest second.
    reply_with_deadline(call, |deadline, clock| seconds(remaining(deadline, clock)))
}

/// `PTTL key`
pub(crate) fn pttl(call: &mut Call<'_, '_>) -> CommandResult {
    reply_with_deadline(call, remaining)
}

/// `EXPIRETIME key`
pub(crate) fn expiretime(call: &mut Call<'_, '_>) -> CommandResult {
    let wall = call.wall_time();
    reply_with_deadline(call, |deadline, clock| seconds(wall.to_unix(deadline, clock)))
}

/// `PEXPIRETIME key`
pub(crate) fn pexpiretime(call: &mut Call<'_, '_>) -> CommandResult {
    let wall = call.wall_time();
    reply_with_deadline(call, |deadline, clock| wall.to_unix(deadline, clock))
}

/// Rounds milliseconds to the nearest second.
pub(crate) fn seconds(millis: i64) -> i64 {
    millis / 1000 + i64::from(millis % 1000 >= 500)
}

/// Returns the milliseconds from `clock` until `deadline`.
fn remaining(deadline: i64, clock: UnixTime) -> i64 {
    deadline.saturating_sub(millis(clock)).max(0)
}

/// Replies with `convert(deadline, now)` for the key in argument 1, where both times are on its
/// slot's clock. Replies -1 if the key has no TTL and -2 if it does not exist.
fn reply_with_deadline(
    call: &mut Call<'_, '_>,
    convert: impl Fn(i64, UnixTime) -> i64,
) -> CommandResult {
    let number = call.read(call.target(1, ValueType::Any), Usage::Peek, |entry, clock, _| {
        entry.deadlines().hard.map_or(-1, |hard| convert(millis(hard), clock))
    })?;
    call.reply().integer(number.unwrap_or(-2));
    Ok(())
}

/// `PERSIST key`. It also protects a cached entry, but replies 0 because that has no TTL.
pub(crate) fn persist(call: &mut Call<'_, '_>) -> CommandResult {
    let mut before = Lifetime::Persistent;
    entry::edit(call.access, call.target(1, ValueType::Any), |old, _| {
        before = old.map_or(Lifetime::Persistent, |entry| entry.deadlines().lifetime());
        match before {
            Lifetime::Persistent => Decision::Keep,
            Lifetime::Cached | Lifetime::Expiring => Decision::Touch(Deadlines::NEVER),
        }
    })?;
    call.reply().integer(i64::from(before == Lifetime::Expiring));
    Ok(())
}

/// The `NX`, `XX`, `GT` and `LT` options, which decide whether a new deadline is applied.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent command options")]
pub(crate) struct Condition {
    if_none: bool,
    if_some: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Condition {
    pub(crate) fn parse(args: Args<'_>, idxs: Range<usize>) -> Result<Self, Failure> {
        let mut condition = Self::default();
        for idx in idxs {
            let flag = match args.get(idx).to_ascii_lowercase().as_slice() {
                b"nx" => &mut condition.if_none,
                b"xx" => &mut condition.if_some,
                b"gt" => &mut condition.if_later,
                b"lt" => &mut condition.if_earlier,
                _ => {
                    let arg = String::from_utf8_lossy(args.get(idx)).into_owned();
                    return Err(Failure::owned(format!("ERR Unsupported option {arg}")));
                }
            };
            *flag = true;
        }
        if condition.if_none && (condition.if_some || condition.if_later || condition.if_earlier) {
            return Err(Failure::text(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if condition.if_later && condition.if_earlier {
            return Err(Failure::text("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(condition)
    }

    /// Returns whether the deadline `next` may replace `present`. A missing deadline counts as
    /// infinite.
    pub(crate) fn allows(self, present: Option<UnixTime>, next: i64) -> bool {
        let present = present.map(|time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
        !(self.if_none && present.is_some()
            || self.if_some && present.is_none()
            || self.if_later && present.is_none_or(|present| next <= present)
            || self.if_earlier && present.is_some_and(|present| next >= present))
    }
}

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub(crate) fn expire(call: &mut Call<'_, '_>) -> CommandResult {
    set_deadline(call, "expire", Unit::Seconds, Base::Now)
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
pub(crate) fn pexpire(call: &mut Call<'_, '_>) -> CommandResult {
    set_deadline(call, "pexpire", Unit::Millis, Base::Now)
}

/// `EXPIREAT key unix-time-seconds [NX | XX | GT | LT]`
pub(crate) fn expireat(call: &mut Call<'_, '_>) -> CommandResult {
    set_deadline(call, "expireat", Unit::Seconds, Base::Epoch)
}

/// `PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]`
pub(crate) fn pexpireat(call: &mut Call<'_, '_>) -> CommandResult {
    set_deadline(call, "pexpireat", Unit::Millis, Base::Epoch)
}

fn set_deadline(call: &mut Call<'_, '_>, command: &str, unit: Unit, base: Base) -> CommandResult {
    let invalid = || Failure::invalid_expire(command);
    let condition = Condition::parse(call.args, 3..call.args.len())?;
    let number = call.integer(2)?;
    let number = unit.millis(number).ok_or_else(invalid)?;
    let wall = call.wall_time();
    let deadline_at = |clock: UnixTime| match base {
        Base::Now => number.checked_add(millis(clock)),
        Base::Epoch => Some(wall.to_deadline(number, clock)),
    };
    deadline_at(call.now.unix()).ok_or_else(invalid)?;
    update_deadline(call, |deadlines, clock| {
        let deadline = deadline_at(clock).unwrap_or(i64::MAX);
        let until = u64::try_from(deadline).unwrap_or(0);
        if !condition.allows(deadlines.hard, deadline) {
            Decision::Keep
        } else if deadline <= millis(clock) {
            // The deadline has already passed.
            Decision::Delete
        } else {
            Decision::Touch(Deadlines::until(Some(UnixTime(until))))
        }
    })
}

/// Converts a time to Unix milliseconds.
pub(crate) fn millis(time: UnixTime) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Passes the deadlines of the key in argument 1 and its slot's clock to `decide`, and applies the
/// decision. Replies 1 if the entry changed, otherwise 0.
fn update_deadline(
    call: &mut Call<'_, '_>,
    decide: impl Fn(Deadlines, UnixTime) -> Decision<'static>,
) -> CommandResult {
    let outcome = entry::edit(call.access, call.target(1, ValueType::Any), |old, clock| {
        old.map_or(Decision::Keep, |entry| decide(entry.deadlines(), clock))
    })?;
    call.reply().integer(i64::from(outcome != Outcome::Kept));
    Ok(())
}
