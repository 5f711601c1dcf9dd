//! Requests and answers between two nodes' workers: read or refused, and the same when written again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_node::fuzzing::forwarded;

fuzz_target!(|data: &[u8]| {
    let _taken = forwarded(data);
});
