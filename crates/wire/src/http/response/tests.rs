//! Tests of the HTTP response decoder.

extern crate std;

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use std::format;

use ringhold_types::prng::Prng;

use super::{
    Body, CHUNK_LINE_LEN_MAX, Decoder, Framing, HEAD_LEN_MAX, RequestMethod, ResponseError,
    TRAILERS_LEN_MAX,
};
use crate::http::encode::Head;
use crate::http::prefix_cache::ResponseCache;

/// The status, framing, keep-alive flag and body of each response, then any error, then whether the
/// connection may close.
type Outcome = (Vec<(u16, Framing, bool, String)>, Option<ResponseError>, bool);

/// Decodes the responses in `bytes`, delivered in pieces that end at `cuts`.
fn read_in_pieces(bytes: &[u8], cuts: &[usize], method: RequestMethod) -> Outcome {
    let (mut decoder, mut body, mut at) = (Decoder::new(), None::<Body>, 0);
    let mut read: Vec<(u16, Framing, bool, String)> = vec![];
    for &cut in cuts.iter().chain([&bytes.len()]) {
        loop {
            let input = &bytes[at..cut];
            if let Some(current) = &mut body {
                match current.decode(input) {
                    Ok(piece) => {
                        at += piece.used;
                        let text = String::from_utf8_lossy(piece.content);
                        read.last_mut().expect("a head precedes the body").3.push_str(&text);
                        if piece.is_last {
                            body = None;
                        } else if piece.used == 0 {
                            break;
                        }
                    }
                    Err(error) => return (read, Some(error), false),
                }
                continue;
            }
            match decoder.decode(input, method) {
                Ok(Some(head)) => {
                    assert_eq!(
                        head.bytes,
                        &input[..head.bytes.len()],
                        "the head is a prefix of the input"
                    );
                    at += head.bytes.len();
                    read.push((head.status, head.framing, head.is_keep_alive, String::new()));
                    body = Some(Body::new(head.framing));
                }
                Ok(None) => break,
                Err(error) => return (read, Some(error), false),
            }
        }
    }
    let may_close = body.map_or(at == bytes.len(), |body| body.may_close());
    (read, None, may_close)
}

/// Checks that the result is the same for every two-way split, byte by byte, and for random splits.
fn check_splits(bytes: &[u8], method: RequestMethod, prng: &mut Prng) -> Outcome {
    let whole = read_in_pieces(bytes, &[], method);
    for cut in 0..bytes.len() {
        assert_eq!(read_in_pieces(bytes, &[cut], method), whole, "cut at {cut}");
    }
    let every: Vec<usize> = (0..bytes.len()).collect();
    assert_eq!(read_in_pieces(bytes, &every, method), whole, "byte by byte");
    let some: Vec<usize> = every.into_iter().filter(|_| prng.below(6) == 0).collect();
    assert_eq!(read_in_pieces(bytes, &some, method), whole, "cut at {some:?}");
    whole
}

fn check(text: &str, expected: &[(u16, Framing, bool, &str)]) {
    let expected = expected.iter().map(|(status, framing, is_keep_alive, body)| {
        (*status, *framing, *is_keep_alive, String::from(*body))
    });
    let outcome = check_splits(text.as_bytes(), RequestMethod::Other, &mut Prng::new(3));
    assert_eq!(outcome, (expected.collect(), None, true), "{text:?}");
}

#[test]
fn body_framing_follows_the_head() {
    use Framing::{Chunked, Length, UntilClose};
    check(
        "HTTP/1.1 200 OK\r\ncontent-length: 5\r\nX: y\r\n\r\nhelloHTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
        &[(200, Length(5), true, "hello"), (404, Length(0), true, "")],
    );
    check(
        "HTTP/1.1 204 No Content\r\n\r\nHTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n",
        &[(204, Length(0), true, ""), (304, Length(0), true, "")],
    );
    check(
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 Created\r\nConnection: x, close\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\na",
        &[(100, Length(0), true, ""), (201, Length(1), false, "a")],
    );
    check(
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n5;ext=1\r\nhel\r\n\r\nA\r\n0123456789\r\n0\r\nT: x\r\n\r\nHTTP/1.1 200\r\nContent-Length: 0\r\n\r\n",
        &[(200, Chunked, true, "hel\r\n0123456789"), (200, Length(0), true, "")],
    );
    check("HTTP/1.1 200 OK\r\n\r\nall\r\nof it", &[(200, UntilClose, false, "all\r\nof it")]);
    check("HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n", &[(200, Length(0), false, "")]);
    check(
        "HTTP/1.0 200 OK\r\nConnection: Keep-Alive\r\nContent-Length: 0\r\n\r\n",
        &[(200, Length(0), true, "")],
    );
}

