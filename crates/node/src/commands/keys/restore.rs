//! `RESTORE`: creates a key from a `DUMP` payload of Redis, Valkey or Ringhold.
//!
//! The whole payload is decoded before the key changes. A collection that is too large for one
//! command comes as several payloads, which are [staged](ringhold_shard::staging).

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_shard::access::{VISIT_WORK, with_eviction};
use ringhold_shard::staging::{Metadata, PartId};
use ringhold_store::collection::{DeltaWriter, Element, Kind};
use ringhold_store::entry::{UpdateError, Value};
use ringhold_store::shard::capture;
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::time::{Duration, UnixTime};
use ringhold_wire::rdb::{
    Encoded, Part, RdbError, {self},
};
use ringhold_wire::resp::table::CommandId;

use crate::commands::atomic::LockScope;
use crate::commands::collections::Task;
use crate::commands::collections::streams::StreamBuilder;
use crate::commands::entry::{
    ValueType, {self},
};
use crate::commands::keys::{Source, is_present};
use crate::commands::options::{Base, Expiry};
use crate::commands::{Call, CommandResult, ops};

/// Maximum number of strings and numbers in a payload. A stream entry has five or more.
const ITEMS_MAX: usize = 100_000_000;
const PARTS_LOST: Failure =
    Failure::text("ERR the earlier parts are gone: send the value again from part 0");

struct Options {
    may_replace: bool,
    ttl_base: Base,
    part: Option<PartId>,
    is_last: bool,
}

enum Contents {
    String(Vec<u8>),
    Collection(DeltaWriter),
}

impl Options {
    /// Only validates `IDLETIME` and `FREQ`, which describe Redis's own eviction state.
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        const HINTS: [(&str, i64, &str); 2] = [
            ("idletime", i64::MAX, "ERR Invalid IDLETIME value, must be >= 0"),
            ("freq", 255, "ERR Invalid FREQ value, must be >= 0 and <= 255"),
        ];
        let mut options =
            Self { may_replace: false, ttl_base: Base::Now, part: None, is_last: false };
        let (mut idxs, mut hint) = (4..args.len(), None);
        while let Some(idx) = idxs.next() {
            if args.is(idx, "replace") {
                options.may_replace = true;
            } else if args.is(idx, "absttl") {
                options.ttl_base = Base::Epoch;
            } else if args.is(idx, "part") && idxs.nth(1).is_some() {
                let [value, number] =
                    [args.integer(idx + 1)?, args.integer(idx + 2)?].map(i64::cast_unsigned);
                options.part = Some(PartId { value, number });
            } else if args.is(idx, "last") && options.part.is_some() {
                options.is_last = true;
            } else if let Some((name, max, error)) = HINTS.into_iter().find(|it| args.is(idx, it.0))
                && *hint.get_or_insert(name) == name
                && let Some(idx) = idxs.next()
            {
                if !(0..=max).contains(&args.integer(idx)?) {
                    return Err(Failure::text(error));
                }
            } else {
                return Err(Failure::SYNTAX);
            }
        }
        Ok(options)
    }
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
/// [PART id number [LAST]]`
pub(crate) fn restore(call: &mut Call<'_, '_>) -> CommandResult {
    let options = Options::parse(call.args)?;
    call.atomically(LockScope::Command(CommandId::Restore), |call| write(call, &options))?;
    call.reply().ok();
    Ok(())
}

fn write(call: &mut Call<'_, '_>, options: &Options) -> CommandResult {
    let target = call.target(1, ValueType::Any);
    let (key, slot) = (target.key, target.key.at.slot);
    if !options.may_replace && is_present(call, key) {
        return Err(Failure::text("BUSYKEY Target key name already exists."));
    }
    let expiry = match (call.integer(2)?, options.ttl_base) {
        (..0, _) => return Err(Failure::text("ERR Invalid TTL value, must be >= 0")),
        (0, _) => Expiry::Default,
        (ms, Base::Now) => Expiry::For(Duration::from_millis(ms.cast_unsigned())),
        (ms, Base::Epoch) => Expiry::Until(ms, call.wall_time()),
    };
    let clock = call.access.read(slot, |shard| shard.clock(slot, call.now));
    let deadlines = expiry.deadlines(None, clock, call.node.namespaces.default_ttl(key.namespace));
    let mut stream = StreamBuilder::new(call.wall_time());
    if let Some(part) = options.part {
        call.access
            .read(slot, |it| it.staged_before(key, part).map(|it| stream.resume(it.view(clock))))
            .transpose()?;
        let contents = decode(call, stream, clock)?;
        return write_part(call, &contents, part, deadlines, options);
    }
    match decode(call, stream, clock)? {
        _ if deadlines.is_expired(clock) => {
            ops::delete(call.access, target, |_| true)?;
        }
        Contents::String(bytes) => {
            entry::edit(call.access, target, |_, _| {
                ops::put_as(Value::Bytes(&bytes), deadlines, ContentType::NONE)
            })?;
        }
        Contents::Collection(contents) => {
            call.with_editor(key, |it| it.replace(contents.delta(), deadlines, Source::Kept))?;
        }
    }
    Ok(())
}

