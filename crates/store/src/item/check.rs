//! The round-trip property of the item codec, shared by the fixed-seed tests and the fuzzer.

use alloc::vec;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentType, ContentTypeId, Deadlines, Version};
use ringhold_types::time::UnixTime;

use super::{ALIGN, EPOCH_MS, Item, ItemDraft, Payload, is_far, set_credit, set_deadlines};
use crate::compression::KIND_COMPRESSED;
use crate::entry::KIND_MAX;

/// The byte that fills the buffer before encoding, to detect writes past the end of the item.
const CANARY: u8 = 0xA5;

/// A reader over the fuzz input. Yields zeros once the input is exhausted.
struct FuzzInput<'a>(&'a [u8]);

impl FuzzInput<'_> {
    fn number(&mut self, bytes: usize) -> u64 {
        let mut le = [0; 8];
        let (now, later) = self.0.split_at(bytes.min(self.0.len()));
        le[..now.len()].copy_from_slice(now);
        self.0 = later;
        u64::from_le_bytes(le)
    }

    fn byte(&mut self) -> u8 {
        self.number(1).to_le_bytes()[0]
    }

    /// Reads a length of at most `max`, biased toward the boundaries of the header's length
    /// fields.
    fn len(&mut self, edge: usize, max: usize) -> usize {
        let near = usize::from(self.byte() % 8);
        let len = match self.byte() % 4 {
            0 => near,
            1 => edge - 4 + near,
            2 => usize::from(self.byte()),
            _ => usize::try_from(self.number(3)).unwrap_or(0),
        };
        len % (max + 1)
    }

    fn deadlines(&mut self) -> Deadlines {
        let mut time = |bit: u8| {
            let choice = self.byte();
            let at = self.number(5) << if choice >= 224 { choice % 24 } else { 0 };
            (choice >> bit & 1 == 1).then_some(UnixTime(EPOCH_MS - 1000 + at))
        };
        let (hard, soft) = (time(0), time(0));
        Deadlines { hard, soft, is_cached: hard.is_none() && self.byte() & 1 == 1 }
    }
}

/// Clamps the deadlines to the range that an item can represent.
fn clamp_deadlines(deadlines: Deadlines) -> Deadlines {
    let clamp = |time: UnixTime| UnixTime(time.0.max(EPOCH_MS));
    Deadlines { hard: deadlines.hard.map(clamp), soft: deadlines.soft.map(clamp), ..deadlines }
}

/// Encodes the item that `input` describes and returns its flags.
///
/// Asserts that every field decodes unchanged, that nothing is written past the item, and that
/// in-place updates change only their own field.
///
/// # Panics
///
/// Panics if the codec violates one of these properties.
pub fn check(input: &[u8]) -> u16 {
    let mut input = FuzzInput(input);
    let kind = Some(input.byte() & 7).filter(|it| *it <= KIND_MAX).unwrap_or(KIND_COMPRESSED);
    let credit = input.byte() & 7;
    let is_large = input.byte() % 4 == 0;
    let deadlines = input.deadlines();
    let client_flags = if input.byte() % 2 == 0 { 0 } else { input.number(4) };
    let client_flags = u32::try_from(client_flags).unwrap_or(0);
    let text = [b't'; ContentType::TEXT_LEN_MAX];
    let content_type = match input.byte() % 4 {
        0 | 1 => ContentType::NONE,
        2 => ContentType::Interned(ContentTypeId(0xFFFE)),
        _ => ContentType::Text(&text[..usize::from(input.byte())]),
    };
    let version = Version(input.number(7));
    let handle = u32::try_from(input.number(4)).unwrap_or(0);
    let (key_len, value_len) = (input.len(255, 65_535), input.len(65_536, 70_000));
    let salt = input.byte();
    let bytes = |len: usize, salt: u8| -> Vec<u8> {
        (0u8..=250).cycle().map(|n| n.wrapping_mul(salt | 1)).take(len).collect()
    };
    let (key, value) = (bytes(key_len, salt), bytes(value_len, !salt));
    let payload = if is_large {
        Payload::Handle { handle, value_len }
    } else {
        Payload::Inline { key: &key, value: &value }
    };
    let draft = ItemDraft { payload, kind, deadlines, client_flags, content_type, credit };
    let len = draft.len();
    assert!(len.is_multiple_of(ALIGN), "items are aligned");
    let mut buf = vec![CANARY; len + 16];
    draft.encode(version, &mut buf);
    assert!(buf[len..].iter().all(|&byte| byte == CANARY), "nothing is written past the item");

    let read = |buf: &[u8], deadlines: Deadlines, credit: u8| {
        let item = Item::new(buf);
        assert_eq!((item.len(), item.value_len()), (len, value_len));
        assert_eq!((item.version(), item.kind(), item.credit()), (version, kind, credit));
        assert_eq!((item.client_flags(), item.content_type()), (client_flags, content_type));
        assert_eq!((item.hard(), item.deadlines()), (deadlines.hard, deadlines));
        assert_eq!(item.is_large(), is_large);
        if is_large {
            assert_eq!(item.handle(), handle);
        } else {
            assert!(item.key() == key && item.value() == value, "key and value round-trip");
        }
        item.flags
    };
    let stored = clamp_deadlines(deadlines);
    let shape = read(&buf, stored, credit);
    assert_eq!(draft.fits_over(Item::new(&buf)), !is_large, "an inline item can overwrite itself");

    let credit = input.byte() & 7;
    set_credit(&mut buf, credit);
    read(&buf, stored, credit);
    let others = input.deadlines();
    let has_fields = (others.hard.is_none() || deadlines.hard.is_some())
        && (others.soft.is_none() || deadlines.soft.is_some())
        && (!is_far(others) || is_far(deadlines));
    assert_eq!(
        set_deadlines(&mut buf, others),
        has_fields,
        "updating a deadline requires its field"
    );
    read(&buf, if has_fields { clamp_deadlines(others) } else { stored }, credit);
    assert!(buf[len..].iter().all(|&byte| byte == CANARY), "nothing is written past the item");
    shape
}
