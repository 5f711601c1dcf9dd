//! Fuzzes the codec for requests and replies forwarded between nodes. Input is either rejected or
//! round-trips.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_membership::fuzzing::forwarded;

fuzz_target!(|data: &[u8]| {
    let _is_accepted = forwarded(data);
});
