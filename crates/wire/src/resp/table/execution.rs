//! The fields of a command row that tell the executor how to route and run the command.

/// Where a command runs in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// On the primary of its only key. Without a key, on the node of the client's connection.
    Single,
    /// On the node of the client's connection, but any node gives the same result. Such a command
    /// may therefore be part of a transaction that runs on other nodes.
    AnyNode,
    /// Atomically, on the primary of the one slot that holds all of its keys. A cluster refuses
    /// keys of several slots. Without a key, in the home slot of a `single` database, and otherwise
    /// on the node of the client's connection.
    SameSlot,
    /// As one command per slot, each with the keys of that slot. Atomic only within a slot.
    PerSlot(Combine),
    /// As a sequence of dependent requests when its keys are on other nodes.
    MultiStep(Steps),
    /// On the node of the client's connection, with the values read from their primaries.
    Gather,
    /// On every primary, each for its own slots.
    AllSlots {
        /// How the replies become one.
        combine: Combine,
        /// The encoded reply that stands in for a node that is the primary of no slot.
        empty: &'static [u8],
    },
    /// On every data node, each reporting on itself. The reply arrays are concatenated.
    AllNodes,
}

/// How the replies to the parts of a command are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    /// Integers are added.
    Sum,
    /// `OK` if every part replied `OK`.
    AllOk,
    /// Array elements are put in the order of the command's keys.
    InKeyOrder,
    /// Arrays are concatenated.
    Concatenate,
    /// `SCAN` pages are merged into one page.
    ScanPages,
    /// The first reply that is not null.
    FirstNonNull,
}

/// The state machine that runs a [`Routing::MultiStep`] command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steps {
    /// Reads an entry, writes it under another key, and may delete the source.
    Transfer,
    /// Writes key-value pairs only if none of the keys exists, or only if all do.
    ConditionalSet,
    /// Reads several collections or strings, and may store a result.
    Gather,
    /// Reads several streams, after checking that all have the consumer group.
    ReadStreams,
    /// Registers a watch with the primary of each key.
    Watch,
}

/// Which arguments are values that may be received directly into the store's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streamed {
    /// None. Every argument is buffered.
    Never,
    /// The argument at this index is the whole value of the key at index 1.
    Value(usize),
    /// The argument at this index becomes part of the value of the key at index 1.
    Fragment(usize),
    /// The arguments are key-value pairs.
    Pairs,
}

impl Streamed {
    /// Returns the index of the key that argument `idx` belongs to, if that argument may be
    /// streamed.
    #[must_use]
    pub const fn key_of(self, idx: usize) -> Option<usize> {
        match self {
            Self::Value(value) | Self::Fragment(value) if idx == value => Some(1),
            Self::Pairs if idx.is_multiple_of(2) => idx.checked_sub(1),
            Self::Never | Self::Value(_) | Self::Fragment(_) | Self::Pairs => None,
        }
    }
}

/// Whether the reply to a write contains a stored value.
///
/// Such a reply may be long, and a write cannot be repeated to get it again, so buffer space for it
/// is reserved before the command is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReturnsValue {
    /// The reply is short, or the command is a read.
    Never,
    /// The reply contains a value.
    Always,
    /// The reply contains a value if an option is given.
    WithOption {
        /// The option, in lower case.
        name: &'static str,
        /// The index of the first argument that can be an option.
        from: usize,
    },
}

/// A set of execution properties. Unlike [`Flags`](super::Flags), clients never see them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Traits(u8);

impl Traits {
    /// The empty set.
    pub(crate) const NONE: Self = Self(0);
    /// Runs immediately inside `MULTI` instead of being queued.
    pub const NOT_QUEUED: Self = Self(1);
    /// May touch any shard, so a transaction that contains it locks all of them.
    pub const LOCKS_ALL_SHARDS: Self = Self(1 << 1);
    /// Checks the buffer budget itself before it builds its reply.
    pub const BUDGETS_REPLY: Self = Self(1 << 2);
    /// Runs during `CLIENT PAUSE`.
    pub const IGNORES_PAUSE: Self = Self(1 << 3);
    /// Accepted only from other nodes of the cluster.
    pub const INTERNAL: Self = Self(1 << 4);
    /// May touch a database other than the selected one.
    pub const CROSS_DATABASE: Self = Self(1 << 5);

    /// May block or publish, which the client's node must prepare before it routes the command.
    pub const MESSAGING: Self = Self(1 << 7);

    /// Returns whether no trait makes the command depend on more than its key.
    pub(super) const fn is_self_contained(self) -> bool {
        Self::BUDGETS_REPLY.and(Self::IGNORES_PAUSE).has(self)
    }

    /// Returns the union of both sets.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether the set contains all of `other`.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
