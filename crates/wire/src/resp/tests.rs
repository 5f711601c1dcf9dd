//! Tests of the RESP command decoder, command table and encoder.

extern crate std;

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use std::format;

use ringhold_types::prng::Prng;

use super::Protocol;
use super::decode::{DecodeError, Decoded, Decoder, LIMITS_UNAUTHENTICATED, Limits, limits};
use super::encode::Encoder;
use super::inline::split_args;
use super::prefix_cache::PrefixCache;
use super::table::{COMMANDS, Command, find};

const LIMITS: Limits = limits(1 << 20);

/// The decoded commands, and the error that stopped decoding, if any.
type Outcome = (Vec<Vec<Vec<u8>>>, Option<DecodeError>);

/// Decodes `bytes`, delivered in pieces that end at `cuts`.
fn decode_in_pieces(bytes: &[u8], cuts: &[usize], limits: Limits) -> Outcome {
    let (mut decoder, mut at, mut commands, mut ranges) = (Decoder::new(), 0, vec![], vec![]);
    for &cut in cuts.iter().chain([&bytes.len()]) {
        loop {
            ranges.clear();
            let input = &bytes[at..cut];
            match decoder.decode(input, limits, &mut ranges) {
                Ok(Decoded::Command { used }) => {
                    assert!(
                        used > 0 && used <= input.len(),
                        "a command consumes part of the input"
                    );
                    if !ranges.is_empty() {
                        commands.push(
                            ranges.iter().map(|range| input[range.clone()].to_vec()).collect(),
                        );
                    }
                    at += used;
                    assert_eq!(
                        decoder.missing_len(&[], limits),
                        0,
                        "the decoder is between commands"
                    );
                }
                Ok(Decoded::Inline { line, used }) => {
                    assert!(
                        used > line.len() && used <= input.len(),
                        "the line is within the input"
                    );
                    let mut text = Vec::new();
                    if let Err(error) = split_args(&input[line], &mut text, &mut ranges) {
                        return (commands, Some(error));
                    }
                    if !ranges.is_empty() {
                        commands.push(
                            ranges.iter().map(|range| text[range.clone()].to_vec()).collect(),
                        );
                    }
                    at += used;
                }
                Ok(Decoded::Incomplete) => {
                    assert!(ranges.is_empty(), "nothing is appended for an incomplete command");
                    break;
                }
                Err(error) => return (commands, Some(error)),
            }
        }
    }
    (commands, None)
}

fn check(bytes: &str, commands: &[&[&str]], error: Option<DecodeError>) {
    let commands: Vec<Vec<Vec<u8>>> = commands
        .iter()
        .map(|args| args.iter().map(|word| word.as_bytes().to_vec()).collect())
        .collect();
    let expected = (commands, error);
    let bytes = bytes.as_bytes();
    assert_eq!(
        decode_in_pieces(bytes, &[], LIMITS),
        expected,
        "whole: {:?}",
        String::from_utf8_lossy(bytes)
    );
    for cut in 0..bytes.len() {
        assert_eq!(decode_in_pieces(bytes, &[cut], LIMITS), expected, "cut at {cut}");
    }
    let every: Vec<usize> = (0..bytes.len()).collect();
    assert_eq!(decode_in_pieces(bytes, &every, LIMITS), expected, "byte by byte");
}

#[test]
fn commands_decode_the_same_for_any_split() {
    check("*1\r\n$4\r\nPING\r\n", &[&["PING"]], None);
    check(
        "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n",
        &[&["GET", "k"], &["GET", ""]],
        None,
    );
    check("*0\r\n*-1\r\n\r\n*1\r\n$4\r\nPING\r\n", &[&["PING"]], None);
    check(
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\nline\r\n\r\n*1\r\n\r\n",
        &[&["SET", "k", "line\r\n\r\n*1\r\n"]],
        None,
    );
    check(
        "PING\r\nset  k \"a b\"\nget 'k'\r\n",
        &[&["PING"], &["set", "k", "a b"], &["get", "k"]],
        None,
    );
}

