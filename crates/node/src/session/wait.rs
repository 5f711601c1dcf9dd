//! Why a connection's next request waits, what wakes it, and when it gives up.

use ringhold_request::buffer_budget::Waiting as Stall;
use ringhold_request::error::Fault;
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

/// The reason for which a request waits, together with all later ones of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The connection has had its share of this batch.
    NextBatch,
    /// The request's streamed values return to its input at the end of this batch.
    Buffering,
    /// Earlier requests of the pipeline must finish first.
    EarlierReplies,
    /// The request's [continuation](super::continuation) needs the replies of other members.
    PeerReplies,
    ClientPause,
    /// The reply does not fit the buffer budget.
    BufferBudget,
    /// The process has no memory for the copies of a long command.
    SpareMemory,
    /// A blocking command has found no element.
    Blocked,
    /// The previous request was a `WAIT`, which has not ended.
    Acknowledgments,
    /// The metadata log has yet to carry out the request.
    Proposal,
    /// The node does not know the stored users yet.
    Users,
    /// An automatic restore would overwrite what the request sees.
    Restore,
    /// The namespace is changing its layout, or the map lacks something else that it needs.
    MapChange,
    /// Its keys are moving to or from their home.
    Move,
    /// It would add to a home that grows faster than its keys leave.
    FullHome,
    /// The links between the brokers take no more messages.
    Congestion,
    /// A client that was woken for this key reads first.
    WokenClient,
    /// The member to redirect to does not know yet that it has the slot.
    RedirectTarget,
    /// An older forwarded request waits for one of the same slots.
    OlderRequest,
    /// This member is the primary, but lacks a lease or is handing the slot over.
    Primary,
    /// A transaction across slots has locked a key.
    KeyLock,
    /// This node's map may be outdated, so it cannot redirect.
    MetadataLease,
    /// The slot has too few replicas for a write.
    Replicas,
    /// Replication is behind. That is no fault, so the write waits much longer.
    ReplicationLog,
    /// The write log is behind. If that lasts, the write is refused instead.
    WriteLog,
}

/// The event after which a waiting request is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    AtOnce,
    /// A pending reply completes.
    Reply,
    /// The state of a slot changes, or [`RETRY_INTERVAL`](crate::timeouts::RETRY_INTERVAL) passes.
    Retry,
    /// The worker's periodic check.
    Tick,
    /// The broker wakes the client, or the command's own timeout passes.
    Broker,
}

/// What a wait does to the time that counts toward the request's timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// It starts unless an earlier reason has started it.
    Runs,
    /// It continues if an earlier reason has started it.
    Unchanged,
    /// It starts at the end of this wait.
    Restarts,
    /// The request has made progress, so a later wait starts from zero.
    Stops,
}

/// When a wait gives up, and with which reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeout {
    /// The awaited event has a limit of its own.
    Never,
    /// After [`WAIT_TIMEOUT`](crate::timeouts::WAIT_TIMEOUT), with this fault.
    Short(Fault),
    /// After the time of an election, as not served.
    Election,
    /// After the time of a failover, as not served. A peer soon gets its request back instead.
    Failover,
    /// After [`DEFERRAL_TIMEOUT`](crate::timeouts::DEFERRAL_TIMEOUT), as not served. A peer's write
    /// is soon deferred instead, because its sender would report it as in doubt.
    Replication,
    /// Once no connection has made progress for a minute, by closing the connection.
    Stall,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub(crate) wake: Wake,
    pub(crate) timer: Timer,
    pub(crate) timeout: Timeout,
    /// Whether later forwarded requests for the same slots wait behind a peer's request.
    pub(crate) keeps_turn: bool,
}

impl Wait {
    /// Returns whether the wait can end without a reply to its session, and without another request
    /// leaving the queue of its slot.
    pub(crate) fn needs_retries(self) -> bool {
        self != Self::OlderRequest && self.policy().wake != Wake::Reply
    }

    pub(crate) fn policy(self) -> Policy {
        let event =
            |wake, timer| Policy { wake, timer, timeout: Timeout::Never, keeps_turn: false };
        let retry =
            |timeout| Policy { wake: Wake::Retry, timer: Timer::Runs, timeout, keeps_turn: true };
        match self {
            Self::NextBatch => event(Wake::AtOnce, Timer::Stops),
            Self::Buffering => event(Wake::AtOnce, Timer::Unchanged),
            Self::EarlierReplies => event(Wake::Reply, Timer::Unchanged),
            Self::PeerReplies => event(Wake::Reply, Timer::Stops),
            Self::ClientPause => event(Wake::Tick, Timer::Unchanged),
            Self::BufferBudget => {
                Policy { timeout: Timeout::Stall, ..event(Wake::Tick, Timer::Stops) }
            }
            Self::SpareMemory => event(Wake::Tick, Timer::Runs),
            Self::Blocked => event(Wake::Broker, Timer::Stops),
            Self::Acknowledgments => event(Wake::Tick, Timer::Stops),
            Self::Proposal
            | Self::FullHome
            | Self::WokenClient
            | Self::RedirectTarget
            | Self::WriteLog => retry(Timeout::Never),
            Self::Users | Self::Restore | Self::MapChange => retry(Timeout::Election),
            Self::Congestion => Policy { keeps_turn: false, ..retry(Timeout::Election) },
            Self::Move | Self::OlderRequest | Self::Primary | Self::KeyLock => {
                retry(Timeout::Failover)
            }
            Self::MetadataLease => retry(Timeout::Short(Fault::Down)),
            Self::Replicas => retry(Timeout::Short(Fault::TooFewReplicas)),
            Self::ReplicationLog => {
                Policy { timer: Timer::Restarts, ..retry(Timeout::Replication) }
            }
        }
    }
}

/// A wait in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiting {
    pub(crate) reason: Wait,
    /// The start of the [`Timer`].
    pub(crate) since: Option<Instant>,
    /// The start of [`Timeout::Replication`], which outlasts other reasons.
    pub(crate) lagging_since: Option<Instant>,
    /// The slot whose replication log was full, unless the command is keyless.
    pub(crate) lagging_slot: Option<Slot>,
    /// The state of [`Timeout::Stall`].
    pub(crate) stall: Option<Stall>,
}

impl Waiting {
    /// Returns the wait for `reason` of a request that may have waited `before`.
    pub(crate) fn after(before: Option<Self>, reason: Wait, now: Instant) -> Self {
        let stall = before.filter(|it| it.reason == reason).and_then(|it| it.stall);
        let fresh = Self { reason, since: None, lagging_since: None, lagging_slot: None, stall };
        let kept = Self { reason, stall, ..before.unwrap_or(fresh) };
        match reason.policy().timer {
            Timer::Runs => Self { since: kept.since.or(Some(now)), ..kept },
            Timer::Unchanged => kept,
            Timer::Restarts => Self { since: Some(now), ..kept },
            Timer::Stops => fresh,
        }
    }
}
