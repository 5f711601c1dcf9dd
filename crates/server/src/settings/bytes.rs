//! Parses and formats exact byte counts, such as `512MiB`, `1GiB`, `1g` or `1048576`.

use std::fmt;
use std::str::FromStr;

use ringhold_types::quantity::Size;

/// A number of bytes that parses from text such as `512MiB`. Its `Display` output is exact and
/// parses back to the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteCount(pub u64);

impl FromStr for ByteCount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = text.parse().and_then(Size::bytes);
        bytes.map(Self).map_err(|error| format!("invalid size `{text}`: {error}"))
    }
}

impl fmt::Display for ByteCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, shift) in [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)] {
            if self.0 >= 1 << shift && self.0.trailing_zeros() >= shift {
                return write!(f, "{}{unit}", self.0 >> shift);
            }
        }
        write!(f, "{}", self.0)
    }
}
