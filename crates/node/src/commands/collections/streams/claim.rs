//! `XCLAIM` and `XAUTOCLAIM`: reassign pending entries to another consumer.

use std::collections::BTreeMap;

use ringhold_request::args::Args;
use ringhold_request::args::stream_id::StreamId;
use ringhold_request::args::stream_read::check_name;
use ringhold_request::error::Failure;
use ringhold_store::collection::{Kind, View};

use super::block::Entry;
use super::group::{Group, Pending};
use super::stream::Stream;
use super::{echo, no_key_or_group};
use crate::commands::collections::Task;
use crate::commands::wall_time::WallTime;
use crate::commands::{Call, CommandResult};

/// The default and the maximum `COUNT` of `XAUTOCLAIM`, as in Redis.
const COUNT_DEFAULT: usize = 100;
const COUNT_MAX: usize = usize::MAX / 32;
/// `XAUTOCLAIM` examines this many pending entries for each that it may claim.
const ATTEMPTS_FACTOR: usize = 10;

#[derive(Clone, Copy, Default)]
struct Options {
    idle_ms_min: u64,
    /// The delivery time to record instead of the current time.
    delivered_ms: Option<u64>,
    delivery_count: Option<u64>,
    is_forced: bool,
    is_just_id: bool,
    last_id: StreamId,
}

impl Options {
    /// Parses the minimum idle time.
    fn new(args: Args<'_>, command: &str) -> Result<Self, Failure> {
        let invalid =
            |_| Failure::owned(format!("ERR Invalid min-idle-time argument for {command}"));
        let idle_ms_min = args.integer(4).map_err(invalid)?.try_into().unwrap_or(0);
        Ok(Self { idle_ms_min, ..Self::default() })
    }

    /// Parses the arguments that follow the IDs of `XCLAIM`.
    fn parse(&mut self, args: Args<'_>, wall: WallTime, task: &Task<'_>) -> CommandResult {
        let (mut idxs, now_ms) = (0..args.len(), task.clock.as_millis());
        while let Some(idx) = idxs.next() {
            let name = echo(args.get(idx)).to_ascii_uppercase();
            let invalid =
                |_| Failure::owned(format!("ERR Invalid {name} option argument for XCLAIM"));
            let number = || args.integer(idx + 1).map_err(invalid);
            match name.as_str() {
                "FORCE" => self.is_forced = true,
                "JUSTID" => self.is_just_id = true,
                "IDLE" if idxs.next().is_some() => {
                    self.delivered_ms = now_ms.checked_sub_signed(number()?);
                }
                "TIME" if idxs.next().is_some() => {
                    let time = Some(number()?).filter(|time| *time >= 0);
                    self.delivered_ms =
                        time.map(|it| wall.to_deadline(it, task.clock).try_into().unwrap_or(0));
                }
                "RETRYCOUNT" if idxs.next().is_some() => {
                    self.delivery_count = number()?.try_into().ok();
                }
                "LASTID" if idxs.next().is_some() => {
                    self.last_id = StreamId::parse(args.get(idx + 1))?;
                }
                _ => {
                    let name = echo(args.get(idx));
                    return Err(Failure::owned(format!("ERR Unrecognized XCLAIM option '{name}'")));
                }
            }
        }
        Ok(())
    }
}

/// The claims of one command.
struct Claims<'a> {
    stream: Stream<'a>,
    group: Group<'a>,
    consumer: &'a [u8],
    claimed: Vec<Entry<'a>>,
    /// The pending entries that were dropped because the stream no longer has them.
    dropped: Vec<StreamId>,
}

impl<'a> Claims<'a> {
    fn new(args: Args<'a>, view: View<'a>) -> Result<Self, Failure> {
        let (key, name, consumer) = (args.get(1), args.get(2), args.get(3));
        let group = Group::find(view, name).ok_or_else(|| no_key_or_group(key, name))?;
        check_name(consumer)?;
        Ok(Self {
            stream: Stream::of(view),
            group,
            consumer,
            claimed: Vec::new(),
            dropped: Vec::new(),
        })
    }

