//! Access to the entry of a memcached request.

use ringhold_request::error::Failure;
use ringhold_request::output::Output;
use ringhold_shard::access::{OtherShards, with_eviction};
use ringhold_shard::content_types::OwnedContentType;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::{Decision, EntryRef, KIND_BYTES, Lookup, Outcome, Put, Value};
use ringhold_types::entry::Deadlines;
use ringhold_types::time::{Duration, Now, UnixTime};
use ringhold_wire::memcache::Expiration;
use ringhold_wire::memcache::encode::{Exchange, Status};

use super::errors;
use crate::commands::ops::stays_cached;
use crate::state::NodeState;

/// Marks a CAS value as the number of a fill lease. Lease numbers and versions both follow the
/// clock, so without it a late fill could match the write that ended its lease.
pub(super) const LEASE_MARK: u64 = 1 << 62;

/// A request whose key has been located.
#[derive(Clone, Copy)]
pub(crate) struct KeyRequest<'a> {
    pub(crate) exchange: Exchange<'a>,
    pub(crate) key: Key<'a>,
    pub(crate) node: &'a NodeState,
    pub(crate) now: Now,
}

/// A request that holds the write lock of its shard. A failing handler appends nothing to `out`.
pub(crate) struct Editor<'a> {
    pub(crate) request: KeyRequest<'a>,
    pub(crate) shard: &'a mut ShardState,
    pub(crate) others: &'a dyn OtherShards,
    pub(crate) out: &'a mut Output,
    /// Bytes of the old value that were copied.
    pub(crate) copied_len: usize,
    /// The status that was replied, unless the reply was a value.
    pub(crate) status: Option<Status>,
}

/// Everything that is stored with a value.
pub(super) struct Metadata {
    pub(super) deadlines: Deadlines,
    pub(super) client_flags: u32,
    pub(super) content_type: OwnedContentType,
}

impl Metadata {
    pub(super) fn new(deadlines: Deadlines, client_flags: u32) -> Self {
        Self { deadlines, client_flags, content_type: OwnedContentType::NONE }
    }

    pub(super) fn of(entry: &EntryRef<'_>) -> Self {
        Self {
            deadlines: entry.deadlines(),
            client_flags: entry.client_flags(),
            content_type: OwnedContentType::of(entry.content_type()),
        }
    }
}

pub(super) fn found(lookup: Lookup<'_>) -> Option<EntryRef<'_>> {
    if let Lookup::Hit(entry) = lookup { Some(entry) } else { None }
}

/// Fails if there is an entry that is not a string.
pub(super) fn string(entry: Option<EntryRef<'_>>) -> Result<Option<EntryRef<'_>>, Failure> {
    if entry.is_some_and(|it| it.kind() != KIND_BYTES) {
        Err(errors::WRONG_TYPE)
    } else {
        Ok(entry)
    }
}

impl Editor<'_> {
    #[inline]
    pub(super) fn clock(&self) -> UnixTime {
        self.shard.clock(self.request.key.at.slot, self.request.now)
    }

    pub(super) fn peek(&self) -> Option<EntryRef<'_>> {
        found(self.shard.peek(self.request.key, self.request.now))
    }

    /// Returns the CAS value of the key's fill lease, if it has one.
    pub(super) fn lease_cas(&self) -> Option<u64> {
        let lease = self.shard.fill_lease(self.request.key, self.request.now);
        lease.map(|grant| grant.number | LEASE_MARK)
    }

    /// Returns the time until `expiration`, or `None` if it is unset.
    #[inline]
    pub(super) fn time_until(&self, expiration: Expiration) -> Option<Duration> {
        match expiration {
            Expiration::Unset => None,
            Expiration::After(secs) => Some(Duration::from_secs(secs.into())),
            Expiration::At(secs) => {
                let wall = self.request.node.clock.wall(self.request.now).unix();
                Some(UnixTime(u64::from(secs) * 1000).remaining(wall))
            }
        }
    }

    /// Returns the deadline for `expiration`. An unset one gets the namespace's default TTL.
    #[inline]
    pub(super) fn deadline(&self, expiration: Expiration) -> Option<UnixTime> {
        let default = || self.request.node.namespaces.default_ttl(self.request.key.namespace);
        self.time_until(expiration).or_else(default).map(|ttl| self.clock().after(ttl))
    }

    /// Returns the deadlines of a new value with this `expiration`.
    #[inline]
    pub(super) fn deadlines(&self, expiration: Expiration) -> Deadlines {
        let hard = self.deadline(expiration);
        let is_cached = hard.is_none() && self.request.node.namespaces.has_cached_entries();
        Deadlines { hard, soft: None, is_cached }
    }

    /// Returns `old` after a change of the TTL. A stale entry stays stale.
    pub(super) fn touched(&self, old: Deadlines, touch: Option<Expiration>) -> Deadlines {
        let soft = old.soft.filter(|_| old.is_stale(self.clock()));
        let is_cached = stays_cached(old, self.request.node);
        touch.map_or(old, |touch| Deadlines { hard: self.deadline(touch), soft, is_cached })
    }

    /// Stores a value, or deletes the key if the value has already expired. Returns the CAS value.
    #[inline]
    pub(super) fn put(&mut self, value: &[u8], metadata: &Metadata) -> Result<u64, Failure> {
        let Metadata { deadlines, client_flags, ref content_type } = *metadata;
        let is_expired = deadlines.is_expired(self.clock());
        self.apply(|| {
            let (value, content_type) = (Value::Bytes(value), content_type.borrow());
            let put = Put { value, kind: KIND_BYTES, deadlines, client_flags, content_type };
            if is_expired { Decision::Delete } else { Decision::Put(put) }
        })
    }

    /// Applies a decision, evicting if necessary. Returns the new version, or 0 if there is none.
    #[inline]
    pub(super) fn apply<'v>(&mut self, decide: impl Fn() -> Decision<'v>) -> Result<u64, Failure> {
        let KeyRequest { key, now, .. } = self.request;
        let update = |shard: &mut ShardState| shard.update(key, now, |_| decide());
        match with_eviction(self.others, self.shard, now, update).map_err(errors::of_store)? {
            Outcome::Put { version, .. } => Ok(version.0),
            Outcome::Kept | Outcome::Touched | Outcome::Deleted => Ok(0),
        }
    }

    #[inline(always)]
    pub(super) fn reply(&mut self, status: Status) {
        self.status = Some(status);
        self.request.exchange.status(status, &mut self.out.bytes);
    }
}
