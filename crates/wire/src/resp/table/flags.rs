//! Command flags and groups, as `COMMAND` reports them.

use core::fmt;

/// A set of properties of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Flags(u32);

/// The properties and the words of Redis for them, in the order in which `COMMAND` lists them.
const FLAG_NAMES: [(Flags, &str); 19] = [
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
    (Flags::MOVABLE_KEYS, "movablekeys"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::ALLOW_BUSY, "allow_busy"),
    (Flags::DANGEROUS, ""),
    (Flags::ADMIN_CATEGORY, ""),
    (Flags::CONNECTION_CATEGORY, ""),
];

impl Flags {
    /// None.
    pub const NONE: Self = Self(0);
    /// It may change what is stored.
    pub const WRITE: Self = Self(1);
    /// It only reads.
    pub const READONLY: Self = Self(1 << 1);
    /// It may need more memory.
    pub const DENYOOM: Self = Self(1 << 2);
    /// It is for administrators.
    pub const ADMIN: Self = Self(1 << 3);
    /// It belongs to publish and subscribe.
    pub const PUBSUB: Self = Self(1 << 4);
    /// Scripts may not use it.
    pub const NOSCRIPT: Self = Self(1 << 5);
    /// It may wait.
    pub const BLOCKING: Self = Self(1 << 6);
    /// It works while data is being loaded.
    pub const LOADING: Self = Self(1 << 7);
    /// It works on a replica that lost its primary.
    pub const STALE: Self = Self(1 << 8);
    /// Monitors do not see it.
    pub const SKIP_MONITOR: Self = Self(1 << 9);
    /// The slow log does not keep it.
    pub const SKIP_SLOWLOG: Self = Self(1 << 10);
    /// Its cost does not grow with the data.
    pub const FAST: Self = Self(1 << 11);
    /// It works before authentication.
    pub const NO_AUTH: Self = Self(1 << 12);
    /// Where its keys stand follows from its arguments.
    pub const MOVABLE_KEYS: Self = Self(1 << 13);
    /// It cannot be queued by `MULTI`.
    pub const NO_MULTI: Self = Self(1 << 14);
    /// It works while a script is running.
    pub const ALLOW_BUSY: Self = Self(1 << 15);
    /// It belongs to the category `@dangerous`; no word in the list of flags.
    pub const DANGEROUS: Self = Self(1 << 16);
    /// It belongs to the category `@admin`, without the flag `ADMIN`; no word in the list of flags.
    pub const ADMIN_CATEGORY: Self = Self(1 << 17);
    /// It belongs to the category `@connection`, whatever its group; no word in the list of flags.
    pub const CONNECTION_CATEGORY: Self = Self(1 << 18);

    /// Those of either.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all of `other` are among them.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Their words.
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

/// What a command belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// The connection.
    Connection,
    /// Plain values.
    String,
    /// Keys, whatever their values are.
    Generic,
    /// `MULTI` and its relatives.
    Transactions,
    /// The server.
    Server,
    /// The cluster.
    Cluster,
}

impl Group {
    /// The word of Redis, as `COMMAND DOCS` gives it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::String => "string",
            Self::Generic => "generic",
            Self::Transactions => "transactions",
            Self::Server => "server",
            Self::Cluster => "cluster",
        }
    }

    /// The category of access control.
    pub(super) const fn category(self) -> Option<&'static str> {
        match self {
            Self::Connection => Some("@connection"),
            Self::String => Some("@string"),
            Self::Generic => Some("@keyspace"),
            Self::Transactions => Some("@transaction"),
            Self::Server | Self::Cluster => None,
        }
    }
}
