//! The linearizability search: Wing and Gong ("Testing and verifying concurrent objects",
//! JPDC 1993) with Lowe's memoization of configurations ("Testing for linearizability", CCPE 2017)
//! and the linked list used by Porcupine.
//!
//! Invocations and responses are kept in a list ordered by time. An operation can be linearized
//! next if its invocation precedes the first response in the list. Both of its list nodes are then
//! removed, and the search continues with the rest. A configuration (the set of linearized
//! operations and the key's state) is visited only once. The set is represented by a 128-bit
//! Zobrist hash, so nothing is copied per step, and collisions do not occur in practice
//! (probability 2⁻¹²⁸ per pair).
//!
//! In-doubt operations need not be linearized. Two rules keep each of them from doubling the work:
//! in-doubt writes that no client can have observed are removed up front, and in-doubt operations
//! that differ only in time are linearized earliest first.
//!
//! A key may *vanish* (expire or be evicted) from the time recorded with its value. The search lets
//! it vanish immediately before an operation, if that time precedes every remaining response.
//! Delaying it this way loses no valid order, because no operation observes the key in between.
//!
//! Two more rules prune the search without losing a valid order. An operation that only observes,
//! and matches the current state, is linearized at once with no alternatives: a valid order stays
//! valid when that operation moves to the front. An in-doubt operation is not linearized where it
//! changes nothing or would be overwritten unobserved: a valid order stays valid without it.
//!
//! The search takes O(n) steps for a history with little concurrency and no in-doubt operations.
//! The worst case is exponential, so the number of steps is limited.

use core::cmp::Reverse;
use core::hash::{BuildHasherDefault, Hasher};
use std::collections::BTreeMap;

use hashbrown::HashSet;

use crate::check::per_key::{KeyOp, TimedOp};
use crate::digest::mix_bits;
use crate::history::Value;
use crate::time::Moment;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The history is linearizable.
    Yes,
    /// The history is not linearizable.
    No,
    /// The search reached its step limit.
    Undecided,
}

/// The state of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) value: u64,
    /// Time from which the value may vanish.
    pub(crate) vanishes_from: u64,
}

impl State {
    pub(crate) const ABSENT: Self = Self { value: 0, vanishes_from: u64::MAX };

    /// Returns the state after an operation, or `None` if the operation's reply is impossible in
    /// this state.
    pub(crate) fn after(self, timed: &TimedOp) -> Option<Self> {
        let written = |value: Value| Self { value: value.0, vanishes_from: timed.vanishes_from.0 };
        match timed.op {
            KeyOp::Read(seen) => (seen.0 == self.value).then_some(self),
            KeyOp::Write(value) => Some(written(value)),
            KeyOp::Delete(found) => {
                let exists = self.value != 0;
                found.is_none_or(|found| found == exists).then_some(Self::ABSENT)
            }
            KeyOp::Cas(from, to) => (from.0 == self.value).then(|| written(to)),
            KeyOp::CasFailed(from) => (from.0 != self.value).then_some(self),
            KeyOp::Incr(sum) => {
                let next = self.value + 1;
                let vanishes_from =
                    if self.value == 0 { timed.vanishes_from.0 } else { self.vanishes_from };
                sum.is_none_or(|sum| sum.0 == next).then_some(Self { value: next, vanishes_from })
            }
        }
    }
}

/// Searches for an order of the operations that is consistent with all replies. The key starts
/// absent.
#[must_use]
pub(crate) fn linearizable(ops: &[TimedOp], steps_max: u64) -> Verdict {
    Search::new(pruned(ops)).run(steps_max)
}

/// Removes in-doubt writes that no client can have observed.
///
/// Writes that can have been observed only through the key's presence, or through its having
/// changed, are interchangeable. They all get the value [`UNSEEN`].
fn pruned(ops: &[TimedOp]) -> Vec<TimedOp> {
    let mut kept = ops.to_vec();
    if kept.iter().any(|op| matches!(op.op, KeyOp::Incr(_))) {
        return kept; // counter values are not unique, so they may reveal a write
    }
    // Removing a write must not remove a chance for the key to vanish. A write is removed only if
    // the value it overwrites can vanish at least as early.
    let latest = kept.iter().filter_map(|op| op.written().map(|_| op.vanishes_from)).max();
    let has_indirect_observer =
        kept.iter().any(|op| matches!(op.op, KeyOp::Delete(Some(true)) | KeyOp::CasFailed(_)));
    loop {
        let mut seen: Vec<Value> = kept
            .iter()
            .filter_map(|timed| match timed.op {
                KeyOp::Read(value) | KeyOp::Cas(value, _) => Some(value),
                KeyOp::CasFailed(value) => Some(value),
                KeyOp::Write(_) | KeyOp::Delete(_) | KeyOp::Incr(_) => None,
            })
            .collect();
        seen.sort_unstable();
        let before = kept.len();
        let is_unseen = |timed: &TimedOp| {
            let written = timed.written().filter(|_| timed.returned == Moment::NEVER);
            written.is_some_and(|value| seen.binary_search(&value).is_err())
        };
        kept.retain(|timed| {
            !is_unseen(timed) || has_indirect_observer || Some(timed.vanishes_from) != latest
        });
        if kept.len() == before {
            for timed in &mut kept {
                if is_unseen(timed) && matches!(timed.op, KeyOp::Write(_)) {
                    timed.op = KeyOp::Write(UNSEEN);
                }
            }
            return kept;
        }
    }
}

