//! Invalidations for `CLIENT TRACKING`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::colocation::Colocations;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::{Slot, hash_tag};
use ringhold_types::time::Instant;

use super::{Broker, KeyChange, State};
use crate::client_registry::Clients;
use crate::messaging::inbox::Push;
use crate::messaging::readers::Tracked;
use crate::messaging::record::Record;
use crate::messaging::{KeyId, Party, Subscriber, is_client_of};

/// Maximum bytes of names that one map invalidates for moved slots, so that they fit the links.
const NAMED_LEN_MAX: usize = 8 << 20;

/// The connection that receives a client's invalidations.
#[derive(Clone, Copy, Debug)]
pub struct Redirect {
    pub target: Party,
    /// Whether the target is known to be gone.
    pub is_broken: bool,
}

/// A change for the clients that track a prefix of its key.
#[derive(Clone, Debug)]
pub struct ChangedKey {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: Arc<[u8]>,
    /// The writer, if it does not want an invalidation.
    pub(crate) skipped: Option<Party>,
}

impl Broker {
    /// Reports the changes of one request at once, so that they share their messages. The caller
    /// holds their shards.
    pub fn broadcast_changes(&self, changes: impl IntoIterator<Item = ChangedKey>, now: Instant) {
        let mut state = self.lock_at(now);
        changes.into_iter().for_each(|it| state.broadcast_change(&it));
    }

    /// Returns the maximum number of keys whose readers this node remembers, or 0 for no limit.
    pub fn tracked_count_max(&self) -> u64 {
        self.lock().readers.count_max
    }

    /// Sets [`Self::tracked_count_max`], and invalidates the keys beyond it.
    pub fn limit_tracked_keys(&self, count_max: u64) {
        let mut state = self.lock();
        state.readers.count_max = count_max;
        state.evict_readers(u64::MAX);
    }

    /// Records that `reader` has read `key`. The caller holds the key's shard. `memory` is the
    /// node's memory limit, in bytes.
    pub fn track(&self, reader: Party, id: KeyId, key: &[u8], memory: u64, now: Instant) {
        let mut state = self.lock_at(now);
        if let Some(other) = state.readers.take_collision(id, key) {
            state.invalidate(id.namespace, &other, None);
        }
        let reader = state.resolve(reader);
        state.readers.add(id, key, reader);
        state.evict_readers(memory);
    }

    /// Lets all primaries forget what `client` has read, because it has disconnected.
    pub fn forget_reader(&self, client: u64) {
        let mut state = self.lock();
        state.readers.forget(Party { member: None, id: client });
        state.send_to_all(&Record::ReaderGone { client });
    }

    /// Finds the node of the client with ID `id`. A remote client may no longer exist.
    pub fn locate_client(&self, id: u64, clients: &Clients) -> Option<Party> {
        if clients.get(id).is_some() {
            return Some(Party { member: None, id });
        }
        let member = self.lock().links.keys().copied().find(|it| is_client_of(it.node, id))?;
        Some(Party { member: Some(member), id })
    }

    /// Passes an invalidation from the client `source` to `target`. Returns false if the target's
    /// node is unreachable.
    pub fn redirect(
        &self,
        source: u64,
        target: Party,
        keys: Vec<Arc<[u8]>>,
        clients: &Clients,
    ) -> bool {
        let mut state = self.lock();
        let Some(member) = target.member else {
            if !state.deliver_redirected(target.id, keys, clients) {
                state.push_to_tracker(source, Push::RedirectBroken(target.id));
            }
            return true;
        };
        let target = target.id;
        if keys.is_empty() {
            state.send(member, &Record::Redirect { source, target, key: None });
        } else {
            state.send(member, &Record::RedirectKeys { source, target, keys });
        }
        state.links.get(&member).is_some_and(|link| !link.is_down())
    }
}

impl State {
    pub(super) fn local_trackers(&self) -> &[Subscriber] {
        self.topics.trackers().map_or(&[], |audience| &audience.local)
    }

    pub(super) fn invalidate_change(&mut self, KeyChange { id, skipped, .. }: KeyChange<'_>) {
        if let Some(tracked) = self.readers.take(id) {
            self.invalidate(id.namespace, &tracked, skipped.map(|it| self.resolve(it)));
        }
    }

