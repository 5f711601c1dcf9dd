//! Tests of the HTTP request decoder and the encoder.

extern crate std;

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::time::Duration;
use std::collections::BTreeSet;
use std::format;

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::prng::Prng;

use super::decode::{Decoder, FIELDS_LEN_MAX, Method, PlainRequest, REQUEST_LINE_LEN_MAX, Refusal};
use super::encode::{Comparison, Head, ProblemDetails, matches_version, problem};
use super::prefix_cache::{CachedRequest, RequestCache};

/// Decodes `head` at once and byte by byte, and checks that the results agree.
fn check<R: PartialEq + core::fmt::Debug>(
    head: &str,
    inspect: impl Fn(super::decode::Request<'_>) -> R,
) -> Result<R, Refusal> {
    let bytes = head.as_bytes();
    let whole =
        Decoder::new().decode(bytes).map(|request| inspect(request.expect("the head is complete")));
    let mut decoder = Decoder::new();
    for len in 0..bytes.len() {
        match decoder.decode(&bytes[..len]) {
            Ok(None) => {}
            Ok(Some(_)) => panic!("complete after only {len} bytes"),
            Err(refusal) => {
                assert_eq!(Err(refusal), whole, "after {len} bytes");
                return whole;
            }
        }
    }
    assert_eq!(
        decoder.decode(bytes).map(|request| inspect(request.expect("the head is complete"))),
        whole
    );
    whole
}

fn status(request: &str) -> u16 {
    check(request, |_| ()).map_or_else(|refusal| refusal.status, |()| 200)
}

#[test]
fn request_fields_are_decoded() {
    let head = "PUT /v1/keys/a%2Fb%00c?ttl=250ms HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\nIf-None-Match: *\r\nConnection: close\r\n\r\n";
    let read = check(head, |request| {
        assert_eq!(request.method, Method::Put);
        assert_eq!(request.key, Cow::Borrowed(b"a/b\0c".as_slice()));
        assert_eq!(request.ttl, Some(Duration::from_millis(250)));
        assert_eq!(request.if_none_match.as_deref(), Some(b"*".as_slice()));
        assert!(!request.is_keep_alive);
        (request.head_len, request.body_len)
    });
    assert_eq!(read, Ok((head.len(), 5)));
    let fields = ["close", "close, keep-alive", "keep-alive, close"];
    let twice = "close\r\nConnection: keep-alive";
    for (field, is_kept) in
        fields.into_iter().chain([twice]).map(|it| (it, false)).chain([("x", true)])
    {
        let head = format!("GET /v1/keys/k HTTP/1.1\r\nHost: h\r\nConnection: {field}\r\n\r\n");
        assert_eq!(check(&head, |request| request.is_keep_alive), Ok(is_kept), "{field}");
    }
}

#[test]
fn ambiguous_framing_closes_the_connection() {
    for fields in [
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "Content-Length: +5\r\n",
        "Content-Length: 5, 5\r\n",
        "Content-Length: 99999999999999999999999\r\n",
        "Content-Length: \r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
        "Transfer-Encoding : chunked\r\n",
        "Host: other\r\n",
        " folded: yes\r\n",
        "Name Space: x\r\n",
    ] {
        let head = format!("GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n");
        let refusal = check(&head, |_| ()).expect_err(fields);
        assert_eq!(refusal.used, None, "{fields}");
    }
    assert_eq!(status("GET /v1/keys/k HTTP/1.1\r\n\r\n"), 400);
    assert_eq!(status("\x16\x03\x01garbage\r\n\r\n"), 400);
}

#[test]
fn unsupported_transfer_encoding_is_rejected() {
    for (version, coding, status) in [
        (1, "Transfer-Encoding: gzip\r\n", 400),
        (1, "Transfer-Encoding: identity\r\n", 400),
        (1, "Transfer-Encoding: \r\n", 400),
        (1, "Transfer-Encoding: chunked, gzip\r\n", 400),
        (1, "Transfer-Encoding: chunked, chunked\r\n", 400),
        (1, "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n", 400),
        (0, "Transfer-Encoding: chunked\r\n", 400),
        (1, "Transfer-Encoding: gzip, chunked\r\n", 501),
        (1, "Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n", 501),
    ] {
        let head = format!("PUT /v1/keys/k HTTP/1.{version}\r\nHost: localhost\r\n{coding}\r\n");
        let refusal = check(&head, |_| ()).expect_err(coding);
        assert_eq!((refusal.status, refusal.used), (status, None), "{coding}");
        assert!(!refusal.is_for_control, "{coding}");
    }
    let head = "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: ChunkeD\r\n\r\n";
    assert!(check(head, |_| ()).expect_err("chunks").is_for_control);
}

#[test]
fn other_requests_go_to_the_control_plane() {
    for head in [
        "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
        "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n",
        "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ] {
        assert!(check(head, |_| ()).expect_err(head).is_for_control, "{head}");
    }
    for head in ["PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n", "PRI"] {
        assert!(Decoder::new().decode(head.as_bytes()).is_ok(), "{head}");
    }
}

#[test]
fn rejecting_a_well_framed_request_keeps_the_connection() {
    for (line, wanted) in [
        ("GET / HTTP/1.1", 404),
        ("GET /v1/keys/k HTTP/1.1", 400),
        ("DELETE /v1/keys/k HTTP/1.1", 400),
        ("POST /v1/keys/k:incr HTTP/1.1", 400),
        ("POST /v1/keys/k:touch?ttl=1 HTTP/1.1", 400),
        ("POST /v1/keys/k:fill-lease HTTP/1.1", 400),
        ("PUT /v1/keys/k HTTP/1.1\r\nContent-Range: bytes 0-2/9", 400),
        ("POST /v1/keys/k:append HTTP/1.1\r\nContent-Range: bytes 0-2/9", 400),
        ("PATCH /v1/keys/k HTTP/1.1", 405),
        ("GET /v1/keys/ HTTP/1.1", 400),
        ("GET /v1/keys/%zz HTTP/1.1", 400),
        ("GET /v1/keys/%2 HTTP/1.1", 400),
        ("PUT /v1/keys/k?ttl=0 HTTP/1.1", 400),
        ("PUT /v1/keys/k?ttl=5y HTTP/1.1", 400),
        ("PUT /v1/keys/k?tll=5 HTTP/1.1", 400),
    ] {
        let head = format!("{line}\r\nHost: localhost\r\nContent-Length: 3\r\n\r\n");
        let refusal = check(&head, |_| ()).expect_err(line);
        assert_eq!((refusal.status, refusal.used), (wanted, Some(head.len() + 3)), "{line}");
    }
}

#[test]
fn oversized_head_is_rejected_before_it_is_complete() {
    let long_key = format!("GET /v1/keys/{} HTTP/1.1\r\nHost: x\r\n\r\n", "k".repeat(65_536));
    assert_eq!(
        Decoder::new().decode(long_key.as_bytes()).map(|_| ()).map_err(|refusal| refusal.status),
        Err(413)
    );
    let endless = format!("GET /v1/keys/{}", "k".repeat(300_000));
    assert_eq!(
        Decoder::new().decode(endless.as_bytes()).map(|_| ()).map_err(|refusal| refusal.status),
        Err(414)
    );
    let fields = format!("GET /v1/keys/k HTTP/1.1\r\nHost: x\r\na: {}", "k".repeat(20_000));
    assert_eq!(
        Decoder::new().decode(fields.as_bytes()).map(|_| ()).map_err(|refusal| refusal.status),
        Err(431)
    );
    let many = format!("GET /v1/keys/k HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(65));
    assert_eq!(
        Decoder::new().decode(many.as_bytes()).map(|_| ()).map_err(|refusal| refusal.status),
        Err(431)
    );
}

#[test]
fn leading_empty_lines_are_ignored() {
    let key = "k".repeat(FIELDS_LEN_MAX + 4_000);
    let head = format!("\r\n\r\nGET /v1/keys/{key} HTTP/1.1\r\nHost: x\r\n\r\n");
    assert_eq!(check(&head, |request| request.key.len()), Ok(key.len()));
    assert_eq!(status(&"\r\n".repeat(FIELDS_LEN_MAX + 1)), 431, "leading empty lines are limited");
}

#[test]
fn query_values_are_form_decoded_and_keys_are_not() {
    let head = "POST /v1/keys/a+b/c:incr?by=+5&initial=%2D1&ttl=1h+30m HTTP/1.1\r\nHost: h\r\n\r\n";
    let read = check(head, |it| (it.key.into_owned(), it.by, it.initial, it.ttl));
    assert_eq!(read, Ok((b"a+b/c".to_vec(), 5, -1, Some(Duration::from_secs(5400)))));
}

#[test]
fn entity_tags_match_strongly_or_weakly() {
    for (list, is_strong, is_weak) in [
        ("*", true, true),
        ("\"7\"", true, true),
        ("\"6\", \"7\"", true, true),
        ("W/\"7\"", false, true),
        ("7", true, true),
        ("77", false, false),
        ("\"7", false, false),
        ("\"77\"", false, false),
        ("", false, false),
    ] {
        let names = |comparison| matches_version(list.as_bytes(), 7, comparison);
        assert_eq!(names(Comparison::Strong), is_strong, "{list}");
        assert_eq!(names(Comparison::Weak), is_weak, "{list}");
    }
}

#[test]
fn head_decodes_the_same_for_any_split() {
    let long = "k".repeat(REQUEST_LINE_LEN_MAX / 2);
    let parts = [
        "GET /v1/keys/k HTTP/1.1\r\n",
        "PUT /v1/keys/k?ttl=x HTTP/1.0\r\n",
        "PRI * HTTP/2.0\r\n\r\n",
        "Host: x\r\n",
        "Content-Length: 1\r\n",
        "Content-Length: -1\r\n",
        &"a: b\n".repeat(40),
        &format!("a: {}\r\n", &long[..FIELDS_LEN_MAX / 2]),
        &"\r\n".repeat(FIELDS_LEN_MAX / 4),
        " folded\r\n",
        "GET /",
        "SM",
        ":",
        "\r",
        "\n",
        "\r\n",
        "\r\n\r\n",
        "\u{16}\u{3}",
        &long,
    ];
    let outcome = |bytes: &[u8], piece: usize| {
        let mut decoder = Decoder::new();
        let mut ends = (1..=bytes.len().div_ceil(piece)).map(|at| bytes.len().min(at * piece));
        ends.find_map(|end| match decoder.decode(&bytes[..end]) {
            Ok(None) => None,
            Ok(Some(request)) => Some(Ok(format!("{request:?}"))),
            Err(refusal) => Some(Err(refusal)),
        })
    };
    let mut prng = Prng::new(9);
    let (mut served, mut codes) = (0, BTreeSet::new());
    for _ in 0..5_000 {
        let count = 1 + prng.below(8);
        // Often start with a valid request, so that not all inputs fail on their first line.
        let first = if prng.below(2) == 0 { "GET /v1/keys/k HTTP/1.1\r\nHost: x\r\n" } else { "" };
        let rest =
            (0..count).map(|_| parts[usize::try_from(prng.below(parts.len() as u64)).unwrap()]);
        let text: std::string::String = core::iter::once(first).chain(rest).collect();
        let whole = outcome(text.as_bytes(), text.len().max(1));
        let short = usize::try_from(1 + prng.below(9)).unwrap() * (1 + text.len() / 2_000);
        for piece in [short, 1 + text.len() / 2] {
            assert_eq!(outcome(text.as_bytes(), piece), whole, "{piece} {text:.200?}");
        }
        match whole {
            Some(Ok(_)) => served += 1,
            Some(Err(refusal)) => _ = codes.insert(refusal.code),
            None => {}
        }
    }
    assert!(served > 50 && codes.len() >= 7, "{served} {codes:?}");
}

#[test]
fn head_ends_at_an_empty_line_with_any_line_ending() {
    for end in ["\r\n\r\n", "\n\n", "\n\r\n", "\r\n\n"] {
        let head = format!("GET /v1/keys/k HTTP/1.1\r\nHost: x{end}");
        assert_eq!(check(&head, |request| request.head_len), Ok(head.len()), "{end:?}");
    }
}

#[test]
fn response_head_and_problem_are_encoded() {
    let mut out = Vec::new();
    Head::new(&mut out, 204).etag(7).number("content-length", 0).end();
    assert_eq!(out, b"HTTP/1.1 204 No Content\r\netag: \"7\"\r\ncontent-length: 0\r\n\r\n");
    let details =
        ProblemDetails { status: 404, code: "no-such-key", detail: "no entry has this key" };
    let text = problem(details, "a\"b", 7, None);
    assert!(text.contains("\"title\":\"Not Found\"") && text.contains("\"node\":\"ab\""), "{text}");
}

#[test]
fn request_cache_matches_only_if_just_the_key_differs() {
    let head = |key: &str| format!("GET /v1/keys/{key} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let mut cache = RequestCache::new();
    let first = head("first");
    assert_eq!(cache.decode(first.as_bytes()), None, "the cache is empty");
    cache.remember(first.as_bytes(), &(13..18));
    let next = head("a:b-c.d~e@f");
    let found = cache.decode(format!("{next}{first}").as_bytes());
    assert_eq!(found, Some(CachedRequest { key: 13..24, head_len: next.len() }));
    for end in 0..next.len() {
        assert_eq!(cache.decode(&next.as_bytes()[..end]), None, "the head is incomplete");
    }
    for key in ["", "a%20b", "a?ttl=1", "a/b", "a b", "a#b", "\u{e9}", "a\u{0}"] {
        assert_eq!(cache.decode(head(key).as_bytes()), None, "{key}");
    }
    let others = [
        "HEAD /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n",
        "GET /v1/keys/k HTTP/1.0\r\nHost: localhost\r\n\r\n",
        "GET /v1/keys/k HTTP/1.1\r\nHost: localhosts\r\n\r\n",
        "GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nX: y\r\n\r\n",
    ];
    for other in others {
        assert_eq!(cache.decode(other.as_bytes()), None, "{other}");
    }
    let long = "k".repeat(KEY_LEN_MAX + 1);
    assert_eq!(cache.decode(head(&long).as_bytes()), None);
    assert!(cache.decode(head(&long[1..]).as_bytes()).is_some());
}

#[test]
fn cached_request_matches_the_full_decoder() {
    let mut prng = Prng::new(8);
    let tail = " HTTP/1.1\r\nHost: 127.0.0.1:7380\r\nAccept: */*\r\n\r\n";
    let mut cache = RequestCache::new();
    cache.remember(format!("GET /v1/keys/k{tail}").as_bytes(), &(13..14));
    let mut repeated = 0;
    for _ in 0..20_000 {
        let len = 1 + prng.below(12);
        let key = (0..len).map(|_| 0x20 + prng.below(0x60).to_le_bytes()[0]);
        let input = [b"GET /v1/keys/".to_vec(), key.collect(), tail.into()].concat();
        if let Some(CachedRequest { key, head_len }) = cache.decode(&input) {
            repeated += 1;
            let request = Decoder::new()
                .decode(&input)
                .expect("the head is valid")
                .expect("the head is complete");
            assert_eq!(request.head_len, head_len);
            assert_eq!(request.plain(&input, NamespaceId::DEFAULT), Some(PlainRequest::get(key)));
        }
    }
    assert!(repeated > 100, "{repeated}");
}
