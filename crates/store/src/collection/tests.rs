//! Compares collections with a naive model under random edits.

mod memory;
mod numbers;

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::prng::Prng;

use super::*;

const KINDS: [Kind; 4] = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List];

/// An element as its order key, name and value.
type Row = (Option<u64>, Vec<u8>, Vec<u8>);

fn row(kind: Kind, element: Element<'_>) -> Row {
    (element.order_key(kind), element.name.to_vec(), element.value.to_vec())
}

struct Model {
    kind: Kind,
    rows: Vec<Row>,
    prng: Prng,
    name_count: usize,
    /// If set, texts are [numbers](numbers::text_of) and fields have no deadlines.
    odd_per_mille: Option<usize>,
}

impl Model {
    fn new(kind: Kind, name_count: usize) -> Self {
        Self {
            kind,
            rows: Vec::new(),
            prng: Prng::new(name_count as u64),
            name_count,
            odd_per_mille: None,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.prng.below(bound as u64)).unwrap()
    }

    fn text(&mut self) -> Vec<u8> {
        let number = self.below(self.name_count);
        if let Some(odd_per_mille) = self.odd_per_mille {
            return numbers::text_of(number, odd_per_mille);
        }
        let repeats = match number {
            0 => 0,
            777 => 30_000,
            _ if number % 50 == 49 => number % 400,
            _ => 1 + number % 7,
        };
        format!("{number}").repeat(repeats).into_bytes()
    }

    fn score(&mut self, idx: usize) -> f64 {
        if self.odd_per_mille.is_some() && self.prng.chance(1, 2) {
            let integer = self.prng.next_u64().cast_signed() >> self.below(64);
            return integer as f64 / [1.0, 10.0, 1000.0, 7.0, 1e-280][self.below(5)];
        }
        [f64::NEG_INFINITY, -1.5, -0.0, 0.0, idx as f64][self.below(5)]
    }

    /// Makes a few random edits, of which `add_percent` add an element.
    fn edit(&mut self, add_percent: u64) -> DeltaWriter {
        let mut delta = DeltaWriter::new(self.kind);
        for _ in 0..=self.below(3) {
            let (name, value, len) = (self.text(), self.text(), self.rows.len());
            let idx = [0, len, self.below(len + 1)][self.below(3)];
            match (self.kind, self.prng.chance(add_percent, 100)) {
                (Kind::List, true) => {
                    delta.insert(idx, &name);
                    self.rows.insert(idx, (None, name, Vec::new()));
                }
                (Kind::List, false) => {
                    let count = if self.prng.chance(1, 200) { self.below(len + 1) } else { 1 };
                    delta.remove_range(idx..len.min(idx + count));
                    self.rows.drain(idx..len.min(idx + count));
                }
                (kind, is_added) => {
                    self.rows.retain(|row| row.1 != name);
                    let has_deadline = self.name_count > 100
                        && self.odd_per_mille.is_none()
                        && self.prng.chance(1, 2);
                    let element = Element {
                        name: &name,
                        value: if kind == Kind::Hash { &value } else { &[] },
                        score: self.score(idx),
                        deadline: has_deadline.then(|| UnixTime(1 + self.prng.below(100))),
                    };
                    if is_added {
                        delta.put(element);
                    } else {
                        delta.remove(&name);
                    }
                    self.rows.extend(is_added.then(|| row(kind, element)));
                }
            }
        }
        assert_eq!(Delta::parse(self.kind, delta.delta().bytes()), Some(delta.delta()));
        delta
    }

    fn check(&mut self, view: View<'_>) {
        let mut rows: Vec<Row> = view.iter().rev().map(|it| row(self.kind, it.element())).collect();
        rows.reverse();
        if self.kind != Kind::List {
            self.rows.sort();
        }
        if matches!(self.kind, Kind::Hash | Kind::Set) {
            rows.sort();
        }
        assert!(rows == self.rows && view.len() == rows.len(), "{:?} differs", self.kind);
        for (rank, it) in view.iter().enumerate().filter(|_| self.kind == Kind::SortedSet) {
            assert_eq!(view.count_up_to(it.score, |name| *name < *it.name), rank);
        }
    }

    fn filled(&mut self) -> Box<Collection> {
        let mut collection = empty(self.kind);
        (0..800).for_each(|_| collection.apply(self.edit(100).delta(), &mut Garbage::default()));
        collection
    }
}

fn empty(kind: Kind) -> Box<Collection> {
    Collection::of(DeltaWriter::new(kind).delta(), &HashSeed::new(1))
}

#[test]
fn trees_match_the_model_and_stay_within_their_reservation() {
    for kind in KINDS {
        let (mut model, mut collection) = (Model::new(kind, 3000), empty(kind));
        for step in 0..8000 {
            let delta = model.edit(if step % 4000 < 2000 { 85 } else { 5 });
            let reserved = collection.charge() + delta.delta().reservation();
            collection.apply(delta.delta(), &mut Garbage::default());
            assert!(collection.charge() <= reserved, "{kind:?} at step {step}");
            if step % 200 == 0 {
                collection.check_invariants();
                model.check(collection.view(UnixTime(0)));
            }
        }
    }
}

