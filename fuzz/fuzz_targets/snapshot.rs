//! Fuzzes snapshots and backups. Input is either rejected, or leaves a valid store that can be
//! saved and restored again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_node::snapshot::fuzzing::restore;

fuzz_target!(|data: &[u8]| {
    let _entry_count = restore(data);
});
