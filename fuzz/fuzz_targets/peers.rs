//! Frames of another member: each is read, or ends its connection.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_node::fuzzing::frames;

fuzz_target!(|data: &[u8]| {
    let _taken = frames(data);
});
