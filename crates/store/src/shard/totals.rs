//! The sums of a namespace's tables by the role of their slots, so that a count visits no slot.

use crate::entry::Role;
use crate::table::Table;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) entries: u64,
    /// Number of entries with a deadline.
    pub(crate) expiring: u64,
    item_bytes: u64,
}

impl Totals {
    /// Records that an entry's item has changed its length, which is 0 if there is none.
    #[inline]
    pub(crate) fn record_len(&mut self, before: usize, after: usize) {
        self.entries = self.entries + u64::from(after > 0) - u64::from(before > 0);
        self.item_bytes = self.item_bytes + after as u64 - before as u64;
    }

    pub(crate) fn add(&mut self, table: &Table) {
        self.entries += table.len() as u64;
        self.expiring += table.expiring_count();
        self.item_bytes += table.item_bytes();
    }

    pub(crate) fn remove(&mut self, table: &Table) {
        self.entries -= table.len() as u64;
        self.expiring -= table.expiring_count();
        self.item_bytes -= table.item_bytes();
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
        self.0.iter().map(|it| it.item_bytes).sum()
    }

    pub(crate) fn check(&self, tables: &[Table], roles: &[Role]) {
        let mut expected = Self::default();
        tables.iter().zip(roles).for_each(|(table, role)| expected.of_mut(*role).add(table));
        assert_eq!(*self, expected, "the totals match the tables");
    }
}
