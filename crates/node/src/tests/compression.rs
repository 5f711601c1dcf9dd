//! Tests that compression changes nothing but the memory of a namespace.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_shard::effect::{self, Writer};
use ringhold_store::budget::Refill;
use ringhold_store::compression::{Dictionary, SampleSource, Trainer};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::World;
use super::snapshots::{first_map, view_of};
use crate::encoding::encode_args;
use crate::snapshot::file::SavedNamespace;
use crate::snapshot::save::FinalState;

/// Returns a value whose field names only a dictionary for its `style` can save.
fn document(style: u64, number: u64, field_count: usize) -> String {
    let (mut names, mut values) = (Prng::new(style), Prng::new(number));
    Vec::from_iter(
        (0..field_count).map(|_| format!("{:x}:{}", names.next_u64(), values.below(100))),
    )
    .join(",")
}

impl World {
    pub(super) fn run(&mut self, command: &str) -> String {
        let args = Vec::from_iter(command.split(' ').map(str::as_bytes));
        let (bytes, mut reply) = (encode_args(&args), Vec::new());
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let len = rest.len().min(self.batch.read_buffer(&mut self.one.0).len()).min(4096);
            self.run_batch(rest.split_off(..len).unwrap());
            crate::dispatch::forwarded::copy_output(
                self.batch.output(),
                self.batch.output_of(0),
                &mut reply,
            );
        }
        String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
    }

    fn compress(&self, namespaces: &[u16]) {
        let ids = BTreeSet::from_iter(namespaces.iter().copied().map(NamespaceId));
        self.node.trainers.set(&ids, &self.node.budget, &self.shards);
    }

    /// Runs the background work to its end, and returns the bytes of the default namespace's items.
    fn finish_upkeep(&self) -> u64 {
        let mut idle_count = 0;
        while idle_count < 3 {
            self.node.trainers.train();
            let ticks = self.shards.write_each().map(|mut it| it.tick(self.now, 512));
            let busy_count = ticks.filter(|it| it.has_more || it.handled > 0).count();
            idle_count = if busy_count > 0 { 0 } else { idle_count + 1 };
        }
        let shards = self.shards.write_each().inspect(|it| it.check_invariants());
        shards
            .map(|it| {
                it.slots()
                    .map(|slot| it.store().slot_stats(NamespaceId(0), slot).item_bytes)
                    .sum::<u64>()
            })
            .sum()
    }

    fn write_documents(&mut self, style: u64, count: u64) {
        for number in 0..count {
            assert_eq!(
                self.run(&format!("SET k{number} {} EX 900", document(style, number, 20))),
                "+OK"
            );
        }
    }

    fn dictionary_bytes(&self) -> u64 {
        self.node.trainers.counts.bytes.load(Relaxed)
    }
}

const READS: [&str; 16] = [
    "GET a",
    "MGET b a",
    "GETRANGE a 5 -7",
    "GETEX a EX 50",
    "GETDEL a",
    "GETSET a x",
    "DUMP a",
    "DIGEST a",
    "BITCOUNT a",
    "BITOP XOR b a b",
    "SET a x IFEQ @",
    "DELIFEQ a @",
    "APPEND a @",
    "SETRANGE a 3 xyz",
    "SETBIT a 9 1",
    "RENAME a b",
];

#[test]
fn commands_reply_as_on_raw_values() {
    let others = [
        "SET a @",
        "SET a @ EX 99",
        "MSET a @ b @",
        "COPY b a REPLACE",
        "STRLEN a",
        "TYPE a",
        "EXGET a",
        "OBJECT ENCODING a",
        "INCR a",
        "INCRBYFLOAT a 1",
        "PERSIST a",
        "MOVE a 1",
        "SWAPDB 0 1",
        "HSET a f @",
        "EVAL redis.call('set','a',ARGV[1])redis.call('setrange','b',9e8,'x') 0 @",
    ];
    let (mut raw, mut compressed, mut prng) = (World::resp(), World::resp(), Prng::new(1));
    compressed.compress(&[0]);
    let commands = [&READS[..], &others, &others[..3]].concat();
    for step in 0..3000 {
        let mut below = |count: usize| usize::try_from(prng.below(count as u64)).unwrap();
        let value = document(1, below(2) as u64, [4, 20, 20, 400, 3000, 4000][below(6)]);
        let command = commands[below(commands.len())];
        let [expected, found] =
            [&mut raw, &mut compressed].map(|it| it.run(&command.replace('@', &value)));
        assert!(found == expected, "{step}: {command}");
        if step % 500 == 0 {
            compressed.finish_upkeep();
        }
    }
}

