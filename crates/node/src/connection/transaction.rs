//! The commands queued between `MULTI` and `EXEC`.

use std::ops::Range;

use ringhold_request::args::{Args, ranges_of};
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::table::{CommandId, Traits};

/// Maximum size of a transaction in bytes, including arguments and bookkeeping.
pub(crate) const QUEUE_LEN_MAX: usize = 64 * 1024 * 1024;

/// Bookkeeping overhead per argument and per command, in bytes, including spare vector capacity.
const ARG_OVERHEAD_LEN: usize = 32;
const COMMAND_OVERHEAD_LEN: usize = 48;

/// The commands of an open transaction.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    bytes: Vec<u8>,
    /// The arguments of all commands, as ranges of `bytes`.
    args: Vec<Range<usize>>,
    /// Each command with its arguments, as a range of `args`.
    commands: Vec<(CommandId, Range<usize>)>,
    /// Whether queuing a command failed, which makes `EXEC` abort.
    pub(crate) has_error: bool,
    /// The database that the queued commands leave selected, if they select one.
    pub(crate) selected: Option<NamespaceId>,
}

impl Queue {
    /// Creates an empty queue with capacity for a few short commands.
    pub(crate) fn new() -> Self {
        Self { bytes: Vec::with_capacity(256), args: Vec::with_capacity(16), ..Self::default() }
    }

    pub(crate) fn of(id: CommandId, argv: &[&[u8]]) -> Self {
        Self {
            bytes: argv.concat(),
            args: ranges_of(argv).collect(),
            commands: vec![(id, 0..argv.len())],
            ..Self::default()
        }
    }

    /// Queues a command. Returns false if the transaction would exceed [`QUEUE_LEN_MAX`].
    #[must_use]
    pub(crate) fn push(&mut self, id: CommandId, args: Args<'_>) -> bool {
        let more: usize = (0..args.len()).map(|idx| args.get(idx).len() + ARG_OVERHEAD_LEN).sum();
        if self.buffered_len() + more + COMMAND_OVERHEAD_LEN > QUEUE_LEN_MAX {
            return false;
        }
        self.push_unchecked(id, args);
        true
    }

    /// Queues a command that is taken from another queue, and so fits.
    pub(crate) fn push_unchecked(&mut self, id: CommandId, args: Args<'_>) {
        let first = self.args.len();
        for idx in 0..args.len() {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(args.get(idx));
            self.args.push(start..self.bytes.len());
        }
        self.commands.push((id, first..self.args.len()));
    }

    /// Makes command `idx` an `id` whose first argument is `arg`.
    pub(crate) fn replace_head(&mut self, idx: usize, id: CommandId, arg: &[u8]) {
        self.commands[idx].0 = id;
        for (at, bytes) in self.commands[idx].1.clone().zip([id.command().name.as_bytes(), arg]) {
            self.args[at] = self.bytes.len()..self.bytes.len() + bytes.len();
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Returns how many more bytes the transaction may use.
    pub(crate) fn capacity(&self) -> usize {
        QUEUE_LEN_MAX.saturating_sub(self.buffered_len())
    }

    /// Returns whether any command may touch shards other than those of its keys.
    pub(crate) fn locks_all_shards(&self) -> bool {
        self.commands.iter().any(|(id, _)| id.command().traits.has(Traits::LOCKS_ALL_SHARDS))
    }

    /// Returns the memory that the queue uses, in bytes.
    pub(crate) fn buffered_len(&self) -> usize {
        self.bytes.len()
            + ARG_OVERHEAD_LEN * self.args.len()
            + COMMAND_OVERHEAD_LEN * self.commands.len()
    }

    /// Returns the number of queued commands.
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// Returns the commands in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (CommandId, Args<'_>)> {
        self.commands.iter().map(|(id, range)| {
            (*id, Args { input: &self.bytes, ranges: &self.args[range.clone()] })
        })
    }
}

/// Where a queued command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Remote,
    Local,
    /// Locally, with a stand-in in the forwarded transaction.
    Both,
}

/// The commands that were taken out of a transaction.
#[derive(Debug, Default)]
pub(crate) struct LocalCommands {
    /// The place of every command of the original transaction.
    pub(crate) places: Vec<Place>,
    /// The commands that are not [`Place::Remote`].
    pub(crate) queue: Queue,
}
