//! The interface between a deterministic state machine and its I/O layer.
//!
//! A machine receives one [`Input`] per step and responds with [`Outputs`]. It has no sockets,
//! files, clocks or threads, and no randomness other than its seed. The same machine can therefore
//! run in the simulator and over real sockets.
//!
//! **Connections** are identified by a [`ConnId`]. The machine chooses the ID of an outgoing
//! connection, which must be below [`ConnId::ACCEPTED_FROM`] and not used before by this process.
//! The I/O layer assigns the IDs of accepted connections. After [`Input::Closed`] or
//! [`Output::Close`] an ID is invalid. Data sent to it is discarded, like data written to a socket
//! whose reset has not been read yet.
//!
//! **Files**: [`Output::Append`] is ordered per file, and is durable only once a later
//! [`Output::Sync`] has completed with [`Input::Synced`]. A machine's disk requests complete in
//! order.

use core::any::Any;

use ringhold_types::time::{Duration, Instant, Now};

use crate::check::relaxed::Serving;
use crate::disk::Disk;
use crate::history::{CallId, Key, Operation, Outcome, Value};

/// Identifies a host. IDs are assigned in the order in which hosts are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostId(pub u32);

impl HostId {
    /// Returns the host's index in the list of all hosts.
    #[must_use]
    pub fn idx(self) -> usize {
        self.0 as usize
    }
}

impl core::fmt::Display for HostId {
    fn fmt(&self, text: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(text, "h{}", self.0)
    }
}

/// A listening address: a host and a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    pub host: HostId,
    /// Port number, at least 1.
    pub port: u16,
}

/// Identifies a connection within one machine. Other machines use different IDs for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u32);

impl ConnId {
    /// First ID that the I/O layer assigns to accepted connections.
    pub(crate) const ACCEPTED_FROM: u32 = 1 << 31;
}

/// Identifies a disk request. Chosen by the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskId(pub u64);

/// The delivery guarantees of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// Each frame arrives whole, once and in order.
    Frames,
    /// A byte stream: a frame may arrive in pieces.
    Stream,
    /// Whole frames that may be lost, duplicated and reordered, as set by the network profile.
    Datagrams,
}

/// An event delivered to a machine.
#[derive(Debug)]
pub enum Input<'a> {
    /// The process has started. This is always the first input and occurs once.
    Start,
    /// A timer tick, delivered every tick period of local time and for requested wake-ups. It may
    /// be late.
    Tick,
    /// An outgoing connection has been established.
    Opened(ConnId),
    /// An outgoing connection was refused: the host is up, but nothing listens on the port.
    Refused(ConnId),
    /// An incoming connection was accepted.
    Accepted {
        /// The new connection.
        conn: ConnId,
        /// The local port.
        port: u16,
        /// The remote host, as given by a socket's peer address.
        from: HostId,
    },
    /// A connection was closed or reset by the peer, timed out, or could not be established.
    Closed(ConnId),
    /// Data arrived on a connection.
    Received {
        conn: ConnId,
        /// One frame, or any number of bytes on a [`Framing::Stream`] port. See also
        /// [`crate::world::World::report_hang_ups`].
        bytes: &'a [u8],
    },
    /// A sync or replacement completed. Everything appended before the request, or the new
    /// contents, is durable.
    Synced(DiskId),
    /// A disk request failed. After a failed sync or replacement, it is unknown which data is
    /// durable.
    DiskFailed(DiskId),
    /// The result of [`Output::Read`]: the entire file, which is empty if it does not exist.
    Contents { id: DiskId, bytes: &'a [u8] },
}

