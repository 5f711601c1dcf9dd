//! Checks that the memory of a collection depends little on how it came about.

use alloc::string::{String, ToString};

use super::*;

const WIDE: u64 = 1_700_000_000_000_000_000;

fn puts(kind: Kind, names: impl IntoIterator<Item = impl ToString>) -> DeltaWriter {
    let mut delta = DeltaWriter::new(kind);
    for name in names.into_iter().map(|it| it.to_string()) {
        delta.put(Element { score: 1.0 / 7.0, ..Element::named(name.as_bytes()) });
    }
    delta
}

fn collection_of(contents: &DeltaWriter) -> Box<Collection> {
    Collection::of(contents.delta(), &HashSeed::new(1))
}

fn words(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|it| format!("w{it}"))
}

#[test]
fn packed_value_is_no_longer_than_its_plain_form() {
    for contents in [
        puts(Kind::List, [WIDE].into_iter().chain([7; 660])),
        puts(Kind::Set, (0..300).chain([WIDE])),
        puts(Kind::SortedSet, words(120)),
    ] {
        let kind = contents.delta().kind();
        let built = View::empty(kind).with_delta(contents.delta(), &HashSeed::new(1)).0;
        let Built::Packed(bytes) = built else { panic!("{kind:?} is not packed") };
        let plain = exported(kind as u8, &bytes);
        assert!(bytes.len() <= plain.len(), "{kind:?}");
        assert!(imported(kind as u8, &plain).len() <= bytes.len(), "{kind:?}");
    }
}

#[test]
fn leaves_take_the_shorter_of_text_and_binary() {
    for (wide, charge_max) in [(0..1, 72_000), (99..100, 72_000), (20..100, 180_000)] {
        let names = (0..20_000).map(|it| if wide.contains(&(it % 100)) { WIDE } else { 7 });
        let contents = puts(Kind::List, names);
        let list = collection_of(&contents);
        list.check_invariants();
        assert!(list.view(UnixTime(0)).contents().delta() == contents.delta());
        assert!(list.charge() <= charge_max, "{wide:?}: {}", list.charge());
    }
}

#[test]
fn flat_set_is_flat_after_a_reload() {
    let names = words(12).chain((0..500).map(|it| it.to_string()));
    let set = collection_of(&puts(Kind::Set, names));
    assert!(!set.is_indexed);
    assert!(!collection_of(&set.view(UnixTime(0)).contents()).is_indexed);
}

#[test]
fn rollback_frees_an_index_and_recoded_leaves() {
    for kind in KINDS {
        let contents = puts(kind, 1000..if kind == Kind::SortedSet { 1120 } else { 1500 });
        let long = "x".repeat(600);
        for delta in
            [puts(kind, words(600)), puts(kind, [long]), puts(kind, ["x"]), puts(kind, [WIDE])]
        {
            let (before, mut after) = (collection_of(&contents), collection_of(&contents));
            let mut inverse = Inverse::of(&after);
            after.apply_reversibly(delta.delta(), &mut inverse, &mut Garbage::default());
            inverse.apply(&mut after);
            after.check_invariants();
            assert!(after.view(UnixTime(0)).iter().eq(before.view(UnixTime(0)).iter()));
            assert!(!after.is_indexed, "{kind:?}");
            assert!(after.charge() <= before.charge() + 256, "{kind:?}: {}", after.charge());
        }
    }
}
