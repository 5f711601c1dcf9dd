//! `POST …:fill-lease`: a value, or the right to make it.
//!
//! `early=` gives that right before the value is stale: to who asks so now and then, the likelier the sooner it will be, nobody ever waits for a
//! value, and it needs no time in which it is stale.

use ringhold_store::entry::Lookup;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::http::decode::Request;

use super::answer::Answer;
use crate::commands::entry::{EntryError, ValueType};
use crate::shard::access::{Access, ShardLocks};
use crate::shard::fill_leases::{Claim, Grant};
use crate::shard::{Key, ShardState};

/// 204 to who gives a lease back; else 200 with a fresh value, or with a stale one that another is renewing; 201 to who fills; 202 to who waits.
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
        // Another may have filled it since the read.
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
                "there is no room for one fill lease more, try again",
            ),
        }
    });
}

/// Answers with the value if there is one, which is to be fresh for so much longer if a time is given; whether there was.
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
        // An entry is not past its hard deadline.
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
