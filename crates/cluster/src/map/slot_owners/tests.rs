//! Compares the table with a plain list of slot configurations under random changes.

use ringhold_types::id::{Epoch, Generation, MapIdx};
use ringhold_types::prng::Prng;
use ringhold_types::slot::{SLOTS, Slot};

use super::Table;
use crate::map::SlotConfig;
use crate::map::slot_set::SlotSet;

type List = Vec<SlotConfig>;

fn first(count: u16) -> (Table, List) {
    let config = SlotConfig { ver: MapIdx(1), generation: Generation(1), ..SlotConfig::default() };
    let mut list = vec![config.clone(); usize::from(count)];
    list.resize(usize::from(SLOTS), SlotConfig::default());
    (Table::with_first(count, config), list)
}

/// Returns the table and the list after a random change to some of the first `count` slots.
fn next(table: &Table, list: &List, idx: u64, count: u16, prng: &mut Prng) -> (Table, List) {
    let (mut table, mut list) = (table.clone(), list.clone());
    let from = prng.below(count.into());
    let slots = from..(from + 1 + prng.below(300)).min(count.into());
    let slots: SlotSet =
        slots.filter_map(|slot| u16::try_from(slot).ok().and_then(Slot::new)).collect();
    let spared = prng.below(4);
    let change = |config: &mut SlotConfig| {
        let is_selected = config.epoch.0 % 4 != spared;
        if is_selected {
            (config.ver, config.epoch) = (MapIdx(idx), Epoch(config.epoch.0 + 1));
        }
        is_selected
    };
    table.change(&slots, change);
    for slot in slots.iter() {
        change(&mut list[slot.index()]);
    }
    (table, list)
}

#[test]
fn slots_that_a_change_makes_equal_share_a_row_again() {
    let (mut table, _) = first(SLOTS);
    let mut set_ver = |slots: &SlotSet, ver| {
        table.change(slots, |it| std::mem::replace(&mut it.ver, MapIdx(ver)) != MapIdx(ver));
    };
    (2..)
        .zip(Slot::all().take(100))
        .for_each(|(ver, it)| set_ver(&[it].into_iter().collect(), ver));
    set_ver(&SlotSet::all(), 200);
    table.check_invariants();
    assert_eq!(table.configs().count(), 1);
}

#[test]
fn table_matches_a_plain_list() {
    for (seed, count) in (0..).zip([SLOTS, 256, 200, 1, SLOTS - 1]) {
        let mut prng = Prng::new(seed);
        let mut versions = vec![first(count)];
        for idx in 2..80 {
            let (table, list) = &versions[versions.len() - 1];
            let (table, list) = next(table, list, idx, count, &mut prng);
            table.check_invariants();
            assert!(Slot::all().all(|slot| *table.get(slot) == list[slot.index()]));
            let runs = table.runs().into_iter();
            let listed = runs.flat_map(|(count, config)| std::iter::repeat_n(config, count));
            assert!(listed.eq(&list));
            let is_late = |config: &SlotConfig| config.epoch > Epoch(2);
            let late = Slot::all().filter(|slot| is_late(&list[slot.index()])).collect();
            assert!(table.slots_where(is_late) == late);
            let back =
                usize::try_from(prng.below(versions.len() as u64)).expect("index fits in usize");
            let (older, before) = &versions[back];
            let log2 = [0, 1, 4, 6, 9][back % 5];
            let shard = back % (1 << log2);
            let is_of_shard = |slot: &Slot| slot.index() % (1 << log2) == shard;
            let is_changed = |slot: &Slot| list[slot.index()] != before[slot.index()];
            for is_same_log in [true, false] {
                let changed = table.changed(older, shard, log2, is_same_log);
                assert!(changed.eq(Slot::all().filter(is_of_shard).filter(is_changed)));
            }
            assert_eq!(table == *older, list == *before);
            versions.push((table, list));
        }
    }
}
