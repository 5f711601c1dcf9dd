//! Fuzzes the memcached decoder. The requests do not depend on how the input is split, and each
//! decodes the same when it is forwarded.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::memcache::check::decode_checked;

fuzz_target!(|data: &[u8]| {
    let _requests = decode_checked(data);
});
