//! String commands that read and write whole values.

pub(super) mod bitfields;
pub(super) mod bitmaps;
pub(super) mod compare;
pub(super) mod counters;
pub(super) mod editor;
pub(super) mod hyperloglog;
pub(super) mod lcs;
pub(super) mod pairs;
pub(super) mod ranges;
pub(super) mod versions;

use ringhold_request::args::{Args, LargeArg};
use ringhold_request::error::Failure;
use ringhold_request::output::Output;
use ringhold_shard::access::with_eviction;
use ringhold_shard::{Key, ShardState};
use ringhold_store::compression::Damaged;
use ringhold_store::entry::{Decision, EntryRef, Lookup, Value, ValueRef};
use ringhold_store::shard::{PlainValue, Probe};
use ringhold_types::entry::{ContentType, Deadlines, Lifetime};
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;
use smallvec::SmallVec;

use super::atomic::LockScope;
use crate::call_id::CallId;
use crate::commands::entry::{self, ValueType};
use crate::commands::ops::{self, NewValue, TtlOptions, put_as};
use crate::commands::options::{Base, Expiry, ExpiryOption, Unit};
use crate::commands::strings::compare::equals;
use crate::commands::{Call, CommandResult};
use crate::early_refresh::{self, Refresh};
use crate::state::BatchContext;
use crate::stats::{Counter, Counts};

/// A `SET key value` command without options, or an `MSET` of one pair, which most parts of a
/// split `MSET` are.
#[derive(Clone, Copy)]
pub(crate) struct PlainSet<'a> {
    pub(crate) id: CommandId,
    pub(crate) key: Key<'a>,
    pub(crate) value: &'a [u8],
    /// The result of prefetching the key.
    pub(crate) probe: Probe,
}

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
    expiry: Expiry,
    is_old_wanted: bool,
}

impl SetOptions {
    const PLAIN: Self =
        Self { condition: Condition::Always, expiry: Expiry::Default, is_old_wanted: false };
}

/// Appends a stored value as a bulk string.
#[inline]
pub(super) fn bulk_of(
    entry: &EntryRef<'_>,
    out: &mut Output,
    protocol: Protocol,
) -> Result<(), Damaged> {
    match entry.value()?.get() {
        ValueRef::Bytes(bytes) => Encoder::new(&mut out.bytes, protocol).bulk(bytes),
        ValueRef::Large(large) => {
            Encoder::new(&mut out.bytes, protocol).bulk_head(large.len());
            out.insert(large, 0, large.len());
            out.bytes.extend_from_slice(b"\r\n");
        }
    }
    Ok(())
}

/// Appends the reply to a `GET` on the fast path and returns whether it was a hit.
///
/// Returns `None` and appends nothing if the handler has to run instead: an expired entry must be
/// deleted through the log first, and a value of another type is an error.
#[must_use]
pub(crate) fn reply_to_get(
    lookup: Lookup<'_>,
    protocol: Protocol,
    out: &mut Output,
) -> Option<bool> {
    match lookup {
        Lookup::Hit(entry) if ValueType::String.accepts(&entry) => {
            bulk_of(&entry, out, protocol).ok().map(|()| true)
        }
        Lookup::Miss => {
            Encoder::new(&mut out.bytes, protocol).null();
            Some(false)
        }
        Lookup::Hit(_) | Lookup::Expired => None,
    }
}

/// Appends the string value of `key`, or null.
fn read(call: &mut Call<'_, '_>, key: Key<'_>) -> CommandResult {
    let protocol = call.state.protocol;
    read_as(call, key, |_, entry, out| bulk_of(entry, out, protocol).map(|()| true))
}

