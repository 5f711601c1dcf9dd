//! Fuzzes the invalidation messages that a node sends to clients. Input is either rejected or
//! round-trips.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_membership::fuzzing::changes;

fuzz_target!(|data: &[u8]| {
    let _is_accepted = changes(data);
});
