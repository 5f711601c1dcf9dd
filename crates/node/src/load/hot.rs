//! Tracks the most frequently requested keys.
//!
//! This is the Space-Saving algorithm (Metwally, Agrawal, El Abbadi: Efficient computation of
//! frequent and top-k elements in data streams, ICDT 2005), applied with decaying counts to the
//! samples of [`super::Load`]. It keeps counters for [`COUNTER_COUNT`] keys. A new key replaces the
//! key with the smallest count and inherits that count as its error bound. Any key with more than
//! 1/[`COUNTER_COUNT`] of the recent samples is guaranteed to be tracked.

use std::collections::BTreeSet;

use ringhold_types::id::NamespaceId;
use ringhold_types::time::Instant;

use super::WINDOWS;

/// Number of tracked keys.
const COUNTER_COUNT: usize = 256;
const _: () = assert!(COUNTER_COUNT.is_power_of_two(), "the tournament tree must be complete");
/// Maximum length of a tracked key, in bytes. Longer keys are ignored.
pub(crate) const KEY_LEN_MAX: usize = 1024;

/// A frequently requested key.
#[derive(Clone, Debug, PartialEq)]
pub struct HotKey {
    pub namespace: NamespaceId,
    pub key: Box<[u8]>,
    /// Lower bound on the ranked quantity per second: requests, or request and reply bytes.
    pub rate: f64,
    /// Maximum amount by which `rate` underestimates the true value.
    pub error: f64,
}

/// A top-k sketch that ranks keys by one quantity.
#[derive(Debug, Default)]
pub(super) struct HotKeys {
    at: Instant,
    rows: Vec<Counter>,
    /// The [`fingerprint`] of each row's key, paired with the row index.
    index: BTreeSet<(u64, usize)>,
    /// Tournament tree for finding the minimum (Knuth, "The Art of Computer Programming", volume 3,
    /// section 5.4.1), built once all [`COUNTER_COUNT`] rows are in use. Node `n` holds the index
    /// of the row with the lowest rate under nodes `2n` and `2n + 1`. Row `r` is leaf `ROWS + r`.
    min_tree: Vec<usize>,
}

#[derive(Debug)]
struct Counter {
    namespace: NamespaceId,
    key: Vec<u8>,
    /// Rate per second, or a plain sum if the sketch is never decayed.
    rate: f64,
    /// The part of `rate` that was inherited from evicted keys.
    error: f64,
}

/// Returns a cheap fingerprint of a key, computed from its first bytes, last bytes and length.
fn fingerprint(key: &[u8]) -> u64 {
    let number = |bytes: [u8; 8]| u64::from_le_bytes(bytes);
    let ends = match (key.first_chunk(), key.last_chunk()) {
        (Some(first), Some(last)) => number(*first).rotate_left(7) ^ number(*last),
        _ => key.iter().fold(0, |ends, byte| ends << 8 | u64::from(*byte)),
    };
    ends ^ (key.len() as u64) << 56
}

impl HotKeys {
    /// Decays all rates to `now`, which preserves their order.
    pub(super) fn decay(&mut self, now: Instant) {
        let elapsed = now.since(self.at).as_secs_f64();
        let factor = (-elapsed / WINDOWS[0].as_secs_f64()).exp();
        self.at = now.max(self.at);
        for row in &mut self.rows {
            row.rate *= factor;
            row.error *= factor;
        }
    }

    /// Adds `rate` to a key's counter.
    pub(super) fn add(&mut self, namespace: NamespaceId, key: &[u8], rate: f64) {
        let fingerprint = fingerprint(key);
        let mut candidates =
            self.index.range((fingerprint, 0)..(fingerprint, COUNTER_COUNT)).map(|(_, idx)| *idx);
        let is_match =
            |idx: &usize| self.rows[*idx].namespace == namespace && self.rows[*idx].key == key;
        let idx = candidates.find(is_match).unwrap_or_else(|| self.admit(namespace, key));
        self.rows[idx].rate += rate;
        if !self.min_tree.is_empty() {
            (1..=COUNTER_COUNT.ilog2())
                .for_each(|level| self.update_node((COUNTER_COUNT + idx) >> level));
        } else if self.rows.len() == COUNTER_COUNT {
            self.min_tree = (0..2 * COUNTER_COUNT).map(|node| node % COUNTER_COUNT).collect();
            (1..COUNTER_COUNT).rev().for_each(|node| self.update_node(node));
        }
    }