/// Lets `reply` append the reply for the string at `key`, and counts a hit or a miss. Appends null
/// instead if the key is missing or `reply` returns false. Deletes the entry if it has expired.
///
/// # Errors
///
/// [`Failure::WRONG_TYPE`] if the key holds another type. Nothing is appended.
#[inline]
pub(super) fn read_as(
    call: &mut Call<'_, '_>,
    key: Key<'_>,
    reply: impl FnOnce(&ShardState, &EntryRef<'_>, &mut Output) -> Result<bool, Damaged>,
) -> CommandResult {
    let now = call.now;
    let out = &mut *call.out;
    let is_no_touch = call.state.is_no_touch;
    let found = call.access.read(key.at.slot, |shard| {
        match if is_no_touch { shard.peek(key, now) } else { shard.lookup(key, now) } {
            Lookup::Hit(entry) if ValueType::String.accepts(&entry) => {
                Ok(Some(reply(shard, &entry, out)?))
            }
            Lookup::Hit(_) => Err(Failure::WRONG_TYPE),
            Lookup::Miss => Ok(Some(false)),
            Lookup::Expired => Ok(None),
        }
    })?;
    if found.is_none() {
        call.access.write(key.at.slot, |shard, _| shard.remove_if_expired(key, now));
    }
    if found == Some(true) {
        call.note_check(key);
        call.counts.add(Counter::Hits, 1);
    } else {
        call.counts.add(Counter::Misses, 1);
        call.reply().null();
    }
    Ok(())
}

/// Executes `SET key value` on the fast path: no options and no open transaction. `shard` must be
/// the key's shard.
#[inline]
pub(crate) fn set_plain(
    PlainSet { id, key, value, probe }: PlainSet<'_>,
    shard: &mut ShardState,
    BatchContext { shards, node, now }: BatchContext<'_>,
    counts: &mut Counts,
    out: &mut Output,
) {
    let default_ttl = node.namespaces.default_ttl(key.namespace);
    let plain = PlainValue { value, is_cached: false };
    let is_replaced = default_ttl.is_none() && shard.replace(&probe, key, now, plain).is_some();
    if !is_replaced {
        let clock = shard.clock(key.at.slot, now);
        let refreshes_early = default_ttl.is_some()
            && id == CommandId::Set
            && node.layouts().refreshes_early(key.namespace, key.bytes);
        let refresh = if refreshes_early { Refresh::StartOrRenew } else { Refresh::Never };
        let ttl_options = TtlOptions { refresh, ..TtlOptions::of(Expiry::Default, default_ttl) };
        let written = with_eviction(&shards, shard, now, |shard| {
            shard.update(key, now, |old| {
                let deadlines = ttl_options.deadlines(old.as_ref(), clock);
                put_as(Value::Bytes(value), deadlines, ContentType::NONE)
            })
        });
        if let Err(error) = written {
            let Failure { text, .. } = error.into();
            counts.error(&text);
            counts.failed(CallId::plain(id));
            Encoder::new(&mut out.bytes, Protocol::Two).error(&text);
            return;
        }
    }
    Encoder::new(&mut out.bytes, Protocol::Two).ok();
}

/// `GET key`
pub(super) fn get(call: &mut Call<'_, '_>) -> CommandResult {
    read_or_refresh(call, call.key(1))
}

#[inline]
fn read_or_refresh(call: &mut Call<'_, '_>, key: Key<'_>) -> CommandResult {
    if call.node.layouts().refreshes_early(key.namespace, key.bytes) && call.takes_refresh(key) {
        call.counts.add(Counter::Misses, 1);
        call.counts.add(Counter::EarlyRefreshes, 1);
        call.reply().null();
        return Ok(());
    }
    read(call, key)
}

/// `MGET key [key …]`
pub(super) fn mget(call: &mut Call<'_, '_>) -> CommandResult {
    let count = call.args.len() - 1;
    let start = call.out.bytes.len();
    call.reply().array(count);
    let mut copied_len = 0;
    for idx in 1..=count {
        let (key, inserts) = (call.key(idx), call.out.inserts.len());
        // As in Redis, a value of another type reads as null.
        match read_or_refresh(call, key) {
            Err(failure) if failure == Failure::WRONG_TYPE => call.reply().null(),
            result => result?,
        }
        // Check before counting this value, so that a single value may exceed the limit.
        call.check_reply_with(start, copied_len)?;
        copied_len += call.copied_len(inserts);
    }
    Ok(())
}

/// `SET key value [NX | XX | IFEQ value] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL |
/// CACHE]`
///
/// `CACHE` is a Ringhold extension. It allows the eviction of an entry that has no TTL.
pub(super) fn set(call: &mut Call<'_, '_>) -> CommandResult {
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

fn set_options(call: &Call<'_, '_>) -> Result<SetOptions, Failure> {
    let (mut options, mut time) = (SetOptions::PLAIN, None);
    let mut is_cached = false;
    let mut idx = 3;
    while idx < call.args.len() {
        let mut arg = SmallVec::<u8, 16>::from(call.args.get(idx));
        arg.make_ascii_lowercase();
        // `NX` and `XX` may be repeated, but `IFEQ` may not, and they exclude each other.
        let is_compatible = |wanted| [Condition::Always, wanted].contains(&options.condition);
        match arg.as_slice() {
            b"nx" if is_compatible(Condition::IfAbsent) => options.condition = Condition::IfAbsent,
            b"xx" if is_compatible(Condition::IfPresent) => {
                options.condition = Condition::IfPresent;
            }
            b"ifeq" if is_compatible(Condition::Always) && idx + 1 < call.args.len() => {
                options.condition = Condition::IfEqual(idx + 1);
                idx += 1;
            }
            b"get" => options.is_old_wanted = true,
            b"keepttl" if time.is_none() && !is_cached => options.expiry = Expiry::Keep,
            b"cache" if time.is_none() && options.expiry == Expiry::Default => is_cached = true,
            _ if options.expiry == Expiry::Default && !is_cached => {
                time = Some(ExpiryOption::parse(call.args, idx, time)?);
                idx += 1;
            }
            _ => return Err(Failure::SYNTAX),
        }
        idx += 1;
    }
    if let Some(time) = time {
        options.expiry = call.parse_expiry(time, "set")?;
    } else if is_cached {
        options.expiry = Expiry::of_cache(call.node);
    }
    Ok(options)
}

/// `SETEX key seconds value`
pub(super) fn setex(call: &mut Call<'_, '_>) -> CommandResult {
    set_with_ttl(call, "setex", Unit::Seconds)
}

/// `PSETEX key milliseconds value`
pub(super) fn psetex(call: &mut Call<'_, '_>) -> CommandResult {
    set_with_ttl(call, "psetex", Unit::Millis)
}

fn set_with_ttl(call: &mut Call<'_, '_>, command: &str, unit: Unit) -> CommandResult {
    let expiry = call.parse_expiry(ExpiryOption { idx: 2, unit, base: Base::Now }, command)?;
    store(call, 3, SetOptions { expiry, ..SetOptions::PLAIN })?;
    call.reply().ok();
    Ok(())
}

/// `SETNX key value`
pub(super) fn setnx(call: &mut Call<'_, '_>) -> CommandResult {
    let is_written =
        store(call, 2, SetOptions { condition: Condition::IfAbsent, ..SetOptions::PLAIN })?;
    call.reply().integer(i64::from(is_written));
    Ok(())
}

/// `GETSET key value`
pub(super) fn getset(call: &mut Call<'_, '_>) -> CommandResult {
    store(call, 2, SetOptions { is_old_wanted: true, ..SetOptions::PLAIN })?;
    Ok(())
}

/// Writes argument `value_idx` to the key in argument 1 if the condition holds, and returns whether
/// it did. Appends the old value to the reply if requested.
fn store(call: &mut Call<'_, '_>, value_idx: usize, options: SetOptions) -> Result<bool, Failure> {
    let reads_value = options.is_old_wanted || matches!(options.condition, Condition::IfEqual(_));
    let target = call.target(1, if reads_value { ValueType::String } else { ValueType::Any });
    let (protocol, args) = (call.state.protocol, call.args);
    let default_ttl = call.node.namespaces.default_ttl(target.key.namespace);
    check_streamed(call)?;
    let mut ttl_options = TtlOptions::of(options.expiry, default_ttl);
    if call.node.layouts().refreshes_early(target.key.namespace, target.key.bytes) {
        if matches!(options.condition, Condition::Always) {
            ttl_options.refresh =
                if call.is_in_transaction() { Refresh::Renew } else { Refresh::StartOrRenew };
        }
        if let Some(result) = refill(call, value_idx, options) {
            return result;
        }
    }
    let new = new_value(args, call.large, value_idx, ttl_options);
    let out = &mut *call.out;
    let mark = (out.bytes.len(), out.inserts.len());
    let (mut hits, mut read) = (None, Ok(()));
    let stored = ops::put(call.access, target, new, |old| {
        if options.is_old_wanted {
            // An attempt before an eviction may have appended the old value already.
            out.truncate(mark.0, mark.1);
            hits = Some(old.is_some());
            match old {
                Some(entry) => read = bulk_of(entry, out, protocol),
                None => Encoder::new(&mut out.bytes, protocol).null(),
            }
        }
        match options.condition {
            _ if read.is_err() => false,
            Condition::Always => true,
            Condition::IfAbsent => old.is_none(),
            Condition::IfPresent => old.is_some(),
            Condition::IfEqual(idx) => {
                let value =
                    old.and_then(|it| it.value().inspect_err(|&error| read = Err(error)).ok());
                value.is_some_and(|it| equals(it.get(), args.get(idx)))
            }
        }
    })?;
    read?;
    match hits {
        Some(true) => call.counts.add(Counter::Hits, 1),
        Some(false) => call.counts.add(Counter::Misses, 1),
        None => {}
    }
    Ok(stored.is_ok())
}

/// Lets `NX` replace an entry that a `GET` has reported missing. Returns `None` for other writes.
#[inline(never)]
fn refill(
    call: &mut Call<'_, '_>,
    value_idx: usize,
    options: SetOptions,
) -> Option<Result<bool, Failure>> {
    if !matches!(options.condition, Condition::IfAbsent)
        || options.is_old_wanted
        || call.is_in_transaction()
    {
        return None;
    }
    let key = call.key(1);
    call.atomically(LockScope::Slot(key.at.slot), |call| {
        let is_awaited =
            call.access.read(key.at.slot, |it| early_refresh::is_running(it, key, call.now));
        is_awaited
            .then(|| store(call, value_idx, SetOptions { condition: Condition::Always, ..options }))
    })
}

impl Call<'_, '_> {
    /// Returns whether the command is part of a `MULTI` or a script.
    fn is_in_transaction(&self) -> bool {
        self.access.transaction.is_some() || self.diversion.is_some()
    }

    /// Returns whether this read is the one that misses, so that its client refreshes `key`.
    #[inline(never)]
    fn takes_refresh(&mut self, key: Key<'_>) -> bool {
        let (node, now, slot) = (self.node, self.now, key.at.slot);
        self.access.read(slot, |it| node.due_reads.count(it, key, self.state.reader_on(it), now))
            && !self.is_in_transaction()
            && !self.state.is_no_touch
            && self.access.write(slot, |it, _| early_refresh::claim(it, key, now))
    }
}

/// Fails if the pages for a streamed argument could not be allocated.
pub(super) fn check_streamed(call: &Call<'_, '_>) -> CommandResult {
    call.large.iter().find_map(|large| large.error).map_or(Ok(()), |error| Err(error.into()))
}

/// Returns argument `idx` as a value to store, whether it was buffered or streamed into pages.
pub(super) fn new_value<'a>(
    args: Args<'a>,
    large: &'a mut [LargeArg],
    idx: usize,
    ttl_options: TtlOptions,
) -> NewValue<'a> {
    // Streamed arguments are sorted by index.
    let at = large.binary_search_by_key(&idx, |large| large.idx).ok();
    let large = at.and_then(|at| large.get_mut(at)).filter(|large| large.writer.is_some());
    NewValue {
        bytes: args.get(idx),
        large,
        content_type: ContentType::NONE,
        ttl_options,
        lease: None,
    }
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub(super) fn getex(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len() == 2 {
        return read(call, call.key(1));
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
            time = Some(ExpiryOption::parse(call.args, idx, time)?);
            idx += 2;
        }
    }
    let expiry = time.map_or(Ok(Expiry::Never), |time| call.parse_expiry(time, "getex"))?;
    get_and_update(call, |entry, clock| match expiry.deadline(clock) {
        Some(deadline) if deadline <= clock => Decision::Delete,
        None if entry.deadlines().lifetime() == Lifetime::Persistent => Decision::Keep,
        hard => Decision::Touch(Deadlines::until(hard)),
    })
}

