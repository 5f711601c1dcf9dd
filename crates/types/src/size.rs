//! Byte counts formatted for people.

use core::fmt;

/// A byte count that displays with a binary unit and at most one decimal: `512 B`, `64 MiB`,
/// `3.9 GiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl From<usize> for ByteSize {
    fn from(len: usize) -> Self {
        Self(len as u64)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(&str, u32); 6] =
            [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40), ("PiB", 50), ("EiB", 60)];

        if self.0 < 1024 {
            return write!(f, "{} B", self.0);
        }
        // The unit is chosen after rounding, so that 1023.99 KiB displays as 1.0 MiB.
        let tenths_of = |shift: u32| (u128::from(self.0) * 10 + (1 << (shift - 1))) >> shift;
        let fits = |(_, shift): &(&str, u32)| tenths_of(*shift) < 10 * 1024;
        let (unit, shift) = UNITS.into_iter().find(fits).unwrap_or(UNITS[UNITS.len() - 1]);
        let tenths = tenths_of(shift);
        if self.0.trailing_zeros() >= shift {
            write!(f, "{} {unit}", tenths / 10)
        } else {
            write!(f, "{}.{} {unit}", tenths / 10, tenths % 10)
        }
    }
}

#[cfg(test)]
mod tests {
    extern crate alloc;

    use alloc::string::ToString as _;

    use super::ByteSize;

    #[test]
    fn sizes_display_with_a_binary_unit() {
        for (len, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KiB"),
            (1025, "1.0 KiB"),
            ((1 << 20) - 1, "1.0 MiB"),
            (64 << 20, "64 MiB"),
            (4_212_256_085, "3.9 GiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(ByteSize(len).to_string(), text);
        }
    }
}
