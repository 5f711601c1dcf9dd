//! Saving, loading and exporting the entries of a standalone node.

mod cuts;
mod write_log;

use std::sync::Arc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use ringhold_shard::access::Access;
use ringhold_shard::intents::{AttemptId, FixedTime, Intent, Transition};
use ringhold_shard::records::Origin;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::Lookup;
use ringhold_store::shard::capture::Account;
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::prng::Prng;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Now;

use super::World;
use crate::layout::{NamespaceRules, Rules};
use crate::snapshot::export::Export;
use crate::snapshot::file::{
    Block, Encoding, FileReader, FileWriter, PAGE, ReadError, SavedNamespace,
};
use crate::snapshot::fuzzing;
use crate::snapshot::import::Import;
use crate::snapshot::load::{Load, LoadError, LoadRequest};
use crate::snapshot::page::Page;
use crate::snapshot::restart::{RestartStep, WarmRestart};
use crate::snapshot::save::FinalState;

const NAMESPACE: NamespaceId = NamespaceId::DEFAULT;
/// Reads all that `World::with_every_type` writes. The tag keeps the keys in one slot.
const READS: &str = "GET {t}s; PEXPIRETIME {t}s; BITCOUNT {t}bits; BITPOS {t}bits 1; HGETALL {t}h; \
    HPEXPIRETIME {t}h FIELDS 1 f; SMEMBERS {t}set; ZRANGE {t}z 0 -1 WITHSCORES; LRANGE {t}l 0 -1; \
    XINFO STREAM {t}x FULL COUNT 0; DBSIZE";