/// The value shared by all writes that no client observed.
const UNSEEN: Value = Value(u64::MAX);

/// Returns, for each in-doubt operation, the previous one that differs from it only in time.
///
/// An operation may be linearized only after that twin. It makes no difference which of the two
/// took effect, and the earlier one fits wherever the later one does.
fn twins(ops: &[TimedOp]) -> Vec<Option<usize>> {
    let mut last: BTreeMap<(KeyOp, Moment), usize> = BTreeMap::new();
    let mut order: Vec<usize> = (0..ops.len()).collect();
    order.sort_by_key(|&idx| ops[idx].invoked);
    let mut twins = vec![None; ops.len()];
    for idx in order {
        let op = &ops[idx];
        if op.returned == Moment::NEVER {
            twins[idx] = last.insert((op.op, op.vanishes_from), idx);
        }
    }
    twins
}

/// A node of the linked list: an invocation or a response.
#[derive(Clone, Copy, Debug)]
struct ListNode {
    at: u64,
    is_response: bool,
    op: usize,
    next: usize,
    previous: usize,
}

/// An undo record for one linearized operation.
#[derive(Clone, Copy, Debug)]
struct Undo {
    node: usize,
    before: State,
}

struct Search {
    ops: Vec<TimedOp>,
    /// The linked list. Index 0 is the head sentinel and the last element is the tail sentinel.
    nodes: Vec<ListNode>,
    response_of: Vec<usize>,
    zobrist: Vec<u128>,
    twins: Vec<Option<usize>>,
    is_done: Vec<bool>,
    done: u128,
    certain_left: usize,
    state: State,
    taken: Vec<Undo>,
    seen: HashSet<Configuration, BuildHasherDefault<FoldHasher>>,
}

#[derive(PartialEq, Eq, Hash)]
struct Configuration {
    done: u128,
    state: State,
    /// Whether the last linearized operation was in doubt.
    is_after_doubt: bool,
}

impl Search {
    fn new(ops: Vec<TimedOp>) -> Self {
        let mut marks: Vec<(u64, bool, usize)> = Vec::with_capacity(ops.len() * 2);
        for (idx, op) in ops.iter().enumerate() {
            marks.push((op.invoked.0, false, idx));
            marks.push((op.returned.0, true, idx));
        }
        // An invocation at the same time as a response is concurrent with it, so it sorts first.
        marks.sort_unstable();
        let end = marks.len() + 1;
        let mut nodes = vec![ListNode { at: 0, is_response: false, op: 0, next: 1, previous: 0 }];
        let mut response_of = vec![0; ops.len()];
        for (idx, (at, is_response, op)) in marks.into_iter().enumerate() {
            nodes.push(ListNode { at, is_response, op, next: idx + 2, previous: idx });
            if is_response {
                response_of[op] = idx + 1;
            }
        }
        nodes.push(ListNode {
            at: u64::MAX,
            is_response: true,
            op: 0,
            next: end,
            previous: end - 1,
        });
        let zobrist = (1..=ops.len() as u64)
            .map(|idx| u128::from(mix_bits(idx)) << 64 | u128::from(mix_bits(!idx)))
            .collect();
        let certain_left = ops.iter().filter(|op| op.returned != Moment::NEVER).count();
        Self {
            twins: twins(&ops),
            is_done: vec![false; ops.len()],
            ops,
            nodes,
            response_of,
            zobrist,
            done: 0,
            certain_left,
            state: State::ABSENT,
            taken: Vec::new(),
            seen: HashSet::default(),
        }
    }