fn write_part(
    call: &mut Call<'_, '_>,
    contents: &Contents,
    part: PartId,
    deadlines: Deadlines,
    options: &Options,
) -> CommandResult {
    let (Contents::Collection(elements), None) = (contents, &call.access.transaction) else {
        return Err(Failure::text(
            "ERR PART takes a collection, and no transaction or script may use it",
        ));
    };
    let (key, node, now, len_max) =
        (call.key(1), call.node, call.now, call.limits().operation_len_available());
    let metadata =
        Metadata { hard_ms: deadlines.hard.map(UnixTime::as_millis), ..Metadata::default() };
    let is_whole = call.access.write(key.at.slot, |shard, shards| {
        let contents = capture::Contents::Elements(elements.delta());
        match with_eviction(shards, shard, now, |it| {
            it.stage(key, part, contents, deadlines.lifetime(), now)
        }) {
            Ok(true) if options.is_last => {
                shard.install_staged(key, &metadata, &node.content_types, len_max, now)
            }
            refusal @ Err(UpdateError::Full { retry: false }) => {
                shard.discard_staged(key, now);
                refusal
            }
            other => other,
        }
    })?;
    is_whole.then_some(()).ok_or(PARTS_LOST)
}

/// Decodes the payload within the limits of the request. `clock` is the time of the key's slot.
fn decode(
    call: &mut Call<'_, '_>,
    mut stream: StreamBuilder,
    clock: UnixTime,
) -> Result<Contents, Failure> {
    let (payload, limits, wall) = (call.args.get(3), call.limits(), call.wall_time());
    let (slot, value_len_max) = (call.key(1).at.slot, limits.value_len_max);
    call.access.add_work(payload.len() as u64);
    let value = Encoded::from_payload(payload)?;
    let kind = collection_kind(value.kind()?);
    let mut task =
        Task::new(kind.unwrap_or(Kind::List), &mut call.out.bytes, call.state.protocol, limits);
    task.clock = clock;
    task.operation_len = call.access.read(slot, |shard| shard.batch_len(slot));
    let expanded_len_max = limits.operation_len_available().saturating_sub(task.operation_len);
    let (mut string, mut is_empty) = (None, true);
    let mut left = rdb::Limits { expanded_len_max, items_max: ITEMS_MAX };
    let result = value.decode_within(&mut left, &mut |part| {
        is_empty = false;
        if let Some(len) = part.strings().map(<[u8]>::len).find(|len| *len > value_len_max) {
            return Err(UpdateError::TooLarge { len, max: value_len_max }.into());
        }
        let added = match part {
            Part::String(bytes) => {
                string = Some(bytes.to_vec());
                Ok(())
            }
            Part::Element(rdb::Element { name, value, score, deadline_ms }) => {
                let deadline = deadline_ms.map(|ms| wall.to_deadline(ms, clock));
                match deadline.map(|ms| UnixTime(ms.try_into().unwrap_or(0))) {
                    Some(deadline) if deadline <= clock => task.visit(1),
                    deadline => task.put(Element { name, value, score, deadline }),
                }
            }
            Part::Entry(id, _) if !stream.may_append(id) => {
                return Err(RdbError::Invalid("stream entry").into());
            }
            Part::Entry(id, fields) => stream.add_entry(id, fields, &mut task),
            Part::Header(header) => stream.set_header(header, &mut task),
            Part::Group(group) => return stream.add_group(group, &mut task),
            Part::Consumer(consumer) => return stream.add_consumer(consumer, &mut task),
            Part::Pending(pending) => stream.add_pending(pending, &mut task),
        };
        // Only the task's limits can fail here, and their advice does not apply to a payload.
        added.map_err(|_| RdbError::TooLarge.into())
    });
    // A short payload can take long to decode even if it yields nothing.
    let items_work = (ITEMS_MAX - left.items_max) as u64 * VISIT_WORK;
    call.access
        .add_work(task.work() + items_work + (expanded_len_max - left.expanded_len_max) as u64);
    result?;
    if is_empty {
        return Err(RdbError::Invalid("empty collection").into());
    }
    Ok(string.map_or_else(|| Contents::Collection(task.into_edits()), Contents::String))
}

fn collection_kind(kind: rdb::Kind) -> Option<Kind> {
    match kind {
        rdb::Kind::String => None,
        rdb::Kind::List => Some(Kind::List),
        rdb::Kind::Set => Some(Kind::Set),
        rdb::Kind::SortedSet => Some(Kind::SortedSet),
        rdb::Kind::Hash => Some(Kind::Hash),
        rdb::Kind::Stream => Some(Kind::Stream),
    }
}
