//! Client-side routing and retry policy, without I/O.
//!
//! [`RoutingTable`] is the client's copy of the cluster map. A [`Call`] is one user request,
//! including all its attempts. The transport picks a node with [`Call::target`], passes the outcome
//! to [`Call::decide`], and acts on the decision. [`Call::accept_if_final`] is a fast path for the
//! common case of a final response.
//!
//! ```text
//! target ──► attempt ──► outcome ──► return the response to the user
//!    ▲                     ├───────► retry after a delay ──┐  not executed, or safe to repeat
//!    │                     └───────► fail                  │  timed out, or a write in doubt
//!    └─────────────────────────────────────────────────────┘
//! ```
//!
//! A write is retried only if it has an [id](crate::client_request) or was definitely not executed.
//! Every node serves every key, so a client needs to reach only one node. The table just saves the
//! forwarding hop.

pub mod command;
mod freshness;
mod hot_keys;
mod lanes;
mod table;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU32, Ordering};

pub use freshness::{Freshness, ReadStamp, WriteGuard};
pub use hot_keys::HotKeySet;
pub use lanes::Lanes;
use ringhold_ring::fallback_order::{Need, route};
use ringhold_ring::owners::NodeIdx;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use smallvec::SmallVec;
pub use table::{RoutingTable, TableError};

use crate::client_request::{ClientRequestId, KnownMap, RETENTION, SentId};
use crate::error::class::ErrorClass;

/// Base delay of the exponential backoff, which doubles with each attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(4);
/// Maximum backoff. It is short because a slot is served again within a second after its primary
/// fails.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Capacity of the retry budget: retries may outnumber responses by this much before they get the
/// maximum backoff.
const BUDGET_MAX: u32 = 1000;
/// Time after which a write that is in doubt is not sent again. The rest of [`RETENTION`] covers
/// the delay of the last send.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(RETENTION.as_secs() / 3);
/// A write is given up once this many nodes have reported it as in doubt. One may be cut off.
const DOUBT_REPORTS_MAX: u8 = 2;

/// Whether a request can modify data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Read-only, and therefore always safe to retry.
    Read,
    /// May modify data.
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// A response with this HTTP status.
    Status(u16),
    /// The node was unreachable or definitely did not process the request.
    NotSent,
    /// The request was sent, but no response arrived.
    NoResponse,
    /// The node did not execute the write, because it cannot record it under its id.
    IdRefused,
}

impl From<ErrorClass> for AttemptOutcome {
    fn from(class: ErrorClass) -> Self {
        Self::Status(class.status)
    }
}

/// The action to take after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDecision {
    /// Return the response to the user, even if it is an error.
    Accept,
    /// Retry after a delay.
    Retry {
        /// Delay before the next attempt.
        after: Duration,
    },
    /// Give up. The request had no effect.
    NotExecuted,
    /// Give up. The write may or may not have been applied.
    Unknown,
}

/// Whether the request was executed, as far as the outcome shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Execution {
    Completed,
    /// Not executed. A retry may succeed.
    NotExecuted,
    InDoubt,
}

impl AttemptOutcome {
    const fn execution(self) -> Execution {
        match self {
            // All other errors are final: a retry would fail the same way.
            Self::NotSent | Self::IdRefused | Self::Status(408 | 429 | 503) => {
                Execution::NotExecuted
            }
            // Nodes never send 500 or 502. These come from a proxy in front of the node.
            Self::NoResponse | Self::Status(500 | 502 | 504) => Execution::InDoubt,
            Self::Status(_) => Execution::Completed,
        }
    }
}

/// Limits the load that retries add to a struggling cluster.
///
/// Each final response earns one retry, up to a thousand. When none are left, every retry uses the
/// maximum backoff.
#[derive(Debug)]
pub struct RetryBudget {
    left: AtomicU32,
}

impl RetryBudget {
    /// Creates a full budget.
    #[must_use]
    pub const fn new() -> Self {
        Self { left: AtomicU32::new(BUDGET_MAX) }
    }

