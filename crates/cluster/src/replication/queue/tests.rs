//! Compares the queue with a `Vec`.

use super::Queue;

#[test]
fn queue_matches_a_vec_for_every_short_operation_sequence() {
    const KINDS: u32 = 8;
    const STEPS: u32 = 5;
    for history in 0..KINDS.pow(STEPS) {
        let (mut queue, mut list) = (Queue::default(), Vec::new());
        for step in 0..STEPS {
            match history / KINDS.pow(step) % KINDS {
                rank @ 0..3 => {
                    let is_before = |item: &(u32, u32)| item.0 <= rank;
                    queue.insert_sorted((rank, step), is_before);
                    list.insert(list.partition_point(is_before), (rank, step));
                }
                3 => {
                    queue.push_back((3, step));
                    list.push((3, step));
                }
                4 => {
                    let is_due = list.first().is_some_and(|item| item.0 < 2);
                    let first = is_due.then(|| list.remove(0));
                    assert_eq!(queue.pop_front_if(|item| item.0 < 2), first);
                }
                kind => {
                    queue.retain(|item| item.0 != kind - 5);
                    list.retain(|item| item.0 != kind - 5);
                }
            }
            assert!(queue.iter().eq(&list), "history {history}");
            assert!((0..=list.len()).all(|idx| queue.get(idx) == list.get(idx)));
            assert_eq!((queue.len(), queue.is_empty()), (list.len(), list.is_empty()));
            assert_eq!(queue.back(), list.last());
        }
    }
}