    /// Assigns a row to a new key and returns its index. If the sketch is full, evicts the key with
    /// the lowest rate.
    fn admit(&mut self, namespace: NamespaceId, key: &[u8]) -> usize {
        let idx = self.min_tree.get(1).copied().unwrap_or(self.rows.len());
        if let Some(row) = self.rows.get_mut(idx) {
            self.index.remove(&(fingerprint(&row.key), idx));
            (row.namespace, row.error) = (namespace, row.rate);
            key.clone_into(&mut row.key);
        } else {
            self.rows.push(Counter { namespace, key: key.into(), rate: 0.0, error: 0.0 });
        }
        self.index.insert((fingerprint(key), idx));
        idx
    }

    /// Recomputes one node of the tournament tree from its children.
    fn update_node(&mut self, node: usize) {
        let (one, other) = (self.min_tree[2 * node], self.min_tree[2 * node + 1]);
        self.min_tree[node] = if self.rows[other].rate < self.rows[one].rate { other } else { one };
    }

    /// Returns each key with the lower bound on its rate per second.
    pub(super) fn rates(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.rows.iter().map(|row| (row.key.as_slice(), row.rate - row.error))
    }

    /// Returns the `count` hottest keys in descending order, omitting keys whose count is mostly
    /// inherited error.
    pub(super) fn top(&self, count: usize) -> Vec<HotKey> {
        let to_hot_key = |row: &Counter| HotKey {
            namespace: row.namespace,
            key: row.key.as_slice().into(),
            rate: row.rate - row.error,
            error: row.error,
        };
        let is_hot = |row: &&Counter| row.rate > 2.0 * row.error;
        let mut rows: Vec<HotKey> = self.rows.iter().filter(is_hot).map(to_hot_key).collect();
        rows.sort_by(|one, other| other.rate.total_cmp(&one.rate));
        rows.truncate(count);
        rows
    }
}

#[cfg(test)]
mod tests {
    use ringhold_types::prng::Prng;
    use ringhold_types::time::Duration;

    use super::*;

    #[test]
    fn new_key_replaces_the_minimum_and_known_key_accumulates() {
        let (mut keys, mut prng) = (HotKeys::default(), Prng::new(2));
        for _ in 0..20_000 {
            // Many of these keys have the same fingerprint.
            let key = format!("begins so {} ends with {}", prng.below(30), prng.below(10));
            let namespace = NamespaceId(u16::from(prng.chance(1, 2)));
            let rate = if prng.chance(1, 2) { 1.0 } else { 7.0 };
            let is_match = |row: &Counter| row.namespace == namespace && row.key == key.as_bytes();
            let rates = || keys.rows.iter().map(|row| row.rate);
            let min_tree = rates().reduce(f64::min).filter(|_| keys.rows.len() == COUNTER_COUNT);
            let before =
                keys.rows.iter().find(|row| is_match(row)).map(|row| row.rate).or(min_tree);
            keys.add(namespace, key.as_bytes(), rate);
            let after: Vec<f64> =
                keys.rows.iter().filter(|row| is_match(row)).map(|row| row.rate).collect();
            assert_eq!(after, [before.unwrap_or(0.0) + rate]);
            if prng.chance(1, 100) {
                keys.decay(keys.at.after(Duration::from_secs(1)));
            }
        }
        assert_eq!((keys.rows.len(), keys.index.len()), (COUNTER_COUNT, COUNTER_COUNT));
    }

    #[test]
    fn hot_key_is_detected_and_dropped_when_it_cools() {
        let mut keys = HotKeys::default();
        let mut prng = Prng::new(1);
        let one = WINDOWS[0].as_secs_f64().recip();
        let mut run = |keys: &mut HotKeys, hot: &[u8]| {
            for tick in 0..600u32 {
                keys.decay(keys.at.after(Duration::from_millis(100)));
                for _ in 0..100 {
                    let other = format!("key{}", prng.below(100_000));
                    let is_hot = prng.chance(1, 50);
                    let key = if is_hot { hot } else { other.as_bytes() };
                    keys.add(NamespaceId::DEFAULT, key, one);
                }
                assert!(keys.rows.len() <= COUNTER_COUNT, "{tick}");
            }
        };
        run(&mut keys, b"first");
        let first = &keys.top(1)[0];
        // The true rate is 20 per second: 2% of 1,000.
        assert_eq!(&*first.key, b"first");
        assert!(first.rate <= 30.0 && first.rate + first.error >= 15.0, "{first:?}");
        // None of the 100,000 other keys is reported as hot.
        assert_eq!(keys.top(COUNTER_COUNT).len(), 1);
        run(&mut keys, b"second");
        assert_eq!(&*keys.top(1)[0].key, b"second");
        assert!(keys.top(COUNTER_COUNT).iter().all(|row| &*row.key != b"first"));
    }
}
