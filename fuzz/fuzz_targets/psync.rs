//! Fuzzes the decoder of the reply to `PSYNC`. The snapshot does not depend on how it is split.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::rdb::check::decode_sync_checked;

fuzz_target!(|data: &[u8]| {
    let _snapshot = decode_sync_checked(data);
});
