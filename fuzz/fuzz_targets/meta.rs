//! Fuzzes the metadata log with arbitrary peer messages. The node must keep running, maintain its
//! invariants and write readable files.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_cluster::meta::fuzzing::exercise;

fuzz_target!(|data: &[u8]| {
    let _stepped = exercise(data);
});
