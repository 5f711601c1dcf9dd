//! Follows the rename of a large collection, within a slot and across slots.

use ringhold_cluster::codec::Encode;
use ringhold_shard::intents::Transition;
use ringhold_shard::write_log::{Brake, Scope, Section};

use crate::cross_slot::tests::*;

const COUNT: usize = 600;

/// Returns a primary and its backup with a list of about 300 kB at `{a}old`.
fn with_list() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.map.apply(MapIdx(fixture.map.idx.0 + 1), 1, &[Command::EnableVersion5]);
    fixture.publish();
    fixture.world.node.latest_view.set(view_of(&fixture.map, FIRST_MEMBER));
    let elements = Vec::from_iter((0..COUNT).map(|it| format!("{it:0500}")));
    fixture.transaction(1, &format!("RPUSH {{a}}old {}", elements.join(" ")));
    (0..10).for_each(|_| fixture.acknowledge());
    fixture
}

/// Returns whether `key` has the whole list on the primary, and on the backup.
fn holders(fixture: &Fixture, key: &str) -> [bool; 2] {
    let (bytes, primary) = (key.as_bytes(), fixture.shards.read(0));
    let at = HashSeed::new(SEED).key(bytes);
    [&*primary, &fixture.backup.0].map(|shard| {
        let Lookup::Hit(entry) = shard.store().peek(NamespaceId::DEFAULT, bytes, at, now().unix())
        else {
            return false;
        };
        let list = entry.collection(now().unix()).unwrap();
        assert!(
            list.iter()
                .map(|it| it.name.to_vec())
                .eq((0..COUNT).map(|it| format!("{it:0500}").into_bytes()))
        );
        true
    })
}

/// Runs `commands` to their end, and returns the most bytes that the replication log has held.
fn log_len_max(fixture: &mut Fixture, commands: &str) -> usize {
    fixture.transaction(2, commands);
    let step = |_| {
        let len = fixture.shards.read(0).replicas().unwrap().logs_len();
        fixture.acknowledge();
        len
    };
    let len_max = (0..60).map(step).max().unwrap();
    assert_eq!(fixture.commit_count(), 2, "{commands}");
    len_max
}

#[test]
fn no_operation_holds_a_renamed_collection() {
    for (commands, target, is_kept) in [
        ("RENAME {a}old {a}new", "{a}new", false),
        ("RENAME {a}old new", "new", false),
        ("RENAMENX {a}old new", "new", false),
        ("COPY {a}old new", "new", true),
        ("RENAME {a}old new; LLEN new", "new", false),
        ("COPY {a}old {b}1; COPY {a}old {b}2", "{b}1", true),
    ] {
        let mut fixture = with_list();
        assert!(log_len_max(&mut fixture, commands) < 50_000, "{commands}");
        assert_eq!(
            [target, "{a}old"].map(|it| holders(&fixture, it)),
            [[true; 2], [is_kept; 2]],
            "{commands}"
        );
    }
}

#[test]
fn source_that_the_transaction_has_written_travels_whole() {
    let mut fixture = with_list();
    assert!(log_len_max(&mut fixture, "RPUSH {a}old x; RPOP {a}old; RENAME {a}old new") > 300_000);
    assert_eq!(holders(&fixture, "new"), [true; 2]);
}

#[test]
fn existing_target_stays_without_a_copy() {
    let mut fixture = with_list();
    assert!(log_len_max(&mut fixture, "SET new x; RENAMENX {a}old new; COPY {a}old new") < 5000);
    assert_eq!(holders(&fixture, "{a}old"), [true; 2]);
}

#[test]
fn saved_intent_has_the_contents_of_its_copy() {
    let mut fixture = with_list();
    fixture.transaction(2, "RENAME {a}old new");
    let saved_len = |_| {
        fixture.acknowledge();
        let saved =
            Vec::<Transition>::from_iter(fixture.backup.0.saved_transitions(Slot::of_key(b"new")));
        saved.to_bytes().len()
    };
    assert!((0..60).map(saved_len).max() > Some(COUNT * 500));
}

/// Returns the sections of the primary's log for a rename across slots. After each step, the writer
/// looks at the times in `looks_ms`.
fn sections_of_rename(looks_ms: &[u64]) -> Vec<Section> {
    let mut fixture = with_list();
    let log = Arc::clone(fixture.shards.log_state());
    log.set_limits(400_000, Brake::Off);
    fixture.shards.write(0).start_write_log(Scope::All, &fixture.world.node.content_types);
    fixture.transaction(2, "RENAME {a}old new");
    let mut sections = Vec::new();
    for _ in 0..60 {
        fixture.acknowledge();
        for &ms in looks_ms {
            let point = log.end_point();
            let mut shard = fixture.shards.write(0);
            for section in shard.take_sections(point) {
                log.remove_backlog(section.records.len() as u64);
                sections.push(section);
            }
            shard.time_copies(now().instant.after(Duration::from_millis(ms)));
        }
    }
    assert_eq!(holders(&fixture, "new"), [true; 2]);
    sections
}

fn is_partial(section: &Section) -> bool {
    section.whole_from > section.point
}

#[test]
fn write_log_gets_no_intent_with_the_contents_of_its_copy() {
    let sections = sections_of_rename(&[0]);
    let lens = Vec::from_iter(sections.iter().map(|section| section.records.len()));
    assert!(lens.iter().all(|len| *len < 100_000), "{lens:?}");
    assert!(lens.iter().sum::<usize>() > COUNT * 500, "{lens:?}");

    // No replay may end between the intent and the last chunk.
    let mut runs = Vec::from_iter(sections.iter().map(is_partial));
    runs.dedup();
    assert_eq!(runs, [false, true, false]);
}

#[test]
fn write_log_gets_the_contents_of_a_copy_whose_commit_is_overdue() {
    let sections = sections_of_rename(&[0, 3000, 3000]);
    let whole = sections.iter().find(|section| section.records.len() > COUNT * 500).unwrap();
    assert!(whole.has_transactions && !is_partial(whole));
}
