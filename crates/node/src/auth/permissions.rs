//! Decides whether a user may do something.

use ringhold_request::args::{Args, ranges_of, sort};
use ringhold_request::glob::Pattern;
use ringhold_shard::messaging::CHANNEL_LEN_MAX;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::{DATABASES, KEY_LEN_MAX};
use ringhold_wire::resp::table::{Command, CommandId, Flags, KeySpec, Traits};

use super::command_set::Permission;
use super::rules::{Selector, User};
use crate::call_id::CallId;
use crate::databases::{copy_options, parse_database};

/// The commands that together reveal as much as `DUMPDB`.
pub(crate) const DUMPDB_EQUIVALENTS: [CommandId; 2] = [CommandId::Scan, CommandId::Dump];

/// What a request does with a key, or what a key pattern allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    /// Learns that the key exists, or its type or size. Every pattern allows this.
    Inspect,
    /// Reads the value.
    Read,
    /// Changes the value without reading it.
    Write,
    /// Reads and changes the value.
    ReadWrite,
}

/// The data that a request uses.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// None.
    Nothing,
    /// The names or the number of the keys in a namespace.
    Namespace(NamespaceId),
    /// One key.
    Key(NamespaceId, &'a [u8], KeyAccess),
    /// Any key of a namespace.
    AllKeys(NamespaceId, KeyAccess),
    /// One pub/sub channel.
    Channel(&'a [u8]),
    /// The channels that match a pattern. A rule must have the same pattern, or allow all channels.
    ChannelPattern(&'a [u8]),
}

/// The reason why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial<'a> {
    /// The user lacks this permission.
    Command(Permission),
    /// The user may not use this namespace.
    Namespace(NamespaceId),
    /// The user may not use this key in this way.
    Key(&'a [u8]),
    /// The user may not use this channel.
    Channel(&'a [u8]),
}

type Verdict<'a> = Result<(), Denial<'a>>;

impl KeyAccess {
    /// Parses the letters between `%` and `~`.
    pub(crate) fn parse(letters: &str) -> Option<Self> {
        match letters.to_ascii_uppercase().as_str() {
            "R" => Some(Self::Read),
            "W" => Some(Self::Write),
            "RW" | "WR" => Some(Self::ReadWrite),
            _ => None,
        }
    }

    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Read => "%R",
            Self::Write => "%W",
            Self::Inspect | Self::ReadWrite => "",
        }
    }

    pub(crate) fn covers(self, needed: Self) -> bool {
        self == needed || self == Self::ReadWrite || needed == Self::Inspect
    }

    fn of(command: &Command, spec: &KeySpec, args: Args<'_>) -> Self {
        let has_option =
            |names: &[&str]| (2..args.len()).any(|idx| names.iter().any(|name| args.is(idx, name)));
        // A comparison reveals the value, too.
        let reads = if command.id == CommandId::Set {
            args.len() > 3 && has_option(&["get", "ifeq", "ifne", "ifdeq", "ifdne"])
        } else {
            spec.access.contains(&"access") || command.id == CommandId::DelEx && args.len() > 2
        };
        match (reads, !spec.access.contains(&"RO")) {
            (false, false) => Self::Inspect,
            (true, false) => Self::Read,
            (false, true) => Self::Write,
            (true, true) => Self::ReadWrite,
        }
    }
}

impl User {
    /// Checks a request that needs one permission on one target.
    ///
    /// # Errors
    ///
    /// The reason for refusing it.
    pub fn check<'a>(&self, permission: Permission, target: Target<'a>) -> Verdict<'a> {
        self.any_selector(permission, |selector| self.check_target(selector, target))
    }

    /// Returns the namespace to which the user is bound, if it exists.
    #[must_use]
    pub fn bound_namespace(&self) -> Option<NamespaceId> {
        self.bound.as_ref()?.id
    }

    /// Returns whether the user has access to any keys of a namespace.
    #[must_use]
    pub fn may_use(&self, namespace: NamespaceId) -> bool {
        let mut selectors = self.selectors.iter().filter(|it| !it.keys.is_empty());
        selectors.any(|it| self.check_target(it, Target::Namespace(namespace)).is_ok())
    }

    /// Returns the commands and subcommands that the user may run in `namespace`. If `key` is
    /// given, those that take a key must be allowed on it.
    pub fn allowed_commands(
        &self,
        namespace: NamespaceId,
        key: Option<&[u8]>,
    ) -> impl Iterator<Item = &'static Command> {
        let is_allowed = move |(call, row): &(CallId, &Command)| {
            let has_keys = !row.keys.is_empty();
            let names = row.name.split('|').map(str::as_bytes);
            let words = Vec::from_iter(names.chain(key.filter(|_| has_keys)));
            let (input, ranges) = (words.concat(), Vec::from_iter(ranges_of(&words)));
            let target = if has_keys { Target::Namespace(namespace) } else { Target::Nothing };
            let args = Args { input: &input, ranges: &ranges };
            self.check(Permission::Command(*call), target).is_ok()
                && self.check_command(row.id, args, namespace).is_ok()
        };
        let public = CallId::rows().filter(|(_, row)| !row.traits.has(Traits::INTERNAL));
        public.filter(is_allowed).map(|(_, row)| row)
    }

    /// Checks that the user may run `FUNCTION RESTORE … REPLACE`, whatever it replaces.
    ///
    /// # Errors
    ///
    /// The reason for refusing it.
    pub fn check_library_restore(&self) -> Verdict<'static> {
        let args =
            Args { input: b"function restore replace", ranges: &[0..8, 9..16, 16..16, 17..24] };
        self.check_library_overwrite(args)
    }

    /// Checks that the user may replace stored code with the `FUNCTION` command `args`.
    pub(crate) fn check_library_overwrite<'a>(&self, args: Args<'a>) -> Verdict<'a> {
        let id = CommandId::Function;
        self.any_selector(Permission::of(id, args.get(1)), |selector| {
            each_target(id, args, NamespaceId::DEFAULT, |it| self.check_target(selector, it))?;
            selector.check_library_overwrite()
        })
    }

    /// Returns whether one selector allows `permission` on all of `targets`.
    pub(crate) fn allows_all(&self, permission: Permission, targets: &[Target<'_>]) -> bool {
        let check = |it: &Selector| targets.iter().try_for_each(|to| self.check_target(it, *to));
        self.any_selector(permission, check).is_ok()
    }

    /// Checks a command that runs in `namespace`.
    pub(crate) fn check_command<'a>(
        &self,
        id: CommandId,
        args: Args<'a>,
        namespace: NamespaceId,
    ) -> Verdict<'a> {
        if id.command().flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        self.any_selector(Permission::of(id, args.get(1)), |selector| {
            each_target(id, args, namespace, |target| self.check_target(selector, target))?;
            selector.check_equivalents(id, args)
        })
    }

    fn any_selector<'a>(
        &self,
        permission: Permission,
        check: impl Fn(&Selector) -> Verdict<'a>,
    ) -> Verdict<'a> {
        if self.restrictions.is_none() {
            return Ok(());
        }
        let mut denial = Denial::Command(permission);
        for selector in self.selectors.iter().filter(|it| it.commands.has(permission)) {
            let Err(reason) = check(selector) else { return Ok(()) };
            denial = reason;
        }
        Err(denial)
    }

    fn check_target<'a>(&self, selector: &Selector, target: Target<'a>) -> Verdict<'a> {
        let id = match target {
            Target::Namespace(id) | Target::Key(id, ..) | Target::AllKeys(id, _) => id,
            Target::Nothing => return Ok(()),
            Target::Channel(name) => {
                return selector.check_channel(name, |rule| {
                    name.len() <= CHANNEL_LEN_MAX
                        && Pattern::new(rule).is_ok_and(|it| it.matches(name))
                });
            }
            Target::ChannelPattern(text) => {
                return selector.check_channel(text, |rule| rule == text);
            }
        };
        let listed = selector.namespaces.as_ref();
        if self.bound.as_ref().is_some_and(|bound| bound.id != Some(id))
            || listed.is_some_and(|all| all.iter().all(|it| it.id != Some(id)))
        {
            return Err(Denial::Namespace(id));
        }
        match target {
            Target::Key(_, key, access) if !selector.has_key(key, access) => Err(Denial::Key(key)),
            Target::AllKeys(_, access) if !selector.has_all_keys(access) => Err(Denial::Key(b"*")),
            Target::Nothing
            | Target::Namespace(_)
            | Target::Channel(_)
            | Target::ChannelPattern(_)
            | Target::Key(..)
            | Target::AllKeys(..) => Ok(()),
        }
    }
}

