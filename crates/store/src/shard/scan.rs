//! Visits the entries of a slot in the order of their hash fragments, which all nodes share.

use core::ops::Range;

use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::Shard;
use super::probe::prefetch_item;
use crate::entry::EntryRef;

/// Prefetch distance of a scan, in entries.
const SCAN_PREFETCH_DISTANCE: usize = 16;

impl Shard {
    /// Visits the unexpired entries of a slot in fragment order, starting at `from_fragment`.
    ///
    /// Stops once the keys and values total `max_bytes`, but never between entries with the same
    /// fragment. Returns the fragment to resume at, or `None` at the end of the slot.
    #[expect(
        clippy::too_many_arguments,
        reason = "the scan position, its bound and the visitor are independent"
    )]
    pub fn scan<'a>(
        &'a self,
        ns: NamespaceId,
        slot: Slot,
        from_fragment: u32,
        max_bytes: usize,
        now: UnixTime,
        mut visit: impl FnMut(EntryRef<'a>),
    ) -> Option<u32> {
        self.scan_range(ns, slot, from_fragment..u32::MAX, max_bytes, |entry| {
            if !entry.item.is_expired(now) {
                visit(entry);
            }
        })
    }

    /// Like [`Shard::scan`], but ends with `fragments`, and also visits expired entries.
    pub fn scan_range<'a>(
        &'a self,
        ns: NamespaceId,
        slot: Slot,
        fragments: Range<u32>,
        max_bytes: usize,
        mut visit: impl FnMut(EntryRef<'a>),
    ) -> Option<u32> {
        let store = self.store(ns)?;
        let (mut bytes, mut last) = (0, None);
        let mut table_entries = store.tables[self.normal.table_idx(slot)]
            .iter(fragments.start)
            .take_while(|it| it.fragment() < fragments.end);
        let mut fetch =
            || table_entries.next().inspect(|it| prefetch_item(store.item_hint(it.location())));
        let mut ahead: [_; SCAN_PREFETCH_DISTANCE] = core::array::from_fn(|_| fetch());
        loop {
            for pending in &mut ahead {
                let table_entry = (*pending)?;
                *pending = fetch();
                if bytes >= max_bytes && last.is_some_and(|last| last != table_entry.fragment()) {
                    return Some(table_entry.fragment());
                }
                last = Some(table_entry.fragment());
                let entry = store.entry(table_entry);
                bytes = bytes.saturating_add(entry.key().len() + entry.stored_len());
                visit(entry);
            }
        }
    }
}