#[test]
fn response_to_head_has_no_body() {
    let text =
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nHTTP/1.1 404 No\r\nContent-Length: 7\r\n\r\n";
    let (read, error, may_close) = check_splits(text, RequestMethod::Head, &mut Prng::new(3));
    assert_eq!((read.len(), error, may_close), (2, None, true));
}

#[test]
fn ambiguous_framing_is_an_error() {
    let head = |fields: &str| -> String { format!("HTTP/1.1 200 OK\r\n{fields}\r\n") };
    let chunked = |body: &str| format!("{}{body}", head("Transfer-Encoding: chunked\r\n"));
    let many = "a: b\r\n".repeat(65);
    for (text, error) in [
        ("-ERR unknown command\r\n".into(), ResponseError::NotHttp),
        ("\r\nHTTP/1.1 200 OK\r\n\r\n".into(), ResponseError::NotHttp),
        ("HTTP/2 200\r\n\r\n".into(), ResponseError::NotHttp),
        ("HTTP/1.1 2x0 OK\r\n\r\n".into(), ResponseError::Malformed),
        (head("Content Length: 1\r\n"), ResponseError::Malformed),
        (head("a: b\r\n c\r\n"), ResponseError::Malformed),
        (head(&many), ResponseError::TooManyFields),
        (head("Content-Length: +5\r\n"), ResponseError::BadLength),
        (head("Content-Length: 5, 5\r\n"), ResponseError::BadLength),
        (head("Content-Length: 99999999999999999999999\r\n"), ResponseError::BadLength),
        (head("Content-Length: 5\r\nContent-Length: 6\r\n"), ResponseError::BadLength),
        (head("Content-Length: 5\r\nTransfer-Encoding: chunked\r\n"), ResponseError::TwoLengths),
        (head("Transfer-Encoding: gzip, chunked\r\n"), ResponseError::UnknownEncoding),
        (
            head("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n"),
            ResponseError::UnknownEncoding,
        ),
        (chunked("x\r\n"), ResponseError::BadChunk),
        (chunked("2\r\nabc\r\n"), ResponseError::BadChunk),
        (chunked("FFFFFFFFFFFFFFFFF\r\n"), ResponseError::BadChunk),
    ] {
        let outcome = check_splits(text.as_bytes(), RequestMethod::Other, &mut Prng::new(3));
        assert_eq!(outcome.1, Some(error), "{text:?}");
    }
    let truncated = format!("{}hel", head("Content-Length: 5\r\n"));
    assert!(
        !read_in_pieces(truncated.as_bytes(), &[], RequestMethod::Other).2,
        "the body is truncated"
    );
}

#[test]
fn unterminated_input_is_rejected_at_the_limit() {
    let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n";
    let fill = "x".repeat(HEAD_LEN_MAX);
    for (text, len_max, error) in [
        (format!("{head}a: {fill}\r\n\r\n"), HEAD_LEN_MAX, ResponseError::HeadTooLong),
        (
            format!("{head}\r\n1;{fill}"),
            head.len() + 2 + CHUNK_LINE_LEN_MAX,
            ResponseError::BadChunk,
        ),
        (
            format!("{head}\r\n0\r\n{}", "a: b\r\n".repeat(4000)),
            head.len() + 5 + TRAILERS_LEN_MAX,
            ResponseError::TrailersTooLong,
        ),
    ] {
        for cut in [1, len_max - 1, len_max, len_max + 1] {
            let outcome = read_in_pieces(text.as_bytes(), &[cut], RequestMethod::Other);
            assert_eq!(outcome.1, Some(error), "cut at {cut}");
        }
        let short = &text.as_bytes()[..len_max - 1];
        assert_eq!(read_in_pieces(short, &[], RequestMethod::Other).1, None, "{error:?}");
    }
}

