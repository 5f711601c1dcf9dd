//! Tests of fill leases.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;

use ringhold_store::budget::{EngineConfig, Geometry};
use ringhold_store::hash::HashSeed;
use ringhold_types::time::Instant;

use super::*;

/// A waker that counts its wake-ups.
#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn waiters_are_woken_and_excess_waiters_poll() {
    let config = EngineConfig { limit: 64 << 20, cores: 1, value_len_max: None };
    let mut leases =
        Leases::new(Budget::new(&Geometry::new(&config).expect("the memory limit is valid")));
    let now = Now { instant: Instant(1), unix_micros: 1_800_000_000_000_000 };
    let namespace = NamespaceId::DEFAULT;
    let key_of = |name: &[u8]| HashSeed::new(7).key(name);
    let duration = Duration::from_secs(5);
    let end = now.unix().after(duration);
    for key in [key_of(b"a"), key_of(b"b")] {
        assert!(matches!(leases.claim(namespace, key, now, duration, None), Claim::Granted(_)));
    }
    let counters: Vec<_> = (0..=WAITING_MAX).map(|_| Arc::new(WakeCounter::default())).collect();
    let (last, first) = counters.split_last().expect("the list is not empty");
    for (number, counter) in first.iter().enumerate() {
        let key = key_of(if number % 2 == 0 { b"a" } else { b"b" });
        let waker = Waker::from(Arc::clone(counter));
        // A caller that registers twice is woken once.
        assert_eq!(leases.wait(namespace, key, now, &waker), Some(end));
        assert_eq!(leases.wait(namespace, key, now, &waker), Some(end));
    }
    let waker = Waker::from(Arc::clone(last));
    assert_eq!(
        leases.wait(namespace, key_of(b"a"), now, &waker),
        Some(now.unix().after(POLL_INTERVAL))
    );
    leases.end(namespace, key_of(b"a").hash);
    let woken = |counters: &[Arc<WakeCounter>]| -> usize {
        counters.iter().map(|counter| counter.0.load(Ordering::Relaxed)).sum()
    };
    assert_eq!(woken(first), WAITING_MAX / 2);
    assert_eq!(woken(std::slice::from_ref(last)), 0);
    // Ending the lease freed capacity for more waiters.
    assert_eq!(leases.wait(namespace, key_of(b"b"), now, &waker), Some(end));
    leases.end_namespace(namespace);
    assert_eq!(woken(&counters), WAITING_MAX + 1);
    assert_eq!(leases.waiting, 0);
}
