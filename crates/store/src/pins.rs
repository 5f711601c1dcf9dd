//! The keys that a running script has used. Evicting one of them would break its atomicity, whereas
//! evicting any other key is the same as evicting it before the script.

use alloc::collections::BTreeSet;

/// A set of key hashes that does not allocate for the first one.
#[derive(Debug, Default)]
pub(crate) struct Pins {
    first: Option<u64>,
    others: BTreeSet<u64>,
}

impl Pins {
    #[inline]
    pub(crate) fn add(&mut self, hash: u64) {
        if *self.first.get_or_insert(hash) != hash {
            self.others.insert(hash);
        }
    }

    #[inline]
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.first.is_some_and(|first| first == hash || self.others.contains(&hash))
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.first.take().is_some() && !self.others.is_empty() {
            self.others.clear();
        }
    }
}
