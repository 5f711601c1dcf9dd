//! String commands that read and write whole values.

use ringhold_store::entry::{Decision, EntryRef, Lookup, Value, ValueRef};
use ringhold_store::shard::Probe;
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::time::{Now, UnixTime};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use super::atomic::LockScope;
use super::entry::{self, ValueType};
use super::ops::{self, New, Terms, put_as};
use super::options::{Base, ExpiryOption, Lifetime, Unit};
use super::{Call, Done};
use crate::args::{Args, LargeArg};
use crate::error::Failure;
use crate::output::Output;
use crate::shard::access::{ShardLocks, with_room};
use crate::shard::{Key, ShardState};
use crate::state::NodeState;
use crate::stats::{CallId, Counter, Counts};

/// The condition under which `SET` writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Always,
    IfAbsent,
    IfPresent,
    /// The current value equals the argument at this index.
    IfEqual(usize),
}

/// The options of `SET` and its variants.
#[derive(Clone, Copy, Debug)]
struct SetOptions {
    condition: Condition,
    lifetime: Lifetime,
    is_old_wanted: bool,
}

impl SetOptions {
    const PLAIN: Self =
        Self { condition: Condition::Always, lifetime: Lifetime::Default, is_old_wanted: false };
}

/// Appends a stored value as a bulk string.
#[inline]
pub(super) fn bulk_of(entry: &EntryRef<'_>, out: &mut Output, protocol: Protocol) {
    match entry.value() {
        ValueRef::Bytes(bytes) => Encoder::new(&mut out.bytes, protocol).bulk(bytes),
        ValueRef::Large(large) => {
            Encoder::new(&mut out.bytes, protocol).bulk_head(large.len());
            out.insert(large, 0, large.len());
            out.bytes.extend_from_slice(b"\r\n");
        }
    }
}

/// Appends the reply to a `GET` on the fast path and returns whether it was a hit.
///
/// Returns `None` and appends nothing if the handler has to run instead: an expired entry must be
/// deleted through the log first, and a value of another type is an error.
#[must_use]
pub(crate) fn answer_get(lookup: Lookup<'_>, protocol: Protocol, out: &mut Output) -> Option<bool> {
    match lookup {
        Lookup::Hit(entry) if ValueType::String.accepts(&entry) => {
            bulk_of(&entry, out, protocol);
            Some(true)
        }
        Lookup::Miss => {
            Encoder::new(&mut out.bytes, protocol).null();
            Some(false)
        }
        Lookup::Hit(_) | Lookup::Expired => None,
    }
}

/// Appends the string value of `key`, or null.
fn read<C: ShardLocks>(call: &mut Call<'_, '_, C>, key: Key<'_>) -> Done {
    let protocol = call.session.protocol;
    read_as(call, key, |_, entry, out| {
        bulk_of(entry, out, protocol);
        true
    })
}

/// Lets `reply` append the reply for the string at `key`, and counts a hit or a miss. Appends null
/// instead if the key is missing or `reply` returns false. Deletes the entry if it has expired.
///
/// # Errors
///
/// [`Failure::WRONG_TYPE`] if the key holds another type. Nothing is appended.
#[inline]
pub(super) fn read_as<C: ShardLocks>(
    call: &mut Call<'_, '_, C>,
    key: Key<'_>,
    reply: impl FnOnce(&ShardState, &EntryRef<'_>, &mut Output) -> bool,
) -> Done {
    let now = call.now;
    let out = &mut *call.out;
    let is_quiet = call.session.is_no_touch;
    let found = call.access.read(key.at.slot, |cell| {
        match if is_quiet { cell.peek(key, now) } else { cell.lookup(key, now) } {
            Lookup::Hit(entry) if ValueType::String.accepts(&entry) => {
                Ok(Some(reply(cell, &entry, out)))
            }
            Lookup::Hit(_) => Err(Failure::WRONG_TYPE),
            Lookup::Miss => Ok(Some(false)),
            Lookup::Expired => Ok(None),
        }
    })?;
    if found.is_none() {
        call.access.write(key.at.slot, |cell, _| cell.reap(key, now));
    }
    if found == Some(true) {
        call.counts.add(Counter::Hits, 1);
    } else {
        call.counts.add(Counter::Misses, 1);
        call.reply().null();
    }
    Ok(())
}

/// Executes `SET key value` on the fast path: no options and no open transaction. `cell` must be
/// the key's shard.
#[inline]
pub(crate) fn set_plain<C: ShardLocks>(
    key: Key<'_>,
    value: &[u8],
    probe: Probe,
    (cell, cells, node, now): (&mut ShardState, &C, &NodeState, Now),
    counts: &mut Counts,
    out: &mut Output,
) {
    let default_ttl = node.namespaces.default_ttl(key.namespace);
    let is_replaced = default_ttl.is_none() && cell.replace(&probe, key, now, value).is_some();
    if !is_replaced {
        let clock = cell.clock(key.at.slot, now);
        let deadlines = Lifetime::Default.deadlines(None, (clock, default_ttl));
        let written = with_room(cells, cell, now, |cell| {
            cell.update(key, now, |_| put_as(Value::Bytes(value), deadlines, ContentType::NONE))
        });
        if let Err(error) = written {
            let Failure(text) = error.into();
            counts.error(&text);
            counts.failed(CallId::plain(CommandId::Set));
            Encoder::new(&mut out.bytes, Protocol::Two).error(&text);
            return;
        }
    }
    Encoder::new(&mut out.bytes, Protocol::Two).ok();
}

/// `GET key`
pub(super) fn get<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    let key = call.key(1);
    read(call, key)
}