#[test]
fn stored_entries_follow_the_setting_and_keep_their_versions() {
    let mut world = World::resp();
    world.write_documents(1, 5000);
    world.run(&format!("SET k7 {}", document(1, 7, 2000)));
    let read_all = |it: &mut World| {
        Vec::from_iter((0..5000).map(|number| it.run(&format!("EXGET k{number} WITHTTL"))))
    };
    let (raw_len, entries) = (world.finish_upkeep(), read_all(&mut world));
    let raw_used = world.node.budget.used();
    world.compress(&[0]);
    assert!(world.finish_upkeep() < raw_len / 3);
    assert!(world.node.budget.used() - world.dictionary_bytes() < raw_used - raw_len / 2);
    assert!(read_all(&mut world) == entries);
    world.compress(&[]);
    assert_eq!((world.finish_upkeep(), world.dictionary_bytes()), (raw_len, 0));
    assert!(read_all(&mut world) == entries);
}

#[test]
fn dictionary_follows_the_data_and_goes_with_a_flush() {
    let mut world = World::resp();
    world.compress(&[0]);
    let blank_len = world.dictionary_bytes();
    world.write_documents(1, 5000);
    let len = world.finish_upkeep();
    for _ in 0..3 {
        world.write_documents(2, 5000);
    }
    // With the old dictionary they would take several times as much.
    assert!(world.finish_upkeep() < 2 * len);
    assert!(world.dictionary_bytes() > blank_len);
    assert_eq!(world.run("FLUSHDB"), "+OK");
    assert_eq!((world.finish_upkeep(), world.dictionary_bytes()), (0, blank_len));
}

#[test]
fn long_value_is_compressed_whether_it_is_streamed_or_stored_already() {
    let mut world = World::resp();
    // The longer one still has several pages when it is compressed.
    let values = [5000, 20_000].map(|it| document(1, 1, it).repeat(2));
    world.run(&format!("SET k0 {}", values[0]));
    world.compress(&[0]);
    world.run(&format!("SET k1 {}", values[1]));
    world.finish_upkeep();
    for (idx, value) in values.iter().enumerate() {
        let usage = world.run(&format!("MEMORY USAGE k{idx}"))[1..].parse::<usize>().unwrap();
        assert!(usage < value.len() / 2, "{usage} of {}", value.len());
        assert!(world.run(&format!("GET k{idx}")) == format!("${} {value}", value.len()));
    }
}

#[test]
fn long_bitmap_stays_raw() {
    let mut world = World::resp();
    world.compress(&[0]);
    world.run("SETBIT a 4000000 1");
    world.run("BITOP OR b a a");
    world.finish_upkeep();
    assert!(world.run("MEMORY USAGE b")[1..].parse::<usize>().unwrap() > 500_000);
}

#[test]
fn dictionaries_of_all_namespaces_stay_within_one_budget() {
    let mut world = World::resp();
    world.compress(&Vec::from_iter(0..16));
    world.node.budget.set_refill(Refill::Restore);
    for database in 0..16 {
        world.run(&format!("SELECT {database}"));
        for number in 0..300 {
            world.run(&format!("SET k{number} {}", document(number % 50, number, 100)));
        }
    }
    world.finish_upkeep();
    assert!(world.dictionary_bytes() <= world.node.budget.limit() / 8);
    assert_eq!(world.node.budget.committed(), world.dictionary_bytes());
}

/// Compresses only the values that repeat this byte.
#[derive(Debug)]
struct Repeats(u8);

impl Dictionary for Repeats {
    fn compress(&self, raw: &[u8], _: &mut [u8]) -> Option<usize> {
        raw.iter().all(|it| *it == self.0).then_some(0)
    }

    fn decompress(&self, _: &[u8], out: &mut [u8]) -> bool {
        out.fill(self.0);
        true
    }
}

impl Trainer for Repeats {
    fn generation(&self) -> u64 {
        0
    }

    fn current(&self) -> Arc<dyn Dictionary> {
        Arc::new(Self(self.0))
    }

    fn wants(&self, _: SampleSource) -> bool {
        false
    }

    fn add_sample(&self, _: SampleSource, _: &[u8]) {}

    fn add_ratio(&self, _: usize, _: usize) {}

