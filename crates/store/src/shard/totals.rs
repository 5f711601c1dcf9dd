//! The sums of a namespace's tables by the role of their slots, so that a count visits no slot.

use crate::entry::{Eviction, Role};
use crate::table::{Counts, Table};

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) entries: u64,
    pub(crate) counts: Counts,
}

impl Totals {
    /// Records that an entry's item has changed its length, which is 0 if there is none.
    #[inline]
    pub(crate) fn record_len(&mut self, before: usize, after: usize) {
        self.entries = self.entries + u64::from(after > 0) - u64::from(before > 0);
        self.counts.item_bytes = self.counts.item_bytes + after as u64 - before as u64;
    }

    pub(crate) fn add(&mut self, table: &Table) {
        let counts = table.counts();
        self.entries += table.len() as u64;
        self.counts.item_bytes += counts.item_bytes;
        self.counts.cached += counts.cached;
        self.counts.expiring += counts.expiring;
    }

    pub(crate) fn remove(&mut self, table: &Table) {
        let counts = table.counts();
        self.entries -= table.len() as u64;
        self.counts.item_bytes -= counts.item_bytes;
        self.counts.cached -= counts.cached;
        self.counts.expiring -= counts.expiring;
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RoleTotals([Totals; 2]);

impl RoleTotals {
    pub(crate) fn of(&self, role: Role) -> &Totals {
        &self.0[usize::from(role == Role::Backup)]
    }

    #[inline]
    pub(crate) fn of_mut(&mut self, role: Role) -> &mut Totals {
        &mut self.0[usize::from(role == Role::Backup)]
    }

    pub(crate) fn item_bytes(&self) -> u64 {
        self.0.iter().map(|it| it.counts.item_bytes).sum()
    }

    /// Returns the number of entries that may not be evicted.
    pub(crate) fn protected_count(&self, eviction: Eviction) -> u64 {
        self.0.iter().map(|it| it.entries - it.counts.evictable(eviction, it.entries)).sum()
    }

    pub(crate) fn check(&self, tables: &[Table], roles: &[Role]) {
        let mut expected = Self::default();
        tables.iter().zip(roles).for_each(|(table, role)| expected.of_mut(*role).add(table));
        assert_eq!(*self, expected, "the totals match the tables");
    }
}
