//! A node's placement weight.

use core::fmt;

/// A node's share of the slots relative to other nodes, from 0.01 to 100.
///
/// It is stored as an integer number of hundredths, so that every node computes identical shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Weight(u16);

impl Weight {
    /// The minimum weight, 0.01.
    pub const MIN: Self = Self(1);
    /// The default weight, 1.
    pub const ONE: Self = Self(100);
    /// The maximum weight, 100.
    pub const MAX: Self = Self(10_000);

    /// Creates a weight from hundredths. Returns `None` outside the range 1 to 10,000.
    #[must_use]
    pub const fn from_hundredths(hundredths: u16) -> Option<Self> {
        if hundredths >= Self::MIN.0 && hundredths <= Self::MAX.0 {
            Some(Self(hundredths))
        } else {
            None
        }
    }

    /// Rounds `weight` to the nearest hundredth. Returns `None` outside the range 0.01 to 100.
    #[must_use]
    pub fn from_f64(weight: f64) -> Option<Self> {
        if !(0.01..=100.0).contains(&weight) {
            return None;
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the value is between 1.5 and 10000.5, and truncation rounds it to hundredths"
        )]
        let hundredths = (weight * 100.0 + 0.5) as u16;
        Self::from_hundredths(hundredths)
    }

    /// Returns the weight in hundredths, from 1 to 10,000.
    #[must_use]
    pub const fn hundredths(self) -> u16 {
        self.0
    }
}

impl Default for Weight {
    fn default() -> Self {
        Self::ONE
    }
}

impl fmt::Display for Weight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:02}", self.0 / 100, self.0 % 100)
    }
}