    /// Invalidates the keys that have changed their slot, whose new primary knows no reader.
    pub(super) fn invalidate_moved(&mut self, old: &Colocations, new: &Colocations) {
        for (namespace, has_moved) in new.switches_since(old) {
            let own = self.readers.keys().filter(|it| it.0.namespace == namespace);
            let moved = own.filter(|(_, key)| has_moved(hash_tag(key), Slot::of_key(key)));
            for id in Vec::from_iter(moved.map(|it| it.0)) {
                self.readers.take(id).inspect(|it| self.invalidate(namespace, it, None));
            }
        }
    }

    /// Invalidates the keys of the slots that have another primary. Their readers are also told to
    /// drop everything, but some client libraries only act on names.
    pub(super) fn invalidate_slots(&mut self, old: &Map, has_moved: impl Fn(Slot) -> bool) {
        let slot_of = |namespace, key| {
            let hashed = Slot::of_key(key);
            let rule = old.colocation(namespace).and_then(|it| it.rule_of(key, hashed));
            let slot = rule.map_or(hashed, |_| Slot::home_of(namespace));
            old.home(namespace).unwrap_or(slot)
        };
        let moved = self.readers.keys().filter(|(id, key)| has_moved(slot_of(id.namespace, key)));
        let mut sent_len = 0;
        for id in Vec::from_iter(moved.map(|it| it.0)) {
            let Some(tracked) = self.readers.take(id) else { continue };
            sent_len += tracked.readers.len() * (tracked.key.len() + size_of::<Party>());
            if sent_len <= NAMED_LEN_MAX {
                self.invalidate(id.namespace, &tracked, None);
            }
        }
    }

    fn evict_readers(&mut self, memory: u64) {
        while let Some((id, evicted)) = self.readers.evict(memory) {
            self.invalidate(id.namespace, &evicted, None);
        }
    }

    fn broadcast_change(&mut self, &ChangedKey { namespace, ref key, skipped }: &ChangedKey) {
        let skipped = skipped.map(|it| self.resolve(it));
        let writer_on = |member| skipped.filter(|it| it.member == member).map(|it| it.id);
        self.broadcast(namespace, key, writer_on(None));
        let members = self.topics.prefixes_of(key).flat_map(|audience| &audience.remote);
        for member in BTreeSet::from_iter(members.map(|(member, _)| *member)) {
            let writer = writer_on(Some(member));
            self.send(member, &Record::Broadcast { writer, namespace, key: Arc::clone(key) });
        }
    }

    fn invalidate(&mut self, namespace: NamespaceId, tracked: &Tracked, skipped: Option<Party>) {
        for reader in tracked.readers.iter().filter(|it| Some(**it) != skipped) {
            let (client, key) = (reader.id, Arc::clone(&tracked.key));
            match reader.member {
                Some(member) => self.send(member, &Record::Invalidate { client, namespace, key }),
                None => self.push_to_tracker(client, Push::Invalidation(Some((namespace, key)))),
            }
        }
    }

    /// Notifies the local clients that track a prefix of `key`, except `writer`.
    pub(super) fn broadcast(&mut self, namespace: NamespaceId, key: &[u8], writer: Option<u64>) {
        let all = self.topics.prefixes_of(key).flat_map(|audience| &audience.local);
        let mut to = all.map(|it| &it.record).filter(|it| Some(it.id) != writer).peekable();
        if to.peek().is_some() {
            self.delivery.push(Push::Invalidation(Some((namespace, key.into()))), to);
        }
    }

    pub(super) fn push_to_tracker(&mut self, client: u64, push: Push) {
        if let Some(trackers) = self.topics.trackers()
            && let Ok(idx) = trackers.find(client)
        {
            self.delivery.push(push, [&trackers.local[idx].record]);
        }
    }

    /// Returns false if there is no client `target`.
    pub(super) fn deliver_redirected(
        &mut self,
        target: u64,
        keys: Vec<Arc<[u8]>>,
        clients: &Clients,
    ) -> bool {
        clients.get(target).map(|it| self.delivery.push(Push::Redirected(keys), [&it])).is_some()
    }

    /// Makes the local tracking clients drop everything.
    pub(super) fn invalidate_all(&mut self) {
        if let Some(trackers) = self.topics.trackers() {
            self.delivery
                .push(Push::Invalidation(None), trackers.local.iter().map(|it| &it.record));
        }
    }

    /// Makes the tracking clients of all nodes drop everything.
    pub(super) fn invalidate_cleared(&mut self) {
        self.readers.clear();
        self.invalidate_all();
        let members = self.topics.trackers().into_iter().flat_map(|it| &it.remote);
        for member in Vec::<Member>::from_iter(members.map(|(member, _)| *member)) {
            self.send(member, &Record::InvalidateAll);
        }
    }
}
