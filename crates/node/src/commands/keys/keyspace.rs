//! Commands that cover all keys of a database.
//!
//! A scan returns every key that exists throughout it, regardless of concurrent writes.
#![expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]

mod cursor;

use std::ops::Range;
use std::time::Duration;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::glob::Pattern;
use ringhold_request::number;
use ringhold_shard::ShardState;
use ringhold_shard::access::Access;
use ringhold_shard::messaging::Broker;
use ringhold_store::entry::EntryRef;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Now;
use ringhold_wire::resp::encode::Encoder;
use smallvec::SmallVec;

pub use self::cursor::{FRAGMENT_BITS, ScanCursor, ScanPosition};
use super::kind_name;
use crate::commands::atomic::LockScope;
use crate::commands::{Call, CommandResult};
use crate::connection::long_read::Progress;

/// Default number of keys that one `SCAN` examines, as in Redis.
const COUNT_DEFAULT: usize = 10;
/// Maximum number of keys that one `SCAN` examines, regardless of `COUNT`.
const COUNT_MAX: usize = 1_000_000;
/// Number of empty slots after which a scan lists the used ones ahead.
const EMPTY_MAX: u64 = 32;
/// Number of slots that the first listing covers. Each further one covers four times as many.
const LISTING_SPAN_FIRST: u16 = 1024;
/// Listing this many slots costs at most as much as visiting one.
const LISTED_PER_VISIT: u16 = 8;
/// Number of slots that `RANDOMKEY` tries before it scans. Some are served by other members.
const RANDOM_ATTEMPTS_MAX: usize = 16;
/// Maximum total length of the keys in one `SCAN` reply, in bytes. The call ends early beyond it.
const PAGE_LEN_MAX: usize = 16 * 1024 * 1024;

/// The time that a Redis Cluster client gets to flush all nodes. A key would survive if it moved to
/// one that has been flushed.
const CLUSTER_FLUSH_TIME: Duration = Duration::from_secs(5);

