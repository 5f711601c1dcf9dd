//! Fuzzes the RESP reply decoder. The result must not depend on how the input is split, and nothing
//! may panic.
//!
//! The first byte selects the chunk size.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::resp::reply::{Decoder, Item, Limits, ReplyError};

const LIMITS: Limits = Limits { bulk_len_max: 1 << 16, elements_max: 1 << 10 };

fn decode_in_chunks(bytes: &[u8], chunk_len: usize) -> (Vec<String>, Option<ReplyError>) {
    let (mut decoder, mut at, mut end, mut replies) = (Decoder::new(LIMITS), 0, 0, vec![]);
    while end < bytes.len() {
        end = bytes.len().min(end + chunk_len);
        loop {
            match decoder.decode(&bytes[at..end]) {
                Ok(Some(reply)) => {
                    assert!(bytes[at..end].starts_with(reply.bytes) && !reply.bytes.is_empty());
                    let items: Vec<Item<'_>> = reply.items().collect();
                    // Aggregates must be complete: every item except the first is counted by an
                    // earlier item.
                    let counted: usize = items.iter().filter_map(Item::elements).sum();
                    let attributes = items.iter().filter(|item| matches!(item, Item::Attribute(_)));
                    assert_eq!(items.len(), 1 + counted + attributes.count());
                    replies.push(format!("{:?} {items:?}", reply.head));
                    at += reply.bytes.len();
                }
                Ok(None) => break,
                Err(error) => return (replies, Some(error)),
            }
        }
    }
    (replies, None)
}

fuzz_target!(|data: &[u8]| {
    let Some((&chunk_len, bytes)) = data.split_first() else { return };
    let whole = decode_in_chunks(bytes, bytes.len().max(1));
    assert_eq!(decode_in_chunks(bytes, usize::from(chunk_len).max(1)), whole);
});
