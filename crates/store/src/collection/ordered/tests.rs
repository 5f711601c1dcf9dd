//! Compares the ordered map with a `BTreeMap` under random edits.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use ringhold_types::prng::Prng;

use super::*;
use crate::collection::{Built, Chunk, Delta, DeltaWriter, is_valid_packed};
use crate::hash::HashSeed;

struct Model(BTreeMap<Vec<u8>, Vec<u8>>, Prng);

impl Model {
    fn below(&mut self, bound: usize) -> usize {
        self.1.below(bound as u64).try_into().unwrap()
    }

    fn edit(&mut self, name_count: usize) -> DeltaWriter {
        let (mut delta, number) = (DeltaWriter::new(Kind::Stream), self.below(name_count));
        // A hundred names share the eight bytes that the tree indexes.
        let [name, end] =
            [number, number + self.below(5)].map(|it| format!("{it:010}").into_bytes());
        let bytes = name.repeat(self.below(20));
        match self.below(10) {
            0 => {
                delta.remove(&name);
                self.0.remove(&name);
            }
            1 => {
                delta.remove_span(&name[..]..&end);
                self.0.retain(|it, _| *it < name || *it >= end);
            }
            2..5 => {
                let (offset, removed_len) = (self.below(40), self.below(40));
                delta.splice(Splice { name: &name, offset, removed_len, bytes: &bytes });
                if let Some(value) =
                    self.0.get_mut(&name).filter(|it| offset + removed_len <= it.len())
                {
                    value.splice(offset..offset + removed_len, bytes);
                }
            }
            _ => {
                delta.put(Element { value: &bytes, ..Element::named(&name) });
                self.0.insert(name, bytes);
            }
        }
        assert_eq!(Delta::parse(Kind::Stream, delta.delta().bytes()), Some(delta.delta()));
        delta
    }

    fn check(&self, view: View<'_>) {
        assert!(
            view.records(0..usize::MAX)
                .map(|it| (it.name, it.value))
                .eq(self.0.iter().map(|it| (&**it.0, &**it.1)))
        );
        assert!(self.0.keys().map(|name| view.rank_of(name)).eq(0..view.len()));
    }
}

#[test]
fn map_matches_the_model_when_packed_as_a_tree_and_in_transfer() {
    let (mut model, seed) = (Model(BTreeMap::new(), Prng::new(1)), &HashSeed::new(1));
    let (mut built, garbage) = (Built::Packed(Vec::new()), &mut Garbage::default());
    for step in 0..300 {
        let delta = model.edit(if step < 200 { 5 } else { 1000 });
        built = built.view(Kind::Stream).with_delta(delta.delta(), seed).0;
        model.check(built.view(Kind::Stream));
        assert!(
            step >= 200 || matches!(&built, Built::Packed(it) if is_valid_packed(Kind::Stream, it))
        );
    }
    let Built::Trees(mut source) = built else { panic!("the map has outgrown its item") };
    (0..3000).for_each(|_| source.apply(model.edit(1000).delta(), garbage));
    let mut target = Collection::of(DeltaWriter::new(Kind::Stream).delta(), seed);
    source.begin_transfer(1);
    while let Chunk::Elements(chunk) = source.next_chunk(1, 100) {
        target.apply(chunk.delta(), garbage);
        let delta = model.edit(1100);
        source.apply(delta.delta(), garbage);
        target.apply(delta.delta(), garbage);
    }
    for collection in [source, target] {
        model.check(collection.view(UnixTime(0)));
        collection.check_invariants();
    }
}

#[test]
fn damaged_delta_is_rejected_or_harmless() {
    let mut model = Model(BTreeMap::new(), Prng::new(2));
    let mut map = Collection::of(DeltaWriter::new(Kind::Stream).delta(), &HashSeed::new(1));
    for _ in 0..3000 {
        let mut bytes = model.edit(50).delta().bytes().to_vec();
        let idx = model.below(bytes.len());
        bytes[idx] ^= 1 << model.below(8);
        if let Some(delta) = Delta::parse(Kind::Stream, &bytes) {
            map.apply(delta, &mut Garbage::default());
        }
    }
    map.check_invariants();
}
