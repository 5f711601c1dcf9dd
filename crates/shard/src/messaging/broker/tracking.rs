//! Invalidations for `CLIENT TRACKING`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::time::Instant;

use super::{Broker, KeyChange, State};
use crate::client_registry::Clients;
use crate::messaging::inbox::{Invalidation, Push};
use crate::messaging::readers::Tracked;
use crate::messaging::record::Record;
use crate::messaging::{KeyId, Party, Subscriber, is_client_of};

/// The connection that receives a client's invalidations.
#[derive(Clone, Copy, Debug)]
pub struct Redirect {
    pub target: Party,
    /// Whether the target is known to be gone.
    pub is_broken: bool,
}

impl Broker {
    /// Records that `reader` has read `key`. The caller holds the key's shard. `memory` is the
    /// node's memory limit, in bytes.
    pub fn track(&self, reader: Party, id: KeyId, key: &[u8], memory: u64, now: Instant) {
        let mut state = self.lock_at(now);
        if let Some(other) = state.readers.take_collision(id, key) {
            state.invalidate(id.namespace, &other, None);
        }
        let reader = state.resolve(reader);
        state.readers.add(id, key, reader);
        while let Some((id, evicted)) = state.readers.evict(memory) {
            state.invalidate(id.namespace, &evicted, None);
        }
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
        key: Invalidation,
        clients: &Clients,
    ) -> bool {
        let mut state = self.lock();
        let Some(member) = target.member else {
            if !state.deliver_redirected(target.id, key, clients) {
                state.push_to_tracker(source, Push::RedirectBroken(target.id));
            }
            return true;
        };
        let key = key.map(|(_, key)| key);
        state.send(member, &Record::Redirect { source, target: target.id, key });
        state.links.get(&member).is_some_and(|link| !link.is_down())
    }
}

impl State {
    pub(super) fn local_trackers(&self) -> &[Subscriber] {
        self.topics.trackers().map_or(&[], |audience| &audience.local)
    }

    pub(super) fn invalidate_change(&mut self, KeyChange { id, key, skipped, .. }: KeyChange<'_>) {
        let (namespace, skipped) = (id.namespace, skipped.map(|it| self.resolve(it)));
        if let Some(tracked) = self.readers.take(id) {
            self.invalidate(namespace, &tracked, skipped);
        }
        let writer_on = |member| skipped.filter(|it| it.member == member).map(|it| it.id);
        self.broadcast(namespace, key, writer_on(None));
        let members = self.topics.prefixes_of(key).flat_map(|audience| &audience.remote);
        for member in BTreeSet::from_iter(members.map(|(member, _)| *member)) {
            let writer = writer_on(Some(member));
            self.send(member, &Record::Broadcast { writer, namespace, key: key.into() });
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
        key: Invalidation,
        clients: &Clients,
    ) -> bool {
        clients.get(target).map(|it| self.delivery.push(Push::Redirected(key), [&it])).is_some()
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
