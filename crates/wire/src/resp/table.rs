//! The command table: all metadata about each command, without the handler code.
//!
//! [`find`] turns a name into a [`CommandId`]. The executor routes and runs the command by its row,
//! and `COMMAND` replies from the same row. Flags, key specifications and tips match Redis 7.2
//! (`commands.def`), because clients route by them. The rows are in `rows` and `subcommands`.

mod bit_rows;
mod collection_rows;
mod execution;
mod flags;
mod function_rows;
mod geo_rows;
mod lookup;
mod messaging_rows;
#[macro_use]
mod rows;
mod shorthand;
mod stream_rows;
mod subcommands;

use bit_rows::{MERGE, STORE_SECOND};
pub use execution::{Combine, ReturnsValue, Routing, Steps, Streamed, Traits};
pub use flags::{Flags, Group};
use function_rows::FUNCTION;
pub use lookup::find;
#[cfg_attr(
    not(test),
    expect(clippy::wildcard_imports, reason = "the module exists to be imported whole")
)]
use shorthand::*;
use stream_rows::{READ_GROUP_STREAMS, READ_STREAMS, XGROUP, XINFO};
use subcommands::{
    ACL, CLIENT, CLUSTER, COMMAND, COMMANDLOG, CONFIG, HOTKEYS, IMPORT, LATENCY, MEMORY, MODULE,
    OBJECT, PUBSUB, SCRIPT, SENTINEL, SLOWLOG,
};

/// The positions of a command's keys among its arguments, and how the keys are accessed.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// Index of the first key. The command name has index 0.
    pub first: usize,
    /// Offset of the last key from the first. A negative value counts from the end, where -1 is the
    /// last argument.
    pub last: i8,
    /// Distance between consecutive keys.
    pub step: usize,
    /// Whether argument `first` is instead the number of keys, which follow it.
    pub is_counted: bool,
    /// Whether the keys instead follow the keyword `STREAMS`, which is at `first` or later. Only
    /// [`Command::stream_key_idxs`] finds such keys.
    pub follows_streams: bool,
    /// The Redis key flags, such as `RO` or `update`.
    pub access: &'static [&'static str],
    /// The note that Redis attaches to this specification.
    pub notes: Option<&'static str>,
}

impl KeySpec {
    /// Returns the indices of the keys. See [`Command::key_idxs`].
    #[inline]
    pub fn idxs(
        &self,
        count: usize,
        number_at: impl Fn(usize) -> Option<usize>,
    ) -> core::iter::StepBy<core::ops::RangeInclusive<usize>> {
        if self.is_counted {
            let len = number_at(self.first).and_then(|keys| keys.checked_mul(self.step));
            let end = len.and_then(|len| len.checked_add(self.first)).filter(|end| *end < count);
            return (self.first.saturating_add(1)..=end.unwrap_or(0)).step_by(self.step);
        }
        let last = usize::from(self.last.unsigned_abs());
        let end = if self.last < 0 {
            if self.follows_streams { 0 } else { count.saturating_sub(last) }
        } else {
            self.first.saturating_add(last).min(count.saturating_sub(1))
        };
        (self.first..=end).step_by(self.step)
    }
}

