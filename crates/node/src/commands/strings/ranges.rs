//! String commands that read, append to and overwrite parts of values.
//!
//! A write patches the stored string where it can. Otherwise it replaces the whole value.
//!
//! A large result is written into pages piece by piece and never assembled in one buffer. If the
//! new data was itself [streamed into pages](crate::connection::large_value), those pages become
//! the new value, and the rest is written around the data in them.

use std::sync::Arc;

use ringhold_request::args::LargeArg;
use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_shard::access::{Access, with_eviction};
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::{Lookup, Outcome, UpdateError, Value, ValueRef};
use ringhold_store::large::{Arrival, Large, LargeWriter, Patch};
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::resp::encode::Encoder;

use crate::commands::entry::{EntryError, Usage, ValueType};
use crate::commands::ops::ValueFormat;
use crate::commands::options::Expiry;
use crate::commands::{Call, CommandResult};

/// Maximum length of a new value that is assembled in a buffer, in bytes.
const BUFFERED_LEN_MAX: usize = 16 * 1024;

/// `STRLEN key`
pub(crate) fn strlen(call: &mut Call<'_, '_>) -> CommandResult {
    let target = call.target(1, ValueType::String);
    let len = call.read(target, Usage::Peek, |entry, _, _| entry.value_len())?;
    call.reply().integer(i64::try_from(len.unwrap_or(0)).unwrap_or(i64::MAX));
    Ok(())
}

/// `GETRANGE key start end`: both offsets are inclusive, and negative offsets count from the end.
pub(crate) fn getrange(call: &mut Call<'_, '_>) -> CommandResult {
    let (target, protocol) = (call.target(1, ValueType::String), call.state.protocol);
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    let found = call.read(target, Usage::Touch, |entry, _, out| {
        let range = range(entry.value_len(), start, end);
        let mut encoder = Encoder::new(&mut out.bytes, protocol);
        match entry.value()?.get() {
            ValueRef::Bytes(bytes) => encoder.bulk(&bytes[range]),
            ValueRef::Large(large) => {
                encoder.bulk_head(range.len());
                out.insert(large, range.start, range.len());
                out.bytes.extend_from_slice(b"\r\n");
            }
        }
        CommandResult::Ok(())
    })?;
    if found.transpose()?.is_none() {
        call.reply().bulk(b"");
    }
    Ok(())
}

/// Resolves `start` and `end` against a value of `len` bytes, as Redis does.
pub(crate) fn range(len: usize, start: i64, end: i64) -> std::ops::Range<usize> {
    let signed = i64::try_from(len).unwrap_or(i64::MAX);
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let resolve = |at: i64| if at < 0 { signed.saturating_add(at).max(0) } else { at };
    let (start, end) = (resolve(start), resolve(end).min(signed - 1));
    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end => start..end + 1,
        _ => 0..0,
    }
}

/// `APPEND key value`
pub(crate) fn append(call: &mut Call<'_, '_>) -> CommandResult {
    let new = segment_of_arg(call, 2)?;
    let len = match patch(call, None, new)? {
        Some(len) => len,
        None => compose(call, |old| vec![Segment::Old(0, old), new])?,
    };
    call.reply().integer(i64::try_from(len).unwrap_or(i64::MAX));
    Ok(())
}

/// `SETRANGE key offset value`
pub(crate) fn setrange(call: &mut Call<'_, '_>) -> CommandResult {
    let offset = number::parse_i64(call.args.get(2)).ok_or(Failure::NOT_INTEGER)?;
    let offset =
        usize::try_from(offset).map_err(|_| Failure::text("ERR offset is out of range"))?;
    let new = segment_of_arg(call, 3)?;
    if new.len() == 0 {
        return strlen(call);
    }
    if offset.saturating_add(new.len()) > VALUE_LEN_CEILING {
        // Redis refuses this too, so the rest of a transaction still applies.
        return Err(Failure::owned(TOO_LONG.text.into_owned()));
    }
    if offset.saturating_add(new.len()) > call.limits().value_len_max {
        return Err(TOO_LONG);
    }
    if let Some(len) = patch(call, Some(offset), new)? {
        return call.reply_count(len);
    }
    let len = compose(call, |old| {
        let end = offset + new.len();
        vec![
            Segment::Old(0, old.min(offset)),
            Segment::Zeros(offset.saturating_sub(old)),
            new,
            Segment::Old(end.min(old), old),
        ]
    })?;
    call.reply().integer(i64::try_from(len).unwrap_or(i64::MAX));
    Ok(())
}

