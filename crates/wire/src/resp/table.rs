//! The command table: everything that the server knows about a command except its handler's code.
//!
//! [`find`] turns a name into a [`CommandId`]. The executor routes and runs the command by its row,
//! and `COMMAND` replies from the same row. Flags, key specifications and tips match Redis 7.2
//! (`commands.def`), because clients route by them. The rows are in `rows` and `subcommands`.

mod execution;
mod flags;
mod lookup;
#[macro_use]
mod rows;
mod shorthand;
mod subcommands;

pub use execution::{Combine, ReturnsValue, Routing, Steps, Streamed, Traits};
pub use flags::{Flags, Group};
pub use lookup::find;
#[expect(clippy::wildcard_imports, reason = "the module exists to be imported whole")]
use shorthand::*;
use subcommands::{CLIENT, CLUSTER, COMMAND, CONFIG, HOTKEYS, MEMORY, OBJECT};

/// Where keys stand among the words of a command, and what is done with them.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// The word of the first key; the command's name is word 0.
    pub first: usize,
    /// The last key, counted from the first one; negative: from the end of the command, -1 being the last word.
    pub last: i8,
    /// From one key to the next.
    pub step: usize,
    /// What is done with them, in the words of Redis.
    pub access: &'static [&'static str],
    /// What Redis remarks on that.
    pub notes: Option<&'static str>,
}

/// A command, or a subcommand.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// What the executor matches on; a subcommand has its command's.
    pub id: CommandId,
    /// In lower case; a subcommand's as `command|subcommand`.
    pub name: &'static str,
    /// The number of words with the name (and the subcommand); negative: at least so many.
    pub arity: i16,
    /// Its properties.
    pub flags: Flags,
    /// Where its keys stand.
    pub keys: &'static [KeySpec],
    /// What it belongs to.
    pub group: Group,
    /// The version of Redis (or Valkey) that brought it; of a module's command, the first that it works with.
    pub since: &'static str,
    /// What routers have to know.
    pub tips: &'static [&'static str],
    /// What it does.
    pub summary: &'static str,
    /// Its subcommands.
    pub subcommands: &'static [Self],
    /// The arguments after the name, in the notation of [`super::syntax`].
    pub syntax: &'static str,
    /// The time complexity, as `COMMAND DOCS` reports it.
    pub complexity: &'static str,
    /// Where the command runs in a cluster.
    pub routing: Routing,
    /// The arguments that may be received directly into the store's pages.
    pub streamed: Streamed,
    /// Whether the reply to this write contains a stored value.
    pub returns_value: ReturnsValue,
    /// Further execution properties.
    pub traits: Traits,
}

impl Command {
    /// The values of the fields that a row omits. A row must set the name, arity and summary.
    pub const DEFAULT: Self = Self {
        id: CommandId::Get,
        name: "",
        arity: 0,
        flags: Flags::NONE,
        keys: &[],
        group: Group::Generic,
        since: "1.0.0",
        tips: &[],
        summary: "",
        subcommands: &[],
        syntax: "",
        complexity: "O(1)",
        routing: Routing::Single,
        streamed: Streamed::Never,
        returns_value: ReturnsValue::Never,
        traits: Traits::NONE,
    };

    /// Fails the build if the row is incomplete or contradicts itself.
    const fn check(&self) {
        assert!(
            !self.name.is_empty() && self.arity != 0 && !self.summary.is_empty(),
            "a row sets name, arity and summary"
        );
        let has_many_keys = !matches!(self.keys, [] | [KeySpec { last: 0, .. }]);
        assert!(
            has_many_keys == matches!(self.routing, Routing::PerSlot(_) | Routing::MultiStep(_)),
            "exactly the commands with several keys are routed PerSlot or MultiStep"
        );
        if matches!(self.routing, Routing::PerSlot(_)) {
            assert!(
                matches!(self.keys, [KeySpec { first: 1, last: -1, .. }]),
                "all arguments of a PerSlot command belong to its keys"
            );
        }
        assert!(
            !matches!(self.routing, Routing::AllSlots { combine: Combine::InKeyOrder, .. }),
            "a command without keys has no key order"
        );
        assert!(
            self.is_write()
                || matches!(self.streamed, Streamed::Never)
                    && matches!(self.returns_value, ReturnsValue::Never),
            "only writes set `streamed` and `returns_value`"
        );
        let mut rest = self.subcommands;
        while let [subcommand, others @ ..] = rest {
            subcommand.check();
            rest = others;
        }
    }

