//! Saving, loading and exporting the entries of a standalone node.

use std::sync::Arc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{Announcement, NodeName};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use ringhold_shard::access::Access;
use ringhold_shard::{Key, ShardState};
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};

use super::World;
use crate::snapshot::export::{Cursor, Export};
use crate::snapshot::file::{FileReader, FileWriter, PAGE, ReadError, SavedNamespace};
use crate::snapshot::fuzzing;
use crate::snapshot::import::Import;
use crate::snapshot::load::{Load, LoadError, LoadRequest};
use crate::snapshot::page::{Page, Part};
use crate::snapshot::restart::{RestartStep, WarmRestart};
use crate::snapshot::save::FinalState;

const NAMESPACE: NamespaceId = NamespaceId::DEFAULT;
/// Reads all that `World::with_every_type` writes. The tag keeps the keys in one slot.
const READS: &str = "GET {t}s; PEXPIRETIME {t}s; BITCOUNT {t}bits; BITPOS {t}bits 1; HGETALL {t}h; \
    HPEXPIRETIME {t}h FIELDS 1 f; SMEMBERS {t}set; ZRANGE {t}z 0 -1 WITHSCORES; LRANGE {t}l 0 -1; \
    XINFO STREAM {t}x FULL COUNT 0; DBSIZE";

impl World {
    fn replies(&mut self, commands: &str) -> String {
        let reply = |command| {
            self.run_batch(format!("{command}\r\n").as_bytes());
            let reply = String::from_utf8_lossy(&self.batch.output().bytes).into_owned();
            assert!(!reply.is_empty() && !reply.starts_with('-'), "{command}: {reply}");
            reply
        };
        commands.split("; ").map(reply).collect()
    }

    /// Creates a value of each type, with `count` elements of `len` bytes.
    fn with_every_type(count: usize, len: usize) -> Self {
        let mut world = Self::resp();
        for idx in 0..count {
            let writes =
                "HSET {t}h @ v; SADD {t}set @; ZADD {t}z 1.5 @; RPUSH {t}l @; XADD {t}x * f @";
            world.replies(&writes.replace('@', &format!("{idx:0len$}")));
        }
        world.replies(&format!("SETBIT {{t}}bits {} 1", 8 * count * len));
        world.replies("SET {t}s v EX 100; HSETEX {t}h EX 50 FIELDS 1 f v; XGROUP CREATE {t}x g 0");
        world.replies("XREADGROUP GROUP g c COUNT 2 STREAMS {t}x >");
        world
    }

    fn save(&self) -> Vec<u8> {
        let (namespaces, mut file) =
            ([SavedNamespace { id: NAMESPACE, json: "{}".into() }], Vec::new());
        let state = FinalState::capture(&self.shards, &self.node, &view_of(&first_map()));
        state.write(&mut file, &namespaces, self.now, drop).unwrap();
        file
    }

    fn load(&self, file: &[u8], request: &LoadRequest, map: &Map) -> Result<SlotSet, LoadError> {
        let mut load = Load::begin(file, request, map, &self.shards)?;
        loop {
            if let Some(slots) = load.step(&self.shards, &self.node, self.now)? {
                return Ok(slots);
            }
        }
    }

    /// Registers a new process in `map`, and runs its warm restart with `file` on its disk.
    fn restart_from(&self, file: &[u8], map: &mut Map) {
        let after = view_of(map).me.incarnation;
        let announced = Box::new(Announcement::of((after.0 + 1).into(), 1, "a:1"));
        commit(map, Command::Register { name: NodeName::new("a").unwrap(), after, announced });
        let mut restart = WarmRestart::new(true);
        loop {
            match restart.poll(&view_of(map)) {
                RestartStep::Propose(command) => commit(map, command),
                RestartStep::Load(request) => {
                    restart.loaded(&self.load(file, &request, map).unwrap_or_default());
                }
                RestartStep::Wait => panic!("there is no other node to wait for"),
                RestartStep::Done => break,
            }
        }
        self.shards.write_each().for_each(|mut shard| shard.settle_loads(&view_of(map)));
        Access::each(&self.shards).read_each(ShardState::check_invariants);
    }

    /// Exports the slot of the tag, and runs `between` after each page.
    fn export(&mut self, between: &str) -> Vec<Vec<u8>> {
        let (slot, mut next, mut pages) = (Slot::of_key(b"t"), Some(Cursor::default()), Vec::new());
        while let Some(cursor) = next {
            let mut page = Vec::new();
            next = Access::each(&self.shards).read(slot, |shard| {
                Export { shard, node: &self.node, namespace: NAMESPACE, slot, now: self.now }
                    .read_page(cursor, &mut page)
            });
            pages.extend((!page.is_empty()).then_some(page));
            self.replies(between);
        }
        pages
    }

    /// Writes the valid records of `pages`, and returns the number of orphaned parts.
    fn import(&self, pages: &[Vec<u8>]) -> u64 {
        let import = |page: Page<'_>| {
            let mut import = Import::new(&page.header, self.now.unix(), &self.node, self.now);
            for record in page.records().map_while(Result::ok) {
                let key = Key {
                    namespace: NAMESPACE,
                    bytes: record.key,
                    at: self.node.locate(NAMESPACE, record.key),
                };
                import
                    .apply(&mut self.shards.write(self.shards.shard_of(key.at.slot)), key, &record)
                    .unwrap();
            }
            import.tally.orphaned
        };
        pages.iter().filter_map(|bytes| Page::parse(bytes).ok()).map(import).sum()
    }
}

fn first_map() -> Map {
    let params = BootstrapParams {
        cluster: ClusterId(1),
        hash_seed: 7,
        settings: Settings::DEFAULT,
        slots: SLOTS,
    };
    Map::bootstrap(params, NodeName::new("a").unwrap(), Announcement::of(1, 1, "a:1"))
}