#[test]
fn arbitrary_input_decodes_the_same_for_any_split() {
    let mut prng = Prng::new(5);
    let parts: [&[u8]; 16] = [
        b"HTTP/1.1 200 OK\r\n",
        b"HTTP/1.0 404\r\n",
        b"Content-Length: 3\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"Connection: close\r\n",
        b"\r\n",
        b"\r\n",
        b"\n",
        b"\r",
        b"0\r\n",
        b"3\r\nabc\r\n",
        b"abc",
        b": ",
        b" ",
        b"\0",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
    ];
    for _ in 0..20_000 {
        let (mut bytes, count) = (Vec::new(), prng.below(12));
        if prng.below(8) > 0 {
            bytes.extend_from_slice(parts[0]);
        }
        for _ in 0..count {
            bytes.extend_from_slice(parts[usize::try_from(prng.below(16)).expect("small")]);
        }
        check_splits(&bytes, RequestMethod::Other, &mut prng);
    }
}

#[test]
fn field_lookup_is_case_insensitive() {
    let text = b"HTTP/1.1 200 OK\r\nETag: \"7\"\r\nContent-Length: 0\r\n\r\n";
    let head = Decoder::new().decode(text, RequestMethod::Other).expect("valid").expect("complete");
    assert_eq!(head.field("etag"), Some(b"\"7\"".as_slice()));
    assert_eq!(head.field("age"), None);
}

#[test]
fn request_head_is_encoded_field_by_field() {
    let mut out = Vec::new();
    Head::request(&mut out, "PUT", "/v1/keys/k").field("host", b"h");
    Head::resume(&mut out).number("content-length", 5).end();
    assert_eq!(out, b"PUT /v1/keys/k HTTP/1.1\r\nhost: h\r\ncontent-length: 5\r\n\r\n");
}

/// Returns a response head for a value with the given length and version.
fn response_head(len: usize, version: u64) -> String {
    format!(
        "HTTP/1.1 200 OK\r\ndate: Tue, 22 Dec 2026 15:01:29 GMT\r\ncontent-length: {len}\r\netag: \"{version}\"\r\ncache-control: no-cache\r\ncache-status: ringhold; hit; ttl={version}\r\n\r\n"
    )
}

#[test]
fn cached_response_matches_the_full_decoder() {
    let decode = |input: &[u8]| {
        let head = Decoder::new().decode(input, RequestMethod::Other).ok()??;
        let Framing::Length(len) = head.framing else { return None };
        (head.status == 200 && head.is_keep_alive).then_some((head.bytes.len(), len))
    };
    let mut cache = ResponseCache::new();
    let first = response_head(100, 7);
    assert_eq!(cache.decode(first.as_bytes()), None);
    cache.remember(
        &Decoder::new()
            .decode(first.as_bytes(), RequestMethod::Other)
            .expect("the head is valid")
            .expect("the head is complete"),
    );
    let next = response_head(12_345, u64::MAX);
    assert_eq!(cache.decode(next.as_bytes()), Some((next.len(), 12_345)));
    assert_eq!(
        cache.decode(response_head(0, 8).as_bytes()),
        None,
        "an empty body may mean no value"
    );
    for end in 0..next.len() {
        assert_eq!(cache.decode(&next.as_bytes()[..end]), None, "the head is incomplete");
    }
    for other in ["content-length: 100\r\n", "connection: close\r\n"] {
        let other = first.replace("cache-control", &format!("{other}cache-control"));
        let mut cache = ResponseCache::new();
        let head = Decoder::new().decode(other.as_bytes(), RequestMethod::Other);
        cache.remember(&head.expect("the head is valid").expect("the head is complete"));
        assert_eq!(cache.decode(other.as_bytes()), None, "more than one field affects framing");
    }
    let (mut prng, mut repeated) = (Prng::new(1), 0);
    for _ in 0..100_000 {
        let mut input = next.clone().into_bytes();
        for _ in 0..=prng.below(3) {
            let [at, byte] = [input.len(), 15]
                .map(|bound| usize::try_from(prng.next_u64()).unwrap_or(0) % bound);
            input[at] = b"0123456789\r\n\": "[byte];
        }
        if let Some(found) = cache.decode(&input) {
            repeated += 1;
            assert_eq!(decode(&input), Some(found), "{}", String::from_utf8_lossy(&input));
        }
    }
    assert!(repeated > 1000, "{repeated}");
}
