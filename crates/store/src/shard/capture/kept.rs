//! The captures that a shard keeps between their steps, and the changes that it reports to them.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::{Account, Capture, Intent, Name, PART_LEN, Position};
use crate::entry::EntryRef;
use crate::hash::KeyHash;
use crate::shard::ops::Found;
use crate::shard::{Shard, Target};

/// Time without a step after which a capture is dropped, in milliseconds.
const IDLE_MAX_MS: u64 = 60_000;
/// Maximum number of captures that a shard keeps. A further one replaces the least recently read.
const CAPTURES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Captures(Vec<Kept>);

#[derive(Debug)]
struct Kept {
    id: u128,
    kept_at: UnixTime,
    capture: Capture,
    account: Arc<Account>,
    charged_len: u64,
}

impl Kept {
    /// Charges the new copies, and returns whether the capture may go on.
    fn settle(&mut self) -> bool {
        let len = self.capture.len as u64;
        if len != self.charged_len {
            self.account.update(mem::replace(&mut self.charged_len, len), len);
            self.account.check_limits(self.capture.value_len_max as u64);
        }
        !self.account.is_closed()
    }

    /// Copies all unread entries of a slot. Returns whether the capture may go on.
    fn detach(&mut self, ns: NamespaceId, slot: Slot, shard: &Shard) -> bool {
        if !self.capture.needs(Position { ns, slot, fragment: u32::MAX }) {
            return true;
        }
        let mut next = Some(0);
        while let Some(from) = next.filter(|_| self.settle()) {
            next = shard.scan_range(ns, slot, from..u32::MAX, PART_LEN, |entry| {
                self.account.add_detached((entry.key().len() + entry.stored_len()) as u64);
                if !self.account.is_closed() {
                    self.capture.preserve(ns, slot, entry, Intent::Replace);
                }
            });
        }
        self.capture.detached.insert((ns, slot));
        self.settle()
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.account.update(self.charged_len, 0);
    }
}

impl Captures {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Saves what the captures still need of `entry`.
    #[cold]
    pub(crate) fn preserve(
        &mut self,
        ns: NamespaceId,
        slot: Slot,
        entry: EntryRef<'_>,
        intent: Intent<'_>,
    ) {
        self.0.retain_mut(|kept| {
            if matches!(intent, Intent::Replace) && kept.capture.will_copy(ns, slot, entry) {
                kept.account.admit_copy(entry.stored_len());
            }
            if !kept.account.is_closed() {
                kept.capture.preserve(ns, slot, entry, intent);
            }
            kept.settle()
        });
    }

    /// Hides a new entry that has come from another slot with its old `version`.
    #[cold]
    pub(crate) fn hide_if_moved(
        &mut self,
        Target { ns, key, key_hash, .. }: Target<'_>,
        version: Version,
    ) {
        let at = Position { ns, slot: key_hash.slot, fragment: key_hash.fragment() };
        self.0.retain_mut(|kept| {
            let capture = &mut kept.capture;
            if capture.is_ahead(at)
                && capture.needs(at)
                && version <= capture.slots[&at.slot].version
            {
                let name = Name { at, key: key.into() };
                capture.len += name.len() * usize::from(capture.copied.insert(name));
            }
            kept.settle()
        });
    }

    /// Follows a rollback of the entry at `key` to `version`.
    pub(crate) fn rewind(&mut self, ns: NamespaceId, at: KeyHash, key: &[u8], version: Version) {
        for Kept { capture, .. } in &mut self.0 {
            let at = Position { ns, slot: at.slot, fragment: at.fragment() };
            if let Some(copy) = capture.shared.get_mut(&Name { at, key: key.into() }) {
                capture.len -= copy.len();
                copy.rewind(version);
                capture.len += copy.len();
            }
        }
    }

    /// Drops the captures of a namespace that is deleted.
    pub(crate) fn cancel(&mut self, ns: NamespaceId) {
        self.0.retain(|it| !it.capture.namespaces.contains(&ns));
    }

    pub(crate) fn drop_idle(&mut self, now: UnixTime) {
        self.0.retain(|it| now.0.abs_diff(it.kept_at.0) < IDLE_MAX_MS && !it.account.is_closed());
    }
}

impl Shard {
    /// Keeps `capture` current until it is taken by its `id`, or dropped.
    pub fn keep_capture(
        &mut self,
        id: u128,
        capture: Capture,
        account: &Arc<Account>,
        now: UnixTime,
    ) {
        let (all, charged_len) = (&mut self.normal.captures.0, capture.len as u64);
        if all.len() == CAPTURES_MAX {
            all.remove(0);
        }
        account.update(0, charged_len);
        all.push(Kept { id, kept_at: now, capture, account: Arc::clone(account), charged_len });
    }

    /// Takes a kept capture. Returns `None` if it has been dropped.
    pub fn take_capture(&mut self, id: u128) -> Option<Capture> {
        let all = &mut self.normal.captures.0;
        let mut kept = all.remove(all.iter().position(|it| it.id == id)?);
        (!kept.account.is_closed()).then(|| mem::take(&mut kept.capture))
    }

    /// Call this before any change of the entry at `target`.
    #[inline]
    pub(in crate::shard) fn preserve(
        &mut self,
        target: Target<'_>,
        found: Option<Found>,
        intent: Intent<'_>,
    ) {
        if let Some(found) = found.filter(|_| !self.normal.captures.is_empty()) {
            let entry = self.stores[found.store_idx].entry(found.table_entry);
            self.normal.captures.preserve(target.ns, target.key_hash.slot, entry, intent);
        }
    }

    /// Call this before a slot is cleared in one namespace, or before another member starts to
    /// write it in all.
    pub(in crate::shard) fn detach_captures(&mut self, only: Option<NamespaceId>, slot: Slot) {
        let mut captures = mem::take(&mut self.normal.captures);
        captures.0.retain_mut(|kept| match only {
            Some(ns) => self.slot_stats(ns, slot).entries == 0 || kept.detach(ns, slot, self),
            None => {
                Arc::clone(&kept.capture.namespaces).iter().all(|&ns| kept.detach(ns, slot, self))
            }
        });
        self.normal.captures = captures;
    }
}
