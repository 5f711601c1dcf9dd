//! The decoding of streams.
//!
//! ```text
//! node  = base ID · listpack(live count · deleted count · name count · name… · 0 · entry…)
//! entry = flags · ms − base · seq − base · (value… | count · (name · value)…) · item count
//! ```
//!
//! | Revision | Redis | Adds |
//! |---|---|---|
//! | 2 | 7.0 | The counters behind a group's lag |
//! | 3 | 7.2 | The active times of consumers |
//! | 4 | 8.6 | The state of idempotent producers, which is dropped |
//! | 5 | 8.8 | Pending entries without an owner, which go to the consumer with the empty name |

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::compact::{Container, Items};
use super::reader::Reader;
use super::{
    Consumer, Group, Limits, Part, Pending, RdbError, StreamHeader, StreamId, Visit, require,
};

const DELETED: i64 = 1;
/// Marks an entry that has the names of its node.
pub(super) const SAME_NAMES: i64 = 2;
const COUNT_MAX: u64 = i64::MAX.cast_unsigned();

/// The live entries that have been read.
#[derive(Default)]
struct Seen {
    count: u64,
    last_id: StreamId,
}

pub(super) fn read<E: From<RdbError>>(
    revision: u8,
    reader: &mut Reader<'_>,
    visit: Visit<'_, E>,
) -> Result<(), E> {
    let mut seen = Seen::default();
    for _ in 0..reader.number()? {
        read_node(&mut seen, reader, visit)?;
    }
    // Servers have written wrong lengths and load such streams, so only the entries count.
    let (_stored_len, len, last_id) = (reader.number()?, seen.count, id(reader)?);
    require(last_id >= seen.last_id, "stream header")?;
    let mut header =
        StreamHeader { len, last_id, deleted_id_max: StreamId::default(), added_count: len };
    if revision >= 2 {
        let _first_id = id(reader)?;
        header.deleted_id_max = id(reader)?.min(last_id);
        header.added_count = reader.number()?.clamp(len, COUNT_MAX);
    }
    visit(Part::Header(header))?;
    let mut names = BTreeSet::new();
    for _ in 0..reader.number()? {
        let (name, last_id) = (reader.string()?, id(reader)?);
        require(names.insert(name.clone()), "consumer group")?;
        let count = if revision >= 2 { reader.number()? } else { u64::MAX };
        let read_count = (count <= COUNT_MAX).then_some(count);
        visit(Part::Group(Group { name: &name, last_id, read_count }))?;
        read_consumers(revision, reader, visit)?;
    }
    if revision >= 4 {
        skip_producers(reader)?;
    }
    Ok(())
}

/// Limits the fields of one entry, which take many times their compressed size in memory.
fn bounded(field_count: i64) -> Result<i64, RdbError> {
    const FIELDS_MAX: i64 = 1 << 20;
    if field_count > FIELDS_MAX { Err(RdbError::TooLarge) } else { Ok(field_count) }
}

fn read_node<E: From<RdbError>>(
    seen: &mut Seen,
    reader: &mut Reader<'_>,
    visit: Visit<'_, E>,
) -> Result<(), E> {
    let (base, bytes) = (reader.string()?, reader.string()?);
    require(base.len() == size_of::<StreamId>(), "stream ID")?;
    let base = fixed_id(&mut Reader::new(&base, Limits::NONE))?;
    let mut items = Items::new(Container::Listpack, &bytes, reader)?;
    let (_live, _deleted, name_count) = (items.integer()?, items.integer()?, items.integer()?);
    let names = (0..bounded(name_count)?).map(|_| items.string()).collect::<Result<Vec<_>, _>>()?;
    require(items.integer()? == 0, "stream node")?;
    let mut strings = Vec::new();
    while items.has_more()? {
        let (flags, ms, seq) = (items.integer()?, items.integer()?, items.integer()?);
        let (ms, seq) = (base.ms.wrapping_add_signed(ms), base.seq.wrapping_add_signed(seq));
        strings.clear();
        if flags & SAME_NAMES == 0 {
            for _ in 0..bounded(items.integer()?)? {
                strings.push([items.string()?, items.string()?]);
            }
        } else {
            for name in &names {
                strings.push([Cow::Borrowed(&**name), items.string()?]);
            }
        }
        let _item_count = items.integer()?;
        if flags & DELETED == 0 {
            let id = StreamId { ms, seq };
            require(id > seen.last_id && !strings.is_empty(), "stream entry")?;
            *seen = Seen { count: seen.count.saturating_add(1), last_id: id };
            let fields = Vec::from_iter(strings.iter().map(|[name, value]| [&**name, &**value]));
            visit(Part::Entry(id, &fields))?;
        }
    }
    Ok(())
}

/// Reads the pending entries of a group, and then the consumers that own them.
fn read_consumers<E: From<RdbError>>(
    revision: u8,
    reader: &mut Reader<'_>,
    visit: Visit<'_, E>,
) -> Result<(), E> {
    let (mut unowned, mut names) = (BTreeMap::new(), BTreeSet::new());
    for _ in 0..reader.number()? {
        let (id, delivery) =
            (fixed_id(reader)?, (reader.signed(8)?, reader.number()?.min(COUNT_MAX)));
        require(unowned.insert(id, delivery).is_none(), "pending entry")?;
    }
    let mut assign = |consumer: &[u8], reader: &mut Reader<'_>, visit: Visit<'_, E>| {
        let id = fixed_id(reader)?;
        let (delivered_ms, delivery_count) =
            unowned.remove(&id).ok_or(RdbError::Invalid("pending entry"))?;
        visit(Part::Pending(Pending { id, consumer, delivered_ms, delivery_count }))
    };
    for _ in 0..reader.number()? {
        let (name, seen_ms) = (reader.string()?, reader.signed(8)?);
        require(names.insert(name.clone()), "consumer")?;
        let active_ms = if revision >= 3 { reader.signed(8)? } else { seen_ms };
        let active_ms = (active_ms >= 0).then_some(active_ms);
        visit(Part::Consumer(Consumer { name: &name, seen_ms, active_ms }))?;
        (0..reader.number()?).try_for_each(|_| assign(&name, reader, visit))?;
    }
    let released_count = if revision >= 5 { reader.number()? } else { 0 };
    if released_count > 0 && names.insert(Cow::default()) {
        visit(Part::Consumer(Consumer { name: &[], seen_ms: 0, active_ms: None }))?;
    }
    (0..released_count).try_for_each(|_| assign(&[], reader, visit))?;
    Ok(require(unowned.is_empty(), "pending entry")?)
}

/// Skips two settings, the message IDs of each producer, and two counters.
fn skip_producers(reader: &mut Reader<'_>) -> Result<(), RdbError> {
    reader.skip_numbers(2)?;
    for _ in 0..reader.number()? {
        reader.string()?;
        for _ in 0..reader.number()? {
            reader.string()?;
            id(reader)?;
        }
    }
    reader.skip_numbers(2)
}

fn id(reader: &mut Reader<'_>) -> Result<StreamId, RdbError> {
    Ok(StreamId { ms: reader.number()?, seq: reader.number()? })
}

fn fixed_id(reader: &mut Reader<'_>) -> Result<StreamId, RdbError> {
    let [ms, seq] = [reader.array()?, reader.array()?].map(u64::from_be_bytes);
    Ok(StreamId { ms, seq })
}
