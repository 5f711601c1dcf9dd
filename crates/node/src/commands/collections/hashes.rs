//! Commands that read and write the fields of a hash. [`super::field_ttls`] has those with TTLs.

use ringhold_request::error::Failure;
use ringhold_request::long_double::LongDouble;
use ringhold_request::number;
use ringhold_store::collection::{Element, Kind, Stored};
use ringhold_wire::resp::table::CommandId;

use super::elements;
use crate::commands::collections::Shape;
use crate::commands::strings::counters::{NOT_FINITE, NOT_FLOAT};
use crate::commands::{Call, CommandResult};

/// `HSET key field value [field value …]`
pub(crate) fn hset(call: &mut Call<'_, '_>) -> CommandResult {
    let added = set_fields(call, CommandId::HSet)?;
    call.reply_count(added)
}

/// `HMSET key field value [field value …]`
pub(crate) fn hmset(call: &mut Call<'_, '_>) -> CommandResult {
    set_fields(call, CommandId::HMSet)?;
    call.reply().ok();
    Ok(())
}

/// Writes the fields, which removes their TTLs, and returns the number of new ones.
fn set_fields(call: &mut Call<'_, '_>, id: CommandId) -> Result<usize, Failure> {
    let fields = call.args.from(2);
    if !fields.len().is_multiple_of(2) {
        return Err(Failure::arity(id.command()));
    }
    let lengths = call.edit_collection(1, Kind::Hash, &mut |_, task| {
        fields
            .pairs()
            .try_for_each(|(name, value)| task.put(Element { value, ..Element::named(name) }))
    })?;
    Ok(lengths.after - lengths.before)
}

/// `HSETNX key field value`
pub(crate) fn hsetnx(call: &mut Call<'_, '_>) -> CommandResult {
    let field = Element { value: call.args.get(3), ..Element::named(call.args.get(2)) };
    let lengths = call.edit_collection(1, Kind::Hash, &mut |hash, task| {
        if hash.get(field.name).is_none() { task.put(field) } else { Ok(()) }
    })?;
    call.reply_count(lengths.after - lengths.before)
}

/// `HGET key field`
pub(crate) fn hget(call: &mut Call<'_, '_>) -> CommandResult {
    let name = call.args.get(2);
    call.view_collection(1, Kind::Hash, &mut |hash, task| {
        task.bulk_or_null(hash.get(name).as_ref().map(|it| &*it.value))
    })
}

/// `HMGET key field [field …]`
pub(crate) fn hmget(call: &mut Call<'_, '_>) -> CommandResult {
    let names = call.args.from(2);
    call.view_collection(1, Kind::Hash, &mut |hash, task| {
        task.search_in(hash, names.len())?;
        task.reply().array(names.len());
        names
            .values()
            .try_for_each(|name| task.bulk_or_null(hash.get(name).as_ref().map(|it| &*it.value)))
    })
}

/// `HSTRLEN key field`
pub(crate) fn hstrlen(call: &mut Call<'_, '_>) -> CommandResult {
    let name = call.args.get(2);
    call.view_collection(1, Kind::Hash, &mut |hash, task| {
        task.count(hash.get(name).map_or(0, |it| it.value.len()))
    })
}

/// `HGETALL key`
pub(crate) fn hgetall(call: &mut Call<'_, '_>) -> CommandResult {
    elements::all(call, Kind::Hash, Shape::Map)
}

/// `HKEYS key`
pub(crate) fn hkeys(call: &mut Call<'_, '_>) -> CommandResult {
    elements::all(call, Kind::Hash, Shape::Names)
}

/// `HVALS key`
pub(crate) fn hvals(call: &mut Call<'_, '_>) -> CommandResult {
    elements::all(call, Kind::Hash, Shape::Values)
}

/// `HINCRBY key field increment`
pub(crate) fn hincrby(call: &mut Call<'_, '_>) -> CommandResult {
    let (zero, by) = (zero_field(call.args.get(2)), call.args.integer(3)?);
    call.edit_collection(1, Kind::Hash, &mut |hash, task| {
        let stored = hash.get(zero.name);
        let field = stored.as_ref().map_or(zero, Stored::element);
        let old = number::parse_i64(field.value)
            .ok_or(Failure::text("ERR hash value is not an integer"))?;
        let sum = old.checked_add(by).ok_or(Failure::OVERFLOW)?;
        task.reply().integer(sum);
        task.put(Element { value: itoa::Buffer::new().format(sum).as_bytes(), ..field })
    })?;
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
pub(crate) fn hincrbyfloat(call: &mut Call<'_, '_>) -> CommandResult {
    let zero = zero_field(call.args.get(2));
    let by = LongDouble::parse(call.args.get(3)).ok_or(NOT_FLOAT)?;
    LongDouble::ZERO.checked_add(by).ok_or(Failure::text("ERR value is NaN or Infinity"))?;
    call.edit_collection(1, Kind::Hash, &mut |hash, task| {
        let stored = hash.get(zero.name);
        let field = stored.as_ref().map_or(zero, Stored::element);
        // Converting a number of thousands of digits is slow.
        task.search(field.value.len().min(ringhold_request::long_double::TEXT_LEN_MAX))?;
        let old =
            LongDouble::parse(field.value).ok_or(Failure::text("ERR hash value is not a float"))?;
        let sum = old.checked_add(by).ok_or(NOT_FINITE)?.to_string();
        task.search(sum.len() / 2)?;
        task.bulk(sum.as_bytes())?;
        task.put(Element { value: sum.as_bytes(), ..field })
    })?;
    Ok(())
}

/// Returns the field that stands in for a missing counter.
fn zero_field(name: &[u8]) -> Element<'_> {
    Element { value: b"0", ..Element::named(name) }
}
