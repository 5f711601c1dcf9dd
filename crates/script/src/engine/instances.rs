//! The loaded instances of an engine's libraries.
//!
//! A library's variables outlast a call, and may hold what that call has read. Each [`Tenant`]
//! therefore has its own instance, with its own run of the top-level code.

use std::collections::BTreeMap;

use ringhold_types::id::NamespaceId;

use crate::Tenant;

/// Maximum number of instances. Beyond it, all are dropped and load again when they are called.
const COUNT_MAX: usize = 1024;

/// The number of each instance, by library index, namespace and permissions.
#[derive(Default)]
pub(super) struct Instances {
    numbers: BTreeMap<(usize, NamespaceId), BTreeMap<Box<str>, usize>>,
    number_next: usize,
}

impl Instances {
    pub(super) fn find(&self, idx: usize, tenant: Tenant<'_>) -> Option<usize> {
        self.numbers.get(&(idx, tenant.namespace))?.get(tenant.permissions).copied()
    }

    /// Returns a number that no instance has.
    pub(super) fn reserve(&mut self) -> usize {
        if self.number_next == COUNT_MAX {
            self.clear();
        }
        self.number_next += 1;
        self.number_next - 1
    }

    pub(super) fn insert(&mut self, idx: usize, tenant: Tenant<'_>, number: usize) {
        let of_namespace = self.numbers.entry((idx, tenant.namespace)).or_default();
        of_namespace.insert(tenant.permissions.into(), number);
    }

    pub(super) fn remove(&mut self, idx: usize, tenant: Tenant<'_>) {
        if let Some(of_namespace) = self.numbers.get_mut(&(idx, tenant.namespace)) {
            of_namespace.remove(tenant.permissions);
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
