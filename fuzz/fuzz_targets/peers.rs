//! Fuzzes frames received from a peer. Each frame is either decoded or closes the connection.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_membership::fuzzing::frames;

fuzz_target!(|data: &[u8]| {
    let _taken = frames(data);
});
