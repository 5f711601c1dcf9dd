//! Reading a cut of a standalone node, and sending a collection in parts.

use ringhold_store::budget::Budget;
use ringhold_store::entry::Eviction;
use ringhold_wire::rdb::encode::Payload;
use ringhold_wire::rdb::split::split;
use ringhold_wire::rdb::{Element, Encoded, Kind, RdbError};

use super::*;
use crate::commands::keys::dump_pages::Converter;
use crate::encoding::encode_args;
use crate::snapshot::cut::{Cursor, CutRequest, Round, StepError};
use crate::snapshot::source;
use crate::tests::spare_memory::Available;

impl World {
    fn begin_cut(&self) -> Cursor {
        let request = CutRequest { id: 1, reserved: 0, namespaces: vec![NAMESPACE] };
        let source = source::begin(&request, &mut Access::each(&self.shards), &self.node, self.now);
        Cursor { round: 1, sources: vec![source.unwrap()], ..Cursor::new(1) }
    }

    /// Reads a round twice, as after a lost reply.
    fn read_round(&self, cursor: &mut Cursor) -> Result<Round, StepError> {
        let [first, second] = [(); 2].map(|()| {
            let mut reply = Vec::new();
            source::read(cursor, &self.shards, &self.node, self.now, &mut reply).map(|()| reply)
        });
        assert!(first == second);
        cursor.advance(&second.ok_or(StepError::Spoiled)?)
    }

    fn cut_with(&mut self, between: &mut dyn FnMut(&mut Self)) -> Vec<Vec<u8>> {
        let (mut cursor, mut pages) = (self.begin_cut(), Vec::new());
        while !cursor.is_done() {
            between(self);
            let round = self.read_round(&mut cursor).unwrap();
            pages.extend(Page::list(&round.pages).map(|it| it.unwrap().bytes.to_vec()));
        }
        pages
    }

    fn restore_part(&mut self, key: &[u8], payload: &[u8], options: &str) -> String {
        let args = [b"RESTORE", key, b"0", payload].into_iter();
        self.run_batch(&encode_args(&Vec::from_iter(
            args.chain(options.split(' ').map(str::as_bytes)),
        )));
        String::from_utf8_lossy(&self.batch.output().bytes).into_owned()
    }
}

#[test]
fn cut_is_one_moment_whatever_changes() {
    check_random_changes(World::cut_with);
}

#[test]
fn cut_of_a_full_cache_ends_although_writes_outpace_it() {
    let (mut world, mut count) = (World::resp(), 0);
    let mut write = |world: &mut World| {
        count += 1;
        world.check(&format!("SETRANGE k{count} 1000 x\r\n"), ":1001\r\n");
    };
    (0..world.node.budget.limit() / 1000).for_each(|_| write(&mut world));
    let expected = world.replies("DBSIZE");
    let pages = world.cut_with(&mut |world| (0..500).for_each(|_| write(world)));
    let count: usize = pages.iter().map(|it| Page::parse(it).unwrap().records().count()).sum();
    assert_eq!(format!(":{count}\r\n"), expected);
}

#[test]
fn no_write_waits_for_a_reader_and_its_copies_take_only_spare_memory() {
    static PROCESS: Available = Available::new();
    for (available_len, error) in [(usize::MAX, None), (1 << 20, Some(StepError::Spoiled))] {
        PROCESS.set(available_len);
        let mut world = World::resp();
        let keys = 0..world.node.budget.limit() / 4 / 10_000;
        keys.clone().for_each(|key| drop(world.replies(&format!("SETRANGE k{key} 10000 x"))));
        world.node.budget = Budget::within(&world.node.geometry, &PROCESS);
        let mut cursor = world.begin_cut();
        keys.for_each(|key| world.check(&format!("DEL k{key}\r\n"), ":1\r\n"));
        assert_eq!(world.read_round(&mut cursor).err(), error);
    }
}

#[test]
fn delayed_request_cannot_replace_the_moment_unnoticed() {
    let world = World::with_every_type(2, 3);
    let (mut first, _) = (world.begin_cut(), world.begin_cut());
    assert_eq!(world.read_round(&mut first).err(), Some(StepError::Spoiled));
}

#[test]
fn collection_in_parts_appears_with_the_last() {
    let (mut old, mut new) = (World::with_every_type(300, 1000), World::resp());
    let (mut cursor, mut converter, mut entries) =
        (old.begin_cut(), Converter::default(), Vec::new());
    while !cursor.is_done() {
        let round = old.read_round(&mut cursor).unwrap();
        entries.extend(converter.convert(&round, &old.node.hash_seed).unwrap());
    }
    entries.retain(|it| ![&b"{t}s"[..], b"{t}bits"].contains(&&it.key[..]));
    assert_eq!(entries.len(), 5);
    for (idx, entry) in entries.iter().enumerate() {
        let mut number = 0;
        split::<RdbError>(
            Encoded::from_payload(&entry.payload).unwrap(),
            8000,
            &mut |part, is_last| {
                assert_eq!(new.replies("DBSIZE"), format!(":{idx}\r\n"));
                let skipping = new.restore_part(
                    &entry.key,
                    part.as_slice(),
                    &format!("PART 7 {}", number + 1),
                );
                assert!(skipping.contains("parts are gone"), "{skipping}");
                for last in ["", if is_last { " LAST" } else { "" }] {
                    assert_eq!(
                        new.restore_part(&entry.key, &part, &format!("PART 7 {number}{last}")),
                        "+OK\r\n"
                    );
                }
                number += 1;
                Ok(())
            },
        )
        .unwrap();
    }
    let reads = "HGETALL {t}h; HPEXPIRETIME {t}h FIELDS 1 f; SMEMBERS {t}set; LRANGE {t}l 0 -1; \
        ZRANGE {t}z 0 -1 WITHSCORES; XRANGE {t}x - +; XLEN {t}x; XINFO GROUPS {t}x; XPENDING {t}x g";
    assert!(new.replies(reads) == old.replies(reads));
}

#[test]
fn unfinished_values_count_toward_their_quota() {
    let (mut world, mut payload) = (World::resp(), Payload::new(Kind::List, 1));
    for mut shard in world.shards.write_each() {
        shard.configure(NAMESPACE, Some(1 << 20), Eviction::All, world.now).unwrap();
    }
    payload.element(Element { name: &[0; 20_000], value: &[], score: 0.0, deadline_ms: None });
    let payload = payload.finish();
    let staged =
        (0..200).filter(|key| world.restore_part(&[*key], &payload, "PART 1 0") == "+OK\r\n");
    assert!((10..100).contains(&staged.count()));
}
