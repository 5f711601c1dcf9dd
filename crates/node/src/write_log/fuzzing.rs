//! The property that the `write_log` fuzz target asserts. The tests run it on fixed inputs.

use ringhold_store::budget::{EngineConfig, Geometry};
use ringhold_store::hash::HashSeed;
use ringhold_types::id::Member;
use ringhold_types::time::{Instant, Now};

use super::convert::Conversion;
use super::file::{Encoder, Mark, Origin};
use super::outline::Outline;

const NOW: Now = Now { instant: Instant(1), unix_micros: 1_800_000_000_000_000 };

/// Replays `bytes` as a file, and then as the records of a valid one. Returns the number of entries
/// that those leave.
///
/// # Panics
///
/// Panics if the accepted records leave the store invalid.
#[must_use]
pub fn replay(bytes: &[u8]) -> u64 {
    load(bytes);
    let mut encoder = Encoder::default();
    let member = Member::default();
    encoder.begin(&Origin { cluster: 1, member, number: 1, previous_len: 0 });
    encoder.records(bytes.to_vec());
    // The clocks differ, so that the deadlines are converted.
    encoder.mark(&Mark { clock_us: NOW.unix_micros / 2, wall_ms: NOW.unix().0, ..Mark::default() });
    load(&encoder.parts.concat())
}

/// Returns the records of a valid file.
#[cfg(test)]
pub(crate) fn records_of(file: &[u8]) -> Vec<u8> {
    let mut reader = super::file::BlockReader::new(file).unwrap();
    let mut all = Vec::new();
    while let Some(block) = reader.next_block().unwrap() {
        if let super::file::Block::Records(records) = block {
            all.extend_from_slice(records);
        }
    }
    all
}

fn load(file: &[u8]) -> u64 {
    let outline = Outline::read([file], 0);
    if outline.lens.is_empty() {
        return 0;
    }
    let config = EngineConfig { limit: 64 << 20, cores: 1, value_len_max: None };
    let geometry = Geometry::new(&config).expect("the engine accepts the limit");
    let conversion = Conversion::new(&outline, geometry, HashSeed::new(1), NOW);
    drop(conversion.load(vec![file], &mut |_| ()));
    let shards = &conversion.shards;
    shards.read_each().for_each(|shard| shard.check_invariants());
    shards.read_each().map(|shard| shard.store().stats().entries).sum()
}
