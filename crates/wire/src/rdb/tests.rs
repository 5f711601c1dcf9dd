//! Tests of the RDB codec. Real servers wrote the samples, through
//! `tests/differential/migration.py --sample`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ringhold_types::prng::Prng;

use super::aof::{self, manifest_files};
use super::check::{decode_checked, decode_log_checked, decode_sync_checked};
use super::encode::seal;
use super::file::{Checksum, Decoder, Record};
use super::writer::{Format, Writer};
use super::{Encoded, Kind, Limits, Part, RdbError};

const SAMPLES: [&[u8]; 4] = [
    include_bytes!("samples/redis-6.2.rdb"),
    include_bytes!("samples/redis-7.0.rdb"),
    include_bytes!("samples/redis-8.8.rdb"),
    include_bytes!("samples/valkey-9.1.rdb"),
];

/// Describes the parts of a value that are the same on all servers.
fn describe(value: Encoded<'_>) -> Result<String, RdbError> {
    let mut parts = Vec::new();
    value.decode::<RdbError>(&mut |part| {
        let strings = part.strings().filter(|it| !it.is_empty()).map(String::from_utf8_lossy);
        let detail = match part {
            Part::Element(it) if it.score != 0.0 => format!("={:?}", it.score),
            Part::Element(it) => it.deadline_ms.map(|ms| format!("@{ms}")).unwrap_or_default(),
            Part::Entry(id, _) => format!("#{id}"),
            Part::Header(it) => format!("{}#{}", it.len, it.last_id),
            Part::Group(it) => format!("#{}", it.last_id),
            Part::Pending(it) => format!("#{}x{}", it.id, it.delivery_count),
            Part::String(_) | Part::Consumer(_) => String::new(),
        };
        parts.push(Vec::from_iter(strings).join(":") + &detail);
        Ok(())
    })?;
    if !matches!(value.kind()?, Kind::List | Kind::Stream) {
        parts.sort();
    }
    Ok(parts.join(" "))
}

fn contents(file: &[u8]) -> BTreeMap<String, (u64, Option<i64>, String)> {
    let (header, mut rest) = file.split_first_chunk().unwrap();
    let (mut decoder, mut keys) = (Decoder::new(header).unwrap(), BTreeMap::new());
    while !rest.is_empty() {
        let (record, len) = decoder.decode(rest).unwrap();
        if let Record::Entry(it) = record {
            let value = (it.database, it.deadline_ms, describe(it.value).unwrap());
            keys.insert(String::from_utf8_lossy(&it.key).into(), value);
        }
        rest = &rest[len..];
    }
    keys
}

#[track_caller]
fn check(value: &[u8], expected: Result<&str, RdbError>) {
    let found = Encoded::from_payload(&seal(value.to_vec(), 6)).and_then(describe);
    assert_eq!(found, expected.map(String::from));
}

#[test]
fn files_of_all_servers_have_the_same_contents() {
    let [redis_6, redis_7, redis_8, mut valkey] = SAMPLES.map(contents);
    assert_eq!((&redis_6, &redis_8), (&redis_7, &valkey));
    assert_eq!(valkey["other"], (3, Some(2_800_000_000_000), "value".into()));
    assert!(valkey["list:integers"].2.starts_with("0 12 13 127 -129 4095 -4097 32767 -32769"));
    assert!(valkey["stream"].2.contains("g#626-9 a a#1-9x2 a#17-7x2 b b#82-6x1"));
    for key in ["ttls:packed", "ttls:plain"] {
        assert!(valkey[key].2.contains("1:12@2800000000001"));
        valkey.insert(key.into(), redis_7[key].clone());
    }
    assert_eq!(redis_7, valkey);
}

#[test]
fn encodings_of_redis_2_are_decoded() {
    check(b"\x09\x0e\x02\x01a\x01\x02b..\x01c\x01\x00d\xff", Ok("a:b c:d"));
    check(b"\x0a\x10\x10\0\0\0\x0d\0\0\0\x02\0\x00\x01a\x03\xf6\xff", Ok("a 5"));
    check(b"\x03\x02\x01a\x031.5\x01b\xff", Ok("a=1.5 b=-inf"));
    let keys = contents(b"REDIS0002\xfe\x01\xfd\x02\0\0\0\x00\x01k\x01v\xff");
    assert_eq!(keys["k"], (1, Some(2000), "v".into()));
}