impl World {
    pub(crate) fn replies(&mut self, commands: &str) -> String {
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
        state.write(&mut file, None, &namespaces, self.now, drop).unwrap();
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
        let announced = Box::new(Registration::of((after.0 + 1).into(), 1, "a:1"));
        commit(map, Command::Register { name: NodeName::new("a").unwrap(), after, announced });
        let mut restart = WarmRestart::new(true);
        loop {
            match restart.poll(&view_of(map), &self.node) {
                RestartStep::Propose(command) => commit(map, command),
                RestartStep::Load(request) => {
                    let slots = self.load(file, &request, map).unwrap_or_default();
                    restart.loaded(&slots, &self.node);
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
        self.export_with(|world| drop(world.replies(between)))
    }

    fn export_with(&mut self, mut between: impl FnMut(&mut Self)) -> Vec<Vec<u8>> {
        let slot = self.node.locate(NAMESPACE, b"t").slot;
        let account = Account::new(&self.node.budget);
        let mut pages = Vec::new();
        loop {
            let mut shard = self.shards.write(self.shards.shard_of(slot));
            let kept = shard.store_mut().take_capture(1);
            let export = Export {
                shard: &shard,
                node: &self.node,
                namespace: NAMESPACE,
                slot,
                now: self.now,
            };
            let mut capture = kept.unwrap_or_else(|| export.begin());
            let mut page = Vec::new();
            let has_more = export.read_page(&mut capture, &mut page);
            pages.extend(Some(page).filter(|it| !it.is_empty()));
            if !has_more {
                return pages;
            }
            shard.store_mut().keep_capture(1, capture, &account, self.now.unix());
            drop(shard);
            between(self);
        }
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

pub(super) fn first_map() -> Map {
    let params = BootstrapParams {
        cluster: ClusterId(1),
        hash_seed: 7,
        settings: Settings::DEFAULT,
        slots: SLOTS,
    };
    Map::bootstrap(params, NodeName::new("a").unwrap(), Registration::of(1, 1, "a:1"))
}

pub(super) fn view_of(map: &Map) -> View {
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
fn pop_from_before_a_restart_is_in_doubt() {
    let (old, new) = (World::with_every_type(1, 1), World::resp());
    new.restart_from(&old.save(), &mut first_map());
    let slot = new.node.locate(NAMESPACE, b"t").slot;
    assert!(new.shards.read(new.shards.shard_of(slot)).lacks_receipts(slot));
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
fn pending_write_finds_its_key_although_that_expired_before_the_save_or_the_load() {
    for (saved_after_s, loaded_after_s) in [(200, 200), (0, 200), (0, -3600)] {
        let (mut old, mut new) = (World::with_every_type(1, 1), World::resp());
        let (at, start) = (old.node.locate(NAMESPACE, b"{t}s"), old.now);
        let id = AttemptId {
            anchor: at.slot,
            coordinator: Origin::default(),
            number: 1,
            pop_epoch: None,
        };
        let time = FixedTime { clock_us: start.unix_micros, wall_ms: 0 };
        let prepare = Transition::Prepare { id, intent: Intent { time, ..Intent::default() } };
        old.shards.write(old.shards.shard_of(at.slot)).transition(at.slot, prepare, start);
        old.now.unix_micros = start.unix_micros.saturating_add_signed(saved_after_s * 1_000_000);
        new.now.unix_micros = start.unix_micros.saturating_add_signed(loaded_after_s * 1_000_000);
        new.restart_from(&old.save(), &mut first_map());

        let shard = new.shards.read(new.shards.shard_of(at.slot));
        let then = Now { unix_micros: shard.intent(at.slot, id).unwrap().time.clock_us, ..start };
        let key = Key { namespace: NAMESPACE, bytes: b"{t}s", at };
        let Lookup::Hit(entry) = shard.peek(key, then) else { panic!("the key is missing") };
        assert_eq!(entry.deadlines().hard.unwrap().0 - then.unix().0, 100_000);
        drop(shard);
        assert_eq!(new.replies("EXISTS {t}s") == ":0\r\n", loaded_after_s > 100);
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
    let mut writer = FileWriter::new(&mut file, Encoding::Plain).unwrap();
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
fn compressed_file_gives_its_pages_or_reports_its_damage() {
    let read = |bytes: &[u8]| -> Result<Vec<Vec<u8>>, ReadError> {
        let (mut reader, mut pages) = (FileReader::new(bytes)?, Vec::new());
        while let Some(Block::Page(page)) = reader.next_block()? {
            pages.push(page.bytes.to_vec());
        }
        Ok(pages)
    };
    let (pages, mut file) = (World::with_every_type(4, 1000).export("PING"), Vec::new());
    let mut writer = FileWriter::new(&mut file, Encoding::Compressed).unwrap();
    pages.iter().for_each(|page| writer.page(page).unwrap());
    assert_eq!(writer.finish().unwrap(), file.len() as u64);
    assert!(read(&file).unwrap() == pages && file.len() < pages.concat().len() / 10);
    for at in 0..file.len() {
        assert!(matches!(read(&file[..at]), Err(ReadError::Truncated(_))), "{at}");
        let mut changed = file.clone();
        changed[at] ^= 1 << (at % 8);
        // Different streams can have the same contents.
        match read(&changed) {
            Ok(found) => assert!(found == pages, "{at}"),
            Err(error) => assert!(!matches!(error, ReadError::Io(_)), "{at}: {error}"),
        }
    }
    assert!(matches!(read(&file.repeat(2)), Err(ReadError::Corrupt(_))));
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
fn slot_is_read_as_of_one_moment_whatever_changes() {
    check_random_changes(|world, between| world.export_with(between));
}

/// Runs 20 random writes. The higher `boldness` is, the more of them replace a whole value.
fn change_randomly(world: &mut World, prng: &mut Prng, boldness: u64) {
    // `@` is an element that may exist, and `#` is a number.
    const EDITS: &str = "HSET {t}h @ w; HDEL {t}h @; HEXPIRE {t}h 9 FIELDS 1 @; SADD {t}set @; \
        SREM {t}set @; SPOP {t}set 3; ZINCRBY {t}z # @; ZPOPMIN {t}z; LPUSH {t}l a b; RPUSH {t}l c; \
        LPOP {t}l 3; RPOP {t}l 2; LMOVE {t}l {t}l LEFT RIGHT; XADD {t}x * f v; SETBIT {t}bits #000 1; \
        XREADGROUP GROUP g d COUNT 3 STREAMS {t}x >; SET {t}k# @; DEL {t}k#; EXPIRE {t}k# 5; \
        SETRANGE {t}k# 1 x; RENAME {t}k# {t}k1#; EXPIRE {t}l 5; PERSIST {t}s; \
        EVAL \"for _,c in pairs{'LPUSH','LPOP','RPOP','LPUSH'} do redis.call(c,'{t}l',3) end \
            redis.call('SET','{t}k#',1) redis.call('SPOP','{t}set') \
            redis.call('SETBIT',KEYS[1],2e9,1)\" 1 {t}bits";
    const DRASTIC: &str = "LSET {t}l # x; LINSERT {t}l BEFORE @ x; LREM {t}l 0 @; LTRIM {t}l 9 #; \
        XTRIM {t}x MAXLEN #; DEL {t}z; SET {t}h v; RENAME {t}set {t}l; SET {t}bits 0; \
        EVAL \"redis.call('LPOP',KEYS[1],40) redis.call('SETBIT',KEYS[2],2e9,1)\" 2 {t}l {t}bits";
    for _ in 0..20 {
        let edits = if prng.below(200) < boldness { DRASTIC } else { EDITS };
        let edits = Vec::from_iter(edits.split("; "));
        let edit = edits[usize::try_from(prng.below(edits.len() as u64)).unwrap()];
        let number = prng.below(400);
        let edit = edit.replace('@', &format!("{number:01000}")).replace('#', &number.to_string());
        world.run_batch(format!("{edit}\r\n").as_bytes());
    }
}

/// Returns commands that read all that `change_randomly` writes.
fn reads_of_changes() -> String {
    (0..400).fold(READS.to_owned(), |all, it| format!("{all}; GET {{t}}k{it}; TTL {{t}}k{it}"))
}

/// Checks that `export` returns the state at its start, although it calls its second argument.
fn check_random_changes(export: impl Fn(&mut World, &mut dyn FnMut(&mut World)) -> Vec<Vec<u8>>) {
    let reads = reads_of_changes();
    for seed in 0..24 {
        let (mut old, mut new, mut prng) =
            (World::with_every_type(300, 1000), World::resp(), Prng::new(seed));
        (0..300).for_each(|idx| drop(old.replies(&format!("SET {{t}}k{idx} {:01000}", idx + 1))));
        let expected = old.replies(&reads);
        let pages = export(&mut old, &mut |world| change_randomly(world, &mut prng, seed));
        assert!(
            pages.len() > 10 && pages.iter().all(|it| !Page::parse(it).unwrap().is_withdrawal())
        );
        assert_eq!(new.import(&pages), 0);
        assert!(new.replies(&reads) == expected, "seed {seed}");
    }
}

#[test]
fn flushed_slot_is_read_as_it_was() {
    let (mut old, mut new) = (World::with_every_type(100, 1000), World::resp());
    let expected = old.replies(READS);
    assert_eq!(new.import(&old.export("FLUSHDB; SET {t}later v")), 0);
    assert!(new.replies(READS) == expected);
}

#[test]
fn stalled_backup_neither_refuses_nor_evicts_large_strings() {
    let mut world = World::resp();
    let (count, value) = (world.node.budget.limit() * 7 / 10 / 100_000, vec![b'v'; 100_000]);
    let write_all = |world: &mut World| {
        for idx in 0..count {
            let mut request = Vec::new();
            let key = format!("{{t}}{idx}");
            ringhold_wire::resp::command::command(&mut request, &[b"SET", key.as_bytes(), &value]);
            let mut rest = &request[..];
            while !rest.is_empty() {
                world.batch.begin();
                let len = world.batch.read_buffer(&mut world.one.0).len().min(rest.len());
                world.run_batch(rest.split_off(..len.min(60_000)).unwrap());
            }
            assert_eq!(world.batch.output().bytes, b"+OK\r\n");
        }
    };
    write_all(&mut world);
    let mut is_first = true;
    world.export_with(|world| {
        if std::mem::take(&mut is_first) {
            write_all(world);
        }
    });
    assert_eq!(world.replies("DBSIZE"), format!(":{count}\r\n"));
}

#[test]
fn stop_during_a_layout_conversion_loses_nothing() {
    let (mut old, mut new) = (World::resp(), World::resp());
    old.replies("MSET a 1 b 2");
    let single = NamespaceRules { is_single: true, is_whole: true, ..NamespaceRules::default() };
    old.node.layouts().set(Rules { namespaces: [(NAMESPACE, single)].into(), ..Rules::default() });
    old.replies("MSET c 3 d 4; SETRANGE long 200000 x");
    new.restart_from(&old.save(), &mut first_map());
    assert_eq!(new.replies("EXISTS a b c d; STRLEN long; DBSIZE"), ":4\r\n:200001\r\n:5\r\n");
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
