//! Reports the changes that a primary executes to near caches, watches, fill leases and the node's
//! [`Broker`].
//!
//! Wake-ups and invalidations leave at once, or at the end of a [transaction](super::transaction).
//! Messages wait for the backups, like replies, because a subscriber must never hear of a write
//! that a failover then loses.
//!
//! A change does not say which command made it. A RESP command therefore *captures* its changes and
//! names their events itself. All other changes get the names of the string commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::replication::{self, Release, Ticket};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::entry::Change;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::transaction::{Notice, OwnedKey};
use super::{Key, OrderingMode, ShardLog, ShardState};
use crate::messaging::events::{DEL, EXPIRE, Event, PERSIST, SET};
use crate::messaging::push_order::Source;
use crate::messaging::waiters::Line;
use crate::messaging::{Awaited, Barrier, Broker, ChangedKey, KeyChange, KeyId, Message, Party};

/// The high bits of the tickets with which messages wait for a commit. No connection has them.
const TICKET_BASE: u64 = !(u32::MAX as u64);

#[derive(Debug, Default)]
pub(super) struct Observer {
    pub(super) broker: Option<Arc<Broker>>,
    pub(super) capture: Option<Box<Capture>>,
    /// Events whose operations may not be in the log yet.
    staged: Vec<(Slot, Vec<Message>)>,
    /// Messages that wait for a commit, by ticket.
    uncommitted: BTreeMap<u64, Uncommitted>,
    ticket_next: u32,
    /// The keys whose pushes in the open atomic batch have woken a waiter, and lack their source.
    pub(super) pushed: Vec<KeyId>,
}

#[derive(Debug)]
struct Uncommitted {
    messages: Arc<HeldMessages>,
    slot: Slot,
    /// The version up to which the slot's publications leave at the commit, if any do.
    version: Option<u64>,
}

/// The running command, and what it has done to each key of a shard.
#[derive(Clone, Debug, Default)]
pub struct Capture {
    /// The client, if it does not want invalidations for its own writes.
    pub skipped: Option<Party>,
    /// Whether the command cannot end the wait of a stream's readers.
    pub is_quiet: bool,
    pub outcomes: BTreeMap<KeyId, KeyOutcome>,
    /// The changes that the command must [broadcast](Broker::broadcast_changes).
    pub unsent: Vec<ChangedKey>,
}

/// The last change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    Written { has_ttl: bool },
    Touched { has_ttl: bool },
    Deleted,
}

impl KeyOutcome {
    /// Returns the events of a string command with this outcome.
    pub fn events(self) -> &'static [Event] {
        match self {
            Self::Written { has_ttl: false } => &[SET],
            Self::Written { has_ttl: true } => &[SET, EXPIRE],
            Self::Touched { has_ttl: false } => &[PERSIST],
            Self::Touched { has_ttl: true } => &[EXPIRE],
            Self::Deleted => &[DEL],
        }
    }
}

/// A change to a key, as its observers see it.
#[derive(Clone, Copy, Debug)]
pub struct KeyUpdate {
    outcome: KeyOutcome,
    /// The type of the written value.
    kind: Option<u8>,
    /// Whether the entry expired or was evicted.
    is_removal: bool,
    /// As in [`Capture`].
    skipped: Option<Party>,
    is_quiet: bool,
}

impl KeyUpdate {
    pub(super) fn of_key(self, key: Key<'_>) -> ChangedKey {
        ChangedKey { namespace: key.namespace, key: key.bytes.into(), skipped: self.skipped }
    }
}

/// Messages that are published once every slot that holds them has committed.
#[derive(Debug)]
pub struct HeldMessages {
    messages: Vec<Message>,
    /// The members that the reply waits for besides their recipients. `None` stands for all that
    /// have yet to acknowledge any message.
    awaited: Option<Awaited>,
    /// The reply that waits for their delivery.
    reply: Option<Ticket>,
    is_in_doubt: AtomicBool,
}

impl HeldMessages {
    pub fn new(
        messages: Vec<Message>,
        awaited: Option<Awaited>,
        reply: Option<Ticket>,
    ) -> Arc<Self> {
        Arc::new(Self { messages, awaited, reply, is_in_doubt: AtomicBool::new(false) })
    }

    /// Gives up one reference. The last one publishes the messages.
    pub fn release(self: Arc<Self>, broker: &Broker, now: Now) {
        let Some(Self { messages, awaited, reply, is_in_doubt }) = Arc::into_inner(self) else {
            return;
        };
        let mut awaited = awaited.unwrap_or_else(|| broker.pending_receivers());
        if !is_in_doubt.into_inner() {
            for message in messages {
                broker.publish(message, &mut awaited, now);
            }
        }
        reply
            .into_iter()
            .for_each(|ticket| broker.release_after(&awaited, Barrier::Delivery, ticket));
    }
}

impl Observer {
    /// Returns the slots whose publications wait for a commit.
    pub(super) fn held_slots(&self) -> BTreeSet<Slot> {
        self.uncommitted.values().filter(|it| it.version.is_some()).map(|it| it.slot).collect()
    }

