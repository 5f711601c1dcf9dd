//! Fuzzes the decoder of append-only files and the replication stream. The commands do not depend
//! on how a log is split, and survive a round trip through the encoder.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::rdb::check::decode_log_checked;

fuzz_target!(|data: &[u8]| {
    let _command_count = decode_log_checked(data);
});
