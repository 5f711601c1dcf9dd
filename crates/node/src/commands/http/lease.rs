//! `POST …:fill-lease`: returns a key's value, or a lease to compute it.
//!
//! With `early=`, the lease is granted up to that long before the value becomes stale. If clients
//! choose that time at random, a refresh becomes more likely as the deadline approaches. Clients
//! then never wait for a value, and the entry needs no stale period.

use ringhold_store::entry::Lookup;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::http::decode::Request;

use super::answer::Answer;
use crate::commands::entry::{EntryError, ValueType};
use crate::shard::access::{Access, ShardLocks};
use crate::shard::fill_leases::{Claim, Grant};
use crate::shard::{Key, ShardState};

/// Handles a fill lease request. The response status is:
///
/// - 200 with a fresh value, or with a stale value that another client is refreshing;
/// - 201 if the client is granted the lease;
/// - 202 if the client must wait for the lease holder;
/// - 204 if the client releases its lease.
pub(super) fn fill_lease<C: ShardLocks>(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_, C>,
    now: Now,
    answer: &mut Answer<'_>,
) {
    if let Some(number) = request.lease {
        access.write(key.at.slot, |cell, _| cell.give_back_lease(key, number, now));
        return answer.head(204).end();
    }
    let fresh = Some(request.early);
    if access.read(key.at.slot, |cell| answer_with(cell, key, now, answer, fresh)) {
        return;
    }
    access.write(key.at.slot, |cell, _| {
        // Another client may have stored the value since the read lock was released.
        if answer_with(cell, key, now, answer, fresh) {
            return;
        }
        match cell.claim_lease(key, now, request.fill_within, request.ttl) {
            Claim::Granted(Grant { number, .. }) => {
                answer.is_hit = Some(false);
                let clock = cell.clock(key.at.slot, now);
                let status = match cell.peek(key, now) {
                    Lookup::Hit(entry) if entry.deadlines().is_stale(clock) => "fwd=stale",
                    Lookup::Hit(_) => "fwd=request",
                    Lookup::Miss | Lookup::Expired => "fwd=miss",
                };
                let mut head = answer.head(201);
                head.number("ringhold-fill-lease", number);
                head.field("cache-status", format!("ringhold; {status}").as_bytes())
                    .number("content-length", 0)
                    .end();
            }
            Claim::Held(_) if answer_with(cell, key, now, answer, None) => {}
            Claim::Held(_) => {
                answer.is_hit = Some(false);
                let mut head = answer.head(202);
                head.field("retry-after", b"1");
                head.field("cache-status", b"ringhold; fwd=miss; collapsed");
                head.number("content-length", 0).end();
            }
            Claim::NoRoom => answer.simple_problem(
                503,
                "too-many-leases",
                "too many outstanding fill leases, retry",
            ),
        }
    });
}

/// Responds with the key's value if it exists and, when `fresh` is set, stays fresh for that long.
/// Returns whether a response was written.
fn answer_with(
    cell: &ShardState,
    key: Key<'_>,
    now: Now,
    answer: &mut Answer<'_>,
    fresh: Option<Duration>,
) -> bool {
    let Lookup::Hit(entry) = cell.lookup(key, now) else { return false };
    if !ValueType::String.accepts(&entry) {
        answer.failed(EntryError::WrongType);
        return true;
    }
    let clock = cell.clock(key.at.slot, now);
    let deadlines = entry.deadlines();
    let is_due = |for_so_long: Duration| match deadlines.soft {
        Some(soft) => soft <= clock.after(for_so_long),
        // An entry that the lookup returned has not reached its hard deadline.
        None if for_so_long.is_zero() => false,
        None => deadlines.hard.is_some_and(|hard| hard <= clock.after(for_so_long)),
    };
    if fresh.is_some_and(is_due) {
        return false;
    }
    answer.is_hit = Some(true);
    answer.value(&entry, clock);
    true
}
