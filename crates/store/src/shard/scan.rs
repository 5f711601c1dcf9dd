//! Visits the entries of a slot in the order of their hash fragments, which all nodes share.

use core::iter;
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
        let (mut bytes, mut last) = (0, None);
        for entry in self.entries_in(ns, slot, fragments) {
            if bytes >= max_bytes && last.is_some_and(|last| last != entry.fragment) {
                return Some(entry.fragment);
            }
            last = Some(entry.fragment);
            bytes = bytes.saturating_add(entry.key().len() + entry.stored_len());
            visit(entry);
        }
        None
    }

    /// Iterates over the entries of a slot in fragment order, including expired ones.
    pub fn entries_in(
        &self,
        ns: NamespaceId,
        slot: Slot,
        fragments: Range<u32>,
    ) -> impl Iterator<Item = EntryRef<'_>> {
        let store = self.store(ns);
        let table = store.map(|store| &store.tables[self.normal.table_idx(slot)]);
        let mut rest =
            table.filter(|table| table.len() > 0).map(|table| table.iter(fragments.start));
        let mut fetch = move || {
            let table_entry = rest.as_mut()?.next().filter(|it| it.fragment() < fragments.end)?;
            prefetch_item(store?.item_hint(table_entry.location()));
            Some(table_entry)
        };
        let mut ahead = [None; SCAN_PREFETCH_DISTANCE];
        for (pending, table_entry) in ahead.iter_mut().zip(iter::from_fn(&mut fetch)) {
            *pending = Some(table_entry);
        }
        (0..SCAN_PREFETCH_DISTANCE).cycle().map_while(move |idx| {
            let table_entry = ahead[idx]?;
            ahead[idx] = fetch();
            Some(store?.entry(table_entry))
        })
    }
}