/// `MGET key [key …]`
pub(super) fn mget<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    let count = call.args.len() - 1;
    let start = call.out.bytes.len();
    call.reply().array(count);
    let mut copied_len = 0;
    for idx in 1..=count {
        let (key, inserts) = (call.key(idx), call.out.inserts.len());
        // As in Redis, a value of another type reads as null.
        if read(call, key).is_err() {
            call.reply().null();
        }
        // Check before counting this value, so that a single value may exceed the limit.
        call.check_reply_with(start, copied_len)?;
        copied_len += call.copied_len(inserts);
    }
    Ok(())
}

/// `SET key value [NX | XX | IFEQ value] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(super) fn set<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    if call.args.len() == 3 {
        store(call, 2, SetOptions::PLAIN)?;
        call.reply().ok();
        return Ok(());
    }
    let options = set_options(call)?;
    let is_written = store(call, 2, options)?;
    match (options.is_old_wanted, is_written) {
        (true, _) => {}
        (false, true) => call.reply().ok(),
        (false, false) => call.reply().null(),
    }
    Ok(())
}

fn set_options<C: ShardLocks>(call: &Call<'_, '_, C>) -> Result<SetOptions, Failure> {
    let (mut options, mut time) = (SetOptions::PLAIN, None);
    let mut idx = 3;
    while idx < call.args.len() {
        let word = call.args.get(idx).to_ascii_lowercase();
        // `NX` and `XX` may be repeated, but `IFEQ` may not, and they exclude each other.
        let is_free = |wanted| [Condition::Always, wanted].contains(&options.condition);
        match word.as_slice() {
            b"nx" if is_free(Condition::IfAbsent) => options.condition = Condition::IfAbsent,
            b"xx" if is_free(Condition::IfPresent) => options.condition = Condition::IfPresent,
            b"ifeq" if is_free(Condition::Always) && idx + 1 < call.args.len() => {
                options.condition = Condition::IfEqual(idx + 1);
                idx += 1;
            }
            b"get" => options.is_old_wanted = true,
            b"keepttl" if time.is_none() => options.lifetime = Lifetime::Keep,
            _ if options.lifetime == Lifetime::Default => {
                time = Some(call.time(idx, time)?);
                idx += 1;
            }
            _ => return Err(Failure::SYNTAX),
        }
        idx += 1;
    }
    if let Some(time) = time {
        options.lifetime = call.lifetime(time, "set")?;
    }
    Ok(options)
}

/// `SETEX key seconds value`
pub(super) fn setex<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    set_with_ttl(call, "setex", Unit::Seconds)
}

/// `PSETEX key milliseconds value`
pub(super) fn psetex<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    set_with_ttl(call, "psetex", Unit::Millis)
}

