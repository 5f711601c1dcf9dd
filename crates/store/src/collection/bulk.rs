//! Adds many elements to an indexed collection in the order of each tree.
//!
//! Every leaf is then fetched from memory once, and an empty tree needs no search.

use alloc::vec::Vec;

use super::{Collection, Delta, Element, Garbage};

/// Number of elements that are sorted together. Each takes 24 bytes of temporary memory.
const BATCH_COUNT_MAX: usize = if cfg!(test) { 700 } else { 1 << 17 };

impl Collection {
    /// Applies a delta that has only puts.
    pub(super) fn put_all(&mut self, delta: Delta<'_>, garbage: &mut Garbage) {
        let (kind, mut puts) = (self.kind, delta.edits().filter_map(|edit| edit.as_put()));
        let name_of = |plain| Element::stored(kind, plain).name;
        let mut batch = Vec::with_capacity(delta.edit_count().min(BATCH_COUNT_MAX));
        loop {
            let hashed = |plain| (u64::from(self.hash_of(name_of(plain))), plain);
            batch.extend(puts.by_ref().take(BATCH_COUNT_MAX).map(hashed));
            if batch.is_empty() {
                return;
            }
            // Of several puts of one name, the last in the delta comes first and stays.
            sort(&mut batch, |plain| (name_of(plain), usize::MAX - plain.as_ptr().addr()));
            batch.dedup_by(|next, kept| next.0 == kept.0 && name_of(next.1) == name_of(kept.1));
            self.put_batch(&mut batch, garbage);
        }
    }

    /// Drains hashes and elements that are in the order of `by_name`.
    fn put_batch(&mut self, batch: &mut Vec<(u64, &[u8])>, garbage: &mut Garbage) {
        let last_hash = self.by_name.last_key();
        batch.retain_mut(|(key, bytes)| {
            let new = Element::stored(self.kind, bytes);
            let hash = u32::try_from(*key).expect("a hash has 32 bits");
            if Some(*key) > last_hash {
                self.by_name.insert(self.by_name.count(), [&hash.to_be_bytes(), *bytes].into());
            } else {
                let old_key = self.put_by_name(hash, new.name, bytes, garbage);
                if old_key == new.order_key(self.kind) {
                    return false;
                }
                self.reorder(new.name, old_key, None, garbage);
            }
            new.order_key(self.kind).inspect(|it| (*key, *bytes) = (*it, new.name)).is_some()
        });
        sort(batch, |name| name);
        let last_key = self.by_order.last_key();
        for (key, name) in batch.drain(..) {
            if Some(key) > last_key {
                self.by_order.insert(self.by_order.count(), [&key.to_be_bytes(), name].into());
            } else {
                self.reorder(name, None, Some(key), garbage);
            }
        }
    }
}

/// Sorts by key, and then by the result of `tie_breaker`.
fn sort<'a, T: Ord>(batch: &mut [(u64, &'a [u8])], tie_breaker: impl Fn(&'a [u8]) -> T) {
    batch.sort_unstable_by_key(|it| it.0);
    for ties in batch.chunk_by_mut(|one, next| one.0 == next.0) {
        ties.sort_unstable_by_key(|it| tie_breaker(it.1));
    }
}
