//! `XREAD` and `XREADGROUP`. The handler never waits: it replies null if there is nothing to read.

use std::ops::Range;

use ringhold_store::collection::{Kind, View};
use ringhold_types::time::Duration;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use super::group::{Group, Pending, check_name};
use super::id::StreamId;
use super::no_key_or_group;
use super::stream::Stream;
use crate::args::Args;
use crate::commands::atomic::LockScope;
use crate::commands::collection::Task;
use crate::commands::collection::arguments::magnitude;
use crate::commands::{Call, CommandResult};
use crate::error::Failure;
use crate::routing::split::encode_args;

/// Entries per delivery without `COUNT`, few enough that a consumer can drain full memory.
const DELIVERED_COUNT_DEFAULT: usize = 10_000;
/// Upper bound on the bytes that a delivery writes per entry, besides the consumer's name.
const PENDING_LEN_MAX: usize = 128;
/// Maximum number of keys. A cluster repeats the names of the group and the consumer for each.
const STREAMS_MAX: usize = 10_000;

/// The validated arguments of `XREAD` or `XREADGROUP`.
#[derive(Clone, Debug)]
pub(crate) struct ReadRequest<'a> {
    args: Args<'a>,
    /// The `BLOCK` time. Zero means no limit.
    pub(crate) block: Option<Duration>,
    /// The indices of the keys. As many IDs follow.
    pub(crate) key_idxs: Range<usize>,
    /// The group of `XREADGROUP`.
    pub(crate) group: Option<&'a [u8]>,
    pub(super) consumer: &'a [u8],
    count: usize,
    is_no_ack: bool,
}

/// Where the read of one stream starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    /// After this ID. With a group, among the consumer's pending entries.
    After(StreamId),
    /// `$`
    End,
    /// `+`
    LastEntry,
    /// `>`
    Undelivered,
}

/// Returns the ID that `$` stands for, which is `0-0` for a missing key.
pub(crate) fn last_id(view: View<'_>) -> StreamId {
    Stream::of(view).last_id
}

