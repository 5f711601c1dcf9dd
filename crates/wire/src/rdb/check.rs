//! The properties that the fuzz target and the seeded tests assert.

use alloc::vec::Vec;

use super::encode::Payload;
use super::file::{Decoder, Entry, Record};
use super::sync::Piece;
use super::writer::{Format, Writer};
use super::{Encoded, Kind, Part, RdbError, StreamHeader, aof, sync};
use crate::resp::command::command;

/// Decodes `file` up to its end or first error, and returns the number of keys.
///
/// # Panics
///
/// If an incomplete record is not reported as truncated, if a validated value fails to decode, or
/// if a part changes when it is encoded and decoded again.
#[must_use]
pub fn decode_checked(file: &[u8]) -> usize {
    let Some((header, mut rest)) = file.split_first_chunk() else { return 0 };
    let (Some(mut decoder), mut count) = (Decoder::new(header), 0_usize) else { return 0 };
    let mut twin = decoder.clone();
    while let Ok((record, len)) = twin.decode(rest) {
        for cut in [len / 2, len.saturating_sub(1)] {
            assert_eq!(decoder.decode(rest.split_at(cut).0), Err(RdbError::Truncated));
        }
        let bytes = rest.split_off(..len).expect("the record is within the input");
        assert_eq!(decoder.decode(bytes), Ok((record.clone(), len)));
        if let Record::Entry(entry) = record {
            check_value(entry.value);
            check_written(&entry);
            count = count.saturating_add(1);
        }
    }
    count
}

/// Decodes a log up to its end or first error, and returns the number of commands.
///
/// # Panics
///
/// If the commands depend on how the log is split, or change when they are encoded again.
#[must_use]
pub fn decode_log_checked(log: &[u8]) -> usize {
    let decode = |log: &[u8], step: usize| {
        let (mut decoder, mut all) = (aof::Decoder::default(), (Vec::new(), 0_usize));
        let error = feed(log, step, &mut |input| {
            let unit = decoder.decode(input)?;
            unit.commands().for_each(|it| command(&mut all.0, &Vec::from_iter(it.args())));
            all.1 = all.1.saturating_add(unit.commands().count());
            Ok(unit.len)
        });
        (all, error)
    };
    let (all, error) = decode(log, usize::MAX);
    assert_eq!(decode(log, 1), (all.clone(), error));
    assert_eq!(decode(&all.0, usize::MAX), (all.clone(), RdbError::Truncated));
    all.1
}

/// Decodes a reply to `PSYNC`, and returns its snapshot if that is complete.
///
/// # Panics
///
/// If the result depends on how the reply is split.
#[must_use]
pub fn decode_sync_checked(reply: &[u8]) -> Option<Vec<u8>> {
    let decode = |step: usize| {
        let (mut decoder, mut file, mut is_complete) =
            (sync::Decoder::default(), Vec::new(), false);
        let error = feed(reply, step, &mut |input| {
            let (piece, len) = decoder.decode(input)?;
            match piece {
                Piece::File(bytes) => file.extend_from_slice(bytes),
                Piece::Skipped | Piece::Snapshot { .. } => {}
                Piece::End | Piece::Refused(_) | Piece::Resumed { .. } => {
                    is_complete = piece == Piece::End;
                    // The decoder never returns this error, so it marks the regular end.
                    return Err(RdbError::TooLarge);
                }
            }
            Ok(len)
        });
        (is_complete.then_some(file), error)
    };
    let whole = decode(usize::MAX);
    assert_eq!(decode(1), whole);
    whole.0
}

/// Passes `bytes` to `decode`, with `step` more each time that it needs them. Returns its error.
fn feed(
    mut bytes: &[u8],
    step: usize,
    decode: &mut dyn FnMut(&[u8]) -> Result<usize, RdbError>,
) -> RdbError {
    let mut len = 0_usize;
    loop {
        match decode(bytes.split_at(len).0) {
            Ok(used) => (bytes, len) = (bytes.split_at(used).1, len.saturating_sub(used)),
            Err(RdbError::Truncated) if len < bytes.len() => {
                len = len.saturating_add(step).min(bytes.len());
            }
            Err(error) => return error,
        }
    }
}

/// Checks that a key is the same after it has been written to a file with field TTLs.
fn check_written(entry: &Entry<'_>) {
    let fields = |hash: Encoded<'_>| {
        let mut all = Vec::new();
        for_each_part(hash, &mut |part| {
            if let Part::Element(it) = part {
                all.push((it.name.to_vec(), it.value.to_vec(), it.deadline_ms.map(|ms| ms.max(0))));
            }
        });
        all
    };
    for format in [Format::Redis74, Format::Valkey9] {
        let mut file = Vec::new();
        let Ok(()) = Writer::new(format, &mut file).entry(entry, &mut file) else { return };
        let (header, mut rest) = file.split_first_chunk().expect("a file has a header");
        let mut decoder = Decoder::new(header).expect("the header is valid");
        loop {
            let (record, len) = decoder.decode(rest).expect("the file is valid");
            rest = rest.split_at(len).1;
            let Record::Entry(copy) = record else { continue };
            assert!(
                copy.value.body == entry.value.body || fields(copy.value) == fields(entry.value)
            );
            assert_eq!(Entry { value: entry.value, ..copy }, *entry);
            break;
        }
    }
}

fn check_value(value: Encoded<'_>) {
    assert_eq!(Encoded::from_payload(&value.to_payload()), Ok(value));
    let Ok(kind) = value.kind() else { return };
    for_each_part(value, &mut |part| {
        let Some(payload) = encode_alone(kind, part).map(Payload::finish) else { return };
        let mut is_found = false;
        let copy = Encoded::from_payload(&payload).expect("the checksum is right");
        for_each_part(copy, &mut |it| is_found |= it == part);
        assert!(is_found, "{part:?} survives a round trip");
    });
}

fn for_each_part(value: Encoded<'_>, visit: &mut dyn FnMut(Part<'_>)) {
    let result = value.decode::<RdbError>(&mut |part| {
        visit(part);
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

/// Encodes a value that consists of `part`, if there can be one.
fn encode_alone(kind: Kind, part: Part<'_>) -> Option<Payload> {
    let mut payload = Payload::new(kind, 1);
    match part {
        Part::String(bytes) => {
            payload = Payload::new(kind, bytes.len());
            payload.append(bytes);
        }
        Part::Element(element) => {
            match element.deadline_ms {
                Some(..0) => return None,
                Some(_) => payload = Payload::hash_with_ttls(1),
                None => {}
            }
            payload.element(element);
        }
        Part::Entry(id, fields) => {
            payload.node(&[(id, fields.to_vec())]);
            let header = StreamHeader { len: 1, last_id: id, deleted_id_max: id, added_count: 1 };
            payload.header(header, id, 0);
        }
        Part::Header(_) | Part::Group(_) | Part::Consumer(_) | Part::Pending(_) => return None,
    }
    Some(payload)
}