/// `GETDEL key`
pub(super) fn getdel(call: &mut Call<'_, '_>) -> CommandResult {
    get_and_update(call, |_, _| Decision::Delete)
}

/// Replies with the value of argument 1, then applies the decision that `decide` makes from the
/// entry and its slot's clock.
fn get_and_update(
    call: &mut Call<'_, '_>,
    mut decide: impl FnMut(&EntryRef<'_>, UnixTime) -> Decision<'static>,
) -> CommandResult {
    let (target, protocol) = (call.target(1, ValueType::String), call.state.protocol);
    let (out, counts) = (&mut *call.out, &mut *call.counts);
    let mark = (out.bytes.len(), out.inserts.len());
    let (mut is_hit, mut read) = (false, Ok(()));
    entry::edit(call.access, target, |old, clock| {
        out.truncate(mark.0, mark.1);
        is_hit = old.is_some();
        match old {
            Some(entry) => {
                read = bulk_of(&entry, out, protocol);
                read.map_or(Decision::Keep, |()| decide(&entry, clock))
            }
            None => {
                Encoder::new(&mut out.bytes, protocol).null();
                Decision::Keep
            }
        }
    })?;
    read?;
    counts.add(if is_hit { Counter::Hits } else { Counter::Misses }, 1);
    Ok(())
}