/// Visits the entries of `namespace` that this member serves, in scan order, starting at `from`.
///
/// Stops after `count_max` entries or when `visit` returns true. Entries with the same hash
/// fragment are always visited together. Returns the position to resume from, or `None` at the end.
/// Holds one shard lock at a time, and only while it scans one slot.
pub fn walk(
    access: &mut Access<'_>,
    namespace: NamespaceId,
    from: ScanPosition,
    count_max: u64,
    now: Now,
    mut visit: impl FnMut(EntryRef<'_>) -> bool,
) -> Option<ScanPosition> {
    let mut count = 0;
    let mut is_done = false;
    let mut fragment = from.fragment;
    let mut route = Route::new(namespace);
    let mut next = Some(from.slot);
    while let Some(slot) = next {
        if is_done || count >= count_max {
            return Some(ScanPosition { slot, fragment });
        }
        let before = count;
        let position = ScanPosition { slot, fragment };
        let rest = walk_slot(access, namespace, position, now, |entry| {
            count += 1;
            is_done |= visit(entry);
            is_done || count >= count_max
        });
        if rest.is_some() {
            return rest;
        }
        fragment = 0;
        route.empty_count += u64::from(count == before);
        next = route.slot_after(slot, access);
    }
    None
}

/// The slots that a walk visits: each in turn, and only the used ones once many have been empty.
struct Route {
    namespace: NamespaceId,
    empty_count: u64,
    /// The used slots of the last listing that are yet to be visited, in descending order.
    listed: Vec<Slot>,
    listed_until: Slot,
    /// The number of slots that the next listing covers, or `None` if a listing has been refused.
    span: Option<u16>,
}

impl Route {
    fn new(namespace: NamespaceId) -> Self {
        let span = Some(LISTING_SPAN_FIRST);
        Self { namespace, empty_count: 0, listed: Vec::new(), listed_until: Slot::MIN, span }
    }

    fn slot_after(&mut self, slot: Slot, access: &mut Access<'_>) -> Option<Slot> {
        while self.listed.is_empty() {
            let first = Slot::new(slot.max(self.listed_until).number() + 1)?;
            let Some(span) = self.span.filter(|_| self.empty_count >= EMPTY_MAX) else {
                return Some(first);
            };
            let last = Slot::new(first.number().saturating_add(span)).unwrap_or(Slot::MAX);
            access.record_visits(((last.number() - first.number()) / LISTED_PER_VISIT).into());
            let used = access.skip_empty_slots(self.namespace, &(first..=last));
            self.span = used.is_some().then(|| span.saturating_mul(4));
            if let Some(used) = used {
                self.listed.extend(used.iter());
                self.listed.reverse();
                self.listed_until = last;
            }
        }
        self.listed.pop()
    }
}

/// Visits the entries of one slot until `visit` returns true. Returns the position to resume from.
fn walk_slot(
    access: &mut Access<'_>,
    namespace: NamespaceId,
    ScanPosition { slot, fragment }: ScanPosition,
    now: Now,
    mut visit: impl FnMut(EntryRef<'_>) -> bool,
) -> Option<ScanPosition> {
    let (mut count, mut is_done) = (0, false);
    let rest = access.visit(slot, |shard| {
        let clock = shard.clock(slot, now);
        let mut entries = shard.store().entries_in(namespace, slot, fragment..u32::MAX).peekable();
        let mut group = SmallVec::<EntryRef<'_>, 2>::new();
        while let Some(first) = entries.next() {
            if is_done {
                return Some(first.fragment());
            }
            group.push(first);
            while let Some(next) = entries.next_if(|next| next.fragment() == first.fragment()) {
                group.push(next);
            }
            // A rollback reorders the entries of a fragment, but a replay needs the same reply.
            group.sort_unstable_by(|one, other| one.key().cmp(other.key()));
            for &entry in group.iter().filter(|entry| !entry.is_expired(clock)) {
                count += 1;
                is_done |= visit(entry);
            }
            group.clear();
        }
        None
    });
    access.record_visits(1 + count);
    rest.flatten().map(|fragment| ScanPosition { slot, fragment })
}

/// The keys that a command covers.
#[derive(Clone, Copy)]
struct Extent {
    namespace: NamespaceId,
    /// The home slot of a whole database, or the slot of an intent. `None` for all slots.
    slot: Option<Slot>,
}

impl Extent {
    fn of(call: &Call<'_, '_>) -> Self {
        let slot = call.home_slot().or_else(|| Some(call.context()?.slot));
        Self { namespace: call.state.namespace, slot }
    }
}

/// Like [`walk`], but touches only the shards of `extent`. The request may have locked no others.
fn walk_database(
    access: &mut Access<'_>,
    extent: Extent,
    from: ScanPosition,
    count_max: u64,
    now: Now,
    mut visit: impl FnMut(EntryRef<'_>) -> bool,
) -> Option<ScanPosition> {
    let Some(slot) = extent.slot else {
        return walk(access, extent.namespace, from, count_max, now, visit);
    };
    // A cursor from before the database was whole starts over.
    let from = if from.slot == slot { from } else { ScanPosition { slot, fragment: 0 } };
    let mut count = 0;
    walk_slot(access, extent.namespace, from, now, |entry| {
        count += 1;
        visit(entry) || count >= count_max
    })
}

/// Where a [listing](list) ends.
#[derive(Clone, Copy)]
struct Bounds {
    examined_count_max: usize,
    key_count_max: usize,
    /// In bytes of listed keys. The last key may exceed it.
    len_max: usize,
}

impl Bounds {
    fn are_reached(self, found: &Progress) -> bool {
        found.examined_count >= self.examined_count_max
            || found.key_count >= self.key_count_max
            || found.reply.len() > self.len_max
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
///
/// A survey (`cross_slot::survey`) may add `LIMIT count`, which bounds the keys of the reply.
pub(crate) fn scan(call: &mut Call<'_, '_>) -> CommandResult {
    let cursor = number::parse_u64(call.args.get(1)).ok_or(Failure::text("ERR invalid cursor"))?;
    let finder = call.node.layouts().finder(call.state.namespace);
    // A cursor of another server, which a client has kept through a migration, starts over.
    let from = ScanCursor::of_number(cursor).unwrap_or(ScanCursor::START).resume(&finder);
    let (mut pattern, mut kind) = (None, None);
    let (mut count, mut key_count_max) = (COUNT_DEFAULT, usize::MAX);
    let mut idx = 2;
    while idx < call.args.len() {
        if idx + 1 >= call.args.len() {
            return Err(Failure::SYNTAX);
        }
        if call.args.is(idx, "match") {
            pattern = Some(Pattern::new(call.args.get(idx + 1))?);
        } else if call.args.is(idx, "count") {
            count = usize::try_from(call.integer(idx + 1)?).unwrap_or(0);
            if count == 0 {
                return Err(Failure::SYNTAX);
            }
        } else if call.args.is(idx, "type") {
            kind = Some(call.args.get(idx + 1).to_ascii_lowercase());
        } else if call.args.is(idx, "limit")
            && call.diversion.as_ref().is_some_and(|it| it.is_fenced())
        {
            key_count_max = usize::try_from(call.integer(idx + 1)?).unwrap_or(1);
        } else {
            return Err(Failure::SYNTAX);
        }
        idx += 2;
    }
    let is_listed = &|entry: EntryRef<'_>| {
        kind.as_ref().is_none_or(|kind| kind_name(entry.kind()).as_bytes() == kind)
            && pattern.is_none_or(|pattern| pattern.matches(entry.key()))
    };
    let bounds =
        Bounds { examined_count_max: count.min(COUNT_MAX), key_count_max, len_max: PAGE_LEN_MAX };
    let found = list(call, from.position, bounds, is_listed)?;
    let next = from.advance(found.cursor.and_then(ScanPosition::of_cursor), &finder);
    if next.is_some() {
        call.node.samples.scanned_at.set(call.now.instant);
    }
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(next.map_or(0, ScanCursor::number).to_string().as_bytes());
    reply.array(found.key_count);
    call.out.bytes.extend_from_slice(&found.reply);
    Ok(())
}

/// `KEYS pattern`
pub(crate) fn keys(call: &mut Call<'_, '_>) -> CommandResult {
    let (pattern, limits) = (Pattern::new(call.args.get(1))?, call.limits());
    let len_max = limits.reply_len_available();
    let bounds = Bounds { examined_count_max: usize::MAX, key_count_max: usize::MAX, len_max };
    let found = list(call, ScanPosition::START, bounds, &|entry| pattern.matches(entry.key()))?;
    limits.admit_reply(found.reply.len())?;
    if found.reply.len() > len_max {
        return Err(Failure::NO_SPARE_MEMORY);
    }
    call.reply().array(found.key_count);
    call.out.bytes.extend_from_slice(&found.reply);
    Ok(())
}

/// Lists keys from `from` on, as a [long read](crate::commands::collections::long_read).
fn list(
    call: &mut Call<'_, '_>,
    from: ScanPosition,
    bounds: Bounds,
    is_listed: &dyn Fn(EntryRef<'_>) -> bool,
) -> Result<Box<Progress>, Failure> {
    let mut found = call.resume().unwrap_or_else(|| call.new_progress());
    let resumed_at = found.cursor.and_then(ScanPosition::of_cursor);
    let left_count = bounds.examined_count_max - found.examined_count;
    let chunk_count = call.chunk_count(Some(&found)).min(left_count) as u64;
    // The keys from earlier chunks are already charged to the buffer budget.
    let (charged_len, start, extent) = (found.reply.len(), call.out.bytes.len(), Extent::of(call));
    let (from, mut has_capacity) = (resumed_at.unwrap_or(from), true);
    let next = walk_database(call.access, extent, from, chunk_count, call.now, |entry| {
        found.examined_count += 1;
        if is_listed(entry) {
            Encoder::new(&mut found.reply, call.state.protocol).bulk(entry.key());
            found.key_count += 1;
            has_capacity &= call.may_exceed_budget
                || call.node.buffer_budget.has_capacity(found.reply.len() - charged_len, start);
        }
        bounds.are_reached(&found) || !has_capacity
    });
    found.cursor = next.map(ScanPosition::cursor);
    if !has_capacity {
        return Err(Failure::OVER_BUDGET);
    }
    if next.is_some() && !bounds.are_reached(&found) {
        return Err(call.yield_with(found));
    }
    if resumed_at.is_some() && call.access.has_slot_walk() {
        // The reply must also wait for the writes that the earlier chunks have seen.
        Slot::all().take(from.slot.index()).for_each(|slot| _ = call.access.visit(slot, |_| ()));
    }
    call.may_exceed_budget |= resumed_at.is_some();
    Ok(found)
}

/// `RANDOMKEY`: picks a slot that has keys, and the first key after a random position in it.
pub(crate) fn randomkey(call: &mut Call<'_, '_>) -> CommandResult {
    let (mut prng, extent, now) = (call.prng(), Extent::of(call), call.now);
    let (mut key, mut used) = (None, Vec::new());
    for attempt in 0..RANDOM_ATTEMPTS_MAX {
        let mut below = |count: usize| usize::try_from(prng.below(count as u64)).unwrap_or(0);
        let any = Slot::all().nth(below(SLOTS.into())).unwrap_or_default();
        // The slots of one shard nearly always suffice.
        if attempt == 0 && extent.slot.is_none() {
            let list = |shard: &ShardState| {
                shard.store().used_slots(extent.namespace, Slot::MIN).collect::<Vec<_>>()
            };
            used = call.access.read(any, list);
        } else if attempt == 1 && extent.slot.is_none() {
            call.access.record_visits((SLOTS / LISTED_PER_VISIT).into());
            let all = call.access.used_slots(extent.namespace, &(Slot::MIN..=Slot::MAX));
            used = all.iter().collect();
        }
        let chosen = if used.is_empty() { any } else { used[below(used.len())] };
        let slot = extent.slot.unwrap_or(chosen);
        for fragment in [u32::try_from(below(1 << FRAGMENT_BITS)).unwrap_or(0), 0] {
            walk_slot(
                call.access,
                extent.namespace,
                ScanPosition { slot, fragment },
                now,
                |entry| {
                    key.get_or_insert_with(|| entry.key().to_vec());
                    true
                },
            );
        }
        if key.is_some() {
            break;
        }
    }
    if key.is_none() {
        walk_database(call.access, extent, ScanPosition::START, 1, now, |entry| {
            key = Some(entry.key().to_vec());
            true
        });
    }
    match key {
        Some(key) => call.reply().bulk(&key),
        None => call.reply().null(),
    }
    Ok(())
}

/// `DBSIZE`: as in Redis, includes expired entries that have not been reclaimed yet.
pub(crate) fn dbsize(call: &mut Call<'_, '_>) -> CommandResult {
    let namespace = call.state.namespace;
    let in_slot = |shard: &ShardState, slot| shard.store().slot_stats(namespace, slot).entries;
    let count = if let Some(home) = Extent::of(call).slot {
        call.access.read(home, |shard| in_slot(shard, home))
    } else {
        call.access.count_entries(namespace)
    };
    call.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(())
}

/// Counts the entries of a namespace that this member serves, including expired entries that have
/// not been reclaimed yet.
pub fn entries(access: &Access<'_>, namespace: NamespaceId) -> u64 {
    let mut count = 0;
    access.read_each(|shard| count += shard.entries(namespace));
    count
}

/// `FLUSHDB [ASYNC | SYNC]`, and `FLUSHALL`, which clears the 16 databases but no other namespace.
/// Memory is always reclaimed asynchronously.
pub(crate) fn flush(call: &mut Call<'_, '_>) -> CommandResult {
    let (NamespaceId(own), broker, now) = (call.state.namespace, &*call.node.broker, call.now);
    let namespaces = flushed_namespaces(call.args, call.state.namespace)?;
    if let Some(home) = Extent::of(call).slot.filter(|_| namespaces.len() == 1) {
        call.access.write(home, |shard, _| shard.clear(NamespaceId(own), home, now));
    } else if call.access.is_standalone() {
        // A backup must not begin between two shards.
        call.atomically(LockScope::AllShards, |call| {
            clear_namespaces(call.access, namespaces.clone(), broker, now);
        });
    } else {
        clear_namespaces(call.access, namespaces.clone(), broker, now);
    }
    if call.state.is_cluster_view {
        call.node.samples.no_moves_until.set(now.instant.after(CLUSTER_FLUSH_TIME));
    }
    call.node.note_flush();
    call.reply().ok();
    Ok(())
}

/// Clears the slots that this member serves.
fn clear_namespaces(access: &mut Access<'_>, namespaces: Range<u16>, broker: &Broker, now: Now) {
    access.record_visits(u64::from(SLOTS));
    let is_used = |namespace: &NamespaceId| {
        let mut is_used = false;
        access.read_each(|shard| {
            is_used |=
                shard.store().entry_count(*namespace) > 0 || shard.has_fill_leases(*namespace);
        });
        is_used
    };
    let used: Vec<NamespaceId> = namespaces.map(NamespaceId).filter(is_used).collect();
    // One member reports the flush to tracking clients even if it removes nothing.
    if used.is_empty() {
        access.visit(Slot::MIN, |_| broker.slot_cleared());
    }
    access.clear(&used, now);
}

/// Returns the ids of the namespaces that a flush clears.
pub(crate) fn flushed_namespaces(
    args: Args<'_>,
    NamespaceId(own): NamespaceId,
) -> Result<Range<u16>, Failure> {
    if args.len() > 1 + usize::from(args.is(1, "async") || args.is(1, "sync")) {
        return Err(Failure::SYNTAX);
    }
    Ok(if args.is(0, "flushall") { 0..DATABASES } else { own..own + 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_to_its_position() {
        for (slot, fragment) in [(0, 0), (0, 1), (16_383, (1 << 26) - 1), (77, 5)] {
            let position =
                ScanPosition { slot: Slot::new(slot).expect("the slot is in range"), fragment };
            assert_eq!(ScanPosition::of_cursor(position.cursor()), Some(position));
        }
        assert_eq!(ScanPosition::of_cursor(1 << 40), None);
        assert_eq!(ScanPosition::of_cursor(u64::MAX), None);
    }
}
