//! Commands on single members of a sorted set. [`super::sorted_ranges`] has those on ranges.

use std::collections::BTreeMap;

use ringhold_request::args::Args;
use ringhold_request::args::collection::End;
use ringhold_request::error::Failure;
use ringhold_request::score;
use ringhold_store::collection::{Element, Kind};
use ringhold_wire::resp::table::CommandId;
use smallvec::SmallVec;

use super::elements;
use crate::commands::collections::Shape;
use crate::commands::strings::counters::NOT_FLOAT;
use crate::commands::{Call, CommandResult};

/// The options of `ZADD`.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent command options")]
struct AddOptions {
    if_absent: bool,
    if_present: bool,
    if_greater: bool,
    if_less: bool,
    counts_changes: bool,
    is_increment: bool,
}

impl AddOptions {
    /// Adds the options at the start of `args`, and returns the scores and members that follow.
    fn parse<'a>(&mut self, mut args: Args<'a>) -> Result<Args<'a>, Failure> {
        while args.get(0).first().is_some_and(u8::is_ascii_alphabetic) {
            let flags = [
                ("nx", &mut self.if_absent),
                ("xx", &mut self.if_present),
                ("gt", &mut self.if_greater),
                ("lt", &mut self.if_less),
                ("ch", &mut self.counts_changes),
                ("incr", &mut self.is_increment),
            ];
            let Some((_, flag)) = flags.into_iter().find(|it| args.is(0, it.0)) else { break };
            (*flag, args) = (true, args.from(1));
        }
        if args.len() == 0 || !args.len().is_multiple_of(2) {
            Err(Failure::SYNTAX)
        } else if self.if_absent && self.if_present {
            Err(Failure::text("ERR XX and NX options at the same time are not compatible"))
        } else if u8::from(self.if_absent) + u8::from(self.if_greater) + u8::from(self.if_less) > 1
        {
            Err(Failure::text("ERR GT, LT, and/or NX options at the same time are not compatible"))
        } else if self.is_increment && args.len() > 2 {
            Err(Failure::text("ERR INCR option supports a single increment-element pair"))
        } else {
            Ok(args)
        }
    }

    /// Returns a member's new score, or `None` if a condition fails.
    fn apply(self, old: Option<f64>, given: f64) -> Result<Option<f64>, Failure> {
        let Some(old) = old else { return Ok((!self.if_present).then_some(given)) };
        let new = if self.is_increment { old + given } else { given };
        if new.is_nan() && !self.if_absent {
            return Err(Failure::text("ERR resulting score is not a number (NaN)"));
        }
        let is_skipped =
            self.if_absent || self.if_greater && new <= old || self.if_less && new >= old;
        Ok((!is_skipped).then_some(new))
    }
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]`
pub(crate) fn zadd(call: &mut Call<'_, '_>) -> CommandResult {
    add(call, AddOptions::default())
}

/// `ZINCRBY key increment member`
pub(crate) fn zincrby(call: &mut Call<'_, '_>) -> CommandResult {
    add(call, AddOptions { is_increment: true, ..AddOptions::default() })
}

fn add(call: &mut Call<'_, '_>, mut options: AddOptions) -> CommandResult {
    let members = options.parse(call.args.from(2))?;
    let scores = members.pairs().map(|(text, _)| score::parse(text));
    let scores = scores.collect::<Option<SmallVec<f64, 4>>>().ok_or(NOT_FLOAT)?;
    call.edit_collection(1, Kind::SortedSet, &mut |set, task| {
        // A repeated member sees the score that this command has given it.
        let (mut written, mut count, mut new) = (BTreeMap::new(), 0, None);
        for ((_, name), &given) in members.pairs().zip(&scores) {
            let stored = task.get(set, name)?.map(|member| member.score);
            let old = written.get(name).copied().or(stored);
            new = options.apply(old, given)?;
            let Some(score) = new.filter(|_| new != old) else { continue };
            task.put(Element { score, ..Element::named(name) })?;
            count += usize::from(old.is_none() || options.counts_changes);
            if scores.len() > 1 {
                written.insert(name, score);
            }
        }
        if options.is_increment { task.score(new) } else { task.count(count) }
    })?;
    Ok(())
}

/// `ZSCORE key member`
pub(crate) fn zscore(call: &mut Call<'_, '_>) -> CommandResult {
    let name = call.args.get(2);
    call.view_collection(1, Kind::SortedSet, &mut |set, task| {
        task.score(set.get(name).map(|it| it.score))
    })
}

/// `ZMSCORE key member [member …]`
pub(crate) fn zmscore(call: &mut Call<'_, '_>) -> CommandResult {
    let names = call.args.from(2);
    call.view_collection(1, Kind::SortedSet, &mut |set, task| {
        task.search_in(set, names.len())?;
        task.reply().array(names.len());
        names.values().try_for_each(|name| task.score(set.get(name).map(|it| it.score)))
    })
}

/// `ZRANK key member [WITHSCORE]`
pub(crate) fn zrank(call: &mut Call<'_, '_>) -> CommandResult {
    rank(call, End::Front, CommandId::ZRank)
}

/// `ZREVRANK key member [WITHSCORE]`
pub(crate) fn zrevrank(call: &mut Call<'_, '_>) -> CommandResult {
    rank(call, End::Back, CommandId::ZRevRank)
}

fn rank(call: &mut Call<'_, '_>, from: End, id: CommandId) -> CommandResult {
    let args = call.args;
    let has_score = match args.len() {
        ..=3 => false,
        4 if args.is(3, "withscore") => true,
        4 => return Err(Failure::SYNTAX),
        _ => return Err(Failure::arity(id.command())),
    };
    call.view_collection(1, Kind::SortedSet, &mut |set, task| {
        let Some(member) = task.get(set, args.get(2))? else {
            if has_score {
                task.reply().null_array();
            } else {
                task.reply().null();
            }
            return Ok(());
        };
        let rank = set.count_up_to(member.score, |name| *name < *member.name);
        let rank = from.ranks(0..set.len(), rank..rank + 1).start;
        if !has_score {
            return task.count(rank);
        }
        task.reply().array(2);
        task.count(rank)?;
        task.score(Some(member.score))
    })
}

/// `ZPOPMIN key [count]`
pub(crate) fn zpopmin(call: &mut Call<'_, '_>) -> CommandResult {
    pop(call, End::Front)
}

/// `ZPOPMAX key [count]`
pub(crate) fn zpopmax(call: &mut Call<'_, '_>) -> CommandResult {
    pop(call, End::Back)
}

fn pop(call: &mut Call<'_, '_>, end: End) -> CommandResult {
    let (count, shape) =
        call.args.pop_count()?.map_or((1, Shape::FlatPairs), |it| (it, Shape::Pairs));
    call.edit_collection(1, Kind::SortedSet, &mut |set, task| {
        elements::pop(set, end, count, shape, task)
    })?;
    Ok(())
}
