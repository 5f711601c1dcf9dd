//! Checks that the history of one key is linearizable.
//!
//! Each value is written only once, so every read identifies its write. Such a history is
//! linearizable if and only if its *zones* do not conflict (Gibbons and Korach, "Testing Shared
//! Memories", 1997, section 4).
//!
//! The zone of a value is the interval between the earliest end and the latest start among its
//! write and its reads. If that end precedes that start (a forward zone), the key held the value
//! for the whole interval, so two forward zones must not overlap. Otherwise (a backward zone) the
//! key held the value at some instant of the interval, so the zone must not lie within a forward
//! zone.

use std::fmt;
use std::time::Duration;

/// The value that represents a missing key.
pub(crate) const ABSENT: u64 = 0;

/// The type of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A write of a value that no other operation writes.
    Write,
    /// A read.
    Read,
}

/// An operation as observed by its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    /// Read or write.
    pub kind: Kind,
    /// The value that was read or written.
    pub value: u64,
    /// Time at which the client started to send the request.
    pub start: Duration,
    /// Time at which the client received the reply. `None` marks an in-doubt write, which may take
    /// effect at any later time or never. Reads without a reply are left out of the history.
    pub end: Option<Duration>,
}

impl Operation {
    fn end(&self) -> Duration {
        self.end.unwrap_or(Duration::MAX)
    }
}

/// A set of operations that violates linearizability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Anomaly {
    /// Description of the violation.
    pub description: &'static str,
    /// All operations on the values involved.
    pub operations: Vec<Operation>,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.description)?;
        for Operation { kind, value, start, end } in &self.operations {
            write!(f, "\n  {kind:?} {value} from {start:?} to {end:?}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Anomaly {}

/// The zone of one value, as defined in the module documentation.
#[derive(Clone, Copy, Debug)]
struct Zone {
    value: u64,
    /// Earliest end time among the value's operations.
    end: Duration,
    /// Latest start time among the value's operations.
    start: Duration,
}

/// The recorded history of one key.
#[derive(Clone, Debug)]
pub(crate) struct Register {
    operations: Vec<Operation>,
}

impl Default for Register {
    fn default() -> Self {
        let zero = Duration::ZERO;
        let first = Operation { kind: Kind::Write, value: ABSENT, start: zero, end: Some(zero) };
        Self { operations: vec![first] }
    }
}

impl Register {
    /// Adds operations to the history, in any order.
    pub(crate) fn extend(&mut self, operations: impl IntoIterator<Item = Operation>) {
        self.operations.extend(operations);
    }

    /// Checks the history for linearizability.
    ///
    /// # Errors
    ///
    /// Returns the conflicting operations if the history is not linearizable.
    pub(crate) fn check(&mut self) -> Result<(), Anomaly> {
        self.operations.sort_unstable_by_key(|it| (it.value, it.kind, it.start));
        let (mut forward, mut backward) = (Vec::new(), Vec::new());
        for of_value in self.operations.chunk_by(|one, other| one.value == other.value) {
            let Some(zone) = zone(of_value)? else { continue };
            if zone.end < zone.start { &mut forward } else { &mut backward }.push(zone);
        }
        forward.sort_unstable_by_key(|zone| zone.end);
        for pair in forward.windows(2) {
            if pair[1].end < pair[0].start {
                return Err(
                    self.anomaly("the key held two values at the same time", [pair[0], pair[1]])
                );
            }
        }
        for zone in backward {
            let next = forward.partition_point(|other| other.end < zone.start);
            let around = next.checked_sub(1).map(|idx| forward[idx]);
            if let Some(other) = around.filter(|other| zone.end < other.start) {
                return Err(self.anomaly(
                    "a value was observed while the key held another value",
                    [other, zone],
                ));
            }
        }
        Ok(())
    }

    /// Prunes the history after `last` was read with no write in progress. Keeps the operations on
    /// `last`, and the in-doubt writes that may still take effect.
    pub(crate) fn prune(&mut self, last: u64) {
        self.operations.sort_unstable_by_key(|it| (it.value, it.kind, it.start));
        let chunks = self.operations.chunk_by(|one, other| one.value == other.value);
        let is_left = |chunk: &&[Operation]| {
            chunk[0].value == last || matches!(chunk, [write] if write.end.is_none())
        };
        self.operations = chunks.filter(is_left).flatten().copied().collect();
    }

    fn anomaly(&self, description: &'static str, zones: [Zone; 2]) -> Anomaly {
        let is_of = |it: &&Operation| zones.iter().any(|zone| zone.value == it.value);
        Anomaly { description, operations: self.operations.iter().filter(is_of).copied().collect() }
    }
}

/// Computes the zone of the operations on one value, which must be sorted with the write first.
/// Returns `None` for an in-doubt write that no read observed.
fn zone(operations: &[Operation]) -> Result<Option<Zone>, Anomaly> {
    let anomaly = |description| Anomaly { description, operations: operations.to_vec() };
    let first = operations[0];
    if first.kind == Kind::Read {
        return Err(anomaly("read of an overwritten or never-written value"));
    }
    let end = operations.iter().map(Operation::end).fold(Duration::MAX, Duration::min);
    let start = operations.iter().map(|it| it.start).fold(Duration::ZERO, Duration::max);
    if end < first.start {
        return Err(anomaly("read of a value before it was written"));
    }
    let is_unseen = operations.len() == 1 && first.end.is_none();
    Ok((!is_unseen).then_some(Zone { value: first.value, end, start }))
}

#[cfg(test)]
mod tests;
