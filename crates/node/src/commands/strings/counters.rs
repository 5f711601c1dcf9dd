//! String commands that increment or decrement a number.

use ringhold_request::error::Failure;
use ringhold_request::long_double::{LongDouble, TEXT_LEN_MAX};
use ringhold_store::entry::{Decision, EntryRef, Value};

use crate::commands::entry::{
    ValueType, {self},
};
use crate::commands::ops::{
    Increment, NotAdded, TtlOptions, ValueFormat, {self},
};
use crate::commands::options::Expiry;
use crate::commands::{Call, CommandResult};

pub(crate) const NOT_FLOAT: Failure = Failure::text("ERR value is not a valid float");
pub(crate) const NOT_FINITE: Failure = Failure::text("ERR increment would produce NaN or Infinity");

/// `INCR key`
pub(crate) fn incr(call: &mut Call<'_, '_>) -> CommandResult {
    add(call, 1)
}

/// `DECR key`
pub(crate) fn decr(call: &mut Call<'_, '_>) -> CommandResult {
    add(call, -1)
}

/// `INCRBY key increment`
pub(crate) fn incrby(call: &mut Call<'_, '_>) -> CommandResult {
    let by = call.integer(2)?;
    add(call, by)
}

/// `DECRBY key decrement`
pub(crate) fn decrby(call: &mut Call<'_, '_>) -> CommandResult {
    let by = call.integer(2)?.checked_neg().ok_or(Failure::text("ERR decrement would overflow"))?;
    add(call, by)
}

/// Adds `by` to the counter named by argument 1 and keeps its TTL. A missing key counts as 0.
fn add(call: &mut Call<'_, '_>, by: i64) -> CommandResult {
    let target = call.target(1, ValueType::String);
    let addition =
        Increment { by, initial: Some(by), ttl_options: keep_ttl(call), is_ttl_kept: true };
    match ops::add(call.access, target, addition, |_| true)? {
        Ok((sum, _)) => call.reply().integer(sum),
        Err(NotAdded::NotInteger) => return Err(Failure::NOT_INTEGER),
        Err(NotAdded::Overflow) => return Err(Failure::OVERFLOW),
        Err(NotAdded::Condition(_)) => unreachable!("the write is unconditional"),
    }
    Ok(())
}

/// `INCRBYFLOAT key increment`
pub(crate) fn incrbyfloat(call: &mut Call<'_, '_>) -> CommandResult {
    let by = LongDouble::parse(call.args.get(2)).ok_or(NOT_FLOAT)?;
    let (target, ttl_options) = (call.target(1, ValueType::String), keep_ttl(call));
    let mut buffers = (Err(NOT_FLOAT), ValueFormat::NONE);
    call.access.write(target.key.at.slot, |shard, shards| {
        entry::edit_locked(shard, shards, target, &mut buffers, |(sum, format), old, clock| {
            *sum = float_sum(old.as_ref(), by);
            let Ok(sum) = sum else { return Decision::Keep };
            if let Some(old) = &old {
                *format = ValueFormat::of(old);
            }
            let deadlines = ttl_options.deadlines(old.as_ref(), clock);
            format.put(Value::Bytes(sum.as_bytes()), deadlines)
        })
    })?;
    let (sum, _) = buffers;
    call.reply().bulk(sum?.as_bytes());
    Ok(())
}

/// Returns the decimal text of the entry's value plus `by`. A missing key counts as 0.
fn float_sum(old: Option<&EntryRef<'_>>, by: LongDouble) -> Result<String, Failure> {
    let before = match old {
        None => Some(LongDouble::ZERO),
        Some(entry) if entry.value_len() <= TEXT_LEN_MAX => {
            LongDouble::parse(&entry.value()?.into_bytes())
        }
        Some(_) => None,
    };
    let sum = before.ok_or(NOT_FLOAT)?.checked_add(by).ok_or(NOT_FINITE)?;
    Ok(sum.to_string())
}

/// Returns the options of a write that keeps the TTL. A new key gets its namespace's default TTL.
fn keep_ttl(call: &Call<'_, '_>) -> TtlOptions {
    TtlOptions::of(Expiry::Keep, call.node.namespaces.default_ttl(call.state.namespace))
}
