//! Applies a [`Patch`] to a stored string in place.

use ringhold_types::entry::Version;

use super::capture::Intent;
use super::ops::Found;
use super::{Shard, Target};
use crate::entry::{
    Change, ChangeValue, Decision, KIND_BYTES, Log, Put, Role, UpdateError, Value, ValueRef,
};
use crate::handles::LargeValue;
use crate::item::{self, Item};
use crate::large::{Patch, charge_of};

/// A [`Log`] that can record a patch instead of the whole new value.
pub trait PatchLog: Log {
    /// Records either `put` or the equivalent `patch` of version `previous`, and returns the new
    /// version.
    fn append_patch(
        &mut self,
        target: Target<'_>,
        put: Change<'_>,
        previous: Version,
        patch: Patch<'_>,
    ) -> Version;
}

impl Shard {
    /// Applies `patch` to the string at `target`, whether or not it has expired. A string that is
    /// compressed, or in the log and growing, is rewritten, and logged as a put.
    ///
    /// Returns false if there is no string that the patch fits, which includes that it was evicted
    /// to free memory for this patch, or is damaged.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or the string gets too long. It is then unchanged.
    pub fn patch(
        &mut self,
        target: Target<'_>,
        patch: Patch<'_>,
        log: &mut impl PatchLog,
    ) -> Result<bool, UpdateError> {
        self.normal.begin_call();
        let Some(found) = self.find(target) else { return Ok(false) };
        let entry = self.stores[found.store_idx].entry(found.table_entry);
        if entry.kind() != KIND_BYTES || !patch.fits(entry.value_len()) {
            return Ok(false);
        }
        if entry.compressed().is_some() || !entry.item.is_large() && patch.growth > 0 {
            let location = found.table_entry.location();
            let stored = &self.stores[found.store_idx].bufs[location.seg()][location.offset()..];
            let copy = stored[..entry.item.len()].to_vec();
            let old = Item::new(&copy);
            let Ok(value) = entry.value() else { return Ok(false) };
            let value = patch.applied_to(&value.into_bytes());
            let put = Decision::Put(Put {
                value: Value::Bytes(&value),
                kind: KIND_BYTES,
                deadlines: old.deadlines(),
                client_flags: old.client_flags(),
                content_type: old.content_type(),
            });
            self.normal.is_patching = true;
            let outcome =
                self.update(target.ns, target.key, target.key_hash, target.now, log, |_| put);
            self.normal.is_patching = false;
            return outcome.map(|_| true);
        }
        self.preserve(target, Some(found), Intent::Replace);
        if self.normal.journal.is_open {
            self.save_for_patch(target, found, patch);
        }
        // Count the use first, so that eviction sees it.
        let table_idx = self.normal.table_idx(target.key_hash.slot);
        self.stores[found.store_idx].tables[table_idx].set(found.idx, found.table_entry.with_hit());
        let reserved = self.reserve_for_patch(target, found, patch, log)?;
        if reserved == 0 {
            self.apply_patch(target, found, patch, log);
            return Ok(true);
        }
        let applied = self.find(target).map(|found| self.apply_patch(target, found, patch, log));
        self.normal.release(reserved);
        self.report_protected_if_needed();
        Ok(applied.is_some())
    }

    /// Charges the bytes that a patch may allocate, and returns their number.
    fn reserve_for_patch(
        &mut self,
        target: Target<'_>,
        found: Found,
        patch: Patch<'_>,
        log: &mut dyn Log,
    ) -> Result<u64, UpdateError> {
        let entry = self.stores[found.store_idx].entry(found.table_entry);
        // A backup has checked its memory for the whole operation, and must not fail halfway.
        let (ValueRef::Large(large), Role::Primary) =
            (entry.stored(), self.normal.role(target.key_hash.slot))
        else {
            return Ok(0);
        };
        let (len, max) = (large.len() + patch.growth, self.value_len_max(Some(found.store_idx)));
        if patch.growth > 0 && len > max {
            return Err(UpdateError::TooLarge { len, max });
        }
        let growth = charge_of(len) - large.charge();
        if growth > 0 {
            self.admit_growth(target, entry.item.lifetime(), growth, 0)?;
            self.admit_size(found.store_idx, entry.item.lifetime(), charge_of(len))?;
        }
        let bytes = growth + large.copy_charge(patch);
        // Otherwise stalled readers could displace all entries with old pages.
        if bytes > growth && !self.normal.may_overdraw && !self.normal.budget.may_pin_more() {
            return Err(UpdateError::Full { retry: true });
        }
        if bytes > 0 {
            self.reserve_outside_log(target, bytes, log)?;
        }
        Ok(bytes)
    }

    fn apply_patch(
        &mut self,
        target: Target<'_>,
        found: Found,
        patch: Patch<'_>,
        log: &mut dyn PatchLog,
    ) {
        let (store, location) = (&mut self.stores[found.store_idx], found.table_entry.location());
        let bytes = &mut store.bufs[location.seg()][location.offset()..];
        let item = Item::new(bytes);
        let previous = item.version();
        if item.is_large() {
            let entry = store.handles.get_mut(item.handle()).expect("a large item has a handle");
            if !entry.value.is_edited_in_place() {
                store.by_role.note_first_patch(entry);
            }
            let LargeValue::Pages(large) = &mut entry.value else {
                unreachable!("a large string has pages")
            };
            let before = large.charge();
            large.patch(patch);
            let put = put_of(target, item, ChangeValue::Large(large));
            let version = log.append_patch(target, put, previous, patch);
            item::set_version(bytes, version);
            set_large_len(bytes, large.len());
            let (handle, after) = (Item::new(bytes).handle(), large.charge());
            store.resize_large(handle, before, after);
        } else {
            let start = item.value().as_ptr().addr() - bytes.as_ptr().addr();
            let value = start..start + item.value_len();
            patch.overwrite(&mut bytes[value.clone()]);
            let put = put_of(target, Item::new(bytes), ChangeValue::Bytes(&bytes[value]));
            let version = log.append_patch(target, put, previous, patch);
            item::set_version(bytes, version);
        }
        self.sample_write(target.ns, target.key, target.key_hash);
    }
}

/// Describes `item` with a new value.
fn put_of<'a>(target: Target<'a>, item: Item<'a>, value: ChangeValue<'a>) -> Change<'a> {
    Change::Put {
        key: target.key,
        value,
        kind: KIND_BYTES,
        deadlines: item.deadlines(),
        client_flags: item.client_flags(),
        content_type: item.content_type(),
    }
}

/// Sets the `vlen` field of a large [item], which always has four bytes.
fn set_large_len(bytes: &mut [u8], len: usize) {
    bytes[3..7].copy_from_slice(&len.to_le_bytes()[..4]);
    assert!(Item::new(bytes).value_len() == len, "the header has the value's length");
}