/// Appends the start of a reply with `count` streams.
pub(crate) fn write_read_head(count: usize, protocol: Protocol, out: &mut Vec<u8>) {
    let mut reply = Encoder::new(out, protocol);
    match protocol {
        _ if count == 0 => reply.null_array(),
        Protocol::Two => reply.array(count),
        Protocol::Three => reply.map(count),
    }
}

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key … id …`, and `XREADGROUP GROUP group consumer …`
pub(in crate::commands) fn xread(call: &mut Call<'_, '_>) -> CommandResult {
    let request = ReadRequest::parse(call.args)?;
    call.atomically(LockScope::Command(CommandId::XRead), |call| {
        if request.group.is_some() && request.key_idxs.len() > 1 {
            for idx in request.key_idxs.clone() {
                call.view_collection(idx, Kind::Stream, &mut |view, _| {
                    request.find_group(idx, view).map(drop)
                })?;
            }
        }
        let (start, protocol) = (call.out.bytes.len(), call.session.protocol);
        let (mut count, mut has_delivered) = (0, false);
        for idx in request.key_idxs.clone() {
            let (mark, read) = (call.out.bytes.len(), KeyRead { request: &request, idx, protocol });
            let result = if let Err(failure) = call.limits().admit_reply(mark - start) {
                Err(failure)
            } else if request.group.is_some() {
                call.edit_collection(idx, Kind::Stream, &mut |view, task| read.run(view, task))
                    .map(drop)
            } else {
                call.view_collection(idx, Kind::Stream, &mut |view, task| read.run(view, task))
            };
            // An error would hide the entries that earlier streams have already handed over.
            if result.is_err() && has_delivered {
                call.out.bytes.truncate(mark);
                break;
            }
            result?;
            if call.out.bytes.len() > mark {
                count += 1;
                has_delivered |= request.start_of(idx) == Ok(Start::Undelivered);
            }
        }
        let streams_len = call.out.bytes.len() - start;
        write_read_head(count, protocol, &mut call.out.bytes);
        call.out.bytes[start..].rotate_left(streams_len);
        Ok(())
    })
}

impl<'a> ReadRequest<'a> {
    /// Parses and validates the arguments of either command, including the IDs.
    pub(crate) fn parse(args: Args<'a>) -> Result<Self, Failure> {
        // Routing and permissions use the same indices.
        let key_idxs =
            CommandId::XRead.command().stream_key_idxs(args.len(), |idx, it| args.is(idx, it));
        let mut request = Self {
            args,
            block: None,
            key_idxs,
            group: None,
            consumer: &[],
            count: usize::MAX,
            is_no_ack: false,
        };
        let (mut rest, has_group) = (args.from(1), args.is(0, "xreadgroup"));
        while !(rest.is(0, "streams") && rest.len() > 1) {
            rest = rest.from(request.parse_option(rest)?);
        }
        if rest.len().is_multiple_of(2) {
            let (name, id) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(Failure::owned(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must \
                 be specified."
            )));
        }
        if has_group && request.group.is_none() {
            return Err(Failure::text("ERR Missing GROUP option for XREADGROUP"));
        }
        check_name(request.consumer)?;
        check_name(request.group.unwrap_or_default())?;
        if request.key_idxs.len() > STREAMS_MAX {
            return Err(Failure::text(
                "ERR one command can read 10000 streams: use several commands",
            ));
        }
        request.key_idxs.clone().try_for_each(|idx| request.start_of(idx).map(drop))?;
        Ok(request)
    }

    /// Parses the option at the start of `rest`, and returns its number of arguments.
    fn parse_option(&mut self, rest: Args<'a>) -> Result<usize, Failure> {
        if rest.is(0, "count") && rest.len() > 1 {
            self.count = Some(rest.integer(1)?).filter(|it| *it > 0).map_or(usize::MAX, magnitude);
            return Ok(2);
        }
        if rest.is(0, "block") && rest.len() > 1 {
            let ms = rest.integer(1).map_err(|_| Failure::BAD_TIMEOUT)?;
            let ms = ms.try_into().map_err(|_| Failure::NEGATIVE_TIMEOUT)?;
            self.block = Some(Duration::from_millis(ms));
            return Ok(2);
        }
        let (name, len) = if rest.is(0, "group") && rest.len() > 2 {
            (self.group, self.consumer) = (Some(rest.get(1)), rest.get(2));
            ("GROUP", 3)
        } else if rest.is(0, "noack") {
            self.is_no_ack = true;
            ("NOACK", 1)
        } else {
            return Err(Failure::SYNTAX);
        };
        if self.args.is(0, "xreadgroup") {
            return Ok(len);
        }
        Err(Failure::owned(format!(
            "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
        )))
    }

    /// Returns the index of the ID for the key at `key_idx`.
    pub(crate) fn id_idx(&self, key_idx: usize) -> usize {
        key_idx + self.key_idxs.len()
    }

    /// Encodes the command for some of its keys, without `BLOCK`.
    pub(crate) fn encode_for(&self, key_idxs: &[usize]) -> Vec<u8> {
        let count = i64::try_from(self.count).unwrap_or(0).to_string();
        let mut argv = vec![self.args.get(0)];
        argv.extend(self.group.into_iter().flat_map(|group| [b"GROUP", group, self.consumer]));
        argv.extend(self.is_no_ack.then_some(&b"NOACK"[..]));
        argv.extend([b"COUNT", count.as_bytes(), b"STREAMS"]);
        argv.extend(key_idxs.iter().map(|&idx| self.args.get(idx)));
        argv.extend(key_idxs.iter().map(|&idx| self.args.get(self.id_idx(idx))));
        encode_args(&argv)
    }

    fn start_of(&self, key_idx: usize) -> Result<Start, Failure> {
        match (self.args.get(self.id_idx(key_idx)), self.group) {
            (b"$", None) => Ok(Start::End),
            (b"+", None) => Ok(Start::LastEntry),
            (b">", Some(_)) => Ok(Start::Undelivered),
            (b">", None) => Err(Failure::text(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            )),
            (id @ (b"$" | b"+"), Some(_)) => Err(Failure::owned(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {0} ID would just return an empty result set.",
                id.escape_ascii()
            ))),
            (id, _) => StreamId::parse(id).map(Start::After),
        }
    }

    fn find_group(&self, key_idx: usize, view: View<'a>) -> Result<Group<'a>, Failure> {
        self.group.and_then(|name| Group::find(view, name)).ok_or_else(|| self.no_group(key_idx))
    }

    /// Returns the error for a key that lacks the group.
    pub(crate) fn no_group(&self, key_idx: usize) -> Failure {
        let Failure { text, .. } =
            no_key_or_group(self.args.get(key_idx), self.group.unwrap_or_default());
        Failure::owned(format!("{text} in XREADGROUP with GROUP option"))
    }
}

/// The part of a request for the key at `idx`.
struct KeyRead<'r> {
    request: &'r ReadRequest<'r>,
    idx: usize,
    protocol: Protocol,
}

impl KeyRead<'_> {
    /// Replies with the key and its entries, or with nothing.
    fn run(&self, view: View<'_>, task: &mut Task<'_>) -> CommandResult {
        let (request, stream) = (self.request, Stream::of(view));
        task.search(1)?;
        task.allow_headroom();
        let ids = match request.start_of(self.idx)? {
            Start::Undelivered => return self.deliver(&stream, task),
            Start::After(id) if request.group.is_some() => return self.repeat(id, &stream, task),
            Start::After(id) => id.after(),
            Start::End => last_id(view).after(),
            Start::LastEntry => stream.last_id..=stream.last_id,
        };
        let mut entries = stream.entries(ids).take(request.count).peekable();
        if entries.peek().is_none() {
            return Ok(());
        }
        self.reply_key(task)?;
        task.array_of(entries, |entry, task| entry.reply(task))
    }

    /// Hands the group's next entries to the consumer.
    fn deliver(&self, stream: &Stream<'_>, task: &mut Task<'_>) -> CommandResult {
        let ReadRequest { consumer, count, is_no_ack, .. } = *self.request;
        let (mut group, mut len) = (self.request.find_group(self.idx, stream.view)?, 0);
        let mut entries = Vec::new();
        // A backlog that exceeds the limits of one command is delivered in portions.
        let count = if count == usize::MAX { DELIVERED_COUNT_DEFAULT } else { count };
        let count_max = task.limits.operation_len_max / (PENDING_LEN_MAX + 2 * consumer.len());
        for entry in stream.entries(group.last_id.after()).take(count.min(count_max)) {
            len += entry.len();
            if len > task.limits.reply_len_max / 8 && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        group.note_attempt(consumer, if is_no_ack { 0 } else { entries.len() }, task)?;
        if entries.is_empty() {
            return Ok(());
        }
        let (first_id, delivered_ms) = (stream.first_id(), task.clock.as_millis());
        self.reply_key(task)?;
        task.array_of(entries.iter(), |entry, task| {
            group.advance(entry.id, stream, first_id);
            if !is_no_ack {
                let new = Pending { id: entry.id, consumer, delivered_ms, delivery_count: 1 };
                group.assign(group.pending(entry.id), new, task)?;
            }
            entry.reply(task)
        })?;
        group.save(task)
    }

    /// Delivers the consumer's pending entries after `id` again.
    fn repeat(&self, id: StreamId, stream: &Stream<'_>, task: &mut Task<'_>) -> CommandResult {
        let ReadRequest { consumer, count, .. } = *self.request;
        let group = self.request.find_group(self.idx, stream.view)?;
        group.note_attempt(consumer, 0, task)?;
        self.reply_key(task)?;
        task.array_of(group.pending_in(Some(consumer), &id.after()).take(count), |old, task| {
            task.search(2)?;
            let Some(entry) = stream.entry(old.id) else {
                task.reply().array(2);
                old.id.reply(task)?;
                task.reply().null_array();
                return Ok(());
            };
            let (delivered_ms, delivery_count) =
                (task.clock.as_millis(), old.delivery_count.saturating_add(1));
            group.assign(Some(old), Pending { delivered_ms, delivery_count, ..old }, task)?;
            entry.reply(task)
        })
    }

    fn reply_key(&self, task: &mut Task<'_>) -> CommandResult {
        if self.protocol == Protocol::Two {
            task.reply().array(2);
        }
        task.bulk(self.request.args.get(self.idx))
    }
}