#[test]
fn inline_quoting_matches_redis() {
    check(
        r#"set k "\x41\n\"q\" \y" 'it\'s \n' foo"bar baz"
"#,
        &[&["set", "k", "A\n\"q\" y", "it's \\n", "foobar baz"]],
        None,
    );
    check("set \"\" ''\r\n", &[&["set", "", ""]], None);
    for line in ["\"a\"b", "'a'b", "\"a", "'a", "a\"", "\"\\\"", "x 'a\\'"] {
        check(&format!("{line}\n"), &[], Some(DecodeError::UnbalancedQuotes));
    }
}

#[test]
fn large_argument_is_reported_before_it_arrives() {
    let bytes = b"*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$500000\r\nvvv";
    let (mut decoder, mut ranges) = (Decoder::new(), vec![]);
    assert_eq!(decoder.decode(bytes, LIMITS, &mut ranges), Ok(Decoded::Incomplete));
    let pending = decoder.pending_arg(bytes, LIMITS).expect("a value is pending");
    assert_eq!((pending.args.len(), pending.len), (2, 500_000));
    assert_eq!(&bytes[pending.line..pending.start], b"$500000\r\n");
    let mut decoder = Decoder::new();
    assert_eq!(decoder.decode(&bytes[..25], LIMITS, &mut ranges), Ok(Decoded::Incomplete));
    assert!(decoder.pending_arg(&bytes[..25], LIMITS).is_none(), "the length line is incomplete");
}

#[test]
fn command_lookup_is_case_insensitive() {
    for (idx, command) in COMMANDS.iter().enumerate() {
        assert_eq!(command.id as usize, idx);
        assert_eq!(find(command.name.as_bytes()), Some(command.id), "{}", command.name);
        assert_eq!(find(command.name.to_uppercase().as_bytes()), Some(command.id));
        assert!(
            command.name.bytes().all(|byte| byte.is_ascii_lowercase() || b"_-".contains(&byte))
        );
        for sub in command.subcommands {
            let (parent, name) = sub.name.split_once('|').expect("a subcommand name has two parts");
            assert_eq!((parent, sub.id), (command.name, command.id));
            assert_eq!(command.subcommand(name.as_bytes()).map(|sub| sub.name), Some(sub.name));
        }
    }
    for name in ["", "ge", "gett", "g\0t", "averyveryverylongname", "get "] {
        assert_eq!(find(name.as_bytes()), None, "{name}");
    }
}

#[test]
fn key_positions_and_arity_follow_the_table() {
    let keys = |name: &str, count| -> Vec<usize> {
        find(name.as_bytes()).map_or(vec![], |id| id.command().key_idxs(count, |_| None).collect())
    };
    assert_eq!(keys("get", 2), [1]);
    assert_eq!(keys("set", 5), [1]);
    assert_eq!(keys("mget", 4), [1, 2, 3]);
    assert_eq!(keys("mset", 7), [1, 3, 5]);
    assert_eq!(keys("rename", 3), [1, 2]);
    assert_eq!(keys("ping", 2), [0usize; 0]);
    let takes = |command: &Command, counts: &[usize]| -> Vec<bool> {
        counts.iter().map(|count| command.accepts_arity(*count)).collect()
    };
    assert_eq!(takes(find(b"get").expect("known").command(), &[1, 2, 3]), [false, true, false]);
    assert_eq!(takes(find(b"set").expect("known").command(), &[2, 3, 9]), [false, true, true]);
}

