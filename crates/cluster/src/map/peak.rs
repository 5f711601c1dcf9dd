//! The most data that the cluster has held since a node last started. It decides a merge with
//! another cluster (docs/design/membership.md).
//!
//! It is in the map so that all nodes of both clusters compare the same values. It does not follow
//! deletions, which would keep the metadata log busy.

use super::Map;
use crate::codec::encoded_struct;

/// A number of bytes, rounded up to a power of four. The default stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Magnitude {
    exponent: u32,
}
encoded_struct!(Magnitude { exponent });

impl Map {
    /// Returns the peak size of the entries, or `None` before feature version 5.
    #[must_use]
    pub fn peak(&self) -> Option<Magnitude> {
        self.version_5.as_ref().map(|state| state.peak)
    }

    /// Returns the new peak if a member holds `len` bytes of entries, unless the map has it.
    #[must_use]
    pub fn higher_peak(&self, len: u64) -> Option<Magnitude> {
        let holders = self.members().filter(|it| self.is_data_member(*it)).count() as u64;
        let total = len.saturating_mul(holders) / holders.clamp(1, self.settings.replicas.into());
        let exponent = (u64::BITS - total.leading_zeros()).div_ceil(2);
        Some(Magnitude { exponent }).filter(|new| self.peak().is_some_and(|old| old < *new))
    }

    /// Makes the members report their size again, because it may have changed while one was down.
    /// A cluster that has had entries still differs from an unused one.
    pub(super) fn forget_peak(&mut self) {
        if let Some(state) = self.version_5_mut() {
            state.peak.exponent = state.peak.exponent.min(1);
        }
    }

    pub(super) fn raise_peak(&mut self, peak: Magnitude) {
        if let Some(state) = self.version_5_mut() {
            state.peak = state.peak.max(peak);
        }
    }
}
