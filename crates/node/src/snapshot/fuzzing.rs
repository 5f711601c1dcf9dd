//! The property that the `snapshot` fuzz target asserts. The tests run it on fixed inputs.

use ringhold_shard::{Key, ShardState};
use ringhold_store::budget::{EngineConfig, Geometry};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Instant, Now};

use super::export::Export;
use super::file::{Block, Encoding, FileReader, FileWriter};
use super::import::Import;
use super::page::{Page, Part};
use crate::state::NodeState;

const NAMESPACE: NamespaceId = NamespaceId::DEFAULT;
const NOW: Now = Now { instant: Instant(1), unix_micros: 1_800_000_000_000_000 };

/// Reads `bytes` as a file, and then as the kind and the payload of a block with a valid checksum.
/// Returns the number of entries that a page in that block restores.
///
/// # Panics
///
/// Panics if the accepted records leave the store invalid, or are saved again in a form that is
/// refused or that restores another number of entries.
#[must_use]
pub fn restore(bytes: &[u8]) -> usize {
    if let Ok(mut reader) = FileReader::new(bytes) {
        while matches!(reader.next_block(), Ok(Some(_))) {}
    }
    let Some((&kind, payload)) = bytes.split_first() else { return 0 };
    let mut file = Vec::new();
    let written = FileWriter::new(&mut file, Encoding::Plain)
        .and_then(|mut writer| writer.block(kind, payload));
    written.expect("a vector accepts all bytes");
    let mut reader = FileReader::new(&file[..]).expect("the header is valid");
    let Ok(Some(Block::Page(page))) = reader.next_block() else { return 0 };
    let first = save_again(&[page.bytes.to_vec()]);
    let count = entry_count(&first);
    assert_eq!(entry_count(&save_again(&first)), count, "a saved entry can be restored");
    count
}

fn parse(bytes: &[u8]) -> Page<'_> {
    Page::parse(bytes).expect("the page has a valid header")
}

fn entry_count(saved: &[Vec<u8>]) -> usize {
    let records = saved.iter().flat_map(|bytes| parse(bytes).records());
    records.filter(|it| it.as_ref().expect("a saved record is valid").part == Part::First).count()
}

/// Writes the valid records of `pages` to an empty node, and returns the pages that it saves.
fn save_again(pages: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let config = EngineConfig { limit: 64 << 20, cores: 1, value_len_max: None };
    let geometry = Geometry::new(&config).expect("the engine accepts the limit");
    let node = &NodeState::new("fuzz", geometry, HashSeed::new(1), 1, NOW);
    let mut shard = ShardState::new(0, &geometry, node.hash_seed, &node.budget);
    // One slot takes all keys, as in the `single` layout, so that one shard is enough.
    let slot = shard.slots().next().expect("a shard has slots");
    for page in pages.iter().map(|bytes| parse(bytes)) {
        let mut import = Import::new(&page.header, NOW.unix(), node, NOW);
        for record in page.records().map_while(Result::ok) {
            let at = KeyHash { slot, hash: node.hash_seed.hash(record.key) };
            let key = Key { namespace: NAMESPACE, bytes: record.key, at };
            if import.apply(&mut shard, key, &record).is_err() {
                break;
            }
        }
    }
    shard.check_invariants();
    let export = Export { shard: &shard, node, namespace: NAMESPACE, slot, now: NOW };
    let (mut saved, mut capture, mut has_more) = (Vec::new(), export.begin(), true);
    while has_more {
        let mut page = Vec::new();
        has_more = export.read_page(&mut capture, &mut page);
        saved.extend((!page.is_empty()).then_some(page));
    }
    saved
}
