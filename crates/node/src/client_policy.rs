//! A client's decisions: whom to ask about a key, what an answer means, and whether and when to ask again.
//!
//! [`Table`] is what a client knows of the cluster's map, and a [`Call`] is one request of a user, in as many attempts as it takes. Whoever carries
//! the bytes asks [`Call::target`], tells [`Call::judge`] what came of it, and does what that says; [`Call::takes`] is the short way for most answers.
//!
//! ```text
//! target ──► attempt ──► Heard ──► Take                       the answer is the user's
//!    ▲                     ├─────► Again { after } ──┐        nothing was done, or it only reads
//!    │                     └─────► NotDone, Unknown  │        the time is over, or a write may have been done
//!    └───────────────────────────────────────────────┘
//! ```
//!
//! The rule that all depends on: a write is sent again only when it was certainly not done. Every node answers for every key, so whoever reaches
//! one node is served; the table only saves the way around.

mod freshness;
mod hot_keys;
pub mod problem;
mod table;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU32, Ordering};

use ringhold_ring::owners::NodeIdx;
use ringhold_ring::route::{Need, route};
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use smallvec::SmallVec;

pub use freshness::{Freshness, Reading, Writing};
pub use hot_keys::Spread;
pub use table::{Table, TableError};

/// The wait before the second attempt on a node that did nothing; it doubles with each one.
const BACKOFF_MIN: Duration = Duration::from_millis(4);
/// The longest wait: a slot whose primary died is served again within a second.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// So many attempts more than there were answers may follow without the longest wait.
const BUDGET_MAX: u32 = 1000;

/// What a request may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It only reads: it can be sent as often as one likes.
    Read,
    /// It may change something.
    Write,
}

/// What came of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// An answer with this HTTP status.
    Status(u16),
    /// The node was not reached, or has certainly not looked at the request.
    NotAsked,
    /// It was sent, and there is no answer.
    Silence,
}

/// What follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The answer is the user's, whatever it says.
    Take,
    /// Another attempt, after this time.
    Again {
        /// The wait.
        after: Duration,
    },
    /// No other attempt: nothing was done.
    NotDone,
    /// No other attempt: what became of the write is not known.
    Unknown,
}

/// What was done, as far as an answer tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Done {
    Answered,
    /// Nothing, and another attempt may do better.
    Nothing,
    Perhaps,
}

impl Heard {
    const fn done(self) -> Done {
        match self {
            // Every other refusal is final: it would be the same again.
            Self::NotAsked | Self::Status(408 | 429 | 503) => Done::Nothing,
            // 500 and 502 are not a node's, but of what stands before it.
            Self::Silence | Self::Status(500 | 502 | 504) => Done::Perhaps,
            Self::Status(_) => Done::Answered,
        }
    }
}

/// Bounds what a client's further attempts add to the load of a cluster in trouble: each answer earns one, and beyond a thousand that were not earned they
/// come with the longest wait.
#[derive(Debug)]
pub struct Budget {
    left: AtomicU32,
}

impl Budget {
    /// A full one.
    #[must_use]
    pub const fn new() -> Self {
        Self { left: AtomicU32::new(BUDGET_MAX) }
    }

    fn earn(&self) {
        // Nearly always full: then it is only read.
        if self.left.load(Ordering::Relaxed) < BUDGET_MAX {
            self.left.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn spend(&self) -> bool {
        let less = |left: u32| left.checked_sub(1);
        self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new()
    }
}

/// One request of a user.
#[derive(Clone, Debug)]
pub struct Call {
    effect: Effect,
    within: Duration,
    attempts: u32,
    /// Who was asked in vain, since all others were.
    passed: SmallVec<[NodeIdx; 4]>,
    /// Which node to ask first, if it need not be the primary.
    anywhere: Option<usize>,
}

impl Call {
    /// One that is to be answered `within` this time.
    #[must_use]
    pub fn new(effect: Effect, within: Duration) -> Self {
        Self { effect, within, attempts: 0, passed: SmallVec::new(), anywhere: None }
    }

    /// The same, which asks any node first: for a read of a key that is [spread](Spread). `number`, for example a counter of requests, chooses it.
    #[must_use]
    pub fn anywhere(self, number: usize) -> Self {
        Self { anywhere: Some(number), ..self }
    }

    /// The node to ask next about a key in `slot`; `None`: there is no node. What is about no key can take any slot. `is_up` says whether a node was reached when it was last tried.
    ///
    /// The primary first, then its backups, one of which takes over if it is dead, then any other: whoever answers knows the way.
    pub fn target(
        &mut self,
        table: &Table,
        slot: Slot,
        is_up: impl Fn(NodeIdx) -> bool,
    ) -> Option<NodeIdx> {
        if let Some(number) = self.anywhere.take()
            && let Some(node) = route(table.nodes(), &[], Need::AnyOwner(number), &is_up)
        {
            return Some(node);
        }
        let owners = table.owners(slot);
        // Others begin at another node for each slot, so that they share the way around.
        let start = slot.index().wrapping_add(self.attempts as usize);
        let choose = |may_ask: &dyn Fn(NodeIdx) -> bool| {
            route(owners, &[], Need::Primary, may_ask)
                .or_else(|| route(table.nodes(), &[], Need::AnyOwner(start), may_ask))
        };
        let fresh = choose(&|node| is_up(node) && !self.passed.contains(&node));
        fresh.or_else(|| {
            self.passed.clear();
            choose(&is_up).or_else(|| choose(&|_| true))
        })
    }

    /// Forgets who was asked in vain: the table is another one.
    pub fn forget(&mut self) {
        self.passed.clear();
    }

    /// Whether a backup or any other node is to be tried before one that was asked in vain.
    fn has_others(&self, table: &Table) -> bool {
        self.passed.len() < table.nodes().len()
    }

    /// Whether an answer with this status is the user's, as nearly all are: then `budget` has earned an attempt. [`Call::judge`] says what follows on others, and on silence.
    #[must_use]
    pub fn takes(status: u16, budget: &Budget) -> bool {
        let is_taken = Heard::Status(status).done() == Done::Answered;
        if is_taken {
            budget.earn();
        }
        is_taken
    }

    /// What follows after `node` was asked. `when` tells the time since the call began and any number, which keeps clients from asking in step; it is called only if the answer is not the last.
    pub fn judge(
        &mut self,
        heard: Heard,
        (node, table): (NodeIdx, &Table),
        when: impl FnOnce() -> (Duration, u64),
        budget: &Budget,
    ) -> Next {
        if let Heard::Status(status) = heard
            && Self::takes(status, budget)
        {
            return Next::Take;
        }
        let done = heard.done();
        if done == Done::Perhaps && self.effect == Effect::Write {
            return Next::Unknown;
        }
        let (past, random) = when();
        self.attempts += 1;
        if !self.passed.contains(&node) {
            self.passed.push(node);
        }
        let after = if !budget.spend() {
            BACKOFF_MAX
        } else if heard == Heard::NotAsked && self.has_others(table) {
            Duration::ZERO
        } else {
            let doubled = BACKOFF_MIN.saturating_mul(1 << self.attempts.min(10));
            let most = u64::try_from(doubled.min(BACKOFF_MAX).as_micros()).unwrap_or(u64::MAX);
            Duration::from_micros(most / 2 + Prng::new(random).below(most / 2 + 1))
        };
        if past.saturating_add(after) >= self.within {
            Next::NotDone
        } else {
            Next::Again { after }
        }
    }
}