/// The metadata of a command or subcommand.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The ID that the executor dispatches on. A subcommand has the ID of its parent.
    pub id: CommandId,
    /// The lowercase name, in the form `command|subcommand` for a subcommand.
    pub name: &'static str,
    /// Number of arguments, including the command and subcommand names. `-n` means at least `n`.
    pub arity: i16,
    /// The flags that `COMMAND` reports.
    pub flags: Flags,
    /// The key specifications.
    pub keys: &'static [KeySpec],
    /// The documentation group, which also determines an ACL category.
    pub group: Group,
    /// The Redis or Valkey version that introduced the command. For a module command, the first
    /// version that the module supports.
    pub since: &'static str,
    /// Routing hints for cluster clients and proxies.
    pub tips: &'static [&'static str],
    /// A one-sentence description for `COMMAND DOCS` and `HELP`.
    pub summary: &'static str,
    /// The subcommands, if any.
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
    pub(crate) const DEFAULT: Self = Self {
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
        let has_many_keys =
            !matches!(self.keys, [] | [KeySpec { last: 0, .. }]) || self.id.has_store_option();
        assert!(
            has_many_keys
                == matches!(
                    self.routing,
                    Routing::PerSlot(_)
                        | Routing::MultiStep(_)
                        | Routing::Gather
                        | Routing::SameSlot
                ),
            "exactly the commands with several keys are routed PerSlot, MultiStep or Gather"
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

    /// Returns whether the command accepts `count` arguments, including its name.
    #[must_use]
    pub const fn accepts_arity(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { count >= arity } else { count == arity }
    }

    /// Returns whether the command may modify data.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        self.flags.has(Flags::WRITE) || self.flags.has(Flags::MAY_WRITE)
    }

    /// Returns the indices of the keys, in order, for a call with `count` arguments. `number_at`
    /// parses an argument that holds a number of keys. If that number is invalid, there are no
    /// keys.
    pub fn key_idxs(
        &self,
        count: usize,
        number_at: impl Fn(usize) -> Option<usize>,
    ) -> impl Iterator<Item = usize> {
        self.keys.iter().flat_map(move |spec| spec.idxs(count, &number_at))
    }

    /// Returns the command's ACL categories.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        let has = |flag, name| self.flags.has(flag).then_some(name);
        let is_grouped = self.subcommands.is_empty();
        [
            has(Flags::WRITE, "@write"),
            has(Flags::READONLY, "@read").filter(|_| self.group != Group::Scripting),
            self.group.category().filter(|_| is_grouped),
            has(Flags::ADMIN, "@admin"),
            has(Flags::ADMIN_CATEGORY, "@admin"),
            has(Flags::CONNECTION_CATEGORY, "@connection"),
            has(Flags::DANGEROUS, "@dangerous"),
            Some(if self.flags.has(Flags::FAST) { "@fast" } else { "@slow" }),
            has(Flags::BLOCKING, "@blocking").filter(|_| !self.keys.is_empty()),
        ]
        .into_iter()
        .flatten()
    }

    /// Looks up a subcommand by name, ignoring case.
    #[must_use]
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        self.subcommands.get(usize::from(self.subcommand_idx(name)))
    }

    /// Returns the index of the named subcommand, or `u8::MAX` if there is none.
    #[inline]
    #[must_use]
    pub fn subcommand_idx(&self, name: &[u8]) -> u8 {
        if self.subcommands.is_empty() {
            return u8::MAX;
        }
        // The subcommands that nodes send most are near the end.
        let start = self.name.len().saturating_add(1);
        let mut names = self.subcommands.iter().map(|sub| sub.name.as_bytes().get(start..));
        let idx = names.rposition(|known| known.is_some_and(|it| it.eq_ignore_ascii_case(name)));
        idx.and_then(|idx| u8::try_from(idx).ok()).unwrap_or(u8::MAX)
    }

    /// Returns the name without the `command|` prefix of a subcommand.
    #[must_use]
    pub fn short_name(&self) -> &'static str {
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
        rest = others;
    }
};

/// Whether argument 1 of each command is a key.
#[expect(clippy::indexing_slicing, reason = "evaluated at compile time")]
static IS_KEYED: [bool; COMMANDS.len()] = {
    let (mut all, mut idx) = ([false; COMMANDS.len()], 0);
    while idx < all.len() {
        all[idx] = matches!(
            COMMANDS[idx].keys,
            [KeySpec { first: 1, is_counted: false, follows_streams: false, .. }, ..]
        );
        idx += 1;
    }
    all
};

/// The one copy of the rows that requests read. Each use of a constant may get its own.
static ROWS: &[Command] = COMMANDS;