fn set_with_ttl<C: ShardLocks>(call: &mut Call<'_, '_, C>, command: &str, unit: Unit) -> Done {
    let lifetime = call.lifetime(ExpiryOption { idx: 2, unit, base: Base::Now }, command)?;
    store(call, 3, SetOptions { lifetime, ..SetOptions::PLAIN })?;
    call.reply().ok();
    Ok(())
}

/// `SETNX key value`
pub(super) fn setnx<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    let is_written =
        store(call, 2, SetOptions { condition: Condition::IfAbsent, ..SetOptions::PLAIN })?;
    call.reply().integer(i64::from(is_written));
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    store(call, 2, SetOptions { is_old_wanted: true, ..SetOptions::PLAIN })?;
    Ok(())
}

/// Writes argument `value_idx` to the key in argument 1 if the condition holds, and returns whether
/// it did. Appends the old value to the reply if requested.
fn store<C: ShardLocks>(
    call: &mut Call<'_, '_, C>,
    value_idx: usize,
    options: SetOptions,
) -> Result<bool, Failure> {
    let reads_value = options.is_old_wanted || matches!(options.condition, Condition::IfEqual(_));
    let target = call.target(1, if reads_value { ValueType::String } else { ValueType::Any });
    let (protocol, args) = (call.session.protocol, call.args);
    let default_ttl = call.node.namespaces.default_ttl(target.key.namespace);
    check_received(call)?;
    let new = new_value(args, call.large, value_idx, Terms::of(options.lifetime, default_ttl));
    let out = &mut *call.out;
    let mark = (out.bytes.len(), out.inserts.len());
    let mut hits = None;
    let stored = ops::put(call.access, target, new, |old| {
        if options.is_old_wanted {
            // An attempt before an eviction may have appended the old value already.
            out.truncate(mark.0, mark.1);
            hits = Some(old.is_some());
            match old {
                Some(entry) => bulk_of(entry, out, protocol),
                None => Encoder::new(&mut out.bytes, protocol).null(),
            }
        }
        match options.condition {
            Condition::Always => true,
            Condition::IfAbsent => old.is_none(),
            Condition::IfPresent => old.is_some(),
            Condition::IfEqual(idx) => {
                old.is_some_and(|entry| equals(entry.value(), args.get(idx)))
            }
        }
    })?;
    match hits {
        Some(true) => call.counts.add(Counter::Hits, 1),
        Some(false) => call.counts.add(Counter::Misses, 1),
        None => {}
    }
    Ok(stored.is_ok())
}

/// Fails if the pages for a streamed argument could not be allocated.
fn check_received<C: ShardLocks>(call: &Call<'_, '_, C>) -> Done {
    call.large.iter().find_map(|large| large.refusal).map_or(Ok(()), |error| Err(error.into()))
}

/// Returns argument `idx` as a value to store, whether it was buffered or streamed into pages.
fn new_value<'a>(args: Args<'a>, large: &'a mut [LargeArg], idx: usize, terms: Terms) -> New<'a> {
    // Streamed arguments are sorted by index.
    let at = large.binary_search_by_key(&idx, |large| large.idx).ok();
    let large = at.and_then(|at| large.get_mut(at)).filter(|large| large.writer.is_some());
    New { bytes: args.get(idx), large, content_type: ContentType::NONE, terms, lease: None }
}

/// Returns whether a stored value equals `bytes`.
fn equals(value: ValueRef<'_>, bytes: &[u8]) -> bool {
    match value {
        ValueRef::Bytes(stored) => stored == bytes,
        ValueRef::Large(large) if large.len() == bytes.len() => {
            let mut rest = bytes;
            large.chunks().all(|chunk| {
                let (start, after) = rest.split_at(chunk.len());
                rest = after;
                start == chunk
            })
        }
        ValueRef::Large(_) => false,
    }
}

/// `MSET key value [key value …]`: other clients see all writes at once.
pub(super) fn mset<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    check_pairs(call, "mset")?;
    check_received(call)?;
    call.atomically(LockScope::Command(CommandId::MSet), put_pairs)?;
    call.reply().ok();
    Ok(())
}

