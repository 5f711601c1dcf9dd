//! Commands on lists.

use ringhold_request::args::collection::{End, index_range, magnitude};
use ringhold_request::error::Failure;
use ringhold_store::collection::{Kind, Text, View};
use ringhold_wire::resp::table::CommandId;

use super::elements;
use crate::commands::collections::{Shape, Task};
use crate::commands::{Call, CommandResult};

pub(crate) const ENDS: [&str; 2] = ["left", "right"];

/// What a push does if the key is missing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Skip,
}

/// `LPUSH key element [element …]`
pub(crate) fn lpush(call: &mut Call<'_, '_>) -> CommandResult {
    push(call, End::Front, IfMissing::Create)
}

/// `RPUSH key element [element …]`
pub(crate) fn rpush(call: &mut Call<'_, '_>) -> CommandResult {
    push(call, End::Back, IfMissing::Create)
}

/// `LPUSHX key element [element …]`
pub(crate) fn lpushx(call: &mut Call<'_, '_>) -> CommandResult {
    push(call, End::Front, IfMissing::Skip)
}

/// `RPUSHX key element [element …]`
pub(crate) fn rpushx(call: &mut Call<'_, '_>) -> CommandResult {
    push(call, End::Back, IfMissing::Skip)
}

fn push(call: &mut Call<'_, '_>, end: End, if_missing: IfMissing) -> CommandResult {
    let names = call.args.from(2);
    let lengths = call.edit_collection(1, Kind::List, &mut |list, task| {
        if list.is_empty() && if_missing == IfMissing::Skip {
            return Ok(());
        }
        names
            .values()
            .zip(list.len()..)
            .try_for_each(|(name, len)| task.insert(push_idx(end, len), name))
    })?;
    call.reply_count(lengths.after)
}

fn push_idx(end: End, len: usize) -> usize {
    if end == End::Front { 0 } else { len }
}

/// `LPOP key [count]`
pub(crate) fn lpop(call: &mut Call<'_, '_>) -> CommandResult {
    pop(call, End::Front, CommandId::LPop)
}

/// `RPOP key [count]`
pub(crate) fn rpop(call: &mut Call<'_, '_>) -> CommandResult {
    pop(call, End::Back, CommandId::RPop)
}

fn pop(call: &mut Call<'_, '_>, end: End, id: CommandId) -> CommandResult {
    if call.args.len() > 3 {
        return Err(Failure::arity(id.command()));
    }
    let count = call.args.pop_count()?;
    call.edit_collection(1, Kind::List, &mut |list, task| match count {
        Some(_) if list.is_empty() => {
            task.reply().null_array();
            Ok(())
        }
        Some(count) => elements::pop(list, end, count, Shape::Names, task),
        None => {
            task.bulk_or_null(peek(list, end).as_deref())?;
            task.remove_ranks(list, end.ranks(0..list.len(), 0..1))
        }
    })?;
    Ok(())
}

fn peek(list: View<'_>, end: End) -> Option<Text<'_>> {
    list.at(end.ranks(0..list.len(), 0..1).start).map(|element| element.name)
}

/// `LMOVE source destination LEFT | RIGHT LEFT | RIGHT`
pub(crate) fn lmove(call: &mut Call<'_, '_>) -> CommandResult {
    let (from, to) = (call.args.end(3, ENDS)?, call.args.end(4, ENDS)?);
    call.with_keys_locked(CommandId::LMove, &mut |call| move_element(call, from, to))
}

/// `RPOPLPUSH source destination`
pub(crate) fn rpoplpush(call: &mut Call<'_, '_>) -> CommandResult {
    call.with_keys_locked(CommandId::RPopLPush, &mut |call| {
        move_element(call, End::Back, End::Front)
    })
}

/// Pushes before it pops, because the push checks a type. That order also rotates a single list.
fn move_element(call: &mut Call<'_, '_>, from: End, to: End) -> CommandResult {
    let mut moved = None;
    call.edit_collection(1, Kind::List, &mut |list, task| {
        moved = peek(list, from).map(|it| it.to_vec());
        task.bulk_or_null(moved.as_deref())
    })?;
    let Some(moved) = moved else { return Ok(()) };
    call.edit_collection(2, Kind::List, &mut |list, task| {
        task.insert(push_idx(to, list.len()), &moved)
    })?;
    call.edit_collection(1, Kind::List, &mut |list, task| {
        task.remove_ranks(list, from.ranks(0..list.len(), 0..1))
    })?;
    Ok(())
}

/// `LRANGE key start stop`
pub(crate) fn lrange(call: &mut Call<'_, '_>) -> CommandResult {
    let (start, stop) = (call.args.integer(2)?, call.args.integer(3)?);
    call.view_collection(1, Kind::List, &mut |list, task| {
        let ranks = index_range(start, stop, list.len());
        task.range(Shape::Names, list, ranks, End::Front)
    })
}

/// `LTRIM key start stop`
pub(crate) fn ltrim(call: &mut Call<'_, '_>) -> CommandResult {
    let (start, stop) = (call.args.integer(2)?, call.args.integer(3)?);
    call.edit_collection(1, Kind::List, &mut |list, task| {
        let kept = index_range(start, stop, list.len());
        task.reply().ok();
        task.remove_ranks(list, kept.end..list.len())?;
        task.remove_ranks(list, 0..kept.start)
    })?;
    Ok(())
}

/// `LINDEX key index`
pub(crate) fn lindex(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    call.view_collection(1, Kind::List, &mut |list, task| {
        let idx = if list.is_empty() { 0 } else { args.integer(2)? };
        let element = list.range(index_range(idx, idx, list.len())).next();
        task.bulk_or_null(element.map(|it| it.name).as_deref())
    })
}

/// `LSET key index element`
pub(crate) fn lset(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    call.edit_collection(1, Kind::List, &mut |list, task| {
        if list.is_empty() {
            return Err(Failure::text("ERR no such key"));
        }
        let ranks = index_range(args.integer(2)?, args.integer(2)?, list.len());
        if ranks.is_empty() {
            return Err(Failure::text("ERR index out of range"));
        }
        task.reply().ok();
        task.insert(ranks.end, args.get(3))?;
        task.remove_ranks(list, ranks)
    })?;
    Ok(())
}

/// A search for equal elements.
#[derive(Clone, Copy)]
struct Search<'a> {
    name: &'a [u8],
    from: End,
    skipped: usize,
    /// Maximum number of matches, and of elements examined. 0 is no limit.
    count: usize,
    examined: usize,
}