#[test]
fn malformed_values_are_refused() {
    let invalid = |what| Err(RdbError::Invalid(what));
    check(b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff", Err(RdbError::Truncated));
    check(b"\x00\xc3\x01\x80\xff\xff\xff\xff\x00", invalid("compressed string"));
    check(b"\x00\xc3\x02\x03\x20\x00", invalid("compressed string"));
    check(b"\x00\x01ab", invalid("bytes after the value"));
    check(b"\x03\x01\x01a\xfd", invalid("score"));
    check(b"\x0b\x0a\x02\0\0\0\x02\0\0\0\x01\0", invalid("packed collection"));
    check(b"\x1d\x01\x01\x01a\x09\x09\0\0\0\x01\0\x07\x01\xff", invalid("packed collection"));
    check(b"\x1f\x02", invalid("hash template"));
    check(b"\x0f\0\0\0\0\x02\x01g\0\0\0\0\x01g\0\0\0\0", invalid("consumer group"));
    check(b"\x07\x00\x00", Err(RdbError::Unsupported(7)));
}

#[test]
fn limits_bound_the_expansion_and_the_items() {
    let payload = seal(b"\x00\xc3\x05\x0a\x00a\xe0\x00\x00".to_vec(), 6);
    for (expanded_len_max, items_max, fits) in [(10, 3, true), (9, 3, false), (10, 2, false)] {
        let (value, mut limits) =
            (Encoded::from_payload(&payload).unwrap(), Limits { expanded_len_max, items_max });
        let result = value.decode_within(&mut limits, &mut |_| Ok(()));
        assert_eq!(result, if fits { Ok(()) } else { Err(RdbError::TooLarge) });
    }
}

#[test]
fn mutated_files_fail_the_checksum_and_hold_the_fuzzed_properties() {
    let is_intact = |file: &[u8]| {
        let ((body, stored), mut sum) = (file.split_last_chunk().unwrap(), Checksum::default());
        sum.update(body);
        sum.value() == *stored
    };
    let mut prng = Prng::new(1);
    for sample in SAMPLES {
        assert_eq!((is_intact(sample), decode_checked(sample)), (true, 36));
        for _ in 0..50 {
            let mut file = sample.to_vec();
            file[usize::try_from(prng.below(sample.len() as u64)).unwrap()] ^= 1 << prng.below(8);
            assert!(!is_intact(&file));
            let _key_count = decode_checked(&file);
        }
    }
}

#[test]
fn stored_length_of_a_stream_is_ignored_but_not_its_last_id() {
    check(b"\x0f\x00\x01\x05\x00\x00", Ok("0#5-0"));
    let mut stream = super::encode::Payload::new(Kind::Stream, 1);
    let id = super::StreamId { ms: 5, seq: 0 };
    stream.node(&[(id, alloc::vec![[b"f", b"v"]])]);
    let nodes = stream.finish();
    let with = |header: &[u8]| [&nodes[..nodes.len() - 10], header, &[0; 6]].concat();
    check(&with(b"\x09\x05\x00"), Ok("f:v#5-0 1#5-0"));
    check(&with(b"\x01\x04\x00"), Err(RdbError::Invalid("stream header")));
}

/// The layouts are those that Redis's parser library, librdb, reads.
#[test]
fn additions_of_redis_enterprise_and_later_redis_are_decoded() {
    const NAMES: &[u8] = b"\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff";
    const VALUES: &[u8] = b"\x0e\x0e\0\0\0\x03\0\x07\x01\x01\x01\x81x\x02\xff";
    let file = [
        &b"REDIS0017\x6b\x3c\x79\x05\xf1\x00\x01s\x01v"[..],
        b"\xf2\x07\x02\x01a\x01b",
        &[b"\x1d\x0229\x00", NAMES, VALUES].concat(),
        &[b"\x1e\x0230", VALUES].concat(),
        b"\x1f\x0231\x01\x02\x01a\x01b\x011\x01x",
        b"\x20\x0232\x07\x011\x01x",
        b"\x16\x0222\x02\x09\x01a\x011\x00\x01b\x01x",
        b"\x17\x0223\x0e\x0e\0\0\0\x03\0\x81a\x02\x01\x01\x09\x01\xff",
    ]
    .concat();
    let keys = contents(&file);
    assert_eq!(["29", "30", "31", "32"].map(|key| &*keys[key].2), ["a:1 b:x"; 4]);
    assert_eq!(["s", "22", "23"].map(|key| &*keys[key].2), ["v", "a:1@9 b:x", "a:1@9"]);
    let sets = b"\x22\x01p12345678\x01x\x23\x01q12345678\x01\x00\x01m";
    assert_eq!(decode_checked(&[&file[..], sets].concat()), 9);
    let mut decoder = Decoder::new(b"REDIS0017").unwrap();
    assert_eq!(decoder.decode(b"\x20\x01k\x07"), Err(RdbError::Invalid("hash template")));
    assert_eq!(decoder.decode(b"\x6c\xff"), Err(RdbError::Unsupported(108)));
}

#[test]
fn keys_of_slots_that_valkey_was_importing_are_left_out() {
    // The key `b` is in slot 3300, and `a` in slot 15495.
    let keys = contents(b"VALKEY080\xf3\x03job\x01\x00\x5f\xff\x00\x01a\x01v\x00\x01b\x01v");
    assert_eq!(Vec::from_iter(keys.keys()), ["a"]);
}

#[test]
fn written_file_has_the_keys_and_the_ttls_that_its_format_allows() {
    let original = contents(SAMPLES[3]);
    for format in [Format::Redis70, Format::Redis74, Format::Valkey9] {
        let ((header, mut rest), mut file) = (SAMPLES[3].split_first_chunk().unwrap(), Vec::new());
        let (mut decoder, mut refused_count) = (Decoder::new(header).unwrap(), 0);
        let mut writer = Writer::new(format, &mut file);
        writer.property("ctime", b"1", &mut file);
        writer.library(b"code", &mut file);
        while let Ok((record, len)) = decoder.decode(rest) {
            if let Record::Entry(entry) = record {
                refused_count += usize::from(writer.entry(&entry, &mut file).is_err());
            }
            rest = &rest[len..];
        }
        let has_ttls = format != Format::Redis70;
        assert_eq!(writer.dropped_ttl_count(), if has_ttls { 0 } else { 4 });
        writer.finish(&mut file);
        let ((body, stored), mut sum) = (file.split_last_chunk().unwrap(), Checksum::default());
        sum.update(body);
        assert_eq!(sum.value(), *stored);
        // A packed set and two streams have encodings of Redis 7.2.
        let copy = contents(&file);
        assert_eq!((copy.len() + refused_count, refused_count), (36, 3));
        for (key, value) in copy {
            assert_eq!(value == original[&key], has_ttls || !key.starts_with("ttls:"), "{key}");
        }
    }
}

#[test]
fn transaction_of_a_log_counts_only_when_it_is_complete() {
    let log = b"#TS:1\r\n*1\r\n$5\r\nMULTI\r\n*2\r\n$1\r\na\r\n$0\r\n\r\n#x\n*1\r\n$1\r\nb\r\n\
        *1\r\n$4\r\nexec\r\n*1\r\n$1\r\nc\r\n";
    for (cut, count) in [(0, 3), (1, 2), (11, 2), (12, 0)] {
        assert_eq!(decode_log_checked(&log[..log.len() - cut]), count);
    }
    for bad in [&b"PING\r\n"[..], b"*0\r\n", b"*1\r\n$1\r\nab\r\n", b"*1\r\n:1\r\n"] {
        assert_eq!(aof::Decoder::default().decode(bad).err(), Some(RdbError::Invalid("command")));
    }
    let mut prng = Prng::new(1);
    for _ in 0..200 {
        let mut log = log.to_vec();
        let idx = usize::try_from(prng.below(log.len() as u64)).unwrap();
        log[idx] ^= 1 << prng.below(8);
        assert!(decode_log_checked(&log) <= 4);
    }
}

#[test]
fn manifest_gives_the_base_and_then_the_increments() {
    let text = "# comment\nfile old seq 1 type h\r\nfile \"i 1\" seq 1 type i startoffset 9\n\n\
        type b file base seq 2\nfile i2 seq 2 type i";
    assert_eq!(manifest_files(text), Ok(["base", "i 1", "i2"].map(Vec::from).into()));
    for bad in ["", "file a", "file ../a type b", "file a type x", "file a type b\nfile b type b"] {
        assert_eq!(manifest_files(bad), Err(RdbError::Invalid("manifest")), "{bad}");
    }
}

#[test]
fn snapshot_of_a_sync_ends_at_its_length_or_its_mark() {
    let mark = "m".repeat(39) + "!";
    for (reply, file) in [
        ("\n+FULLRESYNC id 7\r\n\n\n$4\r\nfile*1".into(), Some("file")),
        (format!("+FULLRESYNC id 7\r\n$EOF:{mark}\r\nmm{mark}*1"), Some("mm")),
        ("+FULLRESYNC id 7\r\n$5\r\nfile".into(), None),
        ("+FULLRESYNC id -1\r\n$0\r\n".into(), None),
        ("+CONTINUE id\r\n$0\r\n".into(), None),
    ] {
        assert_eq!(decode_sync_checked(reply.as_bytes()), file.map(Vec::from), "{reply}");
    }
}