/// Writes `new` into the stored string, at `offset` or else at its end, and returns the new length.
/// Returns `None` if the caller must write a whole value instead.
fn patch(
    call: &mut Call<'_, '_>,
    offset: Option<usize>,
    new: Segment<'_>,
) -> Result<Option<usize>, Failure> {
    let (key, now) = (call.key(1), call.now);
    let streamed = call.large.first().and_then(|large| large.writer.as_ref());
    let mut copied = 0;
    let len = call.access.write(key.at.slot, |shard, shards| {
        let Lookup::Hit(entry) = shard.peek(key, now) else { return Ok(None) };
        let old_len = entry.value_len();
        let start = offset.unwrap_or(old_len);
        let growth = (start + new.len()).saturating_sub(old_len);
        let is_in_place = growth == 0 || !matches!(entry.uncompressed(), Some(ValueRef::Bytes(_)));
        if !is_in_place || new.len() >= old_len {
            return Ok(None);
        }
        let mut spans = if let Segment::New(bytes) = new { vec![(start, bytes)] } else { vec![] };
        for chunk in streamed.into_iter().flat_map(LargeWriter::chunks) {
            spans.push((spans.last().map_or(start, |(at, bytes)| at + bytes.len()), chunk));
        }
        copied = growth.max(new.len());
        let patch = Patch { growth, spans: &spans };
        let patched = with_eviction(shards, shard, now, |shard| shard.patch(key, patch, now));
        patched.map(|is_patched| is_patched.then_some(old_len + growth))
    });
    call.access.record_copy(copied);
    len.map_err(|error| failure_of(error.into()))
}

pub(crate) const TOO_LONG: Failure =
    Failure::limit_text("ERR string exceeds maximum allowed size (--max-value)");

/// A segment of a new value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Segment<'a> {
    /// A half-open byte range of the old value.
    Old(usize, usize),
    New(&'a [u8]),
    /// Data of this length that was streamed into pages.
    Streamed(usize),
    Zeros(usize),
}

impl<'a> Segment<'a> {
    /// Returns the segment that the client sent: `large` if it was streamed, otherwise `bytes`.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if the pages for the streamed data could not be allocated.
    pub(crate) fn from_request(
        bytes: &'a [u8],
        large: Option<&LargeArg>,
    ) -> Result<Self, UpdateError> {
        match large {
            Some(LargeArg { error: Some(error), .. }) => Err(*error),
            Some(LargeArg { writer: Some(writer), .. }) => Ok(Self::Streamed(writer.len())),
            _ => Ok(Self::New(bytes)),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Old(from, to) => to - from,
            Self::New(bytes) => bytes.len(),
            Self::Streamed(len) | Self::Zeros(len) => *len,
        }
    }
}

/// Returns argument `idx` as a segment of the new value.
fn segment_of_arg<'a>(call: &Call<'a, '_>, idx: usize) -> Result<Segment<'a>, Failure> {
    Segment::from_request(call.args.get(idx), call.large.first())
        .map_err(|error| failure_of(error.into()))
}

pub(crate) fn failure_of(error: EntryError) -> Failure {
    if matches!(error, EntryError::Store(UpdateError::TooLarge { .. })) {
        TOO_LONG
    } else {
        error.into()
    }
}

/// The value being replaced: a copy if it is small, a shared reference if it is large.
enum Old {
    Bytes(Vec<u8>),
    Large(Arc<Large>),
}

impl Old {
    fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Large(large) => large.len(),
        }
    }

    /// Passes the bytes in `from..to` to `take`, one chunk at a time.
    fn pieces(&self, from: usize, to: usize, mut take: impl FnMut(&[u8])) {
        match self {
            Self::Bytes(bytes) => take(&bytes[from..to]),
            Self::Large(large) => {
                let mut at = from;
                while at < to {
                    let chunk = large.chunk_at(at);
                    let len = chunk.len().min(to - at);
                    take(&chunk[..len]);
                    at += len;
                }
            }
        }
    }
}

/// Replaces the value of argument 1 with the segments that `parts` returns for the old length.
/// Keeps the TTL and returns the new length.
fn compose<'p>(
    call: &mut Call<'_, '_>,
    parts: impl Fn(usize) -> Vec<Segment<'p>>,
) -> Result<usize, Failure> {
    let (key, now) = (call.key(1), call.now);
    let default_ttl = call.node.namespaces.default_ttl(key.namespace);
    let mut new_len = 0;
    let parts = |old: usize, _: Option<Version>| {
        let parts = parts(old);
        new_len = parts.iter().map(Segment::len).sum();
        Some(parts)
    };
    let streamed = call.large.first_mut().map(|large| &mut large.writer);
    rewrite(call.access, key, now, default_ttl, streamed, parts).map_err(failure_of)?;
    Ok(new_len)
}

