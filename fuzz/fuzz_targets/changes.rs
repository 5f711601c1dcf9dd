//! What a node tells its clients of changes: read or refused, and the same when written again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_node::fuzzing::changes;

fuzz_target!(|data: &[u8]| {
    let _taken = changes(data);
});
