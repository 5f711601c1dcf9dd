//! Grants and ends [fill leases](super::fill_leases) as ordered operations of their slots.

use std::task::Waker;

use ringhold_cluster::replication::message::Stamp;
use ringhold_types::time::{Duration, Now, UnixTime};

use super::fill_leases::{Claim, Grant, LeaseLost};
use super::{Key, OrderingMode, ShardState};

impl ShardState {
    /// Grants the fill lease for `key` to the caller for the duration `within`, unless another
    /// client holds it.
    pub fn claim_lease(
        &mut self,
        key: Key<'_>,
        now: Now,
        within: Duration,
        ttl: Option<Duration>,
    ) -> Claim {
        self.log.begin(now);
        let now = self.log.now_of(key.at.slot, now);
        let claim = self.log.leases.claim(key.namespace, key.at, now, within, ttl);
        if let Claim::Granted(grant) = claim {
            self.replicate_lease(key, grant, now);
        }
        claim
    }

    /// Releases fill lease `number` for `key`, if it exists, because its holder will not fill the
    /// key.
    pub fn release_lease(&mut self, key: Key<'_>, number: u64, now: Now) {
        self.log.begin(now);
        let now = self.log.now_of(key.at.slot, now);
        let Ok(ttl) = self.log.leases.fill_ttl(key.namespace, key.at, number, now) else { return };
        self.log.leases.end(key.namespace, key.at.hash);
        // Replicate the release as a lease that has already expired.
        self.replicate_lease(key, Grant { number, end: UnixTime(0), ttl }, now);
    }

    /// Appends a fill lease to its slot's replication log.
    fn replicate_lease(&mut self, key: Key<'_>, grant: Grant, now: Now) {
        let version = self.log.versions[key.at.slot.index() >> self.log.shards_log2].0;
        let stamp = Stamp { clock_us: now.unix_micros, version };
        if let OrderingMode::Replicated(replication) = &mut self.log.mode {
            replication.append_lease(key.namespace, key.at, grant, stamp);
        }
    }

    /// Returns the default time to live for a fill of `key` under lease `number`.
    ///
    /// # Errors
    ///
    /// [`LeaseLost`] if the lease has ended.
    pub fn lease_ttl(
        &self,
        key: Key<'_>,
        number: u64,
        now: Now,
    ) -> Result<Option<Duration>, LeaseLost> {
        let now = self.log.now_of(key.at.slot, now);
        self.log.leases.fill_ttl(key.namespace, key.at, number, now)
    }

    /// Registers `waker` to be woken if the fill lease for `key` ends before it expires. Returns
    /// the time at which the caller must check again regardless, or `None` if there is no lease.
    pub fn await_lease(&mut self, key: Key<'_>, now: Now, waker: &Waker) -> Option<UnixTime> {
        let now = self.log.now_of(key.at.slot, now);
        self.log.leases.wait(key.namespace, key.at, now, waker)
    }
}
