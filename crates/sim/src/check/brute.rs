//! Brute-force reference for the linearizability search. It tries every order of every subset of
//! the in-doubt operations.

use crate::check::per_key::Timed;
use crate::check::search::State;
use crate::time::Moment;

/// Returns whether any order of the operations is valid. Takes exponential time.
pub(crate) fn linearizable(acts: &[Timed]) -> bool {
    explains(acts, &mut vec![false; acts.len()], State::ABSENT, 0)
}

/// Returns whether the remaining operations can be linearized from `state`, each no earlier than
/// `from`.
fn explains(acts: &[Timed], done: &mut [bool], state: State, from: u64) -> bool {
    let is_open = |idx: &usize| !done[*idx] && acts[*idx].returned != Moment::NEVER;
    if (0..acts.len()).filter(is_open).count() == 0 {
        return true;
    }
    // Try letting the key expire or be evicted at the earliest possible time.
    if state.value != 0 && state.vanishes_from != u64::MAX {
        let at = from.max(state.vanishes_from);
        let fits = (0..acts.len()).filter(is_open).all(|idx| acts[idx].returned.0 >= at);
        if fits && explains(acts, done, State::ABSENT, at) {
            return true;
        }
    }
    for idx in 0..acts.len() {
        if done[idx] {
            continue;
        }
        let at = from.max(acts[idx].invoked.0);
        if at > acts[idx].returned.0 {
            continue;
        }
        let Some(next) = state.after(&acts[idx]) else { continue };
        done[idx] = true;
        let is_explained = explains(acts, done, next, at);
        done[idx] = false;
        if is_explained {
            return true;
        }
    }
    false
}
