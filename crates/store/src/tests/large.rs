//! Tests of receiving large values, and of charging and releasing their memory.

use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentType, ContentTypeId, Deadlines};

use super::{Bench, NS};
use crate::entry::{Decision, Lookup, Outcome, Put, UpdateError, Value, ValueRef};
use crate::large::{Coming, LargeWriter, PAGE_LEN};

/// Builds a put of the value in `writer`.
fn put_of(writer: &mut Option<LargeWriter>) -> Put<'_> {
    Put {
        value: Value::Large(writer),
        kind: 0,
        deadlines: Deadlines::NEVER,
        client_flags: 0,
        content_type: ContentType::NONE,
    }
}

#[test]
fn large_value_is_received_in_parts_and_charged_until_its_last_reader_lets_go() {
    let mut bench = Bench::new();
    let value: Vec<u8> = (0..200_000u32).map(|n| n.to_le_bytes()[0]).collect();
    let writer =
        bench.shard.begin_large(NS, (value.len(), Coming::InParts), bench.now, &mut bench.twin);
    let mut writer = writer.expect("enough memory is available");
    for part in value.chunks(1000) {
        writer.write(part);
    }
    assert_eq!(writer.remaining(), 0);
    let mut writer = Some(writer);
    let content_type = ContentType::Row(ContentTypeId(3));
    let put = Put { client_flags: 9, content_type, ..put_of(&mut writer) };
    let done = bench.update("large", Decision::Put(put)).expect("enough memory is available");
    assert!(matches!(done, Outcome::Put { created: true, .. }));
    assert!(writer.is_none(), "a successful put takes the writer");
    bench.check("large");
    let at = bench.seed.key(b"large");
    let Lookup::Hit(entry) = bench.shard.peek(NS, b"large", at, bench.now) else {
        panic!("the entry exists")
    };
    assert_eq!(
        (entry.client_flags(), entry.content_type()),
        (9, ContentType::Row(ContentTypeId(3)))
    );
    let ValueRef::Large(large) = entry.value() else { panic!("the value is stored in pages") };
    let reader = Arc::clone(large);
    let with_reader = bench.budget.used();
    let item_bytes = bench.shard.stats().item_bytes;
    assert!(
        (200_000..with_reader).contains(&item_bytes),
        "{item_bytes} item bytes include the large value"
    );
    bench.update("large", Decision::Delete).expect("a delete succeeds");
    bench.shard.check_invariants();
    assert_eq!(bench.shard.stats().item_bytes, 0);
    assert!(
        with_reader - bench.budget.used() < 200_000,
        "the value stays charged while a reader holds it"
    );
    drop(reader);
    assert!(with_reader - bench.budget.used() >= 200_000, "the last reader releases the charge");
}

#[test]
fn what_was_received_is_moved_to_its_place_in_a_longer_value() {
    let mut bench = Bench::new();
    let before = bench.budget.used();
    let received: Vec<u8> = (0..=250).cycle().take(150_001).collect();
    for gap in [0, 1, 4_095, PAGE_LEN - 1, PAGE_LEN, PAGE_LEN + 1, 200_000] {
        let writer = bench.shard.begin_large(
            NS,
            (received.len(), Coming::InParts),
            bench.now,
            &mut bench.twin,
        );
        let mut writer = writer.expect("enough memory is available");
        writer.write(&received);
        let len = gap + received.len() + 10;
        let grown = bench.shard.grow_large(
            NS,
            &mut writer,
            (len, Coming::InParts),
            bench.now,
            &mut bench.twin,
        );
        grown.expect("enough memory is available");
        writer.shift(gap);
        let front: Vec<u8> = (1..=7).cycle().take(gap).collect();
        let (first, second) = front.split_at(gap / 3);
        writer.overwrite(first.len(), second);
        writer.overwrite(0, first);
        writer.write(b"0123456789");
        writer.truncate();
        let value = writer.finish();
        let bytes: Vec<u8> = value.chunks().flatten().copied().collect();
        assert!(bytes == [&front, &received[..], b"0123456789"].concat(), "gap of {gap} bytes");
    }
    assert_eq!(bench.budget.used(), before);
}