#[test]
fn protocol_error_texts_match_redis() {
    for (bytes, error, text) in [
        ("*x\r\n", DecodeError::BadArgCount, "invalid multibulk length"),
        ("*1048577\r\n", DecodeError::BadArgCount, "invalid multibulk length"),
        ("*99999999999999999999\r\n", DecodeError::BadArgCount, "invalid multibulk length"),
        ("*1\r\n:1\r\n", DecodeError::ExpectedBulk(b':'), "expected '$', got ':'"),
        ("*1\r\n$-1\r\n", DecodeError::BadArgLen, "invalid bulk length"),
        ("*1\r\n$\r\n", DecodeError::BadArgLen, "invalid bulk length"),
        ("*1\r\n$1048577\r\n", DecodeError::BadArgLen, "invalid bulk length"),
        ("*1\r\n$01\r\n", DecodeError::BadArgLen, "invalid bulk length"),
        ("*1\r\n$0000000001\r\n", DecodeError::BadArgLen, "invalid bulk length"),
        ("*1\r\n$-0\r\n", DecodeError::BadArgLen, "invalid bulk length"),
        ("*+1\r\n", DecodeError::BadArgCount, "invalid multibulk length"),
        ("get \"k\r\n", DecodeError::UnbalancedQuotes, "unbalanced quotes in request"),
        ("get 'k'x\r\n", DecodeError::UnbalancedQuotes, "unbalanced quotes in request"),
    ] {
        check(&format!("PING\r\n{bytes}"), &[&["PING"]], Some(error));
        assert_eq!(error.to_string(), format!("ERR Protocol error: {text}"));
    }
}

#[test]
fn http_on_the_resp_port_is_rejected() {
    for line in ["POST / HTTP/1.1\r\n", "post /x\n", "Host: localhost\r\n", "HOST: x\r\n"] {
        check(line, &[], Some(DecodeError::CrossProtocol));
    }
}

#[test]
fn unterminated_lines_are_rejected() {
    for (start, error) in [
        ("x", DecodeError::InlineTooLong),
        ("*", DecodeError::CountTooLong),
        ("*1\r\n$", DecodeError::LengthTooLong),
    ] {
        let bytes = format!("{start}{}", "1".repeat(70_000));
        assert_eq!(decode_in_pieces(bytes.as_bytes(), &[], LIMITS), (vec![], Some(error)));
    }
}

#[test]
fn unauthenticated_clients_have_lower_limits() {
    let many = b"*11\r\n";
    assert_eq!(
        decode_in_pieces(many, &[], LIMITS_UNAUTHENTICATED).1,
        Some(DecodeError::UnauthenticatedArgCount)
    );
    let long = b"*1\r\n$16385\r\n";
    assert_eq!(
        decode_in_pieces(long, &[], LIMITS_UNAUTHENTICATED).1,
        Some(DecodeError::UnauthenticatedArgLen)
    );
}

#[test]
fn arbitrary_input_decodes_the_same_for_any_split() {
    let mut prng = Prng::new(5);
    let parts: [&[u8]; 12] = [
        b"*",
        b"$",
        b"1",
        b"2",
        b"\r\n",
        b"\n",
        b"-",
        b"\"",
        b"'",
        b"GET",
        b" ",
        b"*1\r\n$4\r\nPING\r\n",
    ];
    for _ in 0..20_000 {
        let count = prng.below(12);
        let bytes: Vec<u8> = (0..count)
            .flat_map(|_| parts[usize::try_from(prng.below(12)).expect("small")].iter().copied())
            .collect();
        let whole = decode_in_pieces(&bytes, &[], LIMITS);
        let every: Vec<usize> = (0..bytes.len()).collect();
        assert_eq!(
            decode_in_pieces(&bytes, &every, LIMITS),
            whole,
            "{:?}",
            String::from_utf8_lossy(&bytes)
        );
    }
}