fn view_of(map: &Map) -> View {
    View { map: Arc::new(map.clone()), me: map.members().next().unwrap(), leases: Arc::default() }
}

fn commit(map: &mut Map, command: Command) {
    map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
}

#[test]
fn restart_keeps_every_type_whole_or_in_parts() {
    for (count, len) in [(3, 5), (300, 1000)] {
        let (mut old, mut new) = (World::with_every_type(count, len), World::resp());
        let expected = old.replies(READS);
        new.restart_from(&old.save(), &mut first_map());
        assert!(new.replies(READS) == expected, "{count} elements");
    }
}

#[test]
fn downtime_counts_toward_ttls_and_a_clock_set_back_does_not_extend_them() {
    let file = World::with_every_type(1, 1).save();
    for (elapsed_s, expected) in
        [(20, [80, 30]), (60, [40, -2]), (100, [-2, -2]), (-3600, [100, 50])]
    {
        let mut world = World::resp();
        world.now.unix_micros = world.now.unix_micros.saturating_add_signed(elapsed_s * 1_000_000);
        world.restart_from(&file, &mut first_map());
        let [key, field] = expected;
        assert_eq!(
            world.replies("TTL {t}s; HTTL {t}h FIELDS 1 f"),
            format!(":{key}\r\n*1\r\n:{field}\r\n")
        );
    }
}

#[test]
fn snapshot_is_not_loaded_twice_in_part_or_after_a_takeover() {
    let (file, mut used) = (World::with_every_type(1, 1).save(), first_map());
    World::resp().restart_from(&file, &mut used);
    let taken_over = first_map().for_replacement_log(FIRST_MEMBER.node);
    for (file, mut map) in
        [(&file[..], used), (&file[..file.len() - 1], first_map()), (&file, taken_over)]
    {
        let mut world = World::resp();
        world.restart_from(file, &mut map);
        assert_eq!(world.replies("DBSIZE"), ":0\r\n");
        assert!(map.configs().all(|(config, _)| config.isr.is_empty()), "the slots are forfeited");
    }
}

#[test]
fn every_truncation_and_every_changed_byte_is_detected() {
    let verify = |bytes: &[u8]| -> Result<(), ReadError> {
        let mut reader = FileReader::new(bytes)?;
        while reader.next_block()?.is_some() {}
        Ok(())
    };
    let mut file = Vec::new();
    let mut writer = FileWriter::new(&mut file).unwrap();
    writer.page(&World::with_every_type(2, 3).export("PING")[0]).unwrap();
    writer.finish().unwrap();
    verify(&file).unwrap();
    for at in 0..file.len() {
        assert!(matches!(verify(&file[..at]), Err(ReadError::Truncated(_))), "{at}");
        let mut changed = file.clone();
        changed[at] ^= 1 << (at % 8);
        assert!(verify(&changed).is_err(), "{at}");
    }
    assert!(matches!(verify(&file.repeat(2)), Err(ReadError::Corrupt(_))));
}

#[test]
fn pages_can_be_repeated_from_any_earlier_point() {
    let (mut old, mut new) = (World::with_every_type(300, 1000), World::resp());
    let pages = old.export("PING");
    for overlapping in pages.windows(3) {
        assert_eq!(new.import(overlapping), 0);
    }
    assert!(new.replies(READS) == old.replies(READS));
}

#[test]
fn changing_set_is_scanned_and_a_changing_list_is_left_out() {
    let (mut old, mut new) = (World::with_every_type(300, 1000), World::resp());
    let pages = old.export("SADD {t}set x; SREM {t}set x; LMOVE {t}l {t}l LEFT RIGHT");
    let records =
        pages.iter().flat_map(|it| Page::parse(it).unwrap().records()).map(Result::unwrap);
    let unstable: Vec<_> =
        records.filter(|it| it.part == Part::Unstable).map(|it| it.key).collect();
    assert_eq!(unstable, [b"{t}l"]);
    assert_eq!(new.import(&pages), 0);
    assert_eq!(new.replies("SCARD {t}set; EXISTS {t}l"), ":300\r\n:0\r\n");
}

#[test]
fn random_changes_to_a_page_keep_the_store_valid() {
    let page = World::with_every_type(2, 3).export("PING").remove(0);
    let (mut world, mut prng) = (World::resp(), Prng::new(1));
    for _ in 0..3000 {
        let mut changed = page.clone();
        for _ in 0..=prng.below(3) {
            changed[usize::try_from(prng.below(page.len() as u64)).unwrap()] =
                prng.next_u64().to_le_bytes()[0];
        }
        world.import(&[changed]);
        let commands = format!(
            "{READS}; XADD {{t}}x * f v; XAUTOCLAIM {{t}}x g d 0 0; XTRIM {{t}}x MAXLEN 1; "
        );
        world.run_batch(commands.replace("; ", "\r\n").as_bytes());
    }
    Access::each(&world.shards).read_each(ShardState::check_invariants);
}

#[test]
fn accepted_records_can_be_saved_and_restored_again() {
    let mut prng = Prng::new(2);
    for (count, len) in [(2, 3), (40, 100)] {
        let page = World::with_every_type(count, len).export("PING").remove(0);
        let block = [&[PAGE], &page[..]].concat();
        assert_eq!(fuzzing::restore(&block), 7);
        for _ in 0..100 {
            let mut changed = block.clone();
            changed[usize::try_from(prng.below(block.len() as u64)).unwrap()] ^= 1 << prng.below(8);
            assert!(fuzzing::restore(&changed) <= 7);
        }
    }
}