    /// Whether a command of `count` words, its name included, has as many as it takes.
    #[must_use]
    pub const fn takes(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { count >= arity } else { count == arity }
    }

    /// Whether it may change what is stored.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        self.flags.has(Flags::WRITE)
    }

    /// The words that are keys of a command with `count` words, in order.
    pub fn key_words(&self, count: usize) -> impl Iterator<Item = usize> {
        self.keys.iter().flat_map(move |spec| {
            let last = usize::from(spec.last.unsigned_abs());
            let end = if spec.last < 0 {
                count.saturating_sub(last)
            } else {
                spec.first.saturating_add(last).min(count.saturating_sub(1))
            };
            (spec.first..=end).step_by(spec.step)
        })
    }

    /// Its categories of access control.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        let has = |flag, name| self.flags.has(flag).then_some(name);
        let is_grouped = self.subcommands.is_empty();
        [
            has(Flags::WRITE, "@write"),
            has(Flags::READONLY, "@read"),
            self.group.category().filter(|_| is_grouped),
            has(Flags::ADMIN, "@admin"),
            has(Flags::ADMIN_CATEGORY, "@admin"),
            has(Flags::CONNECTION_CATEGORY, "@connection"),
            has(Flags::DANGEROUS, "@dangerous"),
            Some(if self.flags.has(Flags::FAST) { "@fast" } else { "@slow" }),
        ]
        .into_iter()
        .flatten()
    }

    /// The subcommand of this name, in any case.
    #[must_use]
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        self.subcommands.iter().find(|sub| sub.last_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// The place of the subcommand of this name; `u8::MAX` when there is none.
    #[must_use]
    pub fn subcommand_idx(&self, name: &[u8]) -> u8 {
        let mut names = self.subcommands.iter().map(|sub| sub.last_name().as_bytes());
        let idx = names.position(|known| known.eq_ignore_ascii_case(name));
        idx.and_then(|idx| u8::try_from(idx).ok()).unwrap_or(u8::MAX)
    }

    /// The name without that of its command.
    #[must_use]
    pub fn last_name(&self) -> &'static str {
        self.name.rsplit_once('|').map_or(self.name, |(_, last)| last)
    }
}

macro_rules! define_table {
    ($($id:ident => $module:ident::$handler:ident { $($field:ident: $value:expr,)* })*) => {
        /// Identifies a command. Its value is the index of the command's row in [`COMMANDS`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum CommandId {
            $(#[doc = concat!("The command `", stringify!($id), "`.")] $id,)*
        }

        /// All commands, in the order of [`CommandId`].
        pub const COMMANDS: &[Command] = &[
            $(Command { id: CommandId::$id, $($field: $value,)* ..Command::DEFAULT },)*
        ];
    };
}

command_rows!(define_table);

const _: () = {
    let mut rest = COMMANDS;
    while let [command, others @ ..] = rest {
        command.check();
        if let [first_key, ..] = command.keys {
            assert!(first_key.first == 1, "the first key of a command follows its name");
        }
        rest = others;
    }
};

impl CommandId {
    /// Returns whether argument 1 is a key.
    #[inline]
    #[must_use]
    pub fn is_keyed(self) -> bool {
        !self.command().keys.is_empty()
    }

    /// Returns the command's row.
    #[inline]
    #[must_use]
    pub fn command(self) -> &'static Command {
        #[expect(clippy::indexing_slicing, reason = "there is a row per id")]
        &COMMANDS[self as usize]
    }

    /// Returns the row of the subcommand named by `first_arg`, or else the command's own row.
    #[must_use]
    pub fn resolve(self, first_arg: &[u8]) -> &'static Command {
        let command = self.command();
        command.subcommand(first_arg).unwrap_or(command)
    }
}
