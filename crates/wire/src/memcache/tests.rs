//! Framing and limits. The replies are tested with their handlers.

use alloc::format;
use alloc::vec::Vec;

use ringhold_types::prng::Prng;

use super::check::decode_checked;
use super::{Expiration, Get, Invalid, LINE_LEN_MAX, Operation};

fn operations(input: impl AsRef<[u8]>) -> Vec<Operation> {
    decode_checked(input.as_ref()).iter().map(|request| request.operation).collect()
}

fn packet(opcode: u8, extras_len: u8, key_len: u8, body_len: u8) -> Vec<u8> {
    let mut bytes = [0x80, opcode, 0, key_len, extras_len, 0, 0, 0, 0, 0, 0, body_len].to_vec();
    bytes.resize(24 + usize::from(body_len), 1);
    bytes
}

#[test]
fn list_of_keys_may_exceed_the_line_limit() {
    let mut expected = [Operation::Get(Get::default())].repeat(LINE_LEN_MAX);
    expected.push(Operation::Noop);
    assert_eq!(operations(format!("get{}\r\n", " k".repeat(LINE_LEN_MAX))), expected);
}

#[test]
fn value_of_a_refused_request_is_not_executed() {
    let long = "k".repeat(251);
    for (input, invalid) in [
        ("set k x 0 9\r\nflush_all", Invalid::Syntax),
        ("set k 4294967296 0 9\r\nflush_all", Invalid::Syntax),
        (&format!("set {long} 0 0 9\r\nflush_all"), Invalid::Syntax),
        (&format!("get {long} flush_all"), Invalid::Syntax),
        ("gat x flush_all", Invalid::Expiration),
        ("ms k 9 E1\r\nflush_all", Invalid::Flag),
        (&format!("add k 0 0 110\r\n{}", "flush_all\r\n".repeat(10)), Invalid::TooLarge),
        ("flush_all 10", Invalid::Delay),
    ] {
        let expected = [Operation::Invalid(invalid), Operation::Noop];
        assert_eq!(operations(format!("{input}\r\nmn\r\n")), expected, "{input}");
    }
    for (input, invalid) in [
        (packet(0x01, 8, 1, 200), Invalid::TooLarge),
        (packet(0x01, 4, 1, 50), Invalid::Syntax),
        (packet(0x00, 0, 251, 251), Invalid::Syntax),
        (packet(0x70, 0, 0, 50), Invalid::Unknown),
    ] {
        let expected = [Operation::Invalid(invalid), Operation::Noop];
        assert_eq!(operations([input, packet(0x0A, 0, 0, 0)].concat()), expected);
    }
}

#[test]
fn input_without_framing_ends_the_connection() {
    let http = b"POST / HTTP/1.1\r\n\r\nflush_all\r\n".to_vec();
    for input in [http, b" ".repeat(LINE_LEN_MAX), packet(0x01, 8, 5, 12)] {
        assert_eq!(operations(input), [Operation::Invalid(Invalid::Framing)]);
    }
}

#[test]
fn expiration_above_thirty_days_is_a_unix_time() {
    for (text, expiration) in [
        ("0", Expiration::Unset),
        ("-5", Expiration::After(0)),
        ("2592000", Expiration::After(2_592_000)),
        ("2592001", Expiration::At(2_592_001)),
        ("99999999999", Expiration::At(u32::MAX)),
    ] {
        assert_eq!(operations(format!("touch k {text}\n")), [Operation::Touch(expiration)]);
    }
}

#[test]
fn mutated_input_decodes_the_same_however_it_is_split() {
    let text = b"gats 10 a  b c\r\nget k\ncas k 1 -1 2 9 noreply\r\nab\r\nms k 1 T5 MA c\r\nv\r\n\
        mg aw== b k O1 N30 v\r\nma k D5 q\r\ndelete k 0\r\nincr k 1\r\nflush_all 0\r\nstats\r\n\
        set a-longer-key 4294967295 60 3\r\nabc\r\nset k 0 0 0 noreply\r\n\r\n";
    let binary = [packet(0x11, 8, 2, 15), packet(0x0D, 0, 3, 3), packet(0x05, 20, 1, 21)].concat();
    let mut keyed_count = 0;
    for seed in 0..1000 {
        let mut prng = Prng::new(seed);
        let mut below = |bound: usize| usize::try_from(prng.below(bound as u64)).unwrap();
        let mut input = if seed % 2 == 0 { text.to_vec() } else { binary.clone() };
        for _ in 0..below(8) {
            let (at, byte) = (below(input.len()), input[below(input.len())]);
            input.splice(at..=at, [byte].repeat(below(3)));
        }
        keyed_count += operations(input).into_iter().filter(Operation::is_keyed).count();
    }
    assert!(keyed_count > 3000, "many requests survive the mutations: {keyed_count}");
}

#[test]
fn oversized_set_becomes_a_removal_and_a_refusal() {
    let expired = super::Store { expiration: Expiration::After(0), ..Default::default() };
    let expected =
        [Operation::Store(expired), Operation::Invalid(Invalid::TooLarge), Operation::Noop];
    for line in ["set k 0 0 110", "set k 0 0 110 noreply", "ms k 110 q", "ms aw== 110 b"] {
        let input = format!("{line}\r\n{}\r\nmn\r\n", "flush_all\r\n".repeat(10));
        assert_eq!(operations(input), expected, "{line}");
    }
    for opcode in [0x01, 0x11] {
        let mut set = packet(opcode, 8, 1, 200);
        // A CAS value would make the write conditional.
        set[16..24].fill(0);
        assert_eq!(operations([set, packet(0x0A, 0, 0, 0)].concat()), expected);
    }
}
