//! Tests of the item codec on an explicit list of layouts.

use alloc::vec;

use ringhold_types::entry::{ContentType, ContentTypeId, Deadlines, Version};
use ringhold_types::time::UnixTime;

use crate::item::{ALIGN, Item, ItemDraft, Payload, set_deadlines};

const VERSION: Version = Version(0x0012_3456_789A_BCDE);

/// Encodes a draft into a prefilled buffer and checks every decoded field.
fn check(draft: &ItemDraft<'_>) {
    let mut bytes = vec![0xA5; draft.len() + 64];
    draft.encode(VERSION, &mut bytes);
    assert!(
        bytes[draft.len()..].iter().all(|&byte| byte == 0xA5),
        "nothing is written past the item"
    );
    let item = Item::new(&bytes);
    assert_eq!(item.len(), draft.len());
    assert_eq!(item.len() % ALIGN, 0);
    assert_eq!((item.version(), item.kind(), item.credit()), (VERSION, draft.kind, draft.credit));
    assert_eq!((item.deadlines(), item.client_flags()), (draft.deadlines, draft.client_flags));
    assert_eq!(item.content_type(), draft.content_type);
    match draft.payload {
        Payload::Inline { key, value } => assert_eq!((item.key(), item.value()), (key, value)),
        Payload::Handle { handle, value_len } => {
            assert_eq!((item.is_large(), item.handle()), (true, handle));
            assert_eq!((item.value_len(), item.key_len()), (value_len, 0));
        }
    }
    assert!(draft.fits_over(item) != item.is_large(), "an inline item can overwrite itself");
    // Updating the deadlines must not change any other field.
    let later = Deadlines {
        hard: draft.deadlines.hard.map(|_| UnixTime(1_900_000_000_000)),
        soft: draft.deadlines.soft.map(|_| UnixTime(1_800_000_000_000)),
        ..draft.deadlines
    };
    assert!(set_deadlines(&mut bytes, later));
    let item = Item::new(&bytes);
    assert_eq!((item.deadlines(), item.content_type()), (later, draft.content_type));
    assert_eq!(item.len(), draft.len());
}

#[test]
fn boundary_lengths_round_trip_in_every_layout() {
    let (key, value, text) =
        (vec![b'k'; 300], vec![b'v'; 70_000], [b't'; ContentType::TEXT_LEN_MAX]);
    let types = [
        ContentType::NONE,
        ContentType::Interned(ContentTypeId(7)),
        ContentType::Interned(ContentTypeId(0xFFFE)),
        ContentType::Text(&text[..1]),
        ContentType::Text(&text),
    ];
    let mut payloads = vec![Payload::Handle { handle: 0xDEAD_BEEF, value_len: 12_345_678 }];
    for key_len in [0, 1, 254, 255, 300] {
        for value_len in [0, 1, 2, 3, 5, 255, 256, 1023, 1024, 65_535, 65_536] {
            payloads.push(Payload::Inline { key: &key[..key_len], value: &value[..value_len] });
        }
    }
    for payload in payloads {
        for content_type in types {
            for shape in 0..16 {
                let at = |flag: u64, time| (shape & flag != 0).then_some(UnixTime(time));
                check(&ItemDraft {
                    payload,
                    kind: 3,
                    deadlines: Deadlines {
                        hard: at(1, 1_790_000_000_000),
                        soft: at(2, 1_780_000_000_000),
                        is_cached: shape & 9 == 8,
                    },
                    client_flags: if shape & 4 == 0 { 0 } else { 0xC0FF_EE00 },
                    content_type,
                    credit: 5,
                });
            }
        }
    }
}

#[test]
fn content_type_text_enlarges_only_its_own_item() {
    let draft = |content_type| ItemDraft {
        payload: Payload::Inline { key: b"key", value: b"value" },
        kind: 0,
        deadlines: Deadlines::NEVER,
        client_flags: 0,
        content_type,
        credit: 0,
    };
    assert_eq!(draft(ContentType::NONE).len(), 20);
    assert_eq!(draft(ContentType::Interned(ContentTypeId(9))).len(), 24);
    assert_eq!(draft(ContentType::Text(b"text/css")).len(), 32);
}
