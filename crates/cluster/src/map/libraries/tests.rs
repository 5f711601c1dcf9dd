//! Conditional changes of the libraries, and their limit.

use ringhold_types::id::MapIdx;

use super::*;
use crate::map::command::Command;
use crate::map::history::Fate;
use crate::map::node::{NodeName, Registration};
use crate::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Settings};

fn bootstrap() -> Map {
    let params = BootstrapParams {
        cluster: ClusterId(1),
        hash_seed: 1,
        settings: Settings::DEFAULT,
        slots: 4,
    };
    Map::bootstrap(params, NodeName::new("a").unwrap(), Registration::of(1, 1, "a:1"))
}

fn load(number: u64, as_of: u64, source_len: usize) -> LibraryChange {
    let function = Function { name: "f".into(), description: Some(b"d"[..].into()), flags: 1 };
    let library = Library { source: vec![b'x'; source_len].into(), functions: vec![function] };
    let (id, added) = (ChangeId { by: FIRST_MEMBER, number }, [("l".into(), library)].into());
    LibraryChange { id, as_of, removal: Removal::None, added }
}

fn apply(map: &mut Map, change: &LibraryChange) {
    let command = Command::SetLibraries { change: Box::new(change.clone()) };
    assert!(command.to_bytes().len() < LIBRARIES_LEN_MAX + 1024);
    map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
    assert_eq!(Map::from_bytes(&map.to_bytes()).as_ref(), Ok(&*map));
}

fn fate(map: &Map, change: &LibraryChange) -> Fate {
    map.libraries().history.fate_of(change.as_of, change.id)
}

#[test]
fn late_copy_of_a_change_does_not_undo_a_later_one() {
    let (mut map, first, rival) = (bootstrap(), load(1, 0, 10), load(2, 0, 20));
    assert_eq!(fate(&map, &first), Fate::Open);
    let flush = LibraryChange { removal: Removal::All, added: Libraries::new(), ..load(3, 1, 0) };
    [&first, &rival, &flush, &first].into_iter().for_each(|change| apply(&mut map, change));
    assert!(map.libraries().libraries.is_empty());
    assert_eq!([&first, &rival].map(|it| fate(&map, it)), [Fate::Applied, Fate::Superseded]);
    (2..300).for_each(|ver| apply(&mut map, &load(ver + 10, ver, 1)));
    assert_eq!(fate(&map, &first), Fate::Unknown);
}

#[test]
fn change_beyond_the_limit_has_no_effect() {
    let (mut map, free_len) = (bootstrap(), LIBRARIES_LEN_MAX - stored_len(&load(0, 0, 0).added));
    map.reset_version();
    apply(&mut map, &load(1, 0, free_len + 1));
    assert_eq!((map.feature_version(), map.libraries().libraries.len()), (1, 0));
    apply(&mut map, &load(2, 0, free_len));
    assert_eq!((map.feature_version(), map.libraries().libraries.len()), (3, 1));
}
