//! The most data that the cluster has held, which decides a merge with another cluster
//! (docs/design/membership.md).
//!
//! It is in the map so that all nodes of both clusters compare the same values. It never decreases,
//! so that two clusters do not yield to each other.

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

    pub(super) fn raise_peak(&mut self, peak: Magnitude) {
        if let Some(state) = self.version_5_mut() {
            state.peak = state.peak.max(peak);
        }
    }
}
