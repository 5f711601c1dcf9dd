//! Fuzzes the first frame of a peer connection. Any input is either decoded or rejected, without a
//! panic.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_membership::fuzzing::greeting;

fuzz_target!(|data: &[u8]| {
    let _is_accepted = greeting(data);
});
