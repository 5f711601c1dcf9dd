//! Converts a stream to and from the parts of a `DUMP` payload.

use ringhold_request::args::stream_id::StreamId;
use ringhold_request::args::stream_read::check_name;
use ringhold_request::error::Failure;
use ringhold_store::collection::{Kind, View};
use ringhold_wire::rdb;
use ringhold_wire::rdb::encode::Payload;

use super::block::BlockWriter;
use super::group::{Consumer, Group, Pending};
use super::stream::Stream;
use crate::commands::CommandResult;
use crate::commands::collections::Task;
use crate::commands::wall_time::WallTime;

/// The number of entries in a node of a payload, as in Redis by default.
const NODE_ENTRIES: usize = 100;

/// Encodes a stream with its groups.
pub(crate) fn dump(
    view: View<'_>,
    wall: WallTime,
    task: &mut Task<'_>,
) -> Result<Payload, Failure> {
    let stream = Stream::of(view);
    let count = usize::try_from(stream.len).unwrap_or(usize::MAX);
    task.visit(count.saturating_mul(4))?;
    let mut payload = Payload::new(rdb::Kind::Stream, count.div_ceil(NODE_ENTRIES));
    let mut entries = stream.entries(StreamId::ALL).peekable();
    while entries.peek().is_some() {
        let (mut node, mut len) = (Vec::new(), payload.encoded_len());
        for entry in entries.by_ref().take(NODE_ENTRIES) {
            len += entry.len();
            task.limits.admit_reply(len)?;
            let fields = Vec::from_iter(entry.fields());
            task.visit(2 * fields.len())?;
            task.touch(entry.len())?;
            node.push((entry.id.into(), fields));
        }
        payload.node(&node);
    }
    let header = rdb::StreamHeader {
        len: stream.len,
        last_id: stream.last_id.into(),
        deleted_id_max: stream.deleted_id_max.into(),
        added_count: stream.added_count,
    };
    let (group_count, mut groups) = Group::all(view);
    payload.header(header, stream.first_id().into(), group_count);
    groups.try_for_each(|group| dump_group(group, wall, task, &mut payload))?;
    task.limits.admit_reply(payload.encoded_len()).map(|()| payload)
}

fn dump_group(
    group: Group<'_>,
    wall: WallTime,
    task: &mut Task<'_>,
    payload: &mut Payload,
) -> CommandResult {
    let (consumer_count, consumers) = group.consumers();
    task.search(1 + consumer_count + group.pending_count(None))?;
    let unix_ms = |ms: u64| wall.to_unix(ms.cast_signed(), task.clock);
    let pending = Vec::from_iter(group.pending_in(None, &StreamId::ALL).map(|it| rdb::Pending {
        id: it.id.into(),
        consumer: it.consumer,
        delivered_ms: unix_ms(it.delivered_ms),
        delivery_count: it.delivery_count,
    }));
    let (name, last_id, read_count) = (group.name, group.last_id.into(), group.read_count);
    payload.group(rdb::Group { name, last_id, read_count }, &pending, consumer_count);
    for consumer in consumers {
        task.limits.admit_reply(payload.encoded_len())?;
        let owned = group.pending_in(Some(consumer.name), &StreamId::ALL).map(|it| it.id.into());
        payload.consumer(consumer.name, unix_ms(consumer.seen_ms), &Vec::from_iter(owned));
    }
    task.limits.admit_reply(payload.encoded_len())
}

/// Writes the records of a new stream from parts in the order of [`rdb::Part`].
pub(crate) struct StreamBuilder {
    wall: WallTime,
    stream: Stream<'static>,
    blocks: BlockWriter,
    /// The latest group, without its name.
    group: Option<Group<'static>>,
}

impl StreamBuilder {
    pub(crate) fn new(wall: WallTime) -> Self {
        let stream = Stream::of(View::empty(Kind::Stream));
        Self { wall, stream, blocks: BlockWriter::default(), group: None }
    }

    /// Makes the new entries follow those of `earlier`, if that is a stream.
    pub(crate) fn resume(&mut self, earlier: View<'_>) -> CommandResult {
        if earlier.kind() == Kind::Stream {
            let Stream { len, last_id, groups_added: 0, .. } = Stream::of(earlier) else {
                return Err(Failure::text("ERR only the last part of a stream may have groups"));
            };
            self.stream = Stream { len, last_id, ..self.stream };
        }
        Ok(())
    }

    pub(crate) fn may_append(&self, id: rdb::StreamId) -> bool {
        self.stream.last_id < id.into()
    }

    pub(crate) fn add_entry(
        &mut self,
        id: rdb::StreamId,
        fields: &[[&[u8]; 2]],
        task: &mut Task<'_>,
    ) -> CommandResult {
        task.visit(4 + fields.len())?;
        self.blocks.add(id.into(), fields, task)
    }

    pub(crate) fn set_header(
        &mut self,
        header: rdb::StreamHeader,
        task: &mut Task<'_>,
    ) -> CommandResult {
        self.stream = Stream {
            len: self.stream.len + header.len,
            last_id: self.stream.last_id.max(header.last_id.into()),
            deleted_id_max: header.deleted_id_max.into(),
            added_count: header.added_count.max(self.stream.len + header.len),
            ..self.stream
        };
        self.blocks.flush(task)?;
        self.stream.save(task)
    }

    pub(crate) fn add_group(&mut self, new: rdb::Group<'_>, task: &mut Task<'_>) -> CommandResult {
        check_name(new.name)?;
        let mut group: Group<'_> = *self.group.insert(Group::add(&mut self.stream, &[])?);
        (group.name, group.last_id, group.read_count) =
            (new.name, new.last_id.into(), new.read_count);
        group.save(task)?;
        self.stream.save(task)
    }

    pub(crate) fn add_consumer(
        &self,
        new: rdb::Consumer<'_>,
        task: &mut Task<'_>,
    ) -> CommandResult {
        let seen_ms = self.past_time(new.seen_ms, task);
        let active_ms = new.active_ms.map(|ms| self.past_time(ms, task));
        self.group().add_consumer(Consumer { name: new.name, seen_ms, active_ms }, task)
    }

    pub(crate) fn add_pending(&self, new: rdb::Pending<'_>, task: &mut Task<'_>) -> CommandResult {
        let pending = Pending {
            id: new.id.into(),
            consumer: new.consumer,
            delivered_ms: self.past_time(new.delivered_ms, task),
            delivery_count: new.delivery_count,
        };
        self.group().assign(None, pending, task)
    }

    fn group(&self) -> Group<'static> {
        self.group.expect("a group precedes its consumers")
    }

    /// Converts a Unix time to the slot's clock. The source's clock may have been ahead.
    fn past_time(&self, unix_ms: i64, task: &Task<'_>) -> u64 {
        let ms = u64::try_from(self.wall.to_deadline(unix_ms, task.clock)).unwrap_or(0);
        ms.min(task.clock.as_millis())
    }
}