/// The lowest and highest number of arguments with which each command is self-contained.
#[expect(clippy::indexing_slicing, reason = "evaluated at compile time")]
static SELF_CONTAINED: [(usize, usize); COMMANDS.len()] = {
    let (mut all, mut idx) = ([(usize::MAX, 0); COMMANDS.len()], 0);
    while idx < all.len() {
        let Command { arity, keys, routing, traits, subcommands, .. } = COMMANDS[idx];
        let count_min = arity.unsigned_abs() as usize;
        match (routing, keys) {
            _ if !IS_KEYED[idx] || !traits.is_self_contained() || !subcommands.is_empty() => {}
            (Routing::Single, [_]) => {
                all[idx] = (count_min, if arity < 0 { usize::MAX } else { count_min });
            }
            (Routing::PerSlot(_), [KeySpec { step, .. }]) => all[idx] = (1 + *step, 1 + *step),
            _ => {}
        }
        idx += 1;
    }
    all
};

impl CommandId {
    /// Returns whether a call with `arg_count` arguments has a valid arity, uses no key but
    /// argument 1, and needs nothing of its connection but the database and the protocol version.
    #[inline]
    #[must_use]
    pub fn is_self_contained(self, arg_count: usize) -> bool {
        #[expect(clippy::indexing_slicing, reason = "there is a row per id")]
        let (count_min, count_max) = SELF_CONTAINED[self as usize];
        (count_min..=count_max).contains(&arg_count)
    }

    /// Returns whether the option `STORE` can name a key to write, at a position that depends on
    /// the other options.
    #[inline]
    #[must_use]
    pub const fn has_store_option(self) -> bool {
        matches!(self, Self::Sort | Self::GeoRadius | Self::GeoRadiusByMember)
    }

    /// Returns whether the command subscribes or unsubscribes.
    #[must_use]
    pub fn changes_subscriptions(self) -> bool {
        self.command().flags.has(Flags::PUBSUB.and(Flags::NOSCRIPT))
    }

    /// Returns whether argument 1 is a key.
    #[inline]
    #[must_use]
    pub fn is_keyed(self) -> bool {
        #[expect(clippy::indexing_slicing, reason = "there is a row per id")]
        IS_KEYED[self as usize]
    }

    /// Returns whether the command runs a script or a function.
    #[must_use]
    pub const fn runs_script(self) -> bool {
        matches!(self, Self::Eval | Self::EvalRo | Self::EvalSha | Self::EvalShaRo)
            || self.calls_function()
    }

    /// Returns whether argument 1 names a function of a library.
    #[must_use]
    pub const fn calls_function(self) -> bool {
        matches!(self, Self::FCall | Self::FCallRo)
    }

    /// Returns whether argument 3 is a `DUMP` payload.
    #[must_use]
    pub const fn restores(self) -> bool {
        matches!(self, Self::Restore | Self::RestoreAsking)
    }

    /// Returns whether the command publishes a message.
    #[must_use]
    pub const fn publishes(self) -> bool {
        matches!(self, Self::Publish | Self::SPublish)
    }

    /// Returns whether a RESP2 client may send the command while it has subscriptions.
    #[must_use]
    pub fn is_allowed_while_subscribed(self) -> bool {
        self.command().flags.has(SUBSCRIBE) || matches!(self, Self::Ping | Self::Quit | Self::Reset)
    }

    /// For a command that takes the digest of a script, returns the one that takes its source.
    #[must_use]
    pub fn with_source(self) -> Option<Self> {
        let id = if self == Self::EvalSha { Self::Eval } else { Self::EvalRo };
        matches!(self, Self::EvalSha | Self::EvalShaRo).then_some(id)
    }

    /// Returns the command's row.
    #[inline]
    #[must_use]
    pub fn command(self) -> &'static Command {
        #[expect(clippy::indexing_slicing, reason = "there is a row per id")]
        &ROWS[self as usize]
    }

    /// Returns the row of the subcommand named by `first_arg`, or else the command's own row.
    #[inline]
    #[must_use]
    pub fn resolve(self, first_arg: &[u8]) -> &'static Command {
        let command = self.command();
        if command.subcommands.is_empty() {
            return command;
        }
        command.subcommand(first_arg).unwrap_or(command)
    }
}
