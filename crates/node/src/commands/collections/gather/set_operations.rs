//! Union, intersection and difference of sets and sorted sets.

use ringhold_request::args::Args;
use ringhold_request::args::collection::NO_KEYS;
use ringhold_request::error::Failure;
use ringhold_request::{number, score};
use ringhold_store::collection::{Element, Kind, View};
use ringhold_wire::resp::table::CommandId;

use super::{Sources, result_kind};
use crate::commands::CommandResult;
use crate::commands::collections::{Shape, Task};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    /// Only the size of the intersection.
    Cardinality,
    Difference,
}

impl Operation {
    fn of(id: CommandId) -> Self {
        use CommandId as Id;
        if matches!(id, Id::SUnion | Id::SUnionStore | Id::ZUnion | Id::ZUnionStore) {
            Self::Union
        } else if matches!(id, Id::SDiff | Id::SDiffStore | Id::ZDiff | Id::ZDiffStore) {
            Self::Difference
        } else if matches!(id, Id::SInterCard | Id::ZInterCard) {
            Self::Cardinality
        } else {
            Self::Intersection
        }
    }
}

/// A name and its score.
type Member<'v> = (&'v [u8], f64);

#[derive(Clone, Copy)]
struct Input<'v> {
    view: View<'v>,
    weight: f64,
}

impl Input<'_> {
    /// Returns the weighted score of a member, which is NaN for zero times infinity.
    fn score(&self, member: Element<'_>) -> f64 {
        self.weight * if self.view.kind() == Kind::Set { 1.0 } else { member.score }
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
        let is_counted = Operation::of(id) == Operation::Cardinality;
        let has_weights = !is_counted && Operation::of(id) != Operation::Difference;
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
    id: CommandId,
    args: Args<'_>,
    sources: &dyn Sources,
    task: &mut Task<'_>,
) -> CommandResult {
    let (operation, kind) = (Operation::of(id), result_kind(id));
    let (keys, key_count) = source_keys(id, args)?;
    task.search(key_count)?;
    let options = Options::parse(id, keys.from(key_count), key_count);
    let views = keys.values().take(key_count).map(|key| sources.typed(key, &[kind, Kind::Set]));
    // Redis reports a bad option first for sets, and a wrong type first for sorted sets.
    let (views, options) = match (views.collect::<Result<Vec<_>, _>>(), options) {
        (_, Err(failure)) if kind == Kind::Set => return Err(failure),
        (views, options) => (views?, options?),
    };
    let weights = options.weights.iter().copied().chain(std::iter::repeat(1.0));
    let mut inputs: Vec<_> =
        views.into_iter().zip(weights).map(|(view, weight)| Input { view, weight }).collect();
    if operation != Operation::Difference {
        inputs.sort_by_key(|input| input.view.len());
    }
    let mut members = match operation {
        Operation::Union => union(&inputs, &options, task)?,
        Operation::Intersection | Operation::Cardinality | Operation::Difference => {
            filter_first(operation, &inputs, &options, task)?
        }
    };
    let element = |&(name, score): &_| Element { score, ..Element::named(name) };
    if operation == Operation::Cardinality {
        return task.count(members.len());
    } else if id.command().is_write() {
        return members.iter().try_for_each(|member| task.put(element(member)));
    } else if kind == Kind::SortedSet {
        members.sort_unstable_by(|a, b| {
            (a.1 + 0.0).total_cmp(&(b.1 + 0.0)).then_with(|| a.0.cmp(b.0))
        });
    } else if members.iter().all(|member| number::parse_i64(member.0).is_some()) {
        members.sort_by_cached_key(|member| number::parse_i64(member.0));
    }
    task.elements(options.shape, members.len(), &mut members.iter().map(element))
}

fn union<'v>(
    inputs: &[Input<'v>],
    options: &Options,
    task: &mut Task<'_>,
) -> Result<Vec<Member<'v>>, Failure> {
    let count = inputs.iter().map(|input| input.view.len()).sum();
    task.search(count)?;
    task.allocate::<Member<'_>>(count)?;
    let mut members = Vec::with_capacity(count);
    for input in inputs {
        members.extend(input.view.iter().map(|it| (it.name, zero_if_nan(input.score(it)))));
    }
    task.touch(members.iter().map(|member| member.0.len()).sum())?;
    // Large sets are in this order already, so the sort only merges them, and storing appends.
    let largest = inputs.last().expect("there is at least one source").view;
    members.sort_by_key(|member| (largest.order_hash(member.0), member.0));
    members.dedup_by(|next, kept| {
        let is_same = next.0 == kept.0;
        if is_same {
            kept.1 = (options.aggregate)(kept.1, next.1);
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
    task: &mut Task<'_>,
) -> Result<Vec<Member<'v>>, Failure> {
    let (first, others) = inputs.split_first().expect("there is at least one source");
    let mut members = Vec::new();
    'members: for member in first.view.iter() {
        let mut score = zero_if_nan(first.score(member));
        task.search(others.is_empty().into())?;
        for other in others {
            match (task.get(other.view, member.name)?, operation == Operation::Difference) {
                (Some(found), false) => score = (options.aggregate)(score, other.score(found)),
                (None, true) => {}
                _ => continue 'members,
            }
        }
        task.allocate::<Member<'_>>(1)?;
        members.push((member.name, score));
        if members.len() == options.limit {
            break;
        }
    }
    Ok(members)
}
