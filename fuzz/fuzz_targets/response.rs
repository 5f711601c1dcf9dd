//! Fuzzes the HTTP/1.1 response decoder. The result must not depend on how the input is split, and
//! nothing may panic.
//!
//! The low seven bits of the first byte select the chunk size. The top bit selects whether the
//! request was `HEAD`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringhold_wire::http::response::{Body, Decoder, RequestMethod, ResponseError};

fn decode_in_chunks(
    bytes: &[u8],
    chunk_len: usize,
    request_method: RequestMethod,
) -> (Vec<String>, Option<ResponseError>) {
    let (mut decoder, mut body, mut at, mut end) = (Decoder::new(), None::<Body>, 0, 0);
    let mut read: Vec<String> = vec![];
    while end < bytes.len() {
        end = bytes.len().min(end + chunk_len);
        loop {
            let input = &bytes[at..end];
            let Some(body_decoder) = &mut body else {
                match decoder.decode(input, request_method) {
                    Ok(Some(head)) => {
                        assert!(input.starts_with(head.bytes));
                        read.push(format!("{head:?} {:?}", head.field("content-length")));
                        body = Some(Body::new(head.framing));
                        at += head.bytes.len();
                        continue;
                    }
                    Ok(None) => break,
                    Err(error) => return (read, Some(error)),
                }
            };
            match body_decoder.decode(input) {
                Ok(part) => {
                    assert!(part.used <= input.len() && part.content.len() <= part.used);
                    at += part.used;
                    if let Some(last) = read.last_mut() {
                        last.extend(part.content.iter().map(|byte| char::from(*byte)));
                    }
                    if part.is_last {
                        body = None;
                    } else if part.used == 0 {
                        break;
                    }
                }
                Err(error) => return (read, Some(error)),
            }
        }
    }
    (read, None)
}

fuzz_target!(|data: &[u8]| {
    let Some((&first, bytes)) = data.split_first() else { return };
    let request_method = if first & 128 == 0 { RequestMethod::Other } else { RequestMethod::Head };
    let whole = decode_in_chunks(bytes, bytes.len().max(1), request_method);
    assert_eq!(decode_in_chunks(bytes, usize::from(first & 127).max(1), request_method), whole);
});
