//! Commands that compare a stored string with a value or a digest.

use std::cell::Cell;
use std::hash::Hasher as _;

use ringhold_request::error::Failure;
use ringhold_store::entry::ValueRef;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;
use twox_hash::XxHash3_64;

use crate::commands::entry::ValueType;
use crate::commands::strings::read_as;
use crate::commands::{Call, CommandResult, ops};

/// Returns whether a stored value equals `bytes`.
pub(crate) fn equals(value: ValueRef<'_>, bytes: &[u8]) -> bool {
    match value {
        ValueRef::Bytes(stored) => stored == bytes,
        ValueRef::Large(large) if large.len() == bytes.len() => {
            let mut rest = bytes;
            large.chunks().all(|chunk| {
                let (start, after) = rest.split_at(chunk.len());
                rest = after;
                start == chunk
            })
        }
        ValueRef::Large(_) => false,
    }
}

/// Returns the 64-bit XXH3 hash of a stored value.
fn digest_of(value: ValueRef<'_>) -> u64 {
    match value {
        ValueRef::Bytes(bytes) => XxHash3_64::oneshot(bytes),
        ValueRef::Large(large) => {
            let mut hasher = XxHash3_64::new();
            large.chunks().for_each(|chunk| hasher.write(chunk));
            hasher.finish()
        }
    }
}

fn parse_digest(text: &[u8]) -> Result<u64, Failure> {
    let append = |digest: u64, &byte| Some(digest << 4 | u64::from(char::from(byte).to_digit(16)?));
    let digest = text.iter().try_fold(0, append).filter(|_| text.len() == 16);
    digest.ok_or(Failure::text("ERR must be exactly 16 hexadecimal characters"))
}

/// `DIGEST key`, as in Redis 8.4.
pub(crate) fn digest(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, protocol, mut len) = (call.key(1), call.state.protocol, 0);
    read_as(call, key, |_, entry, out| {
        let text = format!("{:016x}", digest_of(entry.value()?.get()));
        Encoder::new(&mut out.bytes, protocol).bulk(text.as_bytes());
        len = entry.value_len();
        Ok(true)
    })?;
    call.access.record_copy(len);
    Ok(())
}

/// `DELIFEQ key value`, as in Valkey 9.
pub(crate) fn delifeq(call: &mut Call<'_, '_>) -> CommandResult {
    let expected = call.args.get(2);
    delete_if(call, ValueType::String, |value| equals(value, expected))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`, as in Redis 8.4.
pub(crate) fn delex(call: &mut Call<'_, '_>) -> CommandResult {
    match call.args.len() {
        2 => return delete_if(call, ValueType::Any, |_| true),
        4 => {}
        _ => return Err(Failure::arity(CommandId::DelEx.command())),
    }
    let (condition, operand) = (call.args.get(2).to_ascii_lowercase(), call.args.get(3));
    let is_equality = condition.ends_with(b"eq");
    match condition.as_slice() {
        b"ifeq" | b"ifne" => {
            delete_if(call, ValueType::String, |value| equals(value, operand) == is_equality)
        }
        b"ifdeq" | b"ifdne" => {
            let digest = parse_digest(operand)?;
            delete_if(call, ValueType::String, |value| (digest_of(value) == digest) == is_equality)
        }
        _ => Err(Failure::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
    }
}

/// Deletes the key in argument 1 if it exists and its value meets `condition`.
fn delete_if(
    call: &mut Call<'_, '_>,
    value_type: ValueType,
    condition: impl Fn(ValueRef<'_>) -> bool,
) -> CommandResult {
    let target = call.target(1, value_type);
    let read = Cell::new(Ok(()));
    let found = ops::delete(call.access, target, |old| {
        // Without a condition on the value, deleting a missing key ends its fill lease, as in
        // `DEL`.
        old.map_or(value_type == ValueType::Any, |entry| {
            entry
                .value()
                .inspect_err(|&error| read.set(Err(error)))
                .is_ok_and(|it| condition(it.get()))
        })
    })?;
    read.get()?;
    call.reply().integer(i64::from(found.is_deleted && found.version.is_some()));
    Ok(())
}
