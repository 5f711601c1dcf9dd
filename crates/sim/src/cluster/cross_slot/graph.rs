//! Searches the accesses to growing counters for a cycle of dependencies and real-time order.

use std::collections::{BTreeMap, BTreeSet};

/// A request that has been answered.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    /// The number of requests that had been answered when it was sent.
    pub(super) after: usize,
    /// Whether it was behind the previous operation in a pipeline.
    pub(super) is_pipelined: bool,
    /// Each counter that it used, with its value before and after.
    pub(super) accesses: Vec<(u64, [u64; 2])>,
}

/// Checks that `operations`, in the order of their replies, have a serial order.
pub(super) fn check(operations: &[Operation]) -> Result<(), String> {
    // Vertex `count + n` is the time after `n` replies. Such vertices keep the edges few.
    let count = operations.len();
    let mut successors = vec![Vec::new(); 2 * count + 1];
    let (mut steps, mut replaced) = (BTreeMap::<_, Vec<usize>>::new(), BTreeSet::new());
    for (idx, operation) in operations.iter().enumerate() {
        successors[count + operation.after].push(idx);
        successors[idx].push(count + idx + 1);
        successors[count + idx].push(count + idx + 1);
        if operation.is_pipelined {
            successors[idx - 1].push(idx);
        }
        for &(key, [before, after]) in &operation.accesses {
            if before != after && !replaced.insert((key, before)) {
                return Err(format!("two writes replaced {before} in counter {key}"));
            }
            steps.entry((key, after, before == after)).or_default().push(idx);
        }
    }
    for ((one, earlier), (other, later)) in steps.iter().zip(steps.iter().skip(1)) {
        if one.0 == other.0 {
            let between = successors.len();
            earlier.iter().for_each(|&idx| successors[idx].push(between));
            successors.push(later.clone());
        }
    }
    let mut incoming = vec![0; successors.len()];
    successors.iter().flatten().for_each(|&to| incoming[to] += 1);
    let mut free = Vec::from_iter((0..incoming.len()).filter(|&it| incoming[it] == 0));
    while let Some(vertex) = free.pop() {
        for &to in &successors[vertex] {
            incoming[to] -= 1;
            free.extend((incoming[to] == 0).then_some(to));
        }
    }
    let stuck =
        Vec::from_iter(operations.iter().enumerate().filter(|it| incoming[it.0] > 0).take(8));
    if stuck.is_empty() { Ok(()) } else { Err(format!("no serial order from {stuck:?} on")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractured_read_stale_read_write_skew_and_lost_update_are_found() {
        let (old, write, new) = ([0, 0], [0, 1], [1, 1]);
        for (first, after, second, is_serial) in [
            ([write, write], 0, [old, old], true),
            ([write, write], 1, [new, new], true),
            ([write, write], 0, [new, old], false),
            ([write, write], 1, [old, old], false),
            ([write, old], 0, [old, write], false),
            ([write, old], 0, [[0, 7], old], false),
        ] {
            let history = [(0, first), (after, second)].map(|(after, it)| Operation {
                after,
                is_pipelined: false,
                accesses: (0..).zip(it).collect(),
            });
            assert_eq!(check(&history).is_ok(), is_serial, "{history:?}");
        }
    }

    #[test]
    fn later_write_of_a_pipeline_is_not_seen_before_an_earlier_one() {
        let operation = |is_pipelined, accesses| Operation { after: 0, is_pipelined, accesses };
        for (is_pipelined, is_serial) in [(false, true), (true, false)] {
            let history = [
                operation(false, vec![(0, [0, 1])]),
                operation(is_pipelined, vec![(1, [0, 1])]),
                operation(false, vec![(0, [0, 0]), (1, [1, 1])]),
            ];
            assert_eq!(check(&history).is_ok(), is_serial);
        }
    }
}