#[test]
fn prefix_cache_matches_the_full_decoder() {
    let mut prng = Prng::new(6);
    let mut below = |bound| usize::try_from(prng.below(bound)).expect("small");
    let names = ["GET", "get", "SET", "EXPIRE", "INCRBYFLOAT", "PING", "MGET"];
    let (mut cache, mut repeated) = (PrefixCache::new(), 0);
    let (mut name, mut count) = ("GET", 1);
    for _ in 0..10_000 {
        if below(3) == 0 {
            (name, count) = (names[below(7)], below(4));
        }
        let mut bytes = format!("noise*{}\r\n${}\r\n{name}\r\n", count + 1, name.len());
        for _ in 0..count {
            let len = below(120);
            bytes.extend([&format!("${len}\r\n"), &"x".repeat(len), "\r\n"]);
        }
        bytes += ["", "*", "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"][below(3)];
        let bytes = &bytes.as_bytes()[..bytes.len() - below(3)];
        let (at, mut expected, mut args) = ("noise".len(), Vec::new(), vec![0..1, 1..2]);
        let decoded = Decoder::new().decode(&bytes[at..], LIMITS, &mut expected);
        let found = cache.decode(bytes, at, LIMITS, &mut args);
        if let Some((command, next)) = found {
            repeated += 1;
            assert_eq!(decoded, Ok(Decoded::Command { used: next - at }));
            assert_eq!(Some(command), find(name.as_bytes()));
            assert_eq!(args.len(), expected.len() + 2, "the arguments are appended");
            for (arg, expected) in args[2..].iter().zip(&expected) {
                assert_eq!(bytes[arg.clone()], bytes[at..][expected.clone()]);
            }
            let few = Limits { args_max: count, ..LIMITS };
            assert_eq!(cache.decode(bytes, at, few, &mut args), None, "over the limit");
        } else {
            assert_eq!(args, [0..1, 1..2], "nothing was appended");
        }
        if let (Ok(Decoded::Command { .. }), Some(command)) = (decoded, find(name.as_bytes())) {
            let args: Vec<_> = expected.iter().map(|arg| arg.start + at..arg.end + at).collect();
            cache.remember(bytes, at, &args, command);
        }
    }
    assert!(repeated > 500, "only {repeated} cache hits");
}

#[test]
fn bulk_header_encodes_every_length() {
    for len in (0..1200).chain([65_535, 65_536, 10_000_000]) {
        let mut out = vec![b'x'];
        Encoder::new(&mut out, Protocol::Two).bulk_head(len);
        assert_eq!(out, format!("x${len}\r\n").as_bytes());
    }
}

#[test]
fn replies_are_encoded_in_the_negotiated_version() {
    for (protocol, expected) in [
        (
            Protocol::Two,
            "+OK\r\n+x\r\n-ERR a  b\r\n:-5\r\n$2\r\nab\r\n$-1\r\n*-1\r\n*3\r\n*4\r\n*1\r\n*2\r\n:1\r\n$3\r\n1.5\r\n$4\r\n-inf\r\n$2\r\nt\r\r\n",
        ),
        (
            Protocol::Three,
            "+OK\r\n+x\r\n-ERR a  b\r\n:-5\r\n$2\r\nab\r\n_\r\n_\r\n*3\r\n%2\r\n~1\r\n>2\r\n#t\r\n,1.5\r\n,-inf\r\n=6\r\ntxt:t\r\r\n",
        ),
    ] {
        let mut out = Vec::new();
        let mut encoder = Encoder::new(&mut out, protocol);
        encoder.ok();
        encoder.simple("x");
        encoder.error("ERR a\r\nb");
        encoder.integer(-5);
        encoder.bulk(b"ab");
        encoder.null();
        encoder.null_array();
        encoder.array(3);
        encoder.map(2);
        encoder.set(1);
        encoder.push(2);
        encoder.boolean(true);
        encoder.double(1.5);
        encoder.double(f64::NEG_INFINITY);
        encoder.verbatim(b"t\r");
        assert_eq!(String::from_utf8_lossy(&out), expected);
    }
}

#[test]
fn self_contained_call_has_a_valid_arity_and_only_its_first_key() {
    for (command, count) in COMMANDS.iter().flat_map(|it| (1..12).map(move |count| (it, count))) {
        let has_one_key = command.key_idxs(count, |_| Some(2)).eq([1]);
        let is_valid = has_one_key && command.accepts_arity(count);
        assert!(is_valid || !command.id.is_self_contained(count), "{} {count}", command.name);
    }
    for (name, count) in [("get", 2), ("set", 5), ("hset", 10), ("mset", 3), ("del", 2)] {
        assert!(find(name.as_bytes()).is_some_and(|it| it.is_self_contained(count)), "{name}");
    }
}
