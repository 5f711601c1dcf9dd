//! Reads, touches, and the recache flags of `mg`.
//!
//! The client that gets `W` holds the key's [fill lease](ringhold_shard::fill_leases), and the
//! others get `Z`. On a miss memcached stores an empty item for this purpose. Here only the reply
//! looks like one, so that other clients never read an empty value.

use ringhold_request::error::Failure;
use ringhold_request::output::Output;
use ringhold_shard::ShardState;
use ringhold_shard::fill_leases::Claim;
use ringhold_store::entry::{Decision, EntryRef, KIND_BYTES, Lookup, ValueRef};
use ringhold_types::entry::Deadlines;
use ringhold_types::time::{Duration, UnixTime};
use ringhold_wire::memcache::encode::{Exchange, Filler, Hit, Status};
use ringhold_wire::memcache::{Expiration, Format, Get, Operation};

use super::entry::{Editor, KeyRequest, found, string};
use crate::commands::CommandResult;
use crate::stats::{Counter, Counts};

/// Duration of the lease to refresh an existing entry. If the winner fails, another client wins.
const REFRESH_WITHIN: Duration = Duration::from_secs(30);
/// Maximum duration of the lease on a missing key, the same as over HTTP.
const FILL_WITHIN_MAX: Duration = Duration::from_secs(300);

/// Returns whether a request only reads, and counts as a use of its entry.
#[inline(always)]
pub(crate) fn is_plain(operation: &Operation) -> bool {
    matches!(operation, Operation::Get(Get { is_peek: false, .. })) && !operation.is_write()
}

/// Executes a plain read under a shared lock. Returns false if the request needs an [`Editor`].
pub(super) fn try_shared(
    request: KeyRequest<'_>,
    shard: &ShardState,
    counts: &mut Counts,
    out: &mut Output,
) -> bool {
    is_plain(&request.exchange.request.operation)
        && reply_to_lookup(request, shard.lookup(request.key, request.now), shard, counts, out)
}

/// Appends the reply to a plain read. Returns false, and appends nothing, if the entry has expired,
/// has another type, or needs a lease.
#[inline(always)]
pub(crate) fn reply_to_lookup(
    KeyRequest { exchange, key, now, .. }: KeyRequest<'_>,
    lookup: Lookup<'_>,
    shard: &ShardState,
    counts: &mut Counts,
    out: &mut Output,
) -> bool {
    match lookup {
        Lookup::Hit(entry) if entry.kind() == KIND_BYTES => {
            let mut hit = hit_of(&entry);
            if let Format::Meta(_) = exchange.request.format {
                hit = with_deadlines(hit, entry.deadlines(), shard.clock(key.at.slot, now));
                hit.filler = shard.fill_lease(key, now).map(|_| Filler::Other);
                if hit.is_stale && hit.filler.is_none() {
                    return false;
                }
            }
            let Ok(value) = entry.value() else { return false };
            write_hit(exchange, &hit, value.get(), out);
            counts.add(Counter::Hits, 1);
        }
        Lookup::Miss => {
            exchange.status(Status::NotFound, &mut out.bytes);
            counts.add(Counter::Misses, 1);
        }
        Lookup::Hit(_) | Lookup::Expired => return false,
    }
    true
}

/// Appends the reply to a `get` of a value without client flags.
#[inline(always)]
pub(crate) fn reply_with_plain_value(
    exchange: Exchange<'_>,
    value: &[u8],
    counts: &mut Counts,
    out: &mut Output,
) {
    write_hit(exchange, &Hit { len: value.len(), ..Hit::default() }, ValueRef::Bytes(value), out);
    counts.add(Counter::Hits, 1);
}

#[inline(always)]
fn hit_of(entry: &EntryRef<'_>) -> Hit {
    Hit {
        len: entry.value_len(),
        client_flags: entry.client_flags(),
        cas: entry.version().0,
        was_used: entry.freq() > 0,
        ..Hit::default()
    }
}

fn with_deadlines(hit: Hit, deadlines: Deadlines, clock: UnixTime) -> Hit {
    Hit { ttl_secs: ttl_secs(deadlines.hard, clock), is_stale: deadlines.is_stale(clock), ..hit }
}

/// Returns the time until `deadline`, rounded up so that a live entry never reports 0.
pub(super) fn ttl_secs(deadline: Option<UnixTime>, clock: UnixTime) -> Option<u64> {
    deadline.map(|end| end.as_millis().saturating_sub(clock.as_millis()).div_ceil(1000))
}

#[inline(always)]
fn write_hit(exchange: Exchange<'_>, hit: &Hit, value: ValueRef<'_>, out: &mut Output) {
    if exchange.begin_hit(hit, &mut out.bytes) {
        match value {
            ValueRef::Bytes(bytes) => out.bytes.extend_from_slice(bytes),
            ValueRef::Large(large) => out.insert(large, 0, large.len()),
        }
        exchange.end_value(&mut out.bytes);
    }
}

