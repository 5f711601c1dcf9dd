//! Fuzzes the parser of the manifest of an append-only file. No name leads out of its directory.
#![no_main]

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use libfuzzer_sys::fuzz_target;
use ringhold_wire::rdb::aof::manifest_files;

fuzz_target!(|data: &[u8]| {
    for name in manifest_files(&String::from_utf8_lossy(data)).into_iter().flatten() {
        let path = Path::new(OsStr::from_bytes(&name));
        assert!(path.is_relative() && path.components().count() == 1);
    }
});
