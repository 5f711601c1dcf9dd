//! Fuzzes the reader of the write log. Input is either rejected, or leaves a valid store.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_node::write_log::fuzzing::replay;

fuzz_target!(|data: &[u8]| {
    let _entry_count = replay(data);
});
