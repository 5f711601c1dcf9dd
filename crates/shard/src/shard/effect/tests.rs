//! Tests of effect encoding.

use ringhold_types::prng::Prng;

use super::*;

fn bytes_of(prng: &mut Prng, len_max: u64) -> Vec<u8> {
    let len = prng.below(len_max + 1);
    (0..len).map(|_| u8::try_from(prng.below(256)).unwrap_or(0)).collect()
}

fn deadlines_of(prng: &mut Prng) -> Deadlines {
    let mut deadline = || prng.chance(1, 2).then(|| UnixTime(prng.below(1 << 42)));
    let soft = deadline();
    let hard = deadline();
    Deadlines { soft, hard, is_cached: hard.is_none() && prng.chance(1, 2) }
}

#[test]
fn effects_round_trip() {
    let types = ContentTypes::default();
    let known =
        types.intern(Some(b"text/css"), Some(b"br")).expect("the content type is short enough");
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let clock = UnixTime(prng.below(1 << 42));
        let mut writer = Writer::new(clock);
        assert!(writer.is_empty());
        let keys: Vec<Vec<u8>> = (0..1 + prng.below(5)).map(|_| bytes_of(&mut prng, 300)).collect();
        let values: Vec<Vec<u8>> = keys.iter().map(|_| bytes_of(&mut prng, 3000)).collect();
        let deadlines: Vec<Deadlines> = keys.iter().map(|_| deadlines_of(&mut prng)).collect();
        let mut expected = Vec::new();
        for (number, key) in keys.iter().enumerate() {
            let (namespace, deadlines) = (
                NamespaceId(u16::try_from(number).expect("the value is small") * 5),
                deadlines[number],
            );
            let version = Version(prng.below(VERSION_MAX.0));
            let kind = u8::try_from(prng.below(u64::from(KIND_MAX) + 1)).unwrap();
            let client_flags = u32::try_from(prng.below(1 << 32)).expect("the flags fit in a u32");
            let is_typed = prng.chance(1, 2);
            let (change, effect) = match prng.below(6) {
                0 => {
                    (Change::Touch { key, deadlines }, Effect::Touch { namespace, key, deadlines })
                }
                1 => (Change::Delete { key }, Effect::Delete { namespace, key }),
                2 => (Change::Expire { key }, Effect::Remove { namespace, key }),
                3 => (Change::Evict { key }, Effect::Remove { namespace, key }),
                4 => (Change::Clear, Effect::Clear { namespace }),
                _ => (
                    Change::Put {
                        key,
                        value: ChangeValue::Bytes(&values[number]),
                        kind,
                        deadlines,
                        client_flags,
                        content_type: if is_typed { known.borrow() } else { ContentType::NONE },
                    },
                    Effect::Put {
                        namespace,
                        key,
                        version,
                        kind,
                        client_flags,
                        deadlines,
                        content_type: if is_typed { b"text/css\nbr" } else { b"" },
                        value: &values[number],
                    },
                ),
            };
            writer.change(namespace, &change, version, &types);
            expected.push(effect);
            if prng.chance(1, 4) {
                let (hash, number) = (prng.below(u64::MAX), prng.below(VERSION_MAX.0));
                let ttl = prng.chance(1, 2).then(|| Duration::from_millis(prng.below(1 << 42)));
                let grant = Grant { number, end: UnixTime(prng.below(1 << 42)), ttl };
                writer.lease(namespace, hash, grant);
                expected.push(Effect::Lease { namespace, hash, grant });
            }
        }
        let bytes = writer.finish();
        check_partial_decoders(&bytes, &expected, seed);
        assert_eq!(read(&bytes), Ok((clock, expected.into())), "seed {seed}");
        for len in 0..bytes.len() {
            // A truncated effect is either invalid or decodes to a prefix of the changes.
            if let Ok((_, fewer)) = read(&bytes[..len]) {
                let whole = read(&bytes).expect("the complete effect decodes").1;
                assert!(whole.starts_with(&fewer) && fewer.len() < whole.len(), "seed {seed}");
            }
        }
    }
}

/// Checks the functions that inspect an effect without fully decoding it.
fn check_partial_decoders(bytes: &[u8], changes: &[Effect<'_>], seed: u64) {
    let hashes = HashSeed::new(seed);
    let first = changes
        .first()
        .and_then(Effect::key)
        .map(|(_, key)| key)
        .map(|it| (NamespaceId(0), hashes.hash(it)));
    assert_eq!(first_key(bytes, hashes), first, "seed {seed}");
}

#[test]
fn malformed_effects_are_rejected() {
    let put = |content_type: &[u8], kind: u8, version: u64| {
        let mut out = vec![0; 8];
        out.extend_from_slice(&[PUT, 0]);
        encode_bytes(b"k", &mut out);
        version.encode(&mut out);
        out.extend_from_slice(&[kind, 0, 0, 0]);
        encode_bytes(content_type, &mut out);
        encode_bytes(b"v", &mut out);
        out
    };
    assert!(read(&put(b"text/html", 0, 1)).is_ok());
    assert!(read(&put(b"text/html\nbr", KIND_MAX, VERSION_MAX.0)).is_ok());
    let out_of_range = |field| Some(Malformed::OutOfRange { field });
    assert_eq!(read(&put(b"a\r\nset-cookie: x", 0, 1)).err(), out_of_range("content type"));
    assert_eq!(read(&put(b"a\nb\nc", 0, 1)).err(), out_of_range("content type"));
    assert_eq!(read(&put(&[b'a'; 256], 0, 1)).err(), out_of_range("content type"));
    assert_eq!(read(&put(b"", Damaged::KIND + 1, 1)).err(), out_of_range("kind"));
    assert_eq!(read(&put(b"", 0, VERSION_MAX.0 + 1)).err(), out_of_range("version"));
    assert_eq!(
        read(&[0, 0, 0, 0, 0, 0, 0, 0, 99, 0]),
        Err(Malformed::Unknown { field: "change", tag: 99 })
    );
    // The key length exceeds the input.
    assert_eq!(
        read(&[&[0; 8][..], &[DELETE, 0, 0xFF, 0xFF, 0x7F, 1]].concat()),
        Err(Malformed::Truncated)
    );
    assert_eq!(read(&[]), Err(Malformed::Truncated));
    for seed in 0..20_000 {
        let mut prng = Prng::new(seed);
        let mut garbage = bytes_of(&mut prng, 60);
        garbage.iter_mut().skip(8).step_by(7).for_each(|byte| *byte %= 8);
        if let Ok((_, effects)) = read(&garbage) {
            assert!(effects.len() <= garbage.len());
        }
    }
}
