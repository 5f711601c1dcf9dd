//! Fuzzes the HTTP/1.1 request head decoder. The result must not depend on how the input is split,
//! reported offsets must be valid, and nothing may panic.
//!
//! The first byte selects the chunk size.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::http::decode::{Decoder, Refusal};

fn decode_in_chunks(bytes: &[u8], chunk_len: usize) -> Result<Option<String>, Refusal> {
    let (mut decoder, mut end) = (Decoder::new(), 0);
    while end < bytes.len() {
        end = bytes.len().min(end + chunk_len);
        if let Some(request) = decoder.decode(&bytes[..end])? {
            assert!(request.head_len <= end && !request.key.is_empty());
            if let Some(plain) = request.plain(&bytes[..request.head_len], request.namespace) {
                let reparsed = plain.request(&bytes[..request.head_len]);
                assert_eq!((&reparsed.key, reparsed.method), (&request.key, request.method));
                assert_eq!((reparsed.ttl, reparsed.stale_for), (request.ttl, request.stale_for));
            }
            return Ok(Some(format!("{request:?}")));
        }
    }
    Ok(None)
}

fuzz_target!(|data: &[u8]| {
    let Some((&chunk_len, bytes)) = data.split_first() else { return };
    let whole = decode_in_chunks(bytes, bytes.len().max(1));
    assert_eq!(decode_in_chunks(bytes, usize::from(chunk_len).max(1)), whole);
});
