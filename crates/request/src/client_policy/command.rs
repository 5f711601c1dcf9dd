//! The rules for a command that is sent on its own, over HTTP or by the Rust client.

use ringhold_wire::resp::table::{Command, CommandId, Flags, Group, Routing, find};

use super::Effect;
use crate::args::blocking::Request;
use crate::args::{Args, ranges_of};
use crate::number::parse_i64;

/// The problem code of a command that [needs a connection](CommandRules::needs_connection).
pub const NEEDS_CONNECTION: &str = "needs-connection";
/// The explanation of [`NEEDS_CONNECTION`].
pub const NEEDS_CONNECTION_DETAIL: &str = "this command changes the state of a RESP connection: \
     name a namespace instead of SELECT, send a script or a whole transaction instead of MULTI \
     and WATCH, and use /v1/channels instead of SUBSCRIBE";

/// What the command table says about a command. An unknown one counts as a write without keys.
#[derive(Clone, Copy, Debug)]
pub struct CommandRules {
    row: Option<&'static Command>,
    /// Whether the command sets state for later commands of its connection, or closes it.
    pub needs_connection: bool,
    /// Whether the command runs a script.
    pub is_script: bool,
}

impl CommandRules {
    /// Looks up the command with this name and first argument.
    #[must_use]
    pub fn of(name: &[u8], first: &[u8]) -> Self {
        use CommandId::{Auth, Client, Hello, Monitor, Quit, Reset, Select, Shutdown};
        let id = find(name);
        let row = id.map(|id| id.resolve(first));
        let needs_connection =
            matches!(id, Some(Auth | Hello | Monitor | Quit | Reset | Select | Shutdown))
                || id == Some(Client)
                    && row.is_some_and(|it| {
                        matches!(it.short_name(), "reply" | "tracking" | "caching")
                    })
                || row.is_some_and(|row| {
                    row.name.ends_with("subscribe") || row.name == "import|attach"
                })
                || row.is_some_and(|row| row.group == Group::Transactions);
        let is_script = id.is_some_and(CommandId::runs_script);
        Self { row, needs_connection, is_script }
    }

    /// Returns whether the command may wait for data. `args` start with its name.
    #[must_use]
    pub fn may_block(self, args: &[&[u8]]) -> bool {
        let Some(row) = self.row.filter(|row| row.flags.has(Flags::BLOCKING)) else { return false };
        let ranges = Vec::from_iter(ranges_of(args));
        Request::parse(row.id, Args { input: &args.concat(), ranges: &ranges }).is_some()
    }

    /// Returns whether the command may change stored data.
    #[must_use]
    pub fn is_write(self) -> bool {
        self.row.is_none_or(Command::is_write)
    }

    /// Returns whether a cluster runs the command slot by slot, like `MSET`.
    #[must_use]
    pub fn is_batch(self) -> bool {
        self.row.is_some_and(|row| matches!(row.routing, Routing::PerSlot(_)))
    }

    /// Returns whether the command may be repeated. One without keys may change the server.
    #[must_use]
    pub fn effect(self) -> Effect {
        let is_read = self.row.is_some_and(|row| !row.is_write() && !row.keys.is_empty());
        if is_read { Effect::Read } else { Effect::Write }
    }

    /// Returns the keys among `args`, which start with the command's name.
    pub fn keys<'a>(self, args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        let number_at = move |idx: usize| usize::try_from(parse_i64(args.get(idx)?)?).ok();
        let is = move |idx: usize, word: &str| args[idx].eq_ignore_ascii_case(word.as_bytes());
        let idxs = self.row.into_iter().flat_map(move |row| {
            row.key_idxs(args.len(), number_at).chain(row.stream_key_idxs(args.len(), is))
        });
        idxs.filter_map(|idx| args.get(idx).copied())
    }
}
