//! `POST …:fill-lease`: returns a key's value, or a lease to compute it.
//!
//! With `early=`, the lease is granted up to that long before the value becomes stale. If clients
//! choose that time at random, a refresh becomes more likely as the deadline approaches. Clients
//! then never wait for a value, and the entry needs no stale period.

use ringhold_shard::access::Access;
use ringhold_shard::fill_leases::{Claim, Grant};
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::Lookup;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::http::decode::Request;

use super::response::ResponseWriter;
use crate::commands::entry::{EntryError, ValueType};

/// Handles a fill lease request. The response status is:
///
/// - 200 with a fresh value, or with a stale value that another client is refreshing;
/// - 201 if the client is granted the lease;
/// - 202 if the client must wait for the lease holder;
/// - 204 if the client releases its lease.
pub(super) fn fill_lease(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    if request.if_match.is_some() || request.if_none_match.is_some() {
        let detail = "a fill lease takes no If-Match or If-None-Match: remove the header";
        return response.simple_problem(400, "unsupported-precondition", detail);
    }
    if let Some(number) = request.lease {
        access.write(key.at.slot, |shard, _| shard.release_lease(key, number, now));
        return response.head(204).end();
    }
    let fresh_for = Some(request.early);
    if access.read(key.at.slot, |shard| respond_with_value(shard, key, now, response, fresh_for)) {
        return;
    }
    access.write(key.at.slot, |shard, _| {
        // Another client may have stored the value since the read lock was released.
        if respond_with_value(shard, key, now, response, fresh_for) {
            return;
        }
        match shard.claim_lease(key, now, request.fill_within, request.ttl) {
            Claim::Granted(Grant { number, .. }) => {
                response.is_hit = Some(false);
                let clock = shard.clock(key.at.slot, now);
                let status = match shard.peek(key, now) {
                    Lookup::Hit(entry) if entry.deadlines().is_stale(clock) => "fwd=stale",
                    Lookup::Hit(_) => "fwd=request",
                    Lookup::Miss | Lookup::Expired => "fwd=miss",
                };
                let mut head = response.head(201);
                head.number("ringhold-fill-lease", number);
                head.field("cache-status", format!("ringhold; {status}").as_bytes())
                    .number("content-length", 0)
                    .end();
            }
            Claim::Held(_) if respond_with_value(shard, key, now, response, None) => {}
            Claim::Held(_) => {
                response.is_hit = Some(false);
                let mut head = response.head(202);
                head.field("retry-after", b"1");
                head.field("cache-status", b"ringhold; fwd=miss; collapsed");
                head.number("content-length", 0).end();
            }
            Claim::NoCapacity => response.simple_problem(
                503,
                "too-many-leases",
                "too many outstanding fill leases, retry",
            ),
        }
    });
}

/// Responds with the key's value if it exists and, when `fresh_for` is set, stays fresh for that
/// long. Returns whether a response was written.
fn respond_with_value(
    shard: &ShardState,
    key: Key<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
    fresh_for: Option<Duration>,
) -> bool {
    let Lookup::Hit(entry) = shard.lookup(key, now) else { return false };
    if !ValueType::String.accepts(&entry) {
        response.failed(EntryError::WrongType);
        return true;
    }
    let clock = shard.clock(key.at.slot, now);
    let deadlines = entry.deadlines();
    let is_due = |margin: Duration| match deadlines.soft {
        Some(soft) => soft <= clock.after(margin),
        // An entry that the lookup returned has not reached its hard deadline.
        None if margin.is_zero() => false,
        None => deadlines.hard.is_some_and(|hard| hard <= clock.after(margin)),
    };
    if fresh_for.is_some_and(is_due) {
        return false;
    }
    response.is_hit = Some(true);
    response.value(&entry, clock);
    true
}
