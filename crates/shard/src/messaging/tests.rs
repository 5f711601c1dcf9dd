//! Tests of links and of the order of waiters. The simulator tests the broker as a whole.

use std::collections::BTreeSet;

use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use super::key_filter::KeyFilter;
use super::link::Link;
use super::record::Record;
use super::waiters::{Line, Waiters};
use super::{KeyId, Party};

const NOW: Instant = Instant(1);

#[test]
fn link_delivers_each_record_once_and_in_order_over_a_bad_network() {
    for seed in 0..20 {
        let (mut prng, mut links) = (Prng::new(seed), [Link::default(), Link::default()]);
        let (mut network, mut received) = (Vec::new(), Vec::new());
        let sent = Vec::from_iter((0..50).map(|waiter| Record::Wake { waiter }));
        for step in 0..100 {
            sent.get(step).inspect(|record| links[0].push(record, NOW));
            for (to, link) in [1, 0].into_iter().zip(&mut links) {
                link.tick(NOW);
                network.extend(std::iter::from_fn(|| Some((to, link.next_frame()?))));
            }
            let mut is_faulty = || step < sent.len() && prng.chance(1, 3);
            network.retain(|(to, frame): &(usize, Vec<u8>)| {
                if !is_faulty() {
                    received.extend(links[*to].receive(frame, |_| true, NOW).unwrap().records);
                }
                is_faulty()
            });
        }
        assert_eq!(received, sent, "seed {seed}");
        assert!(network.is_empty() && !links.iter().any(Link::has_frame), "an idle link is silent");
    }
}

#[test]
fn dropped_queue_is_reported_as_a_gap() {
    let mut sender = Link::default();
    sender.push(&Record::InvalidateAll, NOW);
    sender.restart([Record::Ping].into_iter(), NOW);
    let received = Link::default().receive(&sender.next_frame().unwrap(), |_| true, NOW).unwrap();
    assert_eq!((received.has_gap, received.records), (true, vec![Record::Ping]));
}

#[test]
fn unused_wake_up_passes_to_the_next_oldest_waiter() {
    let (key, party) =
        (KeyId { namespace: NamespaceId::DEFAULT, hash: 1 }, |id| Party { member: None, id });
    let mut waiters = Waiters::new(KeyFilter::default());
    [3, 1, 4, 2].into_iter().for_each(|id| waiters.register(party(id), id, Line::Pop(4), key));
    waiters.wake(key, |_| true, NOW);
    waiters.remove(party(1), &BTreeSet::new(), NOW);
    assert_eq!(std::mem::take(&mut waiters.due), [1, 2].map(party));
    waiters.tick(NOW.after(Duration::from_secs(1)));
    assert_eq!(std::mem::take(&mut waiters.due), [2, 3].map(party));
    waiters.remove(party(3), &BTreeSet::from([key]), NOW);
    assert_eq!((waiters.due.len(), waiters.len()), (0, 1), "nothing is left for the last one");
}
