//! The shard's interface to watched keys ([`crate::shard::watch`]). A token is valid only as long
//! as the slot of its key keeps the same primary.

use ringhold_cluster::map::colocation::epoch_after;
use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::{Key, ShardState};
use crate::shard::watch::{Arrival, DETACHED_MAX, DETACHED_MIN, Issuer, MovedWatch, Token};

impl ShardState {
    /// Starts watching `key` and returns the token for [`ShardState::is_changed`].
    pub fn watch(&mut self, key: Key<'_>, now: Now) -> Token {
        let is_present = matches!(self.peek(key, now), Lookup::Hit(_));
        let stamp = self.log.watches.add(key, is_present);
        Token { namespace: key.namespace, issuer: self.issuer(key.namespace, key.at.slot), stamp }
    }

    /// Ends a watch that is not detached.
    pub fn unwatch(&mut self, namespace: NamespaceId, at: KeyHash) {
        self.log.watches.remove(namespace, at);
    }

    /// Lets a watch continue without a session, for a limited time.
    pub fn detach_watch(&mut self, at: KeyHash, token: Token, now: Now) {
        self.log.watches.detach(at, token, now.instant, self.detached_watches_max());
    }

    pub(super) fn detached_watches_max(&self) -> usize {
        DETACHED_MIN.max(DETACHED_MAX / self.limit_divisor)
    }

    /// Keeps the watches of a key that is moving to `slot`, until the round switches or aborts.
    pub fn import_watch(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        watch: MovedWatch,
        now: Now,
    ) {
        if let Some(receiver) = self.issuer(namespace, slot) {
            let at = KeyHash { slot, hash: self.log.seed.hash(&watch.key) };
            self.log.watches.add_arrival(Arrival {
                watch,
                namespace,
                at,
                receiver,
                since: now.instant,
            });
        }
    }

    /// Ends a detached watch, if this shard has it.
    pub fn end_detached_watch(&mut self, at: KeyHash, token: Token) {
        if token.issuer == self.issuer(token.namespace, at.slot) {
            self.log.watches.end_detached(token.stamp);
        }
    }

    /// Returns whether a watched key may have changed since `token` was issued. Expiry counts as a
    /// change once the entry has been removed.
    #[must_use]
    pub fn is_changed(&self, at: KeyHash, token: Token) -> bool {
        self.log.watches.is_changed(at, token, self.issuer(token.namespace, at.slot))
    }

    /// Returns the number of watched keys in this shard.
    #[must_use]
    pub fn watched(&self) -> usize {
        self.log.watches.len()
    }

    #[must_use]
    pub fn is_watched(&self, key: Key<'_>) -> bool {
        self.log.watches.has(key.namespace, key.at)
    }

    /// A token of a home is valid in no hashed slot, and the reverse.
    pub(super) fn issuer(&self, namespace: NamespaceId, slot: Slot) -> Option<Issuer> {
        let view = self.replicas()?.view();
        let count = u32::from(slot == Slot::home_of(namespace));
        Some(Issuer { member: view.me, epoch: epoch_after(view.map.slot(slot).epoch, count) })
    }
}
