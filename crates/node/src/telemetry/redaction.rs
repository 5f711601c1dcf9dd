//! The arguments of a request as traces may show them: without credentials.

use ringhold_request::args::Args;
use ringhold_wire::resp::table::CommandId;

/// Returns a command's arguments, with all that may be secret replaced.
///
/// The rule goes by position, so that a malformed command reveals nothing either.
pub(crate) fn redacted(id: CommandId, args: Args<'_>) -> impl ExactSizeIterator<Item = &[u8]> {
    let is_secret_setting = |idx| {
        let name = args.get(idx);
        let suffix = &name[name.len().saturating_sub(4)..];
        suffix.eq_ignore_ascii_case(b"pass") || suffix.eq_ignore_ascii_case(b"auth")
    };
    let public_count = if id == CommandId::Auth
        || id == CommandId::Acl && id.command().subcommand(args.get(1)).is_none()
    {
        1
    } else if matches!(id, CommandId::Hello | CommandId::Command)
        || id == CommandId::Acl && !args.is(1, "deluser") && !args.is(1, "log")
    {
        2
    } else if id == CommandId::Config {
        (2..args.len()).find(|&idx| is_secret_setting(idx)).map_or(usize::MAX, |idx| idx + 1)
    } else {
        usize::MAX
    };
    (0..args.len()).map(move |idx| if idx < public_count { args.get(idx) } else { b"(redacted)" })
}

/// Returns the method and target of an HTTP request. Its header fields may hold credentials.
pub(crate) fn http_args(head: &[u8]) -> [&[u8]; 2] {
    let mut words = head.trim_ascii_start().split(u8::is_ascii_whitespace);
    std::array::from_fn(|_| words.next().unwrap_or_default())
}
