//! Parses the arguments that name a database, which permissions and routing need too.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::resp::table::CommandId;

const OUT_OF_RANGE: Failure = Failure::text("ERR DB index is out of range");

/// Parses an argument as a database number.
pub(crate) fn parse_database(arg: &[u8]) -> Result<NamespaceId, Failure> {
    let number = number::parse_i64(arg).ok_or(Failure::NOT_INTEGER)?;
    let number = i32::try_from(number).map_err(|_| {
        Failure::text("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    let database = u16::try_from(number).ok().filter(|number| *number < DATABASES);
    database.map(NamespaceId).ok_or(OUT_OF_RANGE)
}

/// Parses the options of a `COPY` issued in `namespace`. Returns the destination database and
/// whether `REPLACE` is set.
pub(crate) fn copy_options(
    args: Args<'_>,
    namespace: NamespaceId,
) -> Result<(NamespaceId, bool), Failure> {
    let (mut database, mut may_replace) = (namespace, false);
    let mut idx = 3;
    while idx < args.len() {
        if args.is(idx, "replace") {
            may_replace = true;
        } else if args.is(idx, "db") && idx + 1 < args.len() {
            idx += 1;
            database = parse_database(args.get(idx))?;
        } else {
            return Err(Failure::SYNTAX);
        }
        idx += 1;
    }
    Ok((database, may_replace))
}

/// Refuses a command that names a database beyond the `count` of the setting `databases`.
#[inline]
#[expect(clippy::wildcard_enum_match_arm, reason = "no other command names a database")]
pub(crate) fn check_databases(id: CommandId, args: Args<'_>, count: u16) -> Result<(), Failure> {
    if count == DATABASES {
        return Ok(());
    }
    let at = |idx| parse_database(args.get(idx)).ok();
    let highest = match id {
        CommandId::Select => at(1),
        CommandId::Move => at(2),
        CommandId::SwapDb => at(1).max(at(2)),
        CommandId::Copy => copy_options(args, NamespaceId::DEFAULT).ok().map(|options| options.0),
        _ => None,
    };
    if highest >= Some(NamespaceId(count)) { Err(OUT_OF_RANGE) } else { Ok(()) }
}
