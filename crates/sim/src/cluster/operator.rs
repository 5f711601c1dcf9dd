//! A simulated operator that drains and reactivates nodes and changes the replica count while the
//! run continues.
//!
//! It sends commands to a node, as `ringhold node drain` and `ringhold cluster set` do. A command
//! may be lost. Only one node leaves at a time.

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use crate::cluster::node::PORT_OPERATOR;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::time::nanos;

/// Maximum time between two commands.
const GAP_MAX: Duration = Duration::from_secs(10);
/// Time to wait for a connection before opening another one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An operator command, encoded as one byte for the kind and one for the argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Moves all data off this host's node.
    Drain(u8),
    /// Lets this host's node hold data again.
    Activate(u8),
    /// Makes this host's process leave the cluster and exit.
    Leave(u8),
    /// Sets the number of replicas.
    Replicas(u8),
    /// Confirms reads with messages, or serves them under leases if the argument is 0.
    Confirm(u8),
    /// Creates an unused namespace, or drops it if the argument is 0.
    Spare(u8),
}

impl Order {
    fn encode(self) -> [u8; 2] {
        match self {
            Self::Drain(host) => [0, host],
            Self::Activate(host) => [1, host],
            Self::Leave(host) => [2, host],
            Self::Replicas(count) => [3, count],
            Self::Confirm(is_on) => [4, is_on],
            Self::Spare(is_on) => [5, is_on],
        }
    }

    /// Decodes a command.
    #[must_use]
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        match *bytes {
            [0, host] => Some(Self::Drain(host)),
            [1, host] => Some(Self::Activate(host)),
            [2, host] => Some(Self::Leave(host)),
            [3, count] => Some(Self::Replicas(count)),
            [4, is_on] => Some(Self::Confirm(is_on)),
            [5, is_on] => Some(Self::Spare(is_on)),
            _ => None,
        }
    }
}

/// The state machine of the simulated operator.
#[derive(Debug)]
pub(crate) struct Operator {
    prng: Prng,
    nodes: u8,
    has_modes: bool,
    /// Whether the unused namespace exists.
    has_spare: bool,
    /// The host that was drained and has not been reactivated yet.
    drained: Option<u8>,
    order: Option<Order>,
    conn: u32,
    next_at: Instant,
}

impl Operator {
    /// Creates an operator for a cluster of `nodes` nodes. With `has_modes` it also changes
    /// namespaces and the read confirmation mode.
    #[must_use]
    pub(crate) fn new(seed: u64, nodes: u8, has_modes: bool) -> Self {
        let prng = Prng::new(seed);
        Self {
            prng,
            nodes,
            has_modes,
            has_spare: false,
            drained: None,
            order: None,
            conn: 0,
            next_at: Instant::default(),
        }
    }

    fn below(&mut self, count: u8) -> u8 {
        u8::try_from(self.prng.below(u64::from(count))).unwrap_or(0)
    }

    fn schedule_next(&mut self, now: Instant) {
        self.next_at = now.after(Duration::from_nanos(self.prng.below(nanos(GAP_MAX))));
    }

    fn next_order(&mut self) -> Order {
        if let Some(drained) = self.drained.take() {
            return Order::Activate(drained);
        }
        if std::mem::take(&mut self.has_spare) {
            return Order::Spare(0);
        }
        let host = self.below(self.nodes);
        match self.prng.below(if self.has_modes { 7 } else { 4 }) {
            4 => {
                self.has_spare = true;
                Order::Spare(1)
            }
            5.. => Order::Confirm(self.below(2)),
            0 => Order::Replicas(2 + self.below(2)),
            1 => Order::Leave(host),
            _ => {
                self.drained = Some(host);
                Order::Drain(host)
            }
        }
    }
}

impl Machine for Operator {
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        let now = now.instant;
        match input {
            Input::Start => self.schedule_next(now),
            Input::Tick if now >= self.next_at => {
                if self.order.is_none() {
                    self.order = Some(self.next_order());
                }
                // If the connection does not open in time, retry on a random node.
                self.next_at = now.after(CONNECT_TIMEOUT);
                self.conn += 1;
                let any = self.below(self.nodes);
                let host = match self.order {
                    // `Leave` models a signal, so it goes to the process itself.
                    Some(Order::Leave(host)) => host,
                    _ => any,
                };
                let host = HostId(u32::from(host));
                out.connect(ConnId(self.conn), Address { host, port: PORT_OPERATOR });
            }
            Input::Opened(conn) if conn.0 == self.conn => {
                if let Some(order) = self.order.take() {
                    let mut bytes = out.buffer();
                    bytes.extend_from_slice(&order.encode());
                    out.send(conn, bytes);
                    out.push(Output::Close(conn));
                    self.schedule_next(now);
                }
            }
            Input::Tick
            | Input::Opened(_)
            | Input::Refused(_)
            | Input::Accepted { .. }
            | Input::Closed(_)
            | Input::Received { .. }
            | Input::Synced(_)
            | Input::DiskFailed(_)
            | Input::Contents { .. } => {}
        }
    }
}
