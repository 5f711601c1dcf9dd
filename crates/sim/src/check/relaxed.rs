//! Checks the guarantees of a relaxed namespace: linearizability, with two exceptions when a
//! failover replaces a primary.
//!
//! - **Loss.** Writes that the old primary acknowledged within [`LAG`] of the first operation
//!   missing from its successor may be lost.
//! - **Stale reads.** Until the old primary stops serving, and for at most [`STALE`], a read may
//!   return the state as of the failover.
//!
//! Replies do not identify the primary that sent them, so nodes report their [`Tenures`].
//! [`apply_exceptions`] removes exactly these two exceptions from a history, and the rest is
//! checked as for a strict namespace. Neither exception applies to a hand-over.

use std::collections::BTreeMap;

use ringhold_cluster::testing::coverage::mark;
use ringhold_types::time::Duration;

use crate::history::{History, Operation, Outcome, Record};
use crate::machine::HostId;
use crate::time::Moment;
use crate::workload::GROUP_LEN;

/// The guaranteed loss window of 10 ms, as measured by a clock that runs 4% slow.
pub(crate) const LAG: Duration = Duration::from_micros(10_417);
/// The guaranteed staleness bound of 10 s, as measured by a clock that runs 4% slow.
pub(crate) const STALE: Duration = Duration::from_millis(10_417);

/// The state of a serving primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serving {
    /// Generation of the slot.
    pub generation: u64,
    /// Epoch of the slot.
    pub epoch: u64,
    /// Whether the epoch began with a hand-over.
    pub is_clean: bool,
    /// Sequence number of the last operation in the log.
    pub seq: u64,
}

/// The period during which one primary served a slot.
#[derive(Clone, Debug)]
struct Tenure {
    host: HostId,
    first: Serving,
    from: Moment,
    until: Moment,
    /// Each time at which the log grew, with the last sequence number at that time.
    appended: Vec<(Moment, u64)>,
}

/// The primaries of each key group, indexed by group and epoch. Empty unless the namespace is
/// relaxed.
#[derive(Clone, Debug, Default)]
pub struct Tenures(BTreeMap<(u32, u64), Tenure>);

/// The time intervals in which one failover allows lost writes and stale reads.
#[derive(Debug)]
struct Failover {
    lost: Option<[Moment; 2]>,
    stale: Option<[Moment; 2]>,
}

impl Tenures {
    /// Returns whether no node has reported a tenure.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that a host started serving a key group or appended to its log. `None` records that
    /// it stopped serving.
    pub(crate) fn note(&mut self, host: HostId, group: u32, serving: Option<Serving>, at: Moment) {
        for (_, tenure) in self.0.range_mut((group, 0)..(group + 1, 0)) {
            if tenure.host == host && serving.is_none_or(|it| it.epoch != tenure.first.epoch) {
                tenure.until = tenure.until.min(at);
            }
        }
        let Some(first) = serving else { return };
        let new = Tenure { host, first, from: at, until: Moment::NEVER, appended: Vec::new() };
        self.0.entry((group, first.epoch)).or_insert(new).appended.push((at, first.seq));
    }

    /// Ends all tenures of a host whose process has exited.
    pub fn end(&mut self, host: HostId, at: Moment) {
        for tenure in self.0.values_mut().filter(|tenure| tenure.host == host) {
            tenure.until = tenure.until.min(at);
        }
    }

    fn failovers(&self) -> BTreeMap<u32, Vec<Failover>> {
        let mut failovers: BTreeMap<u32, Vec<Failover>> = BTreeMap::new();
        for ((&(group, _), old), (&(next, _), new)) in self.0.iter().zip(self.0.iter().skip(1)) {
            let is_handed_over = new.first.is_clean && new.first.epoch == old.first.epoch + 1;
            if group != next || is_handed_over || new.first.generation != old.first.generation {
                continue;
            }
            let lost = old.appended.iter().find(|appended| appended.1 > new.first.seq);
            failovers.entry(group).or_default().push(Failover {
                lost: lost.map(|&(at, _)| [at, at.after(LAG)]),
                stale: (old.until > new.from)
                    .then(|| [new.from, old.until.min(new.from.after(STALE))]),
            });
        }
        failovers
    }
}

/// Returns a copy of the history with the two exceptions applied. Writes that may be lost become in
/// doubt, and reads that may be stale are extended back to the failover.
#[must_use]
pub(crate) fn apply_exceptions(history: &History) -> History {
    let failovers = history.tenures.failovers();
    let mut adjusted = history.clone();
    for record in adjusted.records_mut() {
        let Outcome::Done(reply) = record.outcome else { continue };
        let Record { invoked, returned, .. } = *record;
        let overlaps = |&[from, until]: &[Moment; 2]| invoked <= until && returned >= from;
        let is_conditional =
            matches!(record.operation, Operation::Cas { .. } | Operation::Delete(_));
        let is_read = !record.operation.is_write() || is_conditional && !reply.is_applied;
        let key_failovers =
            record.operation.keys().filter_map(|key| failovers.get(&(key.0 / GROUP_LEN)));
        for failover in key_failovers.flatten() {
            if failover.lost.as_ref().is_some_and(overlaps) {
                mark("relaxed.may-be-lost");
                record.outcome = if is_read { Outcome::NotApplied } else { Outcome::Unknown };
                record.returned = Moment::NEVER;
            } else if let Some([from, _]) = failover.stale.filter(|it| is_read && overlaps(it)) {
                mark("relaxed.may-be-stale");
                record.invoked = record.invoked.min(from);
            }
        }
    }
    adjusted
}