impl Selector {
    /// Keeps a command from doing what the rules forbid under another name.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others stand only for themselves")]
    fn check_equivalents(&self, id: CommandId, args: Args<'_>) -> Verdict<'static> {
        match id {
            CommandId::Function if args.is(1, "restore") && args.is(3, "flush") => {
                self.require(Permission::of(id, b"flush"))
            }
            CommandId::Function if args.is(1, "delete") => self.check_library_overwrite(),
            // Rules that were written for Redis allow it through a category, without meaning to.
            CommandId::DumpDb if !self.commands.has_rule("+dumpdb") => {
                DUMPDB_EQUIVALENTS.iter().try_for_each(|it| self.require(Permission::of(*it, b"")))
            }
            _ => Ok(()),
        }
    }

    /// A user with access to only some keys must not replace code that runs on the others.
    fn check_library_overwrite(&self) -> Verdict<'static> {
        if self.keys.is_empty() || self.has_all_keys(KeyAccess::ReadWrite) {
            return Ok(());
        }
        self.require(Permission::of(CommandId::Function, b"flush"))
    }

    fn require(&self, permission: Permission) -> Verdict<'static> {
        self.commands.has(permission).then_some(()).ok_or(Denial::Command(permission))
    }

    fn check_channel<'a>(&self, name: &'a [u8], allows: impl Fn(&[u8]) -> bool) -> Verdict<'a> {
        let is_allowed = self.channels.iter().any(|rule| rule == "*" || allows(rule.as_bytes()));
        if is_allowed { Ok(()) } else { Err(Denial::Channel(name)) }
    }

    pub(crate) fn has_all_keys(&self, access: KeyAccess) -> bool {
        self.keys.iter().any(|(allowed, pattern)| allowed.covers(access) && pattern == "*")
    }

    fn has_key(&self, key: &[u8], access: KeyAccess) -> bool {
        let matches = |pattern: &str| {
            key.len() <= KEY_LEN_MAX
                && Pattern::new(pattern.as_bytes()).is_ok_and(|it| it.matches(key))
        };
        self.keys.iter().any(|(allowed, it)| allowed.covers(access) && (it == "*" || matches(it)))
    }
}

