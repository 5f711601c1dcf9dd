//! Fuzzes the files of the metadata log. A file is either rejected or good enough to start a node
//! from.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_cluster::meta::fuzzing::exercise_file;

fuzz_target!(|data: &[u8]| {
    let _is_read = exercise_file(data);
});