    /// Claims entry `id` if the options allow it, and updates its `state`.
    fn claim(
        &mut self,
        id: StreamId,
        state: &mut Option<Pending<'a>>,
        options: Options,
        task: &mut Task<'_>,
    ) -> CommandResult {
        task.search(2)?;
        let Some(entry) = self.stream.entry(id) else {
            let Some(pending) = state.take() else { return Ok(()) };
            self.dropped.push(id);
            return self.group.acknowledge(pending, task);
        };
        if !state.map_or(options.is_forced, |it| it.idle_ms(task) >= options.idle_ms_min) {
            return Ok(());
        }
        let (now_ms, before) = (task.clock.as_millis(), state.map_or(1, |it| it.delivery_count));
        let after = before.saturating_add((!options.is_just_id).into());
        let new = Pending {
            id,
            consumer: self.consumer,
            delivered_ms: options.delivered_ms.unwrap_or(now_ms).min(now_ms),
            delivery_count: options.delivery_count.unwrap_or(after),
        };
        self.claimed.push(entry);
        self.group.assign(state.replace(new), new, task)
    }

    /// Updates the consumer and replies with the claimed entries.
    fn finish(&self, options: Options, task: &mut Task<'_>) -> CommandResult {
        task.allow_headroom();
        self.group.note_attempt(self.consumer, self.claimed.len(), task)?;
        task.array_of(self.claimed.iter(), |entry, task| {
            if options.is_just_id { task.stream_id(entry.id) } else { entry.reply(task) }
        })
    }
}

/// `XCLAIM key group consumer min-idle-time id [id …] [option …]`
pub(crate) fn xclaim(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, wall) = (call.args, call.wall_time());
    let ids: Vec<_> = args.from(5).values().map_while(|it| StreamId::parse(it).ok()).collect();
    call.edit_collection(1, Kind::Stream, &mut |view, task| {
        let (mut claims, mut options) = (Claims::new(args, view)?, Options::new(args, "XCLAIM")?);
        options.parse(args.from(5 + ids.len()), wall, task)?;
        claims.group.last_id = claims.group.last_id.max(options.last_id);
        claims.group.save(task)?;
        // A repeated ID must see the earlier claim.
        let mut states = BTreeMap::new();
        for &id in &ids {
            let state = states.entry(id).or_insert_with(|| claims.group.pending(id));
            claims.claim(id, state, options, task)?;
        }
        claims.finish(options, task)
    })?;
    Ok(())
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(crate) fn xautoclaim(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let mut options = Options::new(args, "XAUTOCLAIM")?;
    let ids = StreamId::parse_range(args.get(5), b"+")?;
    let (mut count, mut idxs) = (COUNT_DEFAULT, 6..args.len());
    while let Some(idx) = idxs.next() {
        if args.is(idx, "justid") {
            options.is_just_id = true;
        } else if args.is(idx, "count")
            && let Some(idx) = idxs.next()
        {
            let given = args.count(idx, 1).filter(|count| *count <= COUNT_MAX);
            count = given.ok_or(Failure::text("ERR COUNT must be > 0"))?;
        } else {
            return Err(Failure::SYNTAX);
        }
    }
    call.edit_collection(1, Kind::Stream, &mut |view, task| {
        let mut claims = Claims::new(args, view)?;
        let mut all = claims.group.pending_in(None, &ids);
        for pending in all.by_ref().take(count * ATTEMPTS_FACTOR) {
            claims.claim(pending.id, &mut Some(pending), options, task)?;
            if claims.claimed.len() + claims.dropped.len() == count {
                break;
            }
        }
        task.reply().array(3);
        task.stream_id(all.next().map_or(StreamId::ZERO, |next| next.id))?;
        claims.finish(options, task)?;
        task.array_of(claims.dropped.into_iter(), |id, task| task.stream_id(id))
    })?;
    Ok(())
}
