//! A simulated host, with a disk, clocks and at most one process.
//!
//! ```text
//!            start                  pause
//!   down ─────────────▶ running ◀─────────▶ paused
//!    ▲ ▲                 │   │    resume      │
//!    │ └──── vanish ─────┘   │ kill, exit     │ kill, vanish
//!    │                       ▼                ▼
//!    └──── vanish ───── up, no process ◀──────┘     start: running again, memory empty
//! ```
//!
//! A host that is *down* does not respond at all. A host that is *up without a process* refuses new
//! connections and resets existing ones.

use std::collections::{BTreeMap, VecDeque};

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use crate::clock::HostClock;
use crate::disk::Disk;
use crate::machine::{ConnId, DiskId, Factory, Framing, HostId, Input, Machine, Output};
use crate::network::{ConnHandle, Side};
use crate::time::Moment;

/// The role of a host in the simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostKind {
    /// Part of the system under test. All faults apply to it.
    Node,
    /// A client. Only link faults affect it.
    Client,
    /// Runs the node software, but the system does not depend on it. Only link faults affect it.
    Extra,
}

/// An owned [`Input`] that can be queued.
#[derive(Debug)]
pub(crate) enum Delivery {
    Start,
    Tick,
    Opened(ConnId),
    Refused(ConnId),
    Accepted { conn: ConnId, port: u16, from: HostId },
    Closed(ConnId),
    Received { conn: ConnId, bytes: Vec<u8> },
    Synced(DiskId),
    DiskFailed(DiskId),
    Contents { id: DiskId, bytes: Vec<u8> },
}

impl Delivery {
    pub(crate) fn input(&self) -> Input<'_> {
        match self {
            Self::Start => Input::Start,
            Self::Tick => Input::Tick,
            Self::Opened(conn) => Input::Opened(*conn),
            Self::Refused(conn) => Input::Refused(*conn),
            Self::Accepted { conn, port, from } => {
                Input::Accepted { conn: *conn, port: *port, from: *from }
            }
            Self::Closed(conn) => Input::Closed(*conn),
            Self::Received { conn, bytes } => Input::Received { conn: *conn, bytes },
            Self::Synced(id) => Input::Synced(*id),
            Self::DiskFailed(id) => Input::DiskFailed(*id),
            Self::Contents { id, bytes } => Input::Contents { id: *id, bytes },
        }
    }

    /// Returns the connection that the input concerns, if any.
    pub(crate) fn conn(&self) -> Option<ConnId> {
        match self {
            Self::Opened(conn) | Self::Refused(conn) | Self::Closed(conn) => Some(*conn),
            Self::Accepted { conn, .. } | Self::Received { conn, .. } => Some(*conn),
            Self::Start | Self::Tick => None,
            Self::Synced(_) | Self::DiskFailed(_) | Self::Contents { .. } => None,
        }
    }

    /// Returns two numbers for the digest: the kind of input and its connection or request ID.
    pub(crate) fn digest_words(&self) -> [u64; 2] {
        match self {
            Self::Start => [1, 0],
            Self::Tick => [2, 0],
            Self::Opened(conn) => [3, u64::from(conn.0)],
            Self::Refused(conn) => [4, u64::from(conn.0)],
            Self::Accepted { conn, .. } => [5, u64::from(conn.0)],
            Self::Closed(conn) => [6, u64::from(conn.0)],
            Self::Received { conn, .. } => [7, u64::from(conn.0)],
            Self::Synced(id) => [8, id.0],
            Self::DiskFailed(id) => [9, id.0],
            Self::Contents { id, .. } => [10, id.0],
        }
    }

    /// Returns the payload, which is empty for most inputs.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Received { bytes, .. } | Self::Contents { bytes, .. } => bytes,
            Self::Start | Self::Tick | Self::Opened(_) | Self::Refused(_) => &[],
            Self::Accepted { .. } | Self::Closed(_) | Self::Synced(_) | Self::DiskFailed(_) => &[],
        }
    }
}

/// The point at which a process is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseKind {
    /// Between two steps.
    Between,
    /// Within the next step, after the clock is read. The step's outputs take effect only after the
    /// pause.
    WithinStep,
}

/// The state of a paused process.
#[derive(Debug)]
pub(crate) struct Pause {
    /// Whether one more step runs, with its outputs held until the process resumes.
    pub(crate) is_step_due: bool,
    pub(crate) held: Vec<Output>,
    pub(crate) has_missed_tick: bool,
}

/// A simulated host.
pub(crate) struct Host {
    pub(crate) id: HostId,
    pub(crate) kind: HostKind,
    pub(crate) factory: Factory,
    pub(crate) machine: Option<Box<dyn Machine>>,
    /// Number of processes started so far.
    pub(crate) started: u32,
    /// Incremented on every process start and exit, so that events for an earlier process are
    /// ignored.
    pub(crate) process_epoch: u32,
    pub(crate) is_up: bool,
    pub(crate) pause: Option<Pause>,
    /// Inputs that arrived while the process was paused.
    pub(crate) queued_inputs: VecDeque<Delivery>,
    pub(crate) clock: HostClock,
    pub(crate) disk: Disk,
    /// Time at which the last disk request completes. Requests complete in order.
    pub(crate) disk_free: Moment,
    pub(crate) tick_next: Instant,
    /// Maximum delay of this host's ticks.
    pub(crate) tick_late_max: Duration,
    pub(crate) wake_at: Option<Instant>,
    pub(crate) ports: Vec<(u16, Framing)>,
    pub(crate) conns: BTreeMap<ConnId, (ConnHandle, Side)>,
    pub(crate) accepted_next: u32,
    pub(crate) prng: Prng,
}

impl core::fmt::Debug for Host {
    fn fmt(&self, text: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let mut fields = text.debug_struct("Host");
        fields.field("id", &self.id).field("kind", &self.kind).field("started", &self.started);
        fields.field("is_up", &self.is_up).field("is_paused", &self.pause.is_some());
        fields.finish_non_exhaustive()
    }
}

impl Host {
    /// Returns the host's ID.
    #[must_use]
    pub(crate) fn id(&self) -> HostId {
        self.id
    }

    /// Returns the host's role.
    #[must_use]
    pub(crate) fn kind(&self) -> HostKind {
        self.kind
    }

    /// Returns whether the host has a running or paused process.
    #[must_use]
    pub(crate) fn has_process(&self) -> bool {
        self.machine.is_some()
    }

    /// Returns whether the process is paused.
    #[must_use]
    pub(crate) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns the machine as type `M`, or `None` if there is no process or it has another type.
    #[must_use]
    pub(crate) fn machine<M: Machine>(&self) -> Option<&M> {
        self.machine.as_deref().and_then(|machine| machine.downcast())
    }

    /// Returns the host's monotonic time at true time `at`.
    #[must_use]
    pub(crate) fn local(&self, at: Moment) -> Instant {
        self.clock.local(at)
    }

    /// Returns the number of processes that ran on this host before the current one.
    #[must_use]
    pub(crate) fn incarnation(&self) -> u32 {
        self.started.saturating_sub(1)
    }

    pub(crate) fn framing_of(&self, port: u16) -> Option<Framing> {
        self.ports.iter().find(|one| one.0 == port).map(|one| one.1)
    }
}
