//! Parses the arguments that name a database, which permissions and routing need too.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;

/// Parses an argument as a database number.
pub(crate) fn parse_database(arg: &[u8]) -> Result<NamespaceId, Failure> {
    let number = number::parse_i64(arg).ok_or(Failure::NOT_INTEGER)?;
    let number = i32::try_from(number).map_err(|_| {
        Failure::text("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    let database = u16::try_from(number).ok().filter(|number| *number < DATABASES);
    database.map(NamespaceId).ok_or(Failure::text("ERR DB index is out of range"))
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
