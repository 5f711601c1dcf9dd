//! Fuzzes the item codec. Every item must round-trip, and in-place updates must change only their
//! own field.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_store::item::check::check;

fuzz_target!(|data: &[u8]| {
    let _shape = check(data);
});
