//! Splits a collection into `DUMP` payloads that together hold its elements in order.
//!
//! The last payload of a stream has no entries, but its header and all its groups.

use alloc::vec::Vec;
use core::mem;

use super::encode::Payload;
use super::{Encoded, Group, Kind, Part, Pending, RdbError, StreamHeader, StreamId};

/// A consumer group, which is encoded in another order than it is decoded.
struct OwnedGroup {
    name: Vec<u8>,
    group: Group<'static>,
    pending: Vec<Pending<'static>>,
    consumers: Vec<OwnedConsumer>,
}

struct OwnedConsumer {
    name: Vec<u8>,
    seen_ms: i64,
    pending: Vec<StreamId>,
}

struct Splitter {
    /// The elements or entries since the last payload, and their number.
    open: Payload,
    count: usize,
    /// For a stream, the header of those entries, and at the end that of the whole.
    header: Option<StreamHeader>,
    groups: Vec<OwnedGroup>,
}

/// Calls `emit` with each payload of about `len` bytes, and with whether it is the last.
///
/// # Errors
///
/// The first error of decoding `value`, or of `emit`. A string is invalid.
pub fn split<E: From<RdbError>>(
    value: Encoded<'_>,
    len: usize,
    emit: &mut dyn FnMut(Vec<u8>, bool) -> Result<(), E>,
) -> Result<(), E> {
    let kind = value.kind()?;
    let empty =
        || if kind == Kind::Hash { Payload::hash_with_ttls(0) } else { Payload::new(kind, 0) };
    let mut splitter = Splitter { open: empty(), count: 0, header: None, groups: Vec::new() };
    value.decode::<E>(&mut |part| {
        if splitter.count > 0
            && (splitter.open.encoded_len() >= len || matches!(part, Part::Header(_)))
        {
            emit(splitter.take(empty()), false)?;
        }
        Ok(splitter.add(part).ok_or(RdbError::Invalid("collection"))?)
    })?;
    emit(splitter.take(empty()), true)
}

impl Splitter {
    fn add(&mut self, part: Part<'_>) -> Option<()> {
        match part {
            Part::String(_) => return None,
            Part::Element(element) => {
                self.open.element(element);
                self.count = self.count.saturating_add(1);
            }
            Part::Entry(last_id, fields) => {
                self.open.node(&[(last_id, fields.into())]);
                self.count = self.count.saturating_add(1);
                let (len, deleted_id_max) = (self.count as u64, StreamId::default());
                self.header = Some(StreamHeader { len, last_id, deleted_id_max, added_count: len });
            }
            Part::Header(header) => self.header = Some(StreamHeader { len: 0, ..header }),
            Part::Group(Group { name, last_id, read_count }) => {
                let (name, group) = (name.into(), Group { name: &[], last_id, read_count });
                self.groups.push(OwnedGroup {
                    name,
                    group,
                    pending: Vec::new(),
                    consumers: Vec::new(),
                });
            }
            Part::Consumer(it) => {
                let consumer = OwnedConsumer {
                    name: it.name.into(),
                    seen_ms: it.seen_ms,
                    pending: Vec::new(),
                };
                self.groups.last_mut()?.consumers.push(consumer);
            }
            Part::Pending(Pending { id, delivered_ms, delivery_count, .. }) => {
                let group = self.groups.last_mut()?;
                group.pending.push(Pending { id, consumer: &[], delivered_ms, delivery_count });
                group.consumers.last_mut()?.pending.push(id);
            }
        }
        Some(())
    }

    fn take(&mut self, next: Payload) -> Vec<u8> {
        let mut payload = mem::replace(&mut self.open, next).with_count(mem::take(&mut self.count));
        if let Some(header) = self.header {
            payload.header(header, StreamId::default(), self.groups.len());
        }
        for OwnedGroup { name, group, pending, consumers } in &self.groups {
            payload.group(Group { name, ..*group }, pending, consumers.len());
            consumers.iter().for_each(|it| payload.consumer(&it.name, it.seen_ms, &it.pending));
        }
        payload.finish()
    }
}