    fn run(&mut self, steps_max: u64) -> Verdict {
        let mut steps = 0;
        // Stack of untried choices for all steps so far. `None` marks where one step's choices
        // begin.
        let mut choices = Vec::new();
        self.list_choices(&mut choices);
        while self.certain_left > 0 {
            steps += 1;
            if steps > steps_max {
                return Verdict::Undecided;
            }
            if let Some((at, has_vanished)) = choices.pop().flatten() {
                if self.try_linearize(at, has_vanished) {
                    choices.push(None);
                    self.list_choices(&mut choices);
                }
            } else {
                let Some(taken) = self.taken.pop() else { return Verdict::No };
                self.undo(taken);
            }
        }
        Verdict::Yes
    }

    /// Appends the invocations that can be linearized next, each with whether the key vanishes
    /// before it. The most promising choice comes last.
    fn list_choices(&self, choices: &mut Vec<Option<(usize, bool)>>) {
        let nodes =
            core::iter::successors(Some(self.nodes[0].next), |&at| Some(self.nodes[at].next));
        let open = nodes.take_while(|&at| !self.nodes[at].is_response);
        let op_at = |at: usize| &self.ops[self.nodes[at].op];
        let is_satisfied = |&at: &usize| {
            let is_observer = matches!(
                op_at(at).op,
                KeyOp::Read(_) | KeyOp::CasFailed(_) | KeyOp::Delete(Some(false))
            );
            is_observer
                && op_at(at).returned != Moment::NEVER
                && self.state.after(op_at(at)).is_some()
        };
        if let Some(at) = open.clone().find(is_satisfied) {
            return choices.push(Some((at, false)));
        }
        let is_after_doubt =
            self.taken.last().is_some_and(|taken| op_at(taken.node).returned == Moment::NEVER);
        let may_vanish = self.state.value != 0 && self.state.vanishes_from <= self.first_response();
        let from = choices.len();
        for at in open {
            let is_blind = matches!(op_at(at).op, KeyOp::Write(_) | KeyOp::Delete(None));
            if may_vanish && !is_blind {
                choices.push(Some((at, true)));
            }
            if !(is_blind && is_after_doubt) {
                choices.push(Some((at, false)));
            }
        }
        choices[from..].sort_by_key(|choice| Reverse(choice.map(|(at, _)| op_at(at).returned)));
    }

    /// Returns the time of the first remaining response. The next operation must take effect by
    /// then.
    fn first_response(&self) -> u64 {
        let mut at = self.nodes[0].next;
        while !self.nodes[at].is_response {
            at = self.nodes[at].next;
        }
        self.nodes[at].at
    }

    /// Linearizes the operation at list index `at` if its reply fits the state and the resulting
    /// configuration is new. Returns whether it did.
    fn try_linearize(&mut self, at: usize, has_vanished: bool) -> bool {
        let node = self.nodes[at];
        if self.twins[node.op].is_some_and(|twin| !self.is_done[twin]) {
            return false;
        }
        let from = if has_vanished { State::ABSENT } else { self.state };
        let op = &self.ops[node.op];
        let Some(state) = from.after(op) else { return false };
        let done = self.done ^ self.zobrist[node.op];
        let is_after_doubt = op.returned == Moment::NEVER;
        if is_after_doubt && state == from
            || !self.seen.insert(Configuration { done, state, is_after_doubt })
        {
            return false;
        }
        self.taken.push(Undo { node: at, before: self.state });
        self.certain_left -= usize::from(op.returned != Moment::NEVER);
        self.done = done;
        self.is_done[node.op] = true;
        self.state = state;
        self.unlink(at);
        self.unlink(self.response_of[node.op]);
        true
    }

    fn undo(&mut self, taken: Undo) {
        let op = self.nodes[taken.node].op;
        self.relink(self.response_of[op]);
        self.relink(taken.node);
        self.done ^= self.zobrist[op];
        self.is_done[op] = false;
        self.certain_left += usize::from(self.ops[op].returned != Moment::NEVER);
        self.state = taken.before;
    }

    fn unlink(&mut self, at: usize) {
        let ListNode { next, previous, .. } = self.nodes[at];
        self.nodes[previous].next = next;
        self.nodes[next].previous = previous;
    }

    fn relink(&mut self, at: usize) {
        let ListNode { next, previous, .. } = self.nodes[at];
        self.nodes[previous].next = at;
        self.nodes[next].previous = at;
    }
}

/// A deterministic hasher that folds the words of a [`Configuration`], which are already random.
#[derive(Default)]
struct FoldHasher(u64);

impl Hasher for FoldHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = mix_bits(self.0.rotate_left(5) ^ word);
    }

    fn write_u128(&mut self, word: u128) {
        let [low, high] = crate::digest::halves(word);
        self.write_u64(low);
        self.write_u64(high);
    }
}
