//! The commands that a user may run.

use ringhold_wire::resp::table::{CommandId, find};

use crate::call_id::{CALLS, CallId};

/// The categories of Redis. Some have no commands here.
#[rustfmt::skip]
pub(crate) const CATEGORIES: [&str; 21] = [
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap",
    "hyperloglog", "geo", "stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous",
    "connection", "transaction", "scripting",
];

/// The commands and categories of Valkey and Redis 8 that Ringhold lacks, which existing rules may
/// name. A line that ends with a dot covers the commands of a module. Any other unknown name is an
/// error, because a mistyped `-flushall` must not go unnoticed.
const FOREIGN_COMMANDS: &str = include_str!("foreign_commands.txt");

/// Something that a rule such as `+get` allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// A command or subcommand, and the HTTP routes that do the same.
    Command(CallId),
    /// Changes to the cluster and its namespaces, which have no Redis command.
    Manage,
    /// Reading all entries for a backup. A rule for `manage` covers it.
    Backup,
    /// Writing the entries of a backup. A rule for `manage` covers it.
    Restore,
}

/// The permissions without a command.
const MANAGING: [Permission; 3] = [Permission::Manage, Permission::Backup, Permission::Restore];

impl Permission {
    /// Returns the permission for a command with the first argument `arg`.
    #[must_use]
    pub fn of(id: CommandId, arg: &[u8]) -> Self {
        Self::Command(CallId::of(id, arg))
    }

    /// Returns the name that rules use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Command(call) => call.name(),
            Self::Manage => "manage",
            Self::Backup => "manage|backup",
            Self::Restore => "manage|restore",
        }
    }

    fn idx(self) -> usize {
        match self {
            Self::Command(call) => call.idx(),
            Self::Manage => CALLS,
            Self::Backup => CALLS + 1,
            Self::Restore => CALLS + 2,
        }
    }

    /// Returns the permissions in a category, which is given without its `@`.
    pub(crate) fn in_category(category: &str) -> impl Iterator<Item = Self> {
        let commands = CallId::rows().filter(move |(_, row)| {
            category == "all" || row.categories().any(|name| &name[1..] == category)
        });
        let manages = matches!(category, "all" | "admin" | "dangerous");
        commands
            .map(|(call, _)| Self::Command(call))
            .chain(MANAGING.into_iter().filter(move |_| manages))
    }

    /// Returns the permissions that a lowercase name in a rule stands for.
    fn named(name: &str) -> Option<Vec<Self>> {
        if let Some(category) = name.strip_prefix('@') {
            let is_known = category == "all" || CATEGORIES.contains(&category) || is_foreign(name);
            return is_known.then(|| Self::in_category(category).collect());
        }
        if let Some(found) = MANAGING.into_iter().find(|it| it.name() == name) {
            return Some(if found == Self::Manage { MANAGING.to_vec() } else { vec![found] });
        }
        let id = find(name.as_bytes());
        let rows = CallId::rows().filter(|(_, row)| Some(row.id) == id || row.name == name);
        let found: Vec<_> = rows.map(|(call, _)| Self::Command(call)).collect();
        (!found.is_empty() || is_foreign(name)).then_some(found)
    }
}

fn is_foreign(name: &str) -> bool {
    // The name is stored in a list of rules, so it must not contain their separators.
    let is_word =
        |text: &str| text.bytes().all(|it| it.is_ascii_lowercase() || b"_|".contains(&it));
    let listed = match name.split_once('.') {
        Some((module, command)) if !command.is_empty() && is_word(command) => {
            &name[..=module.len()]
        }
        Some(_) => return false,
        None => name,
    };
    FOREIGN_COMMANDS.lines().any(|it| it == listed)
}

/// A set of permissions, and the rules that produce it.
#[derive(Clone, Debug)]
pub(crate) struct CommandSet {
    is_allowed: [bool; CALLS + MANAGING.len()],
    /// Starts with `+@all` or `-@all`. The rules are stored instead of the set, so that a category
    /// also covers the commands of later releases.
    rules: Vec<String>,
}

impl Default for CommandSet {
    fn default() -> Self {
        Self { is_allowed: [false; CALLS + MANAGING.len()], rules: vec!["-@all".to_owned()] }
    }
}

impl CommandSet {
    /// Applies a lowercase rule that starts with `+` or `-`.
    pub(crate) fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        let name = &rule[1..];
        let named = Permission::named(name).ok_or("Unknown command or category name in ACL")?;
        named.iter().for_each(|it| self.is_allowed[it.idx()] = rule.starts_with('+'));
        self.rules.retain(|earlier| name != "@all" && &earlier[1..] != name);
        self.rules.push(rule.to_owned());
        Ok(())
    }

    #[inline]
    pub(crate) fn has(&self, permission: Permission) -> bool {
        self.is_allowed[permission.idx()]
    }

    pub(crate) fn has_rule(&self, rule: &str) -> bool {
        self.rules.iter().any(|it| it == rule)
    }

    pub(crate) fn is_full(&self) -> bool {
        !self.is_allowed.contains(&false)
    }

    pub(crate) fn rules(&self) -> String {
        self.rules.join(" ")
    }
}