/// `MSETNX key value [key value …]`
pub(super) fn msetnx<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    check_pairs(call, "msetnx")?;
    check_received(call)?;
    let is_done = call.atomically(LockScope::Command(CommandId::MSetNx), |call| {
        let now = call.now;
        let exists = (1..call.args.len()).step_by(2).any(|idx| {
            let key = call.key(idx);
            call.access.read(key.at.slot, |cell| matches!(cell.peek(key, now), Lookup::Hit(_)))
        });
        if exists { Ok(false) } else { put_pairs(call).map(|()| true) }
    })?;
    call.reply().integer(i64::from(is_done));
    Ok(())
}

fn check_pairs<C: ShardLocks>(call: &Call<'_, '_, C>, name: &str) -> Done {
    if call.args.len().is_multiple_of(2) {
        return Err(Failure::owned(format!("ERR wrong number of arguments for '{name}' command")));
    }
    Ok(())
}

/// Writes all key-value pairs. If one fails, the earlier writes remain and the error reports how
/// many succeeded.
fn put_pairs<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    let default_ttl = call.node.namespaces.default_ttl(call.session.namespace);
    let terms = Terms::of(Lifetime::Default, default_ttl);
    let pairs = (call.args.len() - 1) / 2;
    for pair in 0..pairs {
        let target = call.target(1 + 2 * pair, ValueType::Any);
        let new = new_value(call.args, call.large, 2 + 2 * pair, terms);
        let written = ops::put(call.access, target, new, |_| true);
        if let Err(error) = written {
            let Failure(why) = Failure::from(error);
            return Err(if pair == 0 {
                Failure(why)
            } else {
                Failure::owned(format!(
                    "INDOUBT {pair} of {pairs} keys were written before this error: {why}"
                ))
            });
        }
    }
    Ok(())
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub(super) fn getex<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    if call.args.len() == 2 {
        return get(call);
    }
    let (mut time, mut is_persisted) = (None, false);
    let mut idx = 2;
    while idx < call.args.len() {
        if call.args.is(idx, "persist") && time.is_none() {
            is_persisted = true;
            idx += 1;
        } else if is_persisted {
            return Err(Failure::SYNTAX);
        } else {
            time = Some(call.time(idx, time)?);
            idx += 2;
        }
    }
    let lifetime = time.map_or(Ok(Lifetime::Never), |time| call.lifetime(time, "getex"));
    // As in Redis, an invalid number is not an error if the key does not exist.
    let mut done = Ok(());
    take(call, |entry, clock| {
        let end = match &lifetime {
            Ok(lifetime) => lifetime.end(clock),
            Err(failure) => {
                done = Err(failure.clone());
                return Decision::Keep;
            }
        };
        match end {
            Some(end) if end <= clock => Decision::Delete,
            None if entry.deadlines().hard.is_none() => Decision::Keep,
            hard => Decision::Touch(Deadlines { hard, soft: None }),
        }
    })?;
    done
}

/// `GETDEL key`
pub(super) fn getdel<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    take(call, |_, _| Decision::Delete)
}

/// Replies with the value of argument 1, then applies the decision that `decide` makes from the
/// entry and its slot's clock.
fn take<C: ShardLocks>(
    call: &mut Call<'_, '_, C>,
    mut decide: impl FnMut(&EntryRef<'_>, UnixTime) -> Decision<'static>,
) -> Done {
    let (target, protocol) = (call.target(1, ValueType::String), call.session.protocol);
    let (out, counts) = (&mut *call.out, &mut *call.counts);
    let mark = (out.bytes.len(), out.inserts.len());
    let mut is_hit = false;
    entry::edit(call.access, target, |old, clock| {
        out.truncate(mark.0, mark.1);
        is_hit = old.is_some();
        match old {
            Some(entry) => {
                bulk_of(&entry, out, protocol);
                decide(&entry, clock)
            }
            None => {
                Encoder::new(&mut out.bytes, protocol).null();
                Decision::Keep
            }
        }
    })?;
    counts.add(if is_hit { Counter::Hits } else { Counter::Misses }, 1);
    Ok(())
}

/// `DELIFEQ key value`, as in Valkey 9.
pub(super) fn delifeq<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> Done {
    let (target, expected) = (call.target(1, ValueType::String), call.args.get(2));
    let found = ops::delete(call.access, target, |old| {
        old.is_some_and(|entry| equals(entry.value(), expected))
    })?;
    call.reply().integer(i64::from(found.is_deleted));
    Ok(())
}