impl Editor<'_> {
    /// Executes a read with any options.
    pub(super) fn get(&mut self, get: &Get, counts: &mut Counts) -> CommandResult {
        let Some(old) = string(self.peek())?.map(|entry| entry.deadlines()) else {
            counts.add(Counter::Misses, 1);
            let Some(until) = get.vivify else {
                self.reply(Status::NotFound);
                return Ok(());
            };
            return self.vivify(until);
        };
        counts.add(Counter::Hits, 1);
        let is_meta = matches!(self.request.exchange.request.format, Format::Meta(_));
        let filler = if is_meta { self.filler_of(old, get.recache) } else { None };
        self.reply_and_touch(get, filler)
    }

    /// Changes the TTL of an entry of any type.
    pub(super) fn touch(&mut self, expiration: Expiration) -> CommandResult {
        self.reply_and_touch(&Get { touch: Some(expiration), ..Get::default() }, None)
    }

    /// Executes `me`.
    pub(super) fn describe(&mut self) -> CommandResult {
        let Some(entry) = string(self.peek())? else {
            self.reply(Status::NotFound);
            return Ok(());
        };
        let hit = with_deadlines(hit_of(&entry), entry.deadlines(), self.clock());
        self.request.exchange.description(&hit, entry.charge(), &mut self.out.bytes);
        Ok(())
    }

    fn reply_and_touch(&mut self, get: &Get, filler: Option<Filler>) -> CommandResult {
        let (KeyRequest { exchange, key, now, .. }, clock) = (self.request, self.clock());
        let lookup =
            if get.is_peek { self.shard.peek(key, now) } else { self.shard.lookup(key, now) };
        let Some(entry) = found(lookup) else {
            self.reply(Status::NotFound);
            return Ok(());
        };
        let (deadlines, start) = (self.touched(entry.deadlines(), get.touch), self.out.position());
        // The reply comes first, because a time in the past deletes the value.
        let hit = with_deadlines(Hit { filler, ..hit_of(&entry) }, deadlines, clock);
        write_hit(exchange, &hit, entry.value()?.get(), self.out);
        if deadlines != entry.deadlines() {
            let is_expired = deadlines.is_expired(clock);
            self.apply(|| if is_expired { Decision::Delete } else { Decision::Touch(deadlines) })
                .inspect_err(|_| self.out.truncate(start.bytes, start.inserts))?;
        }
        Ok(())
    }

    /// Returns the client that refreshes an entry, and grants the lease if a refresh is due.
    fn filler_of(&mut self, deadlines: Deadlines, recache: Option<Expiration>) -> Option<Filler> {
        let ttl = deadlines.hard.map(|end| end.remaining(self.clock()));
        let margin = recache.and_then(|recache| self.time_until(recache));
        let expires_soon = ttl.zip(margin).is_some_and(|(ttl, margin)| ttl < margin);
        if expires_soon || deadlines.is_stale(self.clock()) {
            return self.claim_refresh(deadlines);
        }
        self.lease_cas().map(|_| Filler::Other)
    }

    /// Requests the lease on an existing entry. It does not outlast the entry.
    pub(super) fn claim_refresh(&mut self, deadlines: Deadlines) -> Option<Filler> {
        let KeyRequest { key, now, .. } = self.request;
        // A plain `mg` was admitted as a read. If the slot takes no writes now, a later client
        // wins.
        if self.shard.may_write(key.at.slot, now).is_err() {
            return Some(Filler::Other);
        }
        let ttl = deadlines.hard.map_or(REFRESH_WITHIN, |end| end.remaining(self.clock()));
        match self.shard.claim_lease(key, now, ttl.min(REFRESH_WITHIN), None) {
            Claim::Granted(_) => Some(Filler::This),
            Claim::Held(_) => Some(Filler::Other),
            Claim::NoCapacity => None,
        }
    }

    fn vivify(&mut self, until: Expiration) -> CommandResult {
        let KeyRequest { exchange, key, now, .. } = self.request;
        let within = self.time_until(until).map_or(FILL_WITHIN_MAX, |it| it.min(FILL_WITHIN_MAX));
        let (filler, end) = match self.shard.claim_lease(key, now, within, None) {
            Claim::Granted(grant) => (Filler::This, grant.end),
            Claim::Held(end) => (Filler::Other, end),
            Claim::NoCapacity => {
                return Err(Failure::text("TRYAGAIN too many outstanding fill leases, retry"));
            }
        };
        let (cas, ttl_secs) = (self.lease_cas().unwrap_or(0), ttl_secs(Some(end), self.clock()));
        let hit = Hit { cas, ttl_secs, filler: Some(filler), ..Hit::default() };
        write_hit(exchange, &hit, ValueRef::Bytes(b""), self.out);
        Ok(())
    }
}