    fn is_over_budget(&self) -> bool {
        false
    }

    fn reset(&self) {}
}

#[test]
fn old_entries_do_not_keep_a_new_dictionary_out() {
    let mut world = World::resp();
    for letter in 'a'..='l' {
        let trainer: Arc<dyn Trainer> = Arc::new(Repeats(letter as u8));
        for mut shard in world.shards.write_each() {
            shard.store_mut().set_trainers(vec![(NamespaceId(0), Arc::clone(&trainer))]);
        }
        world.run(&format!("SET {{t}}{letter} {}", letter.to_string().repeat(1000)));
        world.finish_upkeep();
        let usage = world.run(&format!("MEMORY USAGE {{t}}{letter}"));
        assert!(usage[1..].parse::<u64>().unwrap() < 500, "{letter} takes {usage}");
    }
    for letter in 'a'..='l' {
        let expected = format!("$1000 {}", letter.to_string().repeat(1000));
        assert_eq!(world.run(&format!("GET {{t}}{letter}")), expected);
    }
}

#[test]
fn restore_of_many_generations_needs_no_background_work_to_fit() {
    let (count, style_count) = (20_000, 100);
    let mut world = World::resp();
    world.compress(&[0]);
    world.node.budget.set_refill(Refill::Restore);
    let mut raw_len = 0;
    for number in 0..count {
        let value = document(number % style_count, number, 100);
        raw_len += value.len() as u64;
        assert_eq!(world.run(&format!("SET k{number} {value}")), "+OK");
    }
    assert!(world.node.budget.used() < raw_len / 3);
}

/// Writes frames that it cannot read.
#[derive(Debug)]
struct Faulty;

impl Dictionary for Faulty {
    fn compress(&self, _: &[u8], _: &mut [u8]) -> Option<usize> {
        Some(1)
    }

    fn decompress(&self, _: &[u8], _: &mut [u8]) -> bool {
        false
    }
}

impl Trainer for Faulty {
    fn generation(&self) -> u64 {
        0
    }

    fn current(&self) -> Arc<dyn Dictionary> {
        Arc::new(Self)
    }

    fn wants(&self, _: SampleSource) -> bool {
        false
    }

    fn add_sample(&self, _: SampleSource, _: &[u8]) {}

    fn add_ratio(&self, _: usize, _: usize) {}

    fn is_over_budget(&self) -> bool {
        false
    }

    fn reset(&self) {}
}

fn damaged_world() -> World {
    let mut world = World::resp();
    world
        .shards
        .write_each()
        .for_each(|mut it| it.store_mut().set_trainers(vec![(NamespaceId(0), Arc::new(Faulty))]));
    world.run(&format!("SET a {}", document(1, 1, 20)));
    world
}

#[test]
fn damaged_value_stays_an_error_when_it_is_copied() {
    let (source, mut target, slot) = (damaged_world(), World::resp(), Slot::of_key(b"a"));
    let (mut writer, idx) = (Writer::new(UnixTime(0)), source.shards.shard_of(slot));
    source.shards.read(idx).store().scan_range(NamespaceId(0), slot, 0..u32::MAX, 4096, |entry| {
        writer.entry(NamespaceId(0), &entry, &source.node.content_types);
    });
    for change in effect::read(&writer.finish()).unwrap().1 {
        let types = &target.node.content_types;
        assert_eq!(
            target.shards.write(idx).import_moved(slot, &change, types, target.now),
            Ok(true)
        );
    }
    target.compress(&[0]);
    target.finish_upkeep();
    assert!(target.run("GET a").starts_with("-ERR a compressed value is damaged"));
    assert_eq!(target.run("DEL a"), ":1");
}

#[test]
fn snapshot_reports_a_damaged_value() {
    let (world, namespaces) =
        (damaged_world(), [SavedNamespace { id: NamespaceId(0), json: "{}".into() }]);
    let state = FinalState::capture(&world.shards, &world.node, &view_of(&first_map()));
    assert_eq!(state.write(Vec::new(), None, &namespaces, world.now, drop).unwrap(), 1);
}

#[test]
fn damaged_value_is_an_error_until_it_is_replaced() {
    let mut world = damaged_world();
    for command in READS {
        assert!(world.run(command).starts_with("-ERR a compressed value is damaged"), "{command}");
    }
    assert_eq!([world.run("SET a new"), world.run("GET a")], ["+OK", "$3 new"]);
}
