//! Union, intersection and difference of sets and sorted sets.

use ringhold_request::args::Args;
use ringhold_request::args::collection::NO_KEYS;
use ringhold_request::error::Failure;
use ringhold_request::{number, score};
use ringhold_store::collection::{Kind, Member, Operand, Stored};
use ringhold_store::hash::HashSeed;
use ringhold_wire::resp::table::{CommandId, Group};

use super::{Sources, result_kind};
use crate::commands::CommandResult;
use crate::commands::collections::{Shape, Task};

/// Number of inputs that are prepared for many lookups.
const PREPARED_COUNT_MAX: usize = 16;
/// A union of sources of up to this size is ordered by name, which is easier to read.
const ORDERED_COUNT_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Intersection,
    /// Only the size of the intersection.
    Cardinality,
    Difference,
}

impl Operation {
    /// Returns the operation of a command that combines keys, if it is one on sets.
    pub(crate) fn of(id: CommandId) -> Option<Self> {
        use CommandId as Id;
        if id == Id::ZRangeStore
            || id.command().group == Group::Geo
            || result_kind(id) == Kind::List
        {
            return None;
        }
        Some(if matches!(id, Id::SUnion | Id::SUnionStore | Id::ZUnion | Id::ZUnionStore) {
            Self::Union
        } else if matches!(id, Id::SDiff | Id::SDiffStore | Id::ZDiff | Id::ZDiffStore) {
            Self::Difference
        } else if matches!(id, Id::SInterCard | Id::ZInterCard) {
            Self::Cardinality
        } else {
            Self::Intersection
        })
    }
}

#[derive(Clone, Copy)]
struct Input<'v> {
    operand: Operand<'v>,
    /// The size of the source, which determines the order in which scores are added.
    count: usize,
    weight: f64,
}

impl Input<'_> {
    /// Returns the weighted score of a member, which is NaN for zero times infinity.
    fn score(&self, score: f64) -> f64 {
        self.weight * if self.operand.kind() == Kind::Set { 1.0 } else { score }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

fn sum(one: f64, other: f64) -> f64 {
    zero_if_nan(one + other)
}

struct Options {
    /// Empty if all weights are 1.
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    shape: Shape,
    /// The size at which an intersection stops, or 0.
    limit: usize,
}

impl Options {
    fn parse(id: CommandId, mut args: Args<'_>, key_count: usize) -> Result<Self, Failure> {
        let shape = if result_kind(id) == Kind::Set { Shape::Set } else { Shape::Names };
        let mut options = Self { weights: Vec::new(), aggregate: sum, shape, limit: 0 };
        let is_counted = Operation::of(id) == Some(Operation::Cardinality);
        let has_weights = !is_counted && Operation::of(id) != Some(Operation::Difference);
        while args.len() > 0 {
            let used = if has_weights && args.is(0, "weights") && args.len() > key_count {
                let weights: Option<_> =
                    args.from(1).values().take(key_count).map(score::parse).collect();
                options.weights =
                    weights.ok_or(Failure::text("ERR weight value is not a float"))?;
                1 + key_count
            } else if has_weights && args.is(0, "aggregate") {
                options.aggregate = match args.get(1).to_ascii_lowercase().as_slice() {
                    b"sum" => sum,
                    b"min" => f64::min,
                    b"max" => f64::max,
                    _ => return Err(Failure::SYNTAX),
                };
                2
            } else if is_counted && args.is(0, "limit") && args.len() > 1 {
                options.limit =
                    args.count(1, 0).ok_or(Failure::text("ERR LIMIT can't be negative"))?;
                2
            } else if !is_counted && !id.command().is_write() && args.is(0, "withscores") {
                options.shape = Shape::Pairs;
                1
            } else {
                return Err(Failure::SYNTAX);
            };
            args = args.from(used);
        }
        Ok(options)
    }
}

/// Returns the arguments from the first source on, and the number of sources.
fn source_keys(id: CommandId, args: Args<'_>) -> Result<(Args<'_>, usize), Failure> {
    let args = args.from(1 + usize::from(id.command().is_write()));
    let (count, too_many) = if id == CommandId::SInterCard {
        let too_many = Failure::text("ERR Number of keys can't be greater than number of args");
        (args.count(0, 1).ok_or(NO_KEYS)?, too_many)
    } else if result_kind(id) == Kind::Set {
        return Ok((args, args.len()));
    } else {
        args.integer(0)?;
        let name = id.command().name;
        let too_few =
            || Failure::owned(format!("ERR at least 1 input key is needed for '{name}' command"));
        (args.count(0, 1).ok_or_else(too_few)?, Failure::SYNTAX)
    };
    if count < args.len() { Ok((args.from(1), count)) } else { Err(too_many) }
}

pub(super) fn compute(
    operation: Operation,
    id: CommandId,
    args: Args<'_>,
    sources: &dyn Sources,
    task: &mut Task<'_>,
) -> CommandResult {
    let kind = result_kind(id);
    let (keys, key_count) = source_keys(id, args)?;
    task.search(key_count)?;
    let options = Options::parse(id, keys.from(key_count), key_count);
    let operands =
        keys.values().take(key_count).map(|key| sources.operand(key, &[kind, Kind::Set]));
    // Redis reports a bad option first for sets, and a wrong type first for sorted sets.
    let (operands, options) = match (operands.collect::<Result<Vec<_>, _>>(), options) {
        (_, Err(failure)) if kind == Kind::Set => return Err(failure),
        (operands, options) => (operands?, options?),
    };
    let weights = options.weights.iter().copied().chain(std::iter::repeat(1.0));
    let mut inputs: Vec<_> = operands
        .into_iter()
        .zip(weights)
        .map(|((operand, count), weight)| Input { operand, count, weight })
        .collect();
    if operation != Operation::Difference {
        inputs.sort_by_key(|input| input.count);
    }
    let mut members = match operation {
        Operation::Union => union(&inputs, &options, sources.seed(), task)?,
        Operation::Intersection | Operation::Cardinality | Operation::Difference => {
            filter_first(operation, &inputs, &options, sources.seed(), task)?
        }
    };
    if operation == Operation::Cardinality {
        return task.count(members.len());
    } else if id.command().is_write() {
        return members.iter().try_for_each(|member| task.put(stored(member).element()));
    } else if kind == Kind::SortedSet {
        members.sort_unstable_by(|a, b| {
            (a.score + 0.0).total_cmp(&(b.score + 0.0)).then_with(|| a.name.cmp(&b.name))
        });
    } else if members.iter().all(|member| number::parse_i64(&member.name).is_some()) {
        members.sort_by_cached_key(|member| number::parse_i64(&member.name));
    }
    task.elements(options.shape, members.len(), &mut members.iter().map(stored))
}

fn stored<'v>(member: &Member<'v>) -> Stored<'v> {
    Stored { name: member.name, score: member.score, ..Stored::default() }
}