#[test]
fn what_is_added_to_a_value_finds_room_in_a_full_namespace() {
    let quota = 4 << 20;
    let small = [b's'; 400];
    // Test both appending to an existing value and creating a new one.
    for before in [300_000, 0] {
        let mut bench = Bench::new();
        let done = bench.shard.configure(NS, Some(quota), true, bench.now, &mut bench.twin);
        done.expect("enough memory is available");
        let fill = |bench: &mut Bench, first: u32| {
            for number in first..first + 20_000 {
                bench
                    .put(&alloc::format!("{number}"), &small, None)
                    .expect("enough memory is available");
            }
        };
        fill(&mut bench, 0);
        let coming = (300_000, Coming::InParts);
        let writer = bench.shard.begin_large(NS, coming, bench.now, &mut bench.twin);
        let mut writer = writer.expect("enough memory is available");
        writer.write(&[b'a'; 300_000]);
        // Other writes use up the quota that was freed for the value.
        fill(&mut bench, 20_000);
        let whole = (300_000 + before, Coming::Whole);
        let grown = bench.shard.grow_large(NS, &mut writer, whole, bench.now, &mut bench.twin);
        grown.expect("eviction frees quota for the whole value");
        writer.write(&alloc::vec![b'b'; before]);
        writer.truncate();
        let mut writer = Some(writer);
        bench
            .update("large", Decision::Put(put_of(&mut writer)))
            .expect("enough memory is available");
        bench.shard.check_invariants();
    }
}

#[test]
fn a_value_of_unknown_length_is_charged_page_by_page_and_for_what_it_is_in_the_end() {
    let mut bench = Bench::new();
    let before = bench.budget.used();
    let value: Vec<u8> = (0..200_001u32).map(|n| n.to_le_bytes()[0]).collect();
    let writer = bench.shard.begin_large(NS, (0, Coming::InParts), bench.now, &mut bench.twin);
    let mut writer = writer.expect("enough memory is available");
    let mut filled = 0;
    for part in value.chunks(7001) {
        filled += part.len();
        let grown = bench.shard.grow_large(
            NS,
            &mut writer,
            (filled, Coming::InParts),
            bench.now,
            &mut bench.twin,
        );
        grown.expect("enough memory is available");
        writer.write(part);
        let ahead =
            bench.budget.used() - before - u64::try_from(filled).expect("length is in range");
        assert!(ahead <= 66 * 1024, "{ahead} more bytes are charged than were received");
    }
    writer.truncate();
    let known =
        bench.shard.begin_large(NS, (value.len(), Coming::InParts), bench.now, &mut bench.twin);
    let both = bench.budget.used() - before;
    drop(known.expect("enough memory is available"));
    assert_eq!(
        (bench.budget.used() - before) * 2,
        both,
        "the charge equals that of a value of known length"
    );
    let mut writer = Some(writer);
    bench.update("large", Decision::Put(put_of(&mut writer))).expect("enough memory is available");
    bench.check("large");
    bench.shard.check_invariants();
    // Growing past the maximum length fails, and dropping the writer releases its whole charge.
    bench.update("large", Decision::Delete).expect("a delete succeeds");
    let most = bench.shard.begin_large(NS, (1 << 20, Coming::InParts), bench.now, &mut bench.twin);
    let mut writer = most.expect("enough memory is available");
    let used = bench.budget.used();
    let grown = bench.shard.grow_large(
        NS,
        &mut writer,
        ((1 << 20) + 1, Coming::InParts),
        bench.now,
        &mut bench.twin,
    );
    assert!(matches!(grown, Err(UpdateError::TooLarge { .. })), "{grown:?}");
    assert_eq!((writer.len(), bench.budget.used()), (1 << 20, used), "the writer is unchanged");
    drop(writer);
    assert_eq!(bench.budget.in_flight(), 0);
}