#[test]
fn packed_collections_match_the_model_until_they_become_trees() {
    for kind in KINDS {
        let (mut model, mut built) = (Model::new(kind, 30), Built::Packed(Vec::new()));
        for step in 0.. {
            model.name_count = if step < 300 { 30 } else { 700 };
            let delta = model.edit(if step < 300 { 40 } else { 90 });
            built = built.view(kind).with_delta(delta.delta(), &HashSeed::new(1)).0;
            model.check(built.view(kind));
            let Built::Packed(bytes) = &built else {
                assert!(step >= 300);
                break;
            };
            assert!(is_valid_packed(kind, &exported(kind as u8, bytes)));
        }
    }
}

#[test]
fn list_that_is_still_arriving_is_passed_on_in_order() {
    let garbage = &mut Garbage::default();
    let mut source = Model::new(Kind::List, 2000).filled();
    let mut relay = empty(Kind::List);
    let mut target = empty(Kind::List);
    source.begin_transfer(1);
    relay.begin_transfer(2);
    loop {
        let arriving = source.next_chunk(1, 1000);
        if let Chunk::Elements(chunk) = &arriving {
            relay.apply(chunk.delta(), garbage);
            target.apply(chunk.delta(), garbage);
        }
        match relay.next_chunk(2, 100) {
            Chunk::Elements(chunk) => target.apply(chunk.delta(), garbage),
            Chunk::Lost => {
                target = empty(Kind::List);
                relay.begin_transfer(2);
            }
            Chunk::Done if matches!(arriving, Chunk::Done) => break,
            Chunk::Done => {}
        }
    }
    assert!(source.view(UnixTime(0)).iter().eq(target.view(UnixTime(0)).iter()));
}

#[test]
fn transfer_with_concurrent_edits_produces_an_equal_collection() {
    for kind in KINDS {
        let (mut model, garbage) = (Model::new(kind, 2000), &mut Garbage::default());
        let (mut source, mut target) = (model.filled(), empty(kind));
        source.begin_transfer(1);
        while let Chunk::Elements(chunk) = source.next_chunk(1, 100) {
            target.apply(chunk.delta(), garbage);
            let delta = model.edit(50);
            source.apply(delta.delta(), garbage);
            target.apply(delta.delta(), garbage);
        }
        model.check(target.view(UnixTime(0)));
        assert!(source.view(UnixTime(0)).iter().eq(target.view(UnixTime(0)).iter()));
        (2..20).for_each(|id| source.begin_transfer(id));
        assert!(matches!(source.next_chunk(2, 100), Chunk::Lost));
    }
}

#[test]
fn expired_fields_are_hidden() {
    let mut model = Model::new(Kind::Hash, 2000);
    let (collection, all) = (model.filled(), model.rows.len());
    let view = collection.view(UnixTime(40));
    model.rows.retain(|row| row.0.is_none_or(|deadline| deadline > 40));
    model.check(view);
    let hidden = view.expired_names().filter(|name| view.get(name).is_none());
    assert_eq!(hidden.count(), all - model.rows.len());
}

#[test]
fn damaged_input_is_rejected_or_harmless() {
    for kind in KINDS {
        let (mut model, mut collection) = (Model::new(kind, 40), empty(kind));
        for _ in 0..2000 {
            let (delta, seed) = (model.edit(70), &HashSeed::new(1));
            let Built::Packed(packed) = View::empty(kind).with_delta(delta.delta(), seed).0 else {
                panic!("three short elements are packed")
            };
            let packed = exported(kind as u8, &packed).into_owned();
            let [bytes, packed] = [delta.delta().bytes().to_vec(), packed].map(|mut bytes| {
                let idx = model.below(bytes.len() + 1);
                bytes.iter_mut().skip(idx).take(1).for_each(|it| *it ^= 1 << model.below(8));
                bytes
            });
            let Some(delta) = Delta::parse(kind, &bytes) else { continue };
            collection.apply(delta, &mut Garbage::default());
            if is_valid_packed(kind, &packed) {
                let (built, count) =
                    View::of_packed(kind, &imported(kind as u8, &packed)).with_delta(delta, seed);
                assert_eq!(built.view(kind).stored_len(), count);
            }
        }
        collection.check_invariants();
    }
}

#[test]
fn long_range_is_freed_in_steps() {
    let (mut delta, mut garbage) = (DeltaWriter::new(Kind::List), Garbage::default());
    (0..5000).for_each(|_| delta.put(Element::named(&[7; 200])));
    delta.remove_range(1..4999);
    let mut list = empty(Kind::List);
    list.apply(delta.delta(), &mut garbage);
    list.check_invariants();
    assert!(list.charge() < 4096 && garbage.charge() > 900_000);
    while garbage.charge() > 0 {
        assert!(garbage.free(10_000) < 100_000);
    }
}
