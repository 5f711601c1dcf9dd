//! Numbers the commands and subcommands, for statistics and permissions.

use ringhold_wire::resp::table::{COMMANDS, Command, CommandId};

const COMMANDS_COUNT: usize = COMMANDS.len();

/// Number of per-command counters: all commands, followed by all subcommands.
pub(crate) const CALLS: usize = COMMANDS_COUNT + subcommands_before(COMMANDS_COUNT);
/// Index of each command's first subcommand counter.
const SUBCOMMANDS: [usize; COMMANDS_COUNT] = {
    let mut starts = [0; COMMANDS_COUNT];
    let mut idx = 0;
    while idx < COMMANDS_COUNT {
        starts[idx] = COMMANDS_COUNT + subcommands_before(idx);
        idx += 1;
    }
    starts
};

/// Returns the total number of subcommands of the commands before `idx`.
const fn subcommands_before(mut idx: usize) -> usize {
    let mut count = 0;
    while idx > 0 {
        idx -= 1;
        count += COMMANDS[idx].subcommands.len();
    }
    count
}

/// Index of a command or subcommand in the call counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub(crate) usize);

impl CallId {
    /// Returns the id of a command without subcommands.
    #[inline]
    #[must_use]
    pub const fn plain(command: CommandId) -> Self {
        Self(command as usize)
    }

    /// Returns the id of the subcommand named `arg`, or of `command` itself if it has no such
    /// subcommand.
    #[must_use]
    pub fn of(command: CommandId, arg: &[u8]) -> Self {
        let row = command.command();
        if row.subcommands.is_empty() {
            return Self::plain(command);
        }
        match row.subcommand_idx(arg) {
            u8::MAX => Self::plain(command),
            sub => Self(SUBCOMMANDS[command as usize] + usize::from(sub)),
        }
    }

    /// Returns the command's name, such as `client|list`.
    pub(crate) fn name(self) -> &'static str {
        Self::all().nth(self.0).map_or("", |(_, name)| name)
    }

    /// Returns all counter indexes with their command names.
    pub(crate) fn all() -> impl Iterator<Item = (usize, &'static str)> {
        Self::rows().map(|(Self(idx), command)| (idx, command.name))
    }

    /// Returns all commands and subcommands.
    pub(crate) fn rows() -> impl Iterator<Item = (Self, &'static Command)> {
        let subcommands = COMMANDS.iter().flat_map(|command| command.subcommands);
        (0..).map(Self).zip(COMMANDS.iter().chain(subcommands))
    }

    /// Returns a number below [`CALLS`].
    pub(crate) const fn idx(self) -> usize {
        self.0
    }
}
