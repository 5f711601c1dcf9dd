//! The first frame of a connection between nodes: whoever sends whatever, it is read or refused.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_node::fuzzing::greeting;

fuzz_target!(|data: &[u8]| {
    let _taken = greeting(data);
});
