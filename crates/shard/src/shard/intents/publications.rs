//! The messages of committed scripts and transactions that may not have reached their subscribers.
//!
//! A [`Publication`] is part of the operation that made it, so a successor has it if it has the
//! writes. Every primary sends those that it has not sent itself, and the receivers drop repeats.
//!
//! ```text
//!            commit          acknowledged, or the link is down
//!   stored ─────────▶ sent ───────────────────────────────────▶ dropped on all replicas
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::encoded_struct;
use ringhold_cluster::testing::coverage::mark;
use ringhold_store::shard::Shard;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Instant, Now};

use super::{INTENT_OVERHEAD_LEN, ITEM_OVERHEAD_LEN, Intents, MEMORY_DIVISOR, Transition};
use crate::messaging::{Awaited, Broker, Message, Position};
use crate::shard::ShardState;
use crate::shard::observer::HeldMessages;

/// The messages of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// The version of the slot, which orders its publications.
    pub(crate) version: u64,
    /// The members that may have had a subscriber. Any other could not tell a repeat from news.
    pub(crate) recipients: Vec<Member>,
    pub(crate) messages: Vec<Message>,
    /// False if there was no memory for the payloads. A successor then reports a gap instead.
    pub(crate) has_payloads: bool,
}
encoded_struct!(Publication { version, recipients, messages, has_payloads });

impl Publication {
    fn charge(&self) -> u64 {
        let len_of = |it: &Message| ITEM_OVERHEAD_LEN + it.channel.len() + it.payload.len();
        (INTENT_OVERHEAD_LEN + self.messages.iter().map(len_of).sum::<usize>()) as u64
    }

    /// Returns a publication with only the channels.
    fn without_payloads(&self) -> Self {
        let channel_of = |it: &Message| Message { payload: Arc::default(), ..it.clone() };
        let messages = self.messages.iter().map(channel_of).collect();
        Self { messages, has_payloads: false, recipients: self.recipients.clone(), ..*self }
    }
}

#[derive(Debug)]
pub(super) struct Stored {
    publication: Publication,
    /// The form with payloads, which only the member that has made it holds, until it is sent.
    original: Option<Publication>,
    sent_at: Option<Instant>,
}

/// The publications of a shard, by slot and version.
pub(super) type Publications = BTreeMap<(Slot, u64), Stored>;

impl Intents {
    pub(super) fn publications_of(&self, slot: Slot) -> impl Iterator<Item = &Publication> {
        self.publications.range((slot, 0)..=(slot, u64::MAX)).map(|(_, it)| &it.publication)
    }

    pub(super) fn add_publication(&mut self, slot: Slot, publication: Publication, store: &Shard) {
        // A transfer can bring one twice.
        self.publications.entry((slot, publication.version)).or_insert_with(|| {
            self.node.publications_len.fetch_add(publication.charge(), Relaxed);
            store.update_charge(0, publication.charge());
            Stored { publication, original: None, sent_at: None }
        });
    }

    /// Drops the publications of `slot` up to `version`.
    pub(super) fn drop_publications(&mut self, slot: Slot, version: u64, store: &Shard) {
        for (_, it) in self.publications.extract_if((slot, 0)..=(slot, version), |_, _| true) {
            self.node.publications_len.fetch_sub(it.publication.charge(), Relaxed);
            store.update_charge(it.publication.charge(), 0);
        }
    }
}

impl ShardState {
    /// Adds `messages` to the atomic batch of `slot`. They leave with the next
    /// [hold](Self::hold_messages). Returns the members that the reply must wait for.
    pub fn add_publication(
        &mut self,
        slot: Slot,
        messages: Vec<Message>,
        broker: &Broker,
        now: Now,
    ) -> Awaited {
        let (recipients, awaited) = broker.recipients_of(&messages, now.instant);
        if recipients.is_empty() {
            return awaited;
        }
        let version = *self.last_version_mut(slot) + 1;
        let whole = Publication { version, recipients, messages, has_payloads: true };
        let len = self.log.intents.node.publications_len.load(Relaxed) + whole.charge();
        let (publication, original) = match len <= self.store.limit() / MEMORY_DIVISOR {
            true => (whole, None),
            false => (whole.without_payloads(), Some(whole)),
        };
        self.transition(slot, Transition::Publish { publication }, now);
        self.log
            .intents
            .publications
            .entry((slot, version))
            .and_modify(|it| it.original = original);
        awaited
    }

    /// Returns whether `slot` has messages that may not have arrived.
    #[must_use]
    pub fn has_publications(&self, slot: Slot) -> bool {
        self.log.intents.publications_of(slot).next().is_some()
    }

    /// Sends the publications of `slot` up to `version`, which is committed.
    pub(in crate::shard) fn send_publications(
        &mut self,
        slot: Slot,
        version: u64,
        broker: &Broker,
        now: Now,
    ) {
        let Some(generation) = self.replicas().and_then(|it| it.held_generation(slot)) else {
            return;
        };
        let committed = self.log.intents.publications.range_mut((slot, 0)..=(slot, version));
        let unsent = Vec::from_iter(committed.rev().take_while(|(_, it)| it.sent_at.is_none()));
        for (&(_, version), stored) in unsent.into_iter().rev() {
            let (original, first) =
                (stored.original.take(), Position { generation, version, idx: 0 });
            let publication = original.as_ref().unwrap_or(&stored.publication);
            stored.sent_at = Some(broker.send_publication(slot, first, publication, now));
        }
    }

    /// Sends the publications of an earlier primary, and drops those that have arrived.
    pub(in crate::shard) fn tick_publications(&mut self, now: Now) {
        let all = &self.log.intents.publications;
        let Some(broker) = self.log.observer.broker.as_ref().filter(|_| !all.is_empty()) else {
            return;
        };
        let (pending_since, held) = (broker.pending_since(), self.log.observer.held_slots());
        let (mut arrived, mut unsent) = (BTreeMap::new(), Vec::new());
        for (&(slot, version), stored) in all {
            match stored.sent_at {
                _ if self.may_write(slot, now).is_err() => {}
                None if unsent.last() != Some(&slot) && !held.contains(&slot) => unsent.push(slot),
                Some(at) if pending_since.is_none_or(|since| at < since) => {
                    arrived.insert(slot, version);
                }
                None | Some(_) => {}
            }
        }
        for (slot, version) in arrived {
            self.begin_batch(slot);
            self.transition(slot, Transition::Delivered { version }, now);
            self.end_batches();
        }
        for slot in unsent {
            mark("messaging.inherited");
            self.hold_messages(slot, HeldMessages::new(Vec::new(), Some(Awaited::new()), None));
        }
    }
}
