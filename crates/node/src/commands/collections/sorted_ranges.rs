//! Commands on ranges of a sorted set. Every range is first converted to ranks.

use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_request::args::collection::{End, index_range};
use ringhold_request::error::Failure;
use ringhold_request::score;
use ringhold_store::collection::{Kind, Stored, View};

use crate::commands::collections::Shape;
use crate::commands::{Call, CommandResult};

/// Redis scans a sorted set of up to this many members for a range of names. In a larger one with
/// unequal scores, its result is random.
const SCANNED_LEN_MAX: usize = 128;

/// What the bounds of a range refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Name,
}

/// Defines handlers that pass constants to a shared function.
macro_rules! range_handlers {
    ($($name:ident = $shared:ident($constant:expr);)*) => {$(
        pub(crate) fn $name(call: &mut Call<'_, '_>) -> CommandResult {
            $shared(call, $constant)
        }
    )*};
}

range_handlers! {
    zrange = read(Form::General);
    zrevrange = read(Form::Fixed(By::Rank, End::Back));
    zrangebyscore = read(Form::Fixed(By::Score, End::Front));
    zrevrangebyscore = read(Form::Fixed(By::Score, End::Back));
    zrangebylex = read(Form::Fixed(By::Name, End::Front));
    zrevrangebylex = read(Form::Fixed(By::Name, End::Back));
    zcount = count(By::Score);
    zlexcount = count(By::Name);
    zremrangebyrank = remove(By::Rank);
    zremrangebyscore = remove(By::Score);
    zremrangebylex = remove(By::Name);
}

/// A position between two members.
#[derive(Clone, Copy, Debug)]
enum Cut<'a> {
    Edge(End),
    /// At this end of the members with this score.
    Score(f64, End),
    /// At this end of the member with this name.
    Name(&'a [u8], End),
}

impl<'a> Cut<'a> {
    /// Parses the bound at the given end of a range.
    fn parse(by: By, text: &'a [u8], end: End) -> Result<Self, Failure> {
        let opposite = if end == End::Front { End::Back } else { End::Front };
        let score = |text: &[u8]| {
            let score = if text.is_empty() { Some(0.0) } else { score::parse_bound(text) };
            score.ok_or(Failure::text("ERR min or max is not a float"))
        };
        Ok(match (by, text) {
            (By::Score, [b'(', text @ ..]) => Self::Score(score(text)?, opposite),
            (By::Score, _) => Self::Score(score(text)?, end),
            (_, b"-") => Self::Edge(End::Front),
            (_, b"+") => Self::Edge(End::Back),
            (_, [b'(', name @ ..]) => Self::Name(name, opposite),
            (_, [b'[', name @ ..]) => Self::Name(name, end),
            _ => return Err(Failure::text("ERR min or max not valid string range item")),
        })
    }

    /// Returns the number of members before the cut.
    fn rank(self, set: View<'_>) -> usize {
        match self {
            Self::Edge(End::Front) => 0,
            Self::Edge(End::Back) => set.len(),
            Self::Score(score, end) => set.count_up_to(score, |_| end == End::Back),
            Self::Name(..) => set.count_leading(|member| self.is_after(member.name)),
        }
    }

    /// Returns whether the cut follows `member` in the order of names.
    fn is_after(self, member: &[u8]) -> bool {
        match self {
            Self::Edge(end) | Self::Score(_, end) => end == End::Back,
            Self::Name(name, End::Front) => member < name,
            Self::Name(name, End::Back) => member <= name,
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Bounds<'a> {
    Indices(i64, i64, End),
    Cuts(Cut<'a>, Cut<'a>),
}

impl<'a> Bounds<'a> {
    /// Parses the first two of `args`, for a range that is read starting at `from`.
    fn parse(args: Args<'a>, by: By, from: End) -> Result<Self, Failure> {
        if by == By::Rank {
            return Ok(Self::Indices(args.integer(0)?, args.integer(1)?, from));
        }
        let [min, max] = if from == End::Front { [0, 1] } else { [1, 0] }.map(|idx| args.get(idx));
        Ok(Self::Cuts(Cut::parse(by, min, End::Front)?, Cut::parse(by, max, End::Back)?))
    }

    /// Returns the ranks of the members in the bounds, without the first `offset` at end `from`.
    fn ranks(self, set: View<'_>, from: End, offset: usize) -> Range<usize> {
        let all = match self {
            Self::Cuts(min @ Cut::Name(..), max) | Self::Cuts(min, max @ Cut::Name(..))
                if set.len() <= SCANNED_LEN_MAX && has_unequal_scores(set) =>
            {
                return scan_names(set, [min, max], from, offset);
            }
            Self::Indices(start, stop, from) => {
                from.ranks(0..set.len(), index_range(start, stop, set.len()))
            }
            Self::Cuts(min, max) => {
                let start = min.rank(set);
                start..max.rank(set).max(start)
            }
        };
        from.ranks(all, offset..usize::MAX)
    }
}

fn has_unequal_scores(set: View<'_>) -> bool {
    let mut scores = set.iter().map(|member| member.score);
    scores.next().zip(scores.next_back()).is_some_and(|(lowest, highest)| lowest < highest)
}

/// Selects a range of names from members that are not in that order: the run that begins at the
/// first member within the near bound. A log that Redis has written thus has the same effect here.
fn scan_names(set: View<'_>, [min, max]: [Cut<'_>; 2], from: End, offset: usize) -> Range<usize> {
    let is_within = |end, member: &Stored<'_>| match end {
        End::Front => !min.is_after(&member.name),
        End::Back => max.is_after(&member.name),
    };
    let (all, to) = (0..set.len(), if from == End::Front { End::Back } else { End::Front });
    let is_possible = set.iter().next().is_some_and(|it| is_within(End::Back, &it))
        && set.iter().next_back().is_some_and(|it| is_within(End::Front, &it));
    let mut members = from.iter(set, all.clone()).enumerate();
    let first = members.find(|(_, it)| is_within(from, it));
    let Some((first, _)) = first.filter(|(_, it)| is_possible && is_within(to, it)) else {
        return 0..0;
    };
    let start = first.saturating_add(offset);
    let run = from.iter(set, all.clone()).skip(start).take_while(|it| is_within(to, it));
    from.ranks(all, start..start + run.count())
}