fn union<'v>(
    inputs: &[Input<'v>],
    options: &Options,
    seed: &HashSeed,
    task: &mut Task<'_>,
) -> Result<Vec<Member<'v>>, Failure> {
    let count = inputs.iter().map(|input| input.count).sum();
    task.search(count)?;
    task.allocate::<Member<'_>>(count)?;
    let mut members = Vec::with_capacity(count);
    let is_small = inputs.iter().all(|input| input.count <= ORDERED_COUNT_MAX);
    for input in inputs {
        input.operand.try_for_each(seed, |Member { hash, name, score }| {
            let hash = if is_small { 0 } else { hash };
            members.push(Member { hash, name, score: zero_if_nan(input.score(score)) });
            task.touch(name.len())
        })?;
    }
    // Large sets are in this order already, so the sort only merges them, and storing appends.
    members.sort_by(|one, other| one.hash.cmp(&other.hash).then_with(|| one.name.cmp(&other.name)));
    members.dedup_by(|next, kept| {
        let is_same = next.hash == kept.hash && next.name == kept.name;
        if is_same {
            kept.score = (options.aggregate)(kept.score, next.score);
        }
        is_same
    });
    Ok(members)
}

/// Returns the members of the first input that are in all others, or for a difference in none.
fn filter_first<'v>(
    operation: Operation,
    inputs: &[Input<'v>],
    options: &Options,
    seed: &HashSeed,
    task: &mut Task<'_>,
) -> Result<Vec<Member<'v>>, Failure> {
    let (first, others) = inputs.split_first().expect("there is at least one source");
    let (mut members, mut finders) = (Vec::new(), Vec::with_capacity(others.len()));
    for (idx, Input { operand, .. }) in others.iter().enumerate() {
        // Few members get to the later inputs, and preparing thousands of them would take memory.
        let lookup_count = if idx < PREPARED_COUNT_MAX { first.operand.count() } else { 0 };
        task.allocate::<Member<'_>>(operand.copied_count(lookup_count))?;
        finders.push(operand.finder(seed, lookup_count));
    }
    // An error of `None` ends the loop at the limit.
    let result: Result<(), Option<Failure>> = first.operand.try_for_each(
        seed,
        #[inline(always)]
        |member| {
            let mut score = zero_if_nan(first.score(member.score));
            task.search(others.is_empty().into())?;
            for (other, finder) in others.iter().zip(&mut finders) {
                match &other.operand {
                    Operand::Stored(view) => task.search_in(*view, 1)?,
                    Operand::Received(_) => task.search(1)?,
                }
                task.touch(member.name.len())?;
                match (finder.score(&member), operation == Operation::Difference) {
                    (Some(found), false) => score = (options.aggregate)(score, other.score(found)),
                    (None, true) => {}
                    _ => return Ok(()),
                }
            }
            task.allocate::<Member<'_>>(1)?;
            members.push(Member { score, ..member });
            if members.len() == options.limit { Err(None) } else { Ok(()) }
        },
    );
    result.err().flatten().map_or(Ok(members), Err)
}