    fn earn(&self) {
        // The budget is nearly always full, so check first to avoid a write.
        if self.left.load(Ordering::Relaxed) < BUDGET_MAX {
            self.left.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn spend(&self) -> bool {
        let less = |left: u32| left.checked_sub(1);
        self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self::new()
    }
}

/// The retry state of one user request.
#[derive(Clone, Debug)]
pub struct Call {
    effect: Effect,
    timeout: Duration,
    attempts: u32,
    /// Nodes that have failed this call. Cleared once every node has been tried.
    failed_nodes: SmallVec<NodeIdx, 4>,
    /// Selects the node for the first attempt, if that need not be the primary.
    via_any_node: Option<usize>,
    identity: Option<Identity>,
    /// Whether an attempt at a write may have been executed.
    is_in_doubt: bool,
    doubt_report_count: u8,
}

/// What makes a write safe to repeat.
#[derive(Clone, Copy, Debug)]
struct Identity {
    id: ClientRequestId,
    slot: Slot,
    since: KnownMap,
}

impl Call {
    /// Creates a call that times out after `timeout`.
    #[must_use]
    pub fn new(effect: Effect, timeout: Duration) -> Self {
        Self {
            effect,
            timeout,
            attempts: 0,
            failed_nodes: SmallVec::new(),
            via_any_node: None,
            identity: None,
            is_in_doubt: false,
            doubt_report_count: 0,
        }
    }

    /// Gives a write to `slot` an id from [`Lanes`].
    #[must_use]
    pub fn with_id(self, id: ClientRequestId, slot: Slot, since: KnownMap) -> Self {
        Self { identity: Some(Identity { id, slot, since }), ..self }
    }

    /// Returns the request id for the next attempt.
    #[must_use]
    pub fn tag(&self) -> Option<SentId> {
        self.identity.map(|it| SentId { id: it.id, since: self.is_in_doubt.then_some(it.since) })
    }

    /// Returns whether an attempt at a write may have been executed.
    #[must_use]
    pub const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Returns whether a second attempt may start beside one that is late, and if so prepares it.
    pub fn begin_hedge(&mut self, elapsed: Duration) -> bool {
        let is_repeatable = self.identity.is_some() && elapsed < REPEAT_TIME_MAX;
        self.is_in_doubt |= is_repeatable;
        is_repeatable || self.effect == Effect::Read
    }

    /// Frees the lane of a call that has its final response.
    pub fn release(&mut self, lanes: &Lanes) {
        if let Some(Identity { id, slot, .. }) = self.identity.take().filter(|_| !self.is_in_doubt)
        {
            lanes.pool(slot).push(id);
        }
    }

    /// Lets the first attempt go to any node, for reads of a [hot key](HotKeySet). `number` selects
    /// the node and can be a request counter, for example.
    #[must_use]
    pub fn via_any_node(self, number: usize) -> Self {
        Self { via_any_node: Some(number), ..self }
    }

    /// Returns the node for the next attempt on a key in `slot`, or `None` if there are no nodes.
    ///
    /// Requests without a key can pass any slot. `is_up` returns whether a node was reachable when
    /// last tried. The primary is tried first, then the backups (one of which is promoted if the
    /// primary has failed), then any other node, since every node can forward the request.
    pub fn target(
        &mut self,
        table: &RoutingTable,
        slot: Slot,
        is_up: impl Fn(NodeIdx) -> bool,
    ) -> Option<NodeIdx> {
        if let Some(number) = self.via_any_node.take()
            && let Some(node) = route(table.nodes(), &[], Need::AnyOwner(number), &is_up)
        {
            return Some(node);
        }
        let owners = table.owners(slot);
        // Start at a different non-owner for each slot to spread the forwarding load.
        let start = slot.index().wrapping_add(self.attempts as usize);
        let choose = |is_eligible: &dyn Fn(NodeIdx) -> bool| {
            route(owners, &[], Need::Primary, is_eligible)
                .or_else(|| route(table.nodes(), &[], Need::AnyOwner(start), is_eligible))
        };
        let fresh = choose(&|node| is_up(node) && !self.failed_nodes.contains(&node));
        fresh.or_else(|| {
            self.failed_nodes.clear();
            choose(&is_up).or_else(|| choose(&|_| true))
        })
    }

    /// Clears the list of failed nodes. Call this when the table has been replaced.
    pub fn clear_failed_nodes(&mut self) {
        self.failed_nodes.clear();
    }

    /// Returns whether any node has not been tried yet.
    fn has_untried_nodes(&self, table: &RoutingTable) -> bool {
        self.failed_nodes.len() < table.nodes().len()
    }

    /// Returns whether a first response with `status` is final, and if so credits `budget` with one
    /// retry. All other outcomes must be passed to [`Call::decide`].
    #[must_use]
    pub fn accept_if_final(status: u16, budget: &RetryBudget) -> bool {
        let is_final = AttemptOutcome::Status(status).execution() == Execution::Completed;
        if is_final {
            budget.earn();
        }
        is_final
    }

    /// Decides what to do after an attempt on `node`.
    ///
    /// `when` returns the time since the call started and a random number for the jitter that keeps
    /// clients from retrying in lockstep. It is called only if a retry is possible.
    pub fn decide(
        &mut self,
        outcome: AttemptOutcome,
        node: NodeIdx,
        table: &RoutingTable,
        when: impl FnOnce() -> (Duration, u64),
        budget: &RetryBudget,
    ) -> RetryDecision {
        if let AttemptOutcome::Status(status) = outcome
            && Self::accept_if_final(status, budget)
        {
            // These refusals precede the lookup of the id, and say nothing about other attempts.
            let is_unrecorded = matches!(status, 400..=403 | 413 | 422 | 500..);
            return if self.is_in_doubt && is_unrecorded {
                RetryDecision::Unknown
            } else {
                RetryDecision::Accept
            };
        }
        self.is_in_doubt |=
            outcome.execution() == Execution::InDoubt && self.effect == Effect::Write;
        if self.is_in_doubt {
            self.doubt_report_count +=
                u8::from(matches!(outcome, AttemptOutcome::Status(500 | 504)));
            if self.identity.is_none() || self.doubt_report_count >= DOUBT_REPORTS_MAX {
                return RetryDecision::Unknown;
            }
            self.timeout = self.timeout.min(REPEAT_TIME_MAX);
        } else if outcome == AttemptOutcome::IdRefused && self.identity.take().is_some() {
            return RetryDecision::Retry { after: Duration::ZERO };
        }
        let (elapsed, random) = when();
        self.attempts += 1;
        if !self.failed_nodes.contains(&node) {
            self.failed_nodes.push(node);
        }
        let after = if !budget.spend() {
            BACKOFF_MAX
        } else if outcome == AttemptOutcome::NotSent && self.has_untried_nodes(table) {
            Duration::ZERO
        } else {
            let doubled = BACKOFF_MIN.saturating_mul(1 << self.attempts.min(10));
            let most = u64::try_from(doubled.min(BACKOFF_MAX).as_micros()).unwrap_or(u64::MAX);
            Duration::from_micros(most / 2 + Prng::new(random).below(most / 2 + 1))
        };
        if elapsed.saturating_add(after) < self.timeout {
            RetryDecision::Retry { after }
        } else if self.is_in_doubt {
            RetryDecision::Unknown
        } else {
            RetryDecision::NotExecuted
        }
    }
}