impl<'a> Search<'a> {
    fn first(name: &'a [u8]) -> Self {
        Self { name, from: End::Front, skipped: 0, count: 1, examined: 0 }
    }

    /// Returns the ranks of the matches, in the order found.
    fn run(mut self, list: View<'_>, task: &mut Task<'_>) -> Result<Vec<usize>, Failure> {
        let mut found = Vec::new();
        for (position, element) in self.from.iter(list, 0..list.len()).enumerate() {
            task.visit(1)?;
            task.touch(if element.name.len() == self.name.len() { self.name.len() } else { 0 })?;
            if *element.name == *self.name && self.skipped > 0 {
                self.skipped -= 1;
            } else if *element.name == *self.name {
                task.search(1)?;
                found.push(self.from.ranks(0..list.len(), position..position + 1).start);
            }
            if position + 1 == self.examined || self.count > 0 && found.len() == self.count {
                break;
            }
        }
        Ok(found)
    }
}

fn end_of_sign(number: i64) -> End {
    if number < 0 { End::Back } else { End::Front }
}

/// `LINSERT key BEFORE | AFTER pivot element`
pub(crate) fn linsert(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let offset = usize::from(args.end(2, ["before", "after"])? == End::Back);
    call.edit_collection(1, Kind::List, &mut |list, task| {
        let [pivot] = Search::first(args.get(3)).run(list, task)?[..] else {
            task.reply().integer(if list.is_empty() { 0 } else { -1 });
            return Ok(());
        };
        task.insert(pivot + offset, args.get(4))?;
        task.count(list.len() + 1)
    })?;
    Ok(())
}

/// `LREM key count element`
pub(crate) fn lrem(call: &mut Call<'_, '_>) -> CommandResult {
    let count = call.args.symmetric_integer(2)?;
    let search = Search {
        from: end_of_sign(count),
        count: magnitude(count),
        ..Search::first(call.args.get(3))
    };
    call.edit_collection(1, Kind::List, &mut |list, task| {
        let mut found = search.run(list, task)?;
        found.sort_unstable();
        // Removing from the back keeps the other ranks valid.
        for run in found.chunk_by(|one, next| one + 1 == *next).rev() {
            task.remove_ranks(list, run[0]..run[0] + run.len())?;
        }
        task.count(found.len())
    })?;
    Ok(())
}

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
pub(crate) fn lpos(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let (mut search, mut has_count) = (Search::first(args.get(2)), false);
    for idx in (3..args.len()).step_by(2) {
        let is = |option| idx + 1 < args.len() && args.is(idx, option);
        if is("rank") {
            let rank = args.symmetric_integer(idx + 1)?;
            search.from = end_of_sign(rank);
            search.skipped = magnitude(rank).checked_sub(1).ok_or(Failure::text(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
                 ... or use negative to start from the end of the list",
            ))?;
        } else if is("count") {
            search.count =
                args.count(idx + 1, 0).ok_or(Failure::text("ERR COUNT can't be negative"))?;
            has_count = true;
        } else if is("maxlen") {
            search.examined =
                args.count(idx + 1, 0).ok_or(Failure::text("ERR MAXLEN can't be negative"))?;
        } else {
            return Err(Failure::SYNTAX);
        }
    }
    call.view_collection(1, Kind::List, &mut |list, task| {
        let found = search.run(list, task)?;
        if has_count {
            task.reply().array(found.len());
        } else if found.is_empty() {
            task.reply().null();
        }
        found.into_iter().try_for_each(|rank| task.count(rank))
    })
}
