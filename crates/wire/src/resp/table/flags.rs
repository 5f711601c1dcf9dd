//! Command flags and groups, as `COMMAND` reports them.

use core::fmt;

/// A set of command flags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Flags(u32);

/// The Redis name of each flag, in the order in which `COMMAND` lists them.
const FLAG_NAMES: [(Flags, &str); 20] = [
    (Flags::WRITE, "write"),
    (Flags::READONLY, "readonly"),
    (Flags::DENYOOM, "denyoom"),
    (Flags::ADMIN, "admin"),
    (Flags::PUBSUB, "pubsub"),
    (Flags::NOSCRIPT, "noscript"),
    (Flags::BLOCKING, "blocking"),
    (Flags::LOADING, "loading"),
    (Flags::STALE, "stale"),
    (Flags::SKIP_MONITOR, "skip_monitor"),
    (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    (Flags::FAST, "fast"),
    (Flags::NO_AUTH, "no_auth"),
    (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (Flags::MOVABLE_KEYS, "movablekeys"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::ALLOW_BUSY, "allow_busy"),
    (Flags::DANGEROUS, ""),
    (Flags::ADMIN_CATEGORY, ""),
    (Flags::CONNECTION_CATEGORY, ""),
];

impl Flags {
    /// The empty set.
    pub(crate) const NONE: Self = Self(0);
    /// The command may modify data.
    pub const WRITE: Self = Self(1);
    /// The command only reads data.
    pub const READONLY: Self = Self(1 << 1);
    /// The command may increase memory use.
    pub const DENYOOM: Self = Self(1 << 2);
    /// The command is administrative.
    pub const ADMIN: Self = Self(1 << 3);
    /// The command is part of publish/subscribe.
    pub(crate) const PUBSUB: Self = Self(1 << 4);
    /// The command is not allowed in scripts.
    pub const NOSCRIPT: Self = Self(1 << 5);
    /// The command may block the client.
    pub const BLOCKING: Self = Self(1 << 6);
    /// The command is allowed while data is loading.
    pub(crate) const LOADING: Self = Self(1 << 7);
    /// The command is allowed on a replica that has lost its primary.
    pub(crate) const STALE: Self = Self(1 << 8);
    /// The command is hidden from `MONITOR`.
    pub(crate) const SKIP_MONITOR: Self = Self(1 << 9);
    /// The command is excluded from the slow log.
    pub const SKIP_SLOWLOG: Self = Self(1 << 10);
    /// The command's cost does not grow with the amount of data.
    pub const FAST: Self = Self(1 << 11);
    /// The command is allowed before authentication.
    pub const NO_AUTH: Self = Self(1 << 12);
    /// The command's key positions depend on its arguments.
    pub const MOVABLE_KEYS: Self = Self(1 << 13);
    /// The command is not allowed inside `MULTI`.
    pub(crate) const NO_MULTI: Self = Self(1 << 14);
    /// The command is allowed while a script is running.
    pub(crate) const ALLOW_BUSY: Self = Self(1 << 15);
    /// The command is in the ACL category `@dangerous`. Not listed as a flag.
    pub(crate) const DANGEROUS: Self = Self(1 << 16);
    /// The command is in the ACL category `@admin` without having the `ADMIN` flag. Not listed as a
    /// flag.
    pub(crate) const ADMIN_CATEGORY: Self = Self(1 << 17);
    /// The command is in the ACL category `@connection`, regardless of its group. Not listed as a
    /// flag.
    pub(crate) const CONNECTION_CATEGORY: Self = Self(1 << 18);
    /// The command may be called without keys.
    pub(crate) const NO_MANDATORY_KEYS: Self = Self(1 << 19);
    /// The command is routed as a write, although Redis does not list it as one.
    pub(crate) const MAY_WRITE: Self = Self(1 << 20);

    /// Returns the union of both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether every flag in `other` is set.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the Redis names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        FLAG_NAMES
            .iter()
            .filter(move |(flag, name)| self.has(*flag) && !name.is_empty())
            .map(|(_, name)| *name)
    }
}

impl fmt::Debug for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// The documentation group of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Connection management.
    Connection,
    /// Commands on string values.
    String,
    /// Commands on hashes.
    Hash,
    /// Commands on sets.
    Set,
    /// Commands on sorted sets.
    SortedSet,
    /// Commands on lists.
    List,
    /// Commands on streams.
    Stream,
    /// Commands on the bits of strings.
    Bitmap,
    /// Commands on strings that count distinct elements.
    HyperLogLog,
    /// Commands on sorted sets whose scores are positions.
    Geo,
    /// Commands on keys of any type.
    Generic,
    /// `MULTI`, `EXEC` and related commands.
    Transactions,
    /// Publish and subscribe.
    PubSub,
    /// Lua scripts.
    Scripting,
    /// Server information and configuration.
    Server,
    /// Redis Cluster commands.
    Cluster,
}

impl Group {
    /// Returns the group's Redis name, as `COMMAND DOCS` reports it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::List => "list",
            Self::Stream => "stream",
            Self::Bitmap => "bitmap",
            Self::HyperLogLog => "hyperloglog",
            Self::Geo => "geo",
            Self::Generic => "generic",
            Self::Transactions => "transactions",
            Self::PubSub => "pubsub",
            Self::Scripting => "scripting",
            Self::Server => "server",
            Self::Cluster => "cluster",
        }
    }

    /// Returns the group's ACL category, if it has one.
    pub(super) const fn category(self) -> Option<&'static str> {
        match self {
            Self::Connection => Some("@connection"),
            Self::String => Some("@string"),
            Self::Hash => Some("@hash"),
            Self::Set => Some("@set"),
            Self::SortedSet => Some("@sortedset"),
            Self::List => Some("@list"),
            Self::Stream => Some("@stream"),
            Self::Bitmap => Some("@bitmap"),
            Self::HyperLogLog => Some("@hyperloglog"),
            Self::Geo => Some("@geo"),
            Self::Generic => Some("@keyspace"),
            Self::Transactions => Some("@transaction"),
            Self::PubSub => Some("@pubsub"),
            Self::Scripting => Some("@scripting"),
            Self::Server | Self::Cluster => None,
        }
    }
}
