//! Tests that a staged copy reaches a new replica in parts.

use ringhold_cluster::codec::Decode;
use ringhold_store::collection::{DeltaWriter, Element, Kind};
use ringhold_store::shard::capture::Contents;

use super::*;
use crate::shard::intents::AttemptId;
use crate::shard::staging::copies::copy_name;
use crate::shard::staging::{Metadata, PartId};

#[test]
fn new_primary_installs_a_copy_that_it_got_by_a_transfer() {
    let ((mut from, _), (mut to, types)) = (shard(), shard());
    let id = (1..64).find_map(|len| AttemptId::from_bytes(&vec![0; len]).ok()).unwrap();
    let (target, name) = (key(0, b"new"), copy_name(id, 0));
    let (slot, staged) = (target.at.slot, Key { bytes: &name, ..target });
    let names = Vec::from_iter((0..500).map(|it| format!("{it:0200}").into_bytes()));
    for (number, names) in (0..).zip(names.chunks(70)) {
        let mut part = DeltaWriter::new(Kind::List);
        names.iter().for_each(|name| part.put(Element { name, ..Element::default() }));
        let contents = Contents::Elements(part.delta());
        assert_eq!(
            from.stage(
                staged,
                PartId { value: 0, number },
                contents,
                ringhold_types::entry::Lifetime::Persistent,
                START
            ),
            Ok(true)
        );
    }
    to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Backup));
    from.with_replication(START, |_, store, _| {
        store.scan_records(slot, &mut |part| {
            assert!(part.len() < 20_000);
            assert_eq!(apply(&mut to, slot, &part), Ok(()));
        });
    });
    assert!(to.staged_before(staged, PartId { value: 0, number: 8 }).is_some());
    to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Primary));
    assert_eq!(to.install_copy(target, &name, &Metadata::default(), &types, START), Ok(true));
    let Lookup::Hit(entry) = to.peek(target, START) else { panic!("the copy is missing") };
    assert!(entry.collection(START.unix()).unwrap().iter().map(|it| it.name.to_vec()).eq(names));
}
