//! The properties of the decoder, for the fuzz target and the tests.

use alloc::vec::Vec;

use super::decode::{Decoded, Decoder};
use super::encode::{Exchange, Hit, Status};
use super::{Format, Invalid, KEY_LEN_MAX, LINE_LEN_MAX, Operation, Request};

/// A limit that random input often exceeds.
const VALUE_LEN_MAX: usize = 100;

/// Returns the requests in `input`, up to one that closes the connection.
///
/// # Panics
///
/// If the result depends on how the input arrives, or a limit is exceeded.
#[must_use]
pub fn decode_checked(input: &[u8]) -> Vec<Request> {
    let whole = decode_in_steps(input, input.len());
    for step in [1, 7] {
        assert_eq!(decode_in_steps(input, step), whole, "in steps of {step} bytes");
    }
    whole
}

fn decode_in_steps(all: &[u8], step: usize) -> Vec<Request> {
    let (mut decoder, mut requests, mut start, mut end) = (Decoder::default(), Vec::new(), 0, 0);
    // No request may be complete before the offset that the decoder has asked for.
    let mut awaited_end = 0;
    loop {
        let input = &all[..end];
        let next = match decoder.decode(input, start, VALUE_LEN_MAX) {
            Decoded::Incomplete(_) if end == all.len() => return requests,
            Decoded::Incomplete(missing_len) => {
                awaited_end = awaited_end.max(end + missing_len);
                assert!(awaited_end - start <= LINE_LEN_MAX + VALUE_LEN_MAX + 2);
                end = all.len().min(end + step);
                continue;
            }
            Decoded::Discarded(next) => next,
            Decoded::Request(request, next) => {
                if request.operation.is_keyed() {
                    check_forwarding(Exchange { request: &request, input }, &input[start..next]);
                }
                let is_last = request.operation == Operation::Invalid(Invalid::Framing);
                requests.push(request);
                if is_last {
                    return requests;
                }
                next
            }
        };
        assert!(start < next && next <= end && awaited_end <= end);
        start = next;
    }
}

/// Checks that another node executes and answers a request as this one would.
fn check_forwarding(original: Exchange<'_>, bytes: &[u8]) {
    assert!((1..=KEY_LEN_MAX).contains(&original.key().len()));
    assert!(original.value().len() <= VALUE_LEN_MAX);
    let mut input = original.detach(original.key()).unwrap_or_else(|| bytes.to_vec());
    if input.starts_with(b"set ") && input.len() < LINE_LEN_MAX {
        // A leading space makes the general parser check the result of the fast one.
        input.insert(0, b' ');
    }
    let input = &input;
    let Decoded::Request(request, next) = &Decoder::default().decode(input, 0, VALUE_LEN_MAX)
    else {
        panic!("a forwarded request is complete");
    };
    assert_eq!(*next, input.len());
    let [one, other] = [original, Exchange { request, input }].map(|exchange| {
        let mut replies = Vec::new();
        if let Format::Removal { .. } = original.request.format {
            // An unconditional write has no other outcome.
            exchange.status(Status::Done(0), &mut replies);
            return (exchange.request.operation, exchange.key(), exchange.value(), replies, false);
        }
        exchange.status(Status::NotFound, &mut replies);
        let has_value = exchange.begin_hit(&Hit::default(), &mut replies);
        (exchange.request.operation, exchange.key(), exchange.value(), replies, has_value)
    });
    assert_eq!(one, other);
}