    #[inline]
    pub(super) fn active_broker(&self) -> Option<&Broker> {
        self.broker.as_deref().filter(|broker| broker.is_observing())
    }

    #[inline]
    pub(super) fn has_messages(&self) -> bool {
        !self.staged.is_empty() || !self.uncommitted.is_empty()
    }
}

impl ShardLog {
    /// Reports a change to all observers. Most shards have none, so the write path pays one branch
    /// for all of them.
    #[inline(never)]
    pub(super) fn notify_observers(
        &mut self,
        namespace: NamespaceId,
        slot: Slot,
        change: &Change<'_>,
    ) {
        // A needless mark only makes a near cache read again, so a rollback can leave it.
        if let Some(marks) = &mut self.marks {
            marks.mark_change(slot, change);
        }
        let is_removal = matches!(change, Change::Expire { .. } | Change::Evict { .. });
        let mut is_observed = !self.watches.is_empty()
            || !self.leases.is_empty()
            || self.observer.active_broker().is_some();
        if let Some(part) = &mut self.participation {
            part.has_effects |= !is_removal;
            is_observed |= part.has_reader;
        }
        if is_observed && is_removal {
            // A removal stays even if the transaction is rolled back.
            let part = self.participation.take();
            self.report(namespace, slot, change);
            self.participation = part;
        } else if is_observed {
            self.report(namespace, slot, change);
        }
    }

    fn report(&mut self, namespace: NamespaceId, slot: Slot, change: &Change<'_>) {
        let (key, outcome, kind) = match *change {
            Change::Put { key, kind, deadlines, .. } => {
                (key, KeyOutcome::Written { has_ttl: deadlines.hard.is_some() }, Some(kind))
            }
            Change::Edit { key, delta, .. } => {
                (key, KeyOutcome::Written { has_ttl: false }, Some(delta.kind() as u8))
            }
            Change::Touch { key, deadlines } => {
                (key, KeyOutcome::Touched { has_ttl: deadlines.hard.is_some() }, None)
            }
            Change::Delete { key } | Change::Expire { key } | Change::Evict { key } => {
                (key, KeyOutcome::Deleted, None)
            }
            Change::Clear => return self.report_clear(namespace, slot),
        };
        let is_removal = matches!(change, Change::Expire { .. } | Change::Evict { .. });
        let capture = self.observer.capture.as_deref_mut().filter(|_| !is_removal);
        let (skipped, is_quiet) =
            capture.as_ref().map_or((None, false), |it| (it.skipped, it.is_quiet));
        let key = Key { namespace, bytes: key, at: KeyHash { slot, hash: self.seed.hash(key) } };
        let events: &[Event] = match (change, capture) {
            (_, Some(capture)) => {
                capture.outcomes.insert(key.id(), outcome);
                &[]
            }
            (Change::Expire { .. }, _) => &[(b'x', "expired")],
            (Change::Evict { .. }, _) => &[(b'e', "evicted")],
            // No command has captured the edit, so it is the expiry of fields.
            (Change::Edit { .. }, _) => &[(b'h', "hexpired")],
            _ => outcome.events(),
        };
        let update = KeyUpdate { outcome, kind, is_removal, skipped, is_quiet };
        self.report_update(key, update);
        // A transaction broadcasts its changes when it commits.
        if let Some(broker) = self
            .observer
            .broker
            .as_ref()
            .filter(|it| it.has_prefixes() && self.participation.is_none())
        {
            match &mut self.observer.capture {
                Some(capture) => capture.unsent.push(update.of_key(key)),
                None => broker.broadcast_changes([update.of_key(key)], self.now.instant),
            }
        }
        events.iter().for_each(|event| self.announce(*event, key));
    }

    pub(super) fn report_update(&mut self, key: Key<'_>, update: KeyUpdate) {
        if let Some(part) = &mut self.participation {
            return part.notices.push(Notice::Updated(OwnedKey::of(key), update));
        }
        let KeyUpdate { outcome, kind, is_removal, skipped, is_quiet } = update;
        self.watches.note_change(key.namespace, key.at.hash, outcome != KeyOutcome::Deleted);
        if !is_removal && !matches!(outcome, KeyOutcome::Touched { .. }) {
            self.leases.end(key.namespace, key.at.hash);
        }
        let affects = &|line| match line {
            Line::Pop(wanted) => kind == Some(wanted),
            // A group's readers get an error if the stream is gone.
            Line::Group(_) => !is_quiet,
            Line::Read => !is_quiet && kind.is_some(),
        };
        if let Some(broker) = self.observer.active_broker() {
            let is_deletion = outcome == KeyOutcome::Deleted;
            let change = KeyChange { id: key.id(), affects, is_deletion, skipped };
            if broker.key_changed(change, self.now.instant)
                && matches!(self.mode, OrderingMode::Replicated(_))
            {
                self.observer.pushed.push(key.id());
            }
        }
    }