/// The options that a command accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// All options of `ZRANGE`.
    General,
    /// All but `WITHSCORES`.
    Stored,
    /// The command's name gives the kind of bounds and the direction.
    Fixed(By, End),
}

/// The arguments of a range command after its key.
#[derive(Debug)]
pub(crate) struct Query<'a> {
    bounds: Bounds<'a>,
    from: End,
    /// The numbers of members that `LIMIT` skips and selects.
    offset: usize,
    count: usize,
    shape: Shape,
}

impl<'a> Query<'a> {
    pub(crate) fn parse(args: Args<'a>, form: Form) -> Result<Self, Failure> {
        let (mut by, mut from) =
            if let Form::Fixed(by, from) = form { (Some(by), Some(from)) } else { (None, None) };
        let (mut idx, mut offset, mut count, mut shape) = (2, 0, -1, Shape::Names);
        while idx < args.len() {
            if args.is(idx, "withscores") && form != Form::Stored {
                shape = Shape::Pairs;
            } else if args.is(idx, "limit") && idx + 2 < args.len() {
                (offset, count) = (args.integer(idx + 1)?, args.integer(idx + 2)?);
                idx += 2;
            } else if args.is(idx, "rev") && from.is_none() {
                from = Some(End::Back);
            } else if args.is(idx, "byscore") && by.is_none() {
                by = Some(By::Score);
            } else if args.is(idx, "bylex") && by.is_none() {
                by = Some(By::Name);
            } else {
                return Err(Failure::SYNTAX);
            }
            idx += 1;
        }
        let (by, from) = (by.unwrap_or(By::Rank), from.unwrap_or(End::Front));
        if by == By::Rank && count != -1 {
            return Err(Failure::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ));
        }
        if by == By::Name && shape == Shape::Pairs {
            return Err(Failure::text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        // A negative offset selects nothing, and a negative count everything.
        let [offset, count] = [offset, count].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        let offset = if by == By::Rank { 0 } else { offset };
        Ok(Self { bounds: Bounds::parse(args, by, from)?, from, offset, count, shape })
    }

    /// Returns the selected members.
    pub(crate) fn run<'v>(&self, set: View<'v>) -> impl Iterator<Item = Stored<'v>> {
        self.from.iter(set, self.ranks(set))
    }

    fn ranks(&self, set: View<'_>) -> Range<usize> {
        self.from.ranks(self.bounds.ranks(set, self.from, self.offset), 0..self.count)
    }
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
fn read(call: &mut Call<'_, '_>, form: Form) -> CommandResult {
    let query = Query::parse(call.args.from(2), form)?;
    call.view_collection(1, Kind::SortedSet, &mut |set, task| {
        task.search(2)?;
        task.range(query.shape, set, query.ranks(set), query.from)
    })
}

/// `ZCOUNT key min max`
fn count(call: &mut Call<'_, '_>, by: By) -> CommandResult {
    let bounds = Bounds::parse(call.args.from(2), by, End::Front)?;
    call.view_collection(1, Kind::SortedSet, &mut |set, task| {
        task.search(2)?;
        task.count(bounds.ranks(set, End::Front, 0).len())
    })
}

/// `ZREMRANGEBYSCORE key min max`
fn remove(call: &mut Call<'_, '_>, by: By) -> CommandResult {
    let bounds = Bounds::parse(call.args.from(2), by, End::Front)?;
    let lengths = call.edit_collection(1, Kind::SortedSet, &mut |set, task| {
        task.remove_ranks(set, bounds.ranks(set, End::Front, 0))
    })?;
    call.reply_count(lengths.before - lengths.after)
}
