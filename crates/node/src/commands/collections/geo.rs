//! The geospatial commands. Their keys are sorted sets whose scores encode [positions](Position).

use ringhold_request::args::Args;
use ringhold_request::args::collection::End;
use ringhold_request::args::geo::{self, Fields, Search};
use ringhold_request::error::Failure;
use ringhold_request::geometry::Position;
use ringhold_store::collection::{Element, Kind, Text, View};
use ringhold_wire::resp::table::{CommandId, find};

use super::{Task, sorted_sets};
use crate::commands::{Call, CommandResult};
use crate::connection::transaction::Queue;

/// Maximum number of bytes of a member that an error quotes.
const QUOTED_LEN_MAX: usize = 1024;

/// A member that a search has found.
struct Found<'v> {
    name: Text<'v>,
    score: f64,
    distance_m: f64,
}

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]`
pub(crate) fn geoadd(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let is_option = |idx: &usize| ["nx", "xx", "ch"].iter().any(|it| args.is(*idx, it));
    let first = 2 + (2..args.len()).take_while(is_option).count();
    let has = |option| (2..first).any(|idx| args.is(idx, option));
    if first == args.len() || !(args.len() - first).is_multiple_of(3) || has("nx") && has("xx") {
        return Err(Failure::SYNTAX);
    }
    let idxs = (first..args.len()).step_by(3);
    let scores = idxs.clone().map(|idx| Ok(geo::position(args, idx)?.score().to_string()));
    let scores = scores.collect::<Result<Vec<_>, Failure>>()?;
    let members = idxs.zip(&scores).flat_map(|(idx, score)| [score.as_bytes(), args.get(idx + 2)]);
    let command =
        Queue::of(CommandId::ZAdd, &Vec::from_iter(args.values().take(first).chain(members)));
    let (_, args) = command.iter().next().expect("the queue has the command");
    sorted_sets::zadd(&mut call.with_args(args))
}

/// `GEOPOS key [member …]`
pub(crate) fn geopos(call: &mut Call<'_, '_>) -> CommandResult {
    each_position(call, |position, task| match position {
        Some(position) => write_position(position, task),
        None => {
            task.reply().null_array();
            Ok(())
        }
    })
}

/// `GEOHASH key [member …]`
pub(crate) fn geohash(call: &mut Call<'_, '_>) -> CommandResult {
    each_position(call, |position, task| {
        task.bulk_or_null(position.map(Position::geohash).as_ref().map(|it| &it[..]))
    })
}

fn each_position(
    call: &mut Call<'_, '_>,
    write: fn(Option<Position>, &mut Task<'_>) -> CommandResult,
) -> CommandResult {
    let names = call.args.from(2);
    call.view_collection(1, Kind::SortedSet, &mut |set, task| {
        task.search_in(set, names.len())?;
        task.reply().array(names.len());
        names.values().try_for_each(|name| write(position_of(set, name), task))
    })
}

/// `GEODIST key member1 member2 [M | KM | FT | MI]`
pub(crate) fn geodist(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let unit_m = match args.len() {
        4 => 1.0,
        5 => geo::unit_m(args.get(4))?,
        _ => return Err(Failure::SYNTAX),
    };
    call.view_collection(1, Kind::SortedSet, &mut |set, task| match position_of(set, args.get(2))
        .zip(position_of(set, args.get(3)))
    {
        Some((one, other)) => write_distance(one.distance_m(other) / unit_m, task),
        None => task.bulk_or_null(None),
    })
}

/// `GEOSEARCH`, and the forms of `GEORADIUS` that only read.
pub(crate) fn search(call: &mut Call<'_, '_>) -> CommandResult {
    let (id, args) =
        (find(call.args.get(0)).expect("the command was found by this name"), call.args);
    call.view_collection(1, Kind::SortedSet, &mut |set, task| compute(id, args, set, task))
}

/// Searches `set`, and writes the result to `task`: as edits if it is stored, or else as the reply.
pub(super) fn compute(
    id: CommandId,
    args: Args<'_>,
    set: View<'_>,
    task: &mut Task<'_>,
) -> CommandResult {
    let search = Search::parse(id, args, &|name| match position_of(set, name) {
        None if !set.is_empty() => {
            let name = String::from_utf8_lossy(&name[..name.len().min(QUOTED_LEN_MAX)]);
            Err(Failure::owned(format!("ERR member {name} does not exist")))
        }
        position => Ok(position),
    })?;
    let mut found = members_in(&search, set, task)?;
    if let Some(end) = search.nearest {
        task.search(found.len())?;
        let sign = if end == End::Front { 1.0 } else { -1.0 };
        found.sort_by(|one, other| (sign * one.distance_m).total_cmp(&(sign * other.distance_m)));
    }
    found.truncate(search.count_max.unwrap_or(usize::MAX));
    let Some(stored) = search.stored else {
        task.reply().array(found.len());
        return found.iter().try_for_each(|member| write_member(member, &search, task));
    };
    found.iter().try_for_each(|Found { name, score, distance_m }| {
        let score =
            if stored == geo::Stored::Distance { distance_m / search.unit_m } else { *score };
        task.put(Element { score, ..Element::named(name) })
    })
}

fn members_in<'v>(
    search: &Search,
    set: View<'v>,
    task: &mut Task<'_>,
) -> Result<Vec<Found<'v>>, Failure> {
    let mut found = Vec::new();
    let Some(area) = search.area() else { return Ok(found) };
    for scores in area.score_ranges() {
        let [start, end] =
            [scores.start, scores.end].map(|it| set.count_up_to(it as f64, |_| false));
        task.search(2)?;
        for member in set.range(start..end) {
            // A distance costs about as much as a lookup.
            task.search(1)?;
            let Some(distance_m) = area.distance_m(Position::of_score(member.score)) else {
                continue;
            };
            task.allocate::<Found<'_>>(1)?;
            found.push(Found { name: member.name, score: member.score, distance_m });
            if search.is_any && search.count_max == Some(found.len()) {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

fn position_of(set: View<'_>, name: &[u8]) -> Option<Position> {
    set.get(name).map(|member| Position::of_score(member.score))
}

fn write_member(member: &Found<'_>, search: &Search, task: &mut Task<'_>) -> CommandResult {
    let Fields { has_distance, has_hash, has_position } = search.fields;
    let count = [has_distance, has_hash, has_position].into_iter().filter(|it| *it).count();
    if count > 0 {
        task.reply().array(1 + count);
    }
    task.bulk(&member.name)?;
    if has_distance {
        write_distance(member.distance_m / search.unit_m, task)?;
    }
    if has_hash {
        #[expect(clippy::cast_possible_truncation, reason = "a score in a cell has 54 bits")]
        task.reply().integer(member.score as i64);
    }
    if has_position { write_position(Position::of_score(member.score), task) } else { Ok(()) }
}

fn write_distance(distance: f64, task: &mut Task<'_>) -> CommandResult {
    task.bulk(format!("{distance:.4}").as_bytes())
}

fn write_position(
    Position { longitude, latitude }: Position,
    task: &mut Task<'_>,
) -> CommandResult {
    task.reply().array(2);
    [longitude, latitude].into_iter().try_for_each(|degrees| {
        task.double(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'))
    })
}