    pub(super) fn report_clear(&mut self, namespace: NamespaceId, slot: Slot) {
        if let Some(part) = &mut self.participation {
            return part.notices.push(Notice::Cleared(namespace, slot));
        }
        self.watches.note_clear(namespace, slot);
        self.leases.end_slot(namespace, slot);
        self.observer.active_broker().inspect(|broker| broker.slot_cleared());
    }

    fn announce(&mut self, event: Event, key: Key<'_>) {
        let (namespace, slot) = (key.namespace, key.at.slot);
        let Observer { broker: Some(broker), staged, .. } = &mut self.observer else {
            return;
        };
        if let Some(part) = &mut self.participation {
            let is_wanted = broker.active_events().has(event.0);
            return part
                .notices
                .extend(is_wanted.then(|| Notice::Announced(OwnedKey::of(key), event)));
        }
        for message in broker.active_events().messages(event, namespace, key.bytes) {
            // A miss is no operation, so nothing would flush the shard.
            if matches!(self.mode, OrderingMode::Standalone) || event.0 == b'm' {
                broker.publish(message, &mut Awaited::new(), self.now);
            } else if let Some((_, messages)) = staged.last_mut().filter(|it| it.0 == slot) {
                messages.push(message);
            } else {
                staged.push((slot, vec![message]));
            }
        }
    }
}

impl ShardState {
    /// Makes the shard report its changes to `broker`.
    pub fn set_broker(&mut self, broker: &Arc<Broker>) {
        self.log.observer.broker = Some(Arc::clone(broker));
        self.log.receipts.node_len = Arc::clone(&broker.receipts_len);
    }

    /// Attributes the pushes since the last call, or since the atomic batch began, to `source`.
    #[inline]
    pub fn set_push_source(&mut self, source: Source) {
        while let Some(key) = self.log.observer.pushed.pop() {
            self.log.observer.broker.iter().for_each(|it| it.set_push_source(key, source));
        }
    }

    /// Starts or ends a capture, and returns the previous one.
    pub fn replace_capture(&mut self, capture: Option<Box<Capture>>) -> Option<Box<Capture>> {
        std::mem::replace(&mut self.log.observer.capture, capture)
    }

    /// Publishes a keyspace notification once the changes so far are committed.
    pub fn announce(&mut self, event: Event, key: Key<'_>) {
        self.log.announce(event, key);
    }

    /// Makes the next change to `key` send an invalidation to `reader`.
    pub fn track(&mut self, reader: Party, key: Key<'_>, now: Now) {
        if let Some(part) = &mut self.log.participation {
            part.has_reader = true;
            part.notices.push(Notice::Tracked(OwnedKey::of(key), reader));
        } else if let Some(broker) = &self.log.observer.broker {
            broker.track(reader, key.id(), key.bytes, self.store.limit(), now.instant);
        }
    }

    /// Holds `messages` and the publications of `slot` until its operations are committed. No
    /// atomic batch may be open.
    pub fn hold_messages(&mut self, slot: Slot, messages: Arc<HeldMessages>) {
        self.hold_staged();
        let version = Some(*self.last_version_mut(slot));
        self.hold(Uncommitted { messages, slot, version });
    }

    fn hold(&mut self, held @ Uncommitted { slot, .. }: Uncommitted) {
        let Some(replicas) = self.replicas() else { return };
        let commit_point =
            if without(Rule::MessageGate) { replicas.commit(slot) } else { replicas.last(slot) };
        let observer = &mut self.log.observer;
        observer.ticket_next = observer.ticket_next.wrapping_add(1);
        let ticket = TICKET_BASE | u64::from(observer.ticket_next);
        observer.uncommitted.insert(ticket, held);
        self.wait(slot, commit_point, Ticket(ticket), true);
    }

    fn hold_staged(&mut self) {
        for (slot, messages) in std::mem::take(&mut self.log.observer.staged) {
            let messages = HeldMessages::new(messages, Some(Awaited::new()), None);
            self.hold(Uncommitted { messages, slot, version: None });
        }
    }

    /// Publishes the committed messages, and takes their releases out of the outbox.
    #[inline(never)]
    pub(super) fn flush_messages(&mut self, now: Now) {
        if !self.has_open_batch() {
            self.hold_staged();
        }
        let Some(outbox) = self.outbox() else { return };
        let is_own = |event: &mut replication::Event| matches!(event, replication::Event::Release { ticket, .. } if ticket.0 >= TICKET_BASE);
        let events = Vec::from_iter(outbox.events.extract_if(.., is_own));
        let Some(broker) = self.log.observer.broker.clone() else { return };
        for event in events {
            if let replication::Event::Release { ticket, release } = event
                && let Some(held) = self.log.observer.uncommitted.remove(&ticket.0)
            {
                if let (Some(version), Release::Done) = (held.version, release) {
                    self.send_publications(held.slot, version, &broker, now);
                }
                held.messages.is_in_doubt.fetch_or(release != Release::Done, Relaxed);
                held.messages.release(&broker, now);
            }
        }
    }
}