/// An effect requested by a machine, or an observation for the checker.
#[derive(Debug)]
pub enum Output {
    /// Starts accepting connections on a port.
    Listen {
        port: u16,
        /// Delivery guarantees for connections to this port.
        framing: Framing,
    },
    /// Opens a connection. The result is `Opened`, `Refused`, or `Closed` on timeout.
    Connect {
        /// The ID that the machine chose for the connection.
        conn: ConnId,
        address: Address,
    },
    /// Sends a frame.
    Send {
        conn: ConnId,
        /// The frame. Obtain the vector from [`Outputs::buffer`] to reuse its allocation.
        bytes: Vec<u8>,
    },
    /// Closes a connection gracefully, so that data sent earlier still arrives. No input confirms
    /// the close.
    Close(ConnId),
    /// Requests an [`Input::Tick`] at this local time or soon after. Only the earliest pending
    /// request is kept.
    WakeAt(Instant),
    /// Appends to a file, creating it if necessary.
    Append { file: &'static str, bytes: Vec<u8> },
    /// Makes everything appended to a file durable.
    Sync { file: &'static str, id: DiskId },
    /// Atomically and durably replaces a file's contents (write a temporary file, sync, rename,
    /// sync the directory). After a crash the file is the old or the new one, never a mixture.
    Replace { file: &'static str, bytes: Vec<u8>, id: DiskId },
    /// Reads an entire file.
    Read { file: &'static str, id: DiskId },
    /// Exits the process. The host restarts it, as after a kill.
    Exit,
    /// Records in the history that a client invoked an operation.
    Invoked {
        /// Identifies the call among this client's calls.
        call: CallId,
        operation: Operation,
    },
    /// Records in the history that a call writes values that may not be evicted.
    Protected { call: CallId },
    /// Records in the history the values of a multi-key read. [`Output::Returned`] follows.
    ValuesRead {
        call: CallId,
        /// One value per key.
        values: Vec<Value>,
    },
    /// Records in the history the outcome of an operation.
    Returned { call: CallId, outcome: Outcome },
    /// Records in the history that a client served a value from its near cache.
    CacheHit {
        /// The call that originally read the value.
        call: CallId,
        key: Key,
        value: Value,
        /// Staleness bound: the value must have been the newest at some point within this time.
        within: Duration,
    },
    /// Records in the history that a key's slot was reset to empty. Any number of machines may
    /// report this; the first report counts.
    Reset {
        key: Key,
        /// The new generation of the slot.
        generation: u64,
    },
    /// Records in the history a change in how this machine serves keys of a relaxed namespace.
    Serves {
        /// The key group.
        group: u32,
        /// The new state, or `None` if the machine stopped serving the group.
        serving: Option<Serving>,
    },
    /// Counts a named event for this seed's coverage.
    Cover(&'static str),
    /// Adds a line to the trace. Emitted only if [`Outputs::is_traced`].
    Note(String),
}

/// Collects the outputs of one step. The I/O layer owns and reuses it.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    pub(crate) list: Vec<Output>,
    pub(crate) spare: Vec<Vec<u8>>,
    pub(crate) is_traced: bool,
}

/// Maximum number of buffers kept for reuse.
const SPARE_MAX: usize = 1024;
/// Maximum capacity of a buffer kept for reuse, in bytes.
const SPARE_LEN_MAX: usize = 64 * 1024;

impl Outputs {
    /// Adds an output. Outputs are executed in order after the step.
    pub(crate) fn push(&mut self, output: Output) {
        self.list.push(output);
    }

    /// Returns an empty buffer for a frame or an append, recycled from delivered frames if
    /// possible.
    #[must_use]
    pub(crate) fn buffer(&mut self) -> Vec<u8> {
        self.spare.pop().unwrap_or_default()
    }

    /// Adds an [`Output::Send`].
    pub(crate) fn send(&mut self, conn: ConnId, bytes: Vec<u8>) {
        self.list.push(Output::Send { conn, bytes });
    }

    /// Adds an [`Output::Connect`].
    pub(crate) fn connect(&mut self, conn: ConnId, address: Address) {
        self.list.push(Output::Connect { conn, address });
    }

    /// Adds an [`Output::Cover`].
    pub(crate) fn cover(&mut self, event: &'static str) {
        self.list.push(Output::Cover(event));
    }

    /// Adds a line to the trace. `line` is called only if tracing is enabled.
    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if self.is_traced {
            self.list.push(Output::Note(line()));
        }
    }

    pub(crate) fn recycle(&mut self, mut bytes: Vec<u8>) {
        if self.spare.len() < SPARE_MAX && bytes.capacity() <= SPARE_LEN_MAX {
            bytes.clear();
            self.spare.push(bytes);
        }
    }
}

/// A deterministic state machine.
pub(crate) trait Machine: Any {
    /// Applies one input. `now` is a reading of the host's clocks, taken after the input arrives.
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs);

    /// Returns the time at `instant` on the clock by which the machine expires entries, if it has
    /// one.
    fn deadline_clock(&self, instant: Instant) -> Option<Now> {
        let _: Instant = instant;
        None
    }

    /// Returns `n` if the machine needs only every `n`th tick. A machine that requests its own
    /// wake-ups needs few ticks.
    fn tick_stride(&self) -> u32 {
        1
    }
}

impl dyn Machine {
    /// Returns the machine as its concrete type, so that a system can inspect it.
    #[must_use]
    pub(crate) fn downcast<M: Machine>(&self) -> Option<&M> {
        (self as &dyn Any).downcast_ref()
    }
}

impl core::fmt::Debug for dyn Machine {
    fn fmt(&self, text: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        text.write_str("Machine")
    }
}

/// The environment of a starting process.
#[derive(Debug)]
pub struct StartContext<'a> {
    pub host: HostId,
    /// Number of processes that ran on this host before.
    pub incarnation: u32,
    /// The host's disk, with the data that survived.
    pub disk: &'a Disk,
    /// Seed for all randomness of the process.
    pub seed: u64,
}

/// Creates a host's machine each time its process starts.
pub(crate) type Factory = Box<dyn Fn(&StartContext<'_>) -> Box<dyn Machine>>;
