//! Commands on the members of a set. [`super::gather`] has those that combine sets.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_store::collection::{Element, Kind};
use ringhold_wire::resp::table::CommandId;

use super::elements;
use crate::commands::collections::Shape;
use crate::commands::{Call, CommandResult};

/// `SADD key member [member …]`
pub(crate) fn sadd(call: &mut Call<'_, '_>) -> CommandResult {
    let names = call.args.from(2);
    let added = add(call, 1, names)?;
    call.reply_count(added)
}

/// Adds members to the set at argument `idx`, and returns the number of new ones.
fn add(call: &mut Call<'_, '_>, idx: usize, names: Args<'_>) -> Result<usize, Failure> {
    let lengths = call.edit_collection(idx, Kind::Set, &mut |set, task| {
        task.search_in(set, names.len())?;
        let mut new = names.values().filter(|name| set.get(name).is_none());
        new.try_for_each(|name| task.put(Element::named(name)))
    })?;
    Ok(lengths.after - lengths.before)
}

/// `SMEMBERS key`
pub(crate) fn smembers(call: &mut Call<'_, '_>) -> CommandResult {
    elements::all(call, Kind::Set, Shape::Set)
}

/// `SMISMEMBER key member [member …]`
pub(crate) fn smismember(call: &mut Call<'_, '_>) -> CommandResult {
    let names = call.args.from(2);
    call.view_collection(1, Kind::Set, &mut |set, task| {
        task.search_in(set, names.len())?;
        task.reply().array(names.len());
        names.values().try_for_each(|name| task.count(set.get(name).is_some().into()))
    })
}

/// `SPOP key [count]`
pub(crate) fn spop(call: &mut Call<'_, '_>) -> CommandResult {
    let (count, mut prng) = (call.args.pop_count()?, call.prng());
    call.edit_collection(1, Kind::Set, &mut |set, task| {
        let wanted = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
        let picked = elements::pick(set, wanted, &mut prng, task)?;
        picked.iter().try_for_each(|member| task.remove(&member.name))?;
        match count {
            Some(_) => task.elements(Shape::Set, picked.len(), &mut picked.into_iter()),
            None => task.bulk_or_null(picked.first().map(|member| &*member.name)),
        }
    })?;
    Ok(())
}

/// `SMOVE source destination member`
pub(crate) fn smove(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    call.with_keys_locked(CommandId::SMove, &mut |call| {
        let mut is_member = false;
        let source = call.edit_collection(1, Kind::Set, &mut |set, _| {
            is_member = set.get(args.get(3)).is_some();
            Ok(())
        })?;
        if source.before > 0 && args.get(1) != args.get(2) {
            // Adding nothing still checks the type.
            add(call, 2, args.from(if is_member { 3 } else { 4 }))?;
            if is_member {
                call.edit_collection(1, Kind::Set, &mut |_, task| task.remove(args.get(3)))?;
            }
        }
        call.reply_count(is_member.into())
    })
}
