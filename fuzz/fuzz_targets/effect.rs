//! Fuzzes the codec for replicated slot operations. Input is either rejected or round-trips.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_membership::fuzzing::effects;

fuzz_target!(|data: &[u8]| {
    let _is_accepted = effects(data);
});
