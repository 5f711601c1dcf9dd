//! Tests of receiving large values, and of charging and releasing their memory.

use alloc::sync::Arc;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentType, ContentTypeId, Deadlines};

use super::{Fixture, NS};
use crate::entry::{Decision, Eviction, Lookup, Outcome, Put, UpdateError, Value, ValueRef};
use crate::large::{IncomingValue, LargeWriter, PAGE_LEN};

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
fn large_value_stays_charged_until_its_last_reader_drops_it() {
    let mut fixture = Fixture::new();
    let value: Vec<u8> = (0..200_000u32).map(|n| n.to_le_bytes()[0]).collect();
    let writer = fixture.shard.begin_large(
        NS,
        IncomingValue::streamed(value.len()),
        fixture.now,
        &mut fixture.model,
    );
    let mut writer = writer.expect("enough memory is available");
    for part in value.chunks(1000) {
        writer.write(part);
    }
    assert_eq!(writer.remaining(), 0);
    let mut writer = Some(writer);
    let content_type = ContentType::Interned(ContentTypeId(3));
    let put = Put { client_flags: 9, content_type, ..put_of(&mut writer) };
    let result = fixture.update("large", Decision::Put(put)).expect("enough memory is available");
    assert!(matches!(result, Outcome::Put { created: true, .. }));
    assert!(writer.is_none(), "a successful put takes the writer");
    fixture.check("large");
    let at = fixture.seed.key(b"large");
    let Lookup::Hit(entry) = fixture.shard.peek(NS, b"large", at, fixture.now) else {
        panic!("the entry exists")
    };
    assert_eq!(
        (entry.client_flags(), entry.content_type()),
        (9, ContentType::Interned(ContentTypeId(3)))
    );
    let ValueRef::Large(large) = entry.stored() else { panic!("the value is stored in pages") };
    let reader = Arc::clone(large);
    let with_reader = fixture.budget.used();
    let item_bytes = fixture.shard.stats().item_bytes;
    assert!(
        (200_000..with_reader).contains(&item_bytes),
        "{item_bytes} item bytes include the large value"
    );
    fixture.update("large", Decision::Delete).expect("a delete succeeds");
    fixture.shard.check_invariants();
    assert_eq!(fixture.shard.stats().item_bytes, 0);
    assert!(
        with_reader - fixture.budget.used() < 200_000,
        "the value stays charged while a reader holds it"
    );
    drop(reader);
    assert!(with_reader - fixture.budget.used() >= 200_000, "the last reader releases the charge");
}

#[test]
fn shift_moves_received_bytes_within_a_grown_value() {
    let mut fixture = Fixture::new();
    let before = fixture.budget.used();
    let received: Vec<u8> = (0..=250).cycle().take(150_001).collect();
    for gap in [0, 1, 4_095, PAGE_LEN - 1, PAGE_LEN, PAGE_LEN + 1, 200_000] {
        let writer = fixture.shard.begin_large(
            NS,
            IncomingValue::streamed(received.len()),
            fixture.now,
            &mut fixture.model,
        );
        let mut writer = writer.expect("enough memory is available");
        writer.write(&received);
        let len = gap + received.len() + 10;
        let grown = fixture.shard.grow_large(
            NS,
            &mut writer,
            IncomingValue::streamed(len),
            fixture.now,
            &mut fixture.model,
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
    assert_eq!(fixture.budget.used(), before);
}

#[test]
fn growing_a_value_evicts_in_a_full_namespace() {
    let quota = 4 << 20;
    let small = [b's'; 400];
    // Test both appending to an existing value and creating a new one.
    for before in [300_000, 0] {
        let mut fixture = Fixture::new();
        let result = fixture.shard.configure(
            NS,
            Some(quota),
            Eviction::All,
            fixture.now,
            &mut fixture.model,
        );
        result.expect("enough memory is available");
        let fill = |fixture: &mut Fixture, first: u32| {
            for number in first..first + 20_000 {
                fixture
                    .put(&alloc::format!("{number}"), &small, None)
                    .expect("enough memory is available");
            }
        };
        fill(&mut fixture, 0);
        let streamed = IncomingValue::streamed(300_000);
        let writer = fixture.shard.begin_large(NS, streamed, fixture.now, &mut fixture.model);
        let mut writer = writer.expect("enough memory is available");
        writer.write(&[b'a'; 300_000]);
        // Other writes use up the quota that was freed for the value.
        fill(&mut fixture, 20_000);
        let whole = IncomingValue::whole(300_000 + before);
        let grown =
            fixture.shard.grow_large(NS, &mut writer, whole, fixture.now, &mut fixture.model);
        grown.expect("eviction frees quota for the whole value");
        writer.write(&alloc::vec![b'b'; before]);
        writer.truncate();
        let mut writer = Some(writer);
        fixture
            .update("large", Decision::Put(put_of(&mut writer)))
            .expect("enough memory is available");
        fixture.shard.check_invariants();
    }
}

#[test]
fn value_of_unknown_length_is_charged_page_by_page() {
    let mut fixture = Fixture::new();
    let before = fixture.budget.used();
    let value: Vec<u8> = (0..200_001u32).map(|n| n.to_le_bytes()[0]).collect();
    let writer =
        fixture.shard.begin_large(NS, IncomingValue::streamed(0), fixture.now, &mut fixture.model);
    let mut writer = writer.expect("enough memory is available");
    let mut filled = 0;
    for part in value.chunks(7001) {
        filled += part.len();
        let grown = fixture.shard.grow_large(
            NS,
            &mut writer,
            IncomingValue::streamed(filled),
            fixture.now,
            &mut fixture.model,
        );
        grown.expect("enough memory is available");
        writer.write(part);
        let ahead =
            fixture.budget.used() - before - u64::try_from(filled).expect("length is in range");
        assert!(ahead <= 66 * 1024, "{ahead} more bytes are charged than were received");
    }
    writer.truncate();
    let known = fixture.shard.begin_large(
        NS,
        IncomingValue::streamed(value.len()),
        fixture.now,
        &mut fixture.model,
    );
    let both = fixture.budget.used() - before;
    drop(known.expect("enough memory is available"));
    assert_eq!(
        (fixture.budget.used() - before) * 2,
        both,
        "the charge equals that of a value of known length"
    );
    let mut writer = Some(writer);
    fixture
        .update("large", Decision::Put(put_of(&mut writer)))
        .expect("enough memory is available");
    fixture.check("large");
    fixture.shard.check_invariants();
    // Growing past the maximum length fails, and dropping the writer releases its whole charge.
    fixture.update("large", Decision::Delete).expect("a delete succeeds");
    let most = fixture.shard.begin_large(
        NS,
        IncomingValue::streamed(1 << 20),
        fixture.now,
        &mut fixture.model,
    );
    let mut writer = most.expect("enough memory is available");
    let used = fixture.budget.used();
    let grown = fixture.shard.grow_large(
        NS,
        &mut writer,
        IncomingValue::streamed((1 << 20) + 1),
        fixture.now,
        &mut fixture.model,
    );
    assert!(matches!(grown, Err(UpdateError::TooLarge { .. })), "{grown:?}");
    assert_eq!((writer.len(), fixture.budget.used()), (1 << 20, used), "the writer is unchanged");
    drop(writer);
    assert_eq!(fixture.budget.in_flight(), 0);
}