/// Replaces the value of `key` with the segments that `parts` returns for the old length and
/// version. Does nothing if `parts` returns `None`.
///
/// An existing key keeps its TTL, and a new key gets `default_ttl`. If `streamed` holds streamed
/// data, one of the segments must refer to it.
///
/// # Errors
///
/// [`EntryError`] if the value does not fit or the key holds another type. The old value is kept.
pub(crate) fn rewrite<'p>(
    access: &mut Access<'_>,
    key: Key<'_>,
    now: Now,
    default_ttl: Option<Duration>,
    mut streamed: Option<&mut Option<LargeWriter>>,
    mut parts: impl FnMut(usize, Option<Version>) -> Option<Vec<Segment<'p>>>,
) -> Result<Outcome, EntryError> {
    let (mut copied, mut refusal) = (0, None);
    let outcome = access.write(key.at.slot, |shard, shards| {
        let clock = shard.clock(key.at.slot, now);
        with_eviction(shards, shard, now, |shard| {
            let mut version = None;
            let mut format = ValueFormat::NONE;
            let (old, deadlines) = match shard.peek(key, now) {
                Lookup::Hit(entry) if !ValueType::String.accepts(&entry) => {
                    refusal = Some(EntryError::WrongType);
                    return Ok(Outcome::Kept);
                }
                Lookup::Hit(entry) => {
                    version = Some(entry.version());
                    format = ValueFormat::of(&entry);
                    let Ok(value) = entry.value() else {
                        refusal = Some(EntryError::Damaged);
                        return Ok(Outcome::Kept);
                    };
                    let value = match value.get() {
                        ValueRef::Bytes(bytes) => Old::Bytes(bytes.to_vec()),
                        ValueRef::Large(large) => Old::Large(Arc::clone(large)),
                    };
                    (value, entry.deadlines())
                }
                Lookup::Miss | Lookup::Expired => {
                    (Old::Bytes(Vec::new()), Expiry::Default.deadlines(None, clock, default_ttl))
                }
            };
            let Some(parts) = parts(old.len(), version) else { return Ok(Outcome::Kept) };
            let len = parts.iter().map(Segment::len).sum();
            copied += len;
            let Some(writer) = streamed.as_deref_mut().filter(|writer| writer.is_some()) else {
                let value = SegmentedValue { old: &old, parts: &parts, len };
                return write_parts(shard, key, now, value, deadlines, &format);
            };
            if let Some(writer) = writer {
                shard.grow_large(key.namespace, writer, len, Arrival::Whole, now)?;
                write_around(writer, &old, &parts);
            }
            // Release the old value before allocating memory for the new entry.
            drop(old);
            with_eviction(shards, shard, now, |shard| {
                shard.update(key, now, |_| format.put(Value::Large(writer), deadlines))
            })
        })
    });
    access.record_copy(copied);
    refusal.map_or(Ok(()), Err)?;
    Ok(outcome?)
}

/// A new value, described as segments that may refer to the old value.
#[derive(Clone, Copy)]
struct SegmentedValue<'a> {
    old: &'a Old,
    parts: &'a [Segment<'a>],
    /// The total length of `parts`, in bytes.
    len: usize,
}

fn write_parts(
    shard: &mut ShardState,
    key: Key<'_>,
    now: Now,
    SegmentedValue { old, parts, len }: SegmentedValue<'_>,
    deadlines: Deadlines,
    format: &ValueFormat,
) -> Result<Outcome, UpdateError> {
    if len <= BUFFERED_LEN_MAX {
        let mut bytes = Vec::with_capacity(len);
        each_piece(old, parts, |piece| bytes.extend_from_slice(piece));
        return shard.update(key, now, |_| format.put(Value::Bytes(&bytes), deadlines));
    }
    let mut writer: Option<LargeWriter> =
        Some(shard.begin_large(key.namespace, len, Arrival::Whole, now)?);
    if let Some(writer) = &mut writer {
        each_piece(old, parts, |piece| writer.write(piece));
    }
    shard.update(key, now, |_| format.put(Value::Large(&mut writer), deadlines))
}

/// Writes the segments that come before and after the streamed data in `writer`.
fn write_around(writer: &mut LargeWriter, old: &Old, parts: &[Segment<'_>]) {
    let is_streamed = |part: &Segment<'_>| matches!(part, Segment::Streamed(_));
    let at = parts.iter().position(is_streamed).expect("the streamed data is one of the segments");
    let (before, after) = parts.split_at(at);
    writer.shift(before.iter().map(Segment::len).sum());
    let mut offset = 0;
    each_piece(old, before, |piece| {
        writer.overwrite(offset, piece);
        offset += piece.len();
    });
    each_piece(old, after, |piece| writer.write(piece));
    writer.truncate();
}

fn each_piece(old: &Old, parts: &[Segment<'_>], mut take: impl FnMut(&[u8])) {
    const ZEROS: [u8; 4096] = [0; 4096];
    for part in parts {
        match part {
            Segment::Old(from, to) => old.pieces(*from, *to, &mut take),
            Segment::New(bytes) => take(bytes),
            Segment::Streamed(_) => {}
            Segment::Zeros(len) => {
                let mut left = *len;
                while left > 0 {
                    let piece = left.min(ZEROS.len());
                    take(&ZEROS[..piece]);
                    left -= piece;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::range;

    #[test]
    fn ranges_match_redis() {
        for (len, start, end, expected) in [
            (10, 0, 3, 0..4),
            (10, -3, -1, 7..10),
            (10, 0, -1, 0..10),
            (10, 10, 100, 0..0),
            (10, 5, 3, 0..0),
            (10, -1, -3, 0..0),
            (10, -100, 2, 0..3),
            (10, 2, -100, 0..0),
            (10, -100, -50, 0..1),
            (0, 0, -1, 0..0),
            (3, i64::MIN, i64::MAX, 0..3),
        ] {
            assert_eq!(range(len, start, end), expected, "{len} {start} {end}");
        }
    }
}
