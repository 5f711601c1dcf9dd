//! Brute-force reference for the linearizability search. It tries every order of every subset of
//! the in-doubt operations.

use crate::check::per_key::TimedOp;
use crate::check::search::State;
use crate::time::Moment;

/// Returns whether any order of the operations is valid. Takes exponential time.
pub(crate) fn linearizable(ops: &[TimedOp]) -> bool {
    can_complete(ops, &mut vec![false; ops.len()], State::ABSENT, 0)
}

/// Returns whether the remaining operations can be linearized from `state`, each no earlier than
/// `from`.
fn can_complete(ops: &[TimedOp], done: &mut [bool], state: State, from: u64) -> bool {
    let is_open = |idx: &usize| !done[*idx] && ops[*idx].returned != Moment::NEVER;
    if (0..ops.len()).filter(is_open).count() == 0 {
        return true;
    }
    // Try letting the key expire or be evicted at the earliest possible time.
    if state.value != 0 && state.vanishes_from != u64::MAX {
        let at = from.max(state.vanishes_from);
        let fits = (0..ops.len()).filter(is_open).all(|idx| ops[idx].returned.0 >= at);
        if fits && can_complete(ops, done, State::ABSENT, at) {
            return true;
        }
    }
    for idx in 0..ops.len() {
        if done[idx] {
            continue;
        }
        let at = from.max(ops[idx].invoked.0);
        if at > ops[idx].returned.0 {
            continue;
        }
        let Some(next) = state.after(&ops[idx]) else { continue };
        done[idx] = true;
        let is_valid = can_complete(ops, done, next, at);
        done[idx] = false;
        if is_valid {
            return true;
        }
    }
    false
}