/// Calls `check` for all data that a command uses. An argument that does not parse names none,
/// because the command will fail.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others use only the keys in their row")]
fn each_target<'a>(
    id: CommandId,
    args: Args<'a>,
    namespace: NamespaceId,
    check: impl Fn(Target<'a>) -> Verdict<'a>,
) -> Verdict<'a> {
    let command = id.resolve(args.get(1));
    for spec in command.keys {
        let access = KeyAccess::of(command, spec, args);
        let mut idxs = spec.idxs(args.len(), |idx| args.integer(idx).ok()?.try_into().ok());
        idxs.try_for_each(|idx| check(Target::Key(namespace, args.get(idx), access)))?;
    }
    let check_other = |other: Option<_>| other.map_or(Ok(()), |id| check(Target::Namespace(id)));
    match id {
        CommandId::Select => check_other(parse_database(args.get(1)).ok()),
        CommandId::Move => check_other(parse_database(args.get(2)).ok()),
        CommandId::Copy => check_other(copy_options(args, namespace).ok().map(|(id, _)| id)),
        CommandId::Publish | CommandId::SPublish => check(Target::Channel(args.get(1))),
        CommandId::Subscribe | CommandId::SSubscribe => {
            args.from(1).values().map(Target::Channel).try_for_each(check)
        }
        CommandId::PSubscribe => {
            args.from(1).values().map(Target::ChannelPattern).try_for_each(check)
        }
        CommandId::FlushDb => check(Target::AllKeys(namespace, KeyAccess::Write)),
        CommandId::FlushAll => (0..DATABASES)
            .try_for_each(|id| check(Target::AllKeys(NamespaceId(id), KeyAccess::Write))),
        CommandId::XRead | CommandId::XReadGroup => args
            .keys(command)
            .try_for_each(|key| check(Target::Key(namespace, key, KeyAccess::Read))),
        CommandId::Sort | CommandId::SortRo => {
            if sort::has_patterns(args) {
                check(Target::AllKeys(namespace, KeyAccess::Read))?;
            }
            let stored = |idx| check(Target::Key(namespace, args.get(idx), KeyAccess::Write));
            sort::store_idx(args).map_or(Ok(()), stored)
        }
        CommandId::GeoRadius | CommandId::GeoRadiusByMember => {
            let stored = |idx| check(Target::Key(namespace, args.get(idx), KeyAccess::Write));
            args.store_idx(id).map_or(Ok(()), stored)
        }
        CommandId::SwapDb => {
            let mut databases = args.from(1).values().flat_map(parse_database);
            databases.try_for_each(|id| {
                check(Target::AllKeys(id, KeyAccess::Read))?;
                check(Target::AllKeys(id, KeyAccess::Write))
            })
        }
        CommandId::DumpDb => {
            let named = args.from(1).values().flat_map(parse_database);
            let mut all = named.chain((args.len() == 1).then_some(namespace));
            all.try_for_each(|id| check(Target::AllKeys(id, KeyAccess::Read)))
        }
        CommandId::Sync => (0..DATABASES)
            .try_for_each(|id| check(Target::AllKeys(NamespaceId(id), KeyAccess::Read))),
        CommandId::Scan | CommandId::Keys | CommandId::RandomKey | CommandId::DbSize => {
            check(Target::Namespace(namespace))
        }
        CommandId::Cluster if command.name.ends_with("keysinslot") => {
            check(Target::Namespace(namespace))
        }
        // The users of all namespaces run this code.
        CommandId::Function if command.is_write() => {
            (0..DATABASES).try_for_each(|id| check(Target::Namespace(NamespaceId(id))))
        }
        _ if id.runs_script() => check(Target::Namespace(namespace)),
        _ => Ok(()),
    }
}
