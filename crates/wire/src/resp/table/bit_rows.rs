//! The rows of the bitmap and `HyperLogLog` commands, in the format of `rows`.

use super::KeySpec;
use super::shorthand::spec;

pub(super) const STORE_SECOND: &[KeySpec] =
    &[spec(2, 0, 1, &["OW", "update"]), spec(3, -1, 1, &["RO", "access"])];
pub(super) const MERGE: &[KeySpec] =
    &[spec(1, 0, 1, &["RW", "access", "insert"]), spec(2, -1, 1, &["RO", "access"])];

/// Passes the given rows and those of this module to the macro `$consumer`.
#[doc(hidden)]
#[macro_export]
macro_rules! with_bit_rows { ($consumer:ident $($rows:tt)*) => { $crate::with_geo_rows! { $consumer
    $($rows)*
    SetBit => bitfields::setbit {
        name: "setbit", arity: 4, group: Group::Bitmap, since: "2.2.0", flags: WM, keys: CHANGE,
        syntax: "key offset value",
        summary: "Writes one bit of a string and replies with its old value.",
    }
    GetBit => bitfields::getbit {
        name: "getbit", arity: 3, group: Group::Bitmap, since: "2.2.0", flags: RF, keys: READ,
        syntax: "key offset", summary: "Reads one bit of a string.",
    }
    BitCount => bitmaps::bitcount {
        name: "bitcount", arity: -2, group: Group::Bitmap, since: "2.6.0", flags: R, keys: READ,
        syntax: "key [start [end [BYTE|BIT]]]", complexity: O_VALUE,
        summary: "Counts the ones in a range of a string.",
    }
    BitPos => bitmaps::bitpos {
        name: "bitpos", arity: -3, group: Group::Bitmap, since: "2.8.7", flags: R, keys: READ,
        syntax: "key bit [start [end [BYTE|BIT]]]", complexity: O_VALUE,
        summary: "Finds the first one or zero in a range of a string.",
    }
    BitOp => gather::run {
        name: "bitop", arity: -4, group: Group::Bitmap, since: "2.6.0", flags: WM,
        keys: STORE_SECOND, routing: GATHER, syntax: "<AND|OR|XOR|NOT> destination key [key ...]",
        complexity: O_VALUE, summary: "Stores a bitwise combination of strings.",
    }
    BitField => bitfields::bitfield {
        name: "bitfield", arity: -2, group: Group::Bitmap, since: "3.2.0", flags: WM, keys: CHANGE,
        syntax: "key [GET encoding offset|SET encoding offset value|INCRBY encoding offset increment|OVERFLOW <WRAP|SAT|FAIL>] [...]",
        complexity: "O(1) per operation",
        summary: "Reads and changes integers at bit offsets of a string.",
    }
    BitFieldRo => bitfields::bitfield {
        name: "bitfield_ro", arity: -2, group: Group::Bitmap, since: "6.0.0", flags: RF, keys: READ,
        syntax: "key [GET encoding offset] [...]", complexity: "O(1) per operation",
        summary: "Same as BITFIELD with only GET.",
    }
    PfAdd => hyperloglog::pfadd {
        name: "pfadd", arity: -2, group: Group::HyperLogLog, since: "2.8.9", flags: WMF,
        keys: EXTEND, syntax: "key [element [element ...]]", complexity: "O(1) per element",
        summary: "Records elements in a sketch.",
    }
    PfCount => gather::run {
        name: "pfcount", arity: -2, group: Group::HyperLogLog, since: "2.8.9", flags: R,
        keys: READ_ALL, routing: GATHER, syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Estimates the number of distinct elements in the union of sketches.",
    }
    PfMerge => gather::run {
        name: "pfmerge", arity: -2, group: Group::HyperLogLog, since: "2.8.9", flags: WM,
        keys: MERGE, routing: GATHER, syntax: "destination [source [source ...]]",
        complexity: O_KEYS, summary: "Adds the elements of other sketches to a sketch.",
    }
} } }
