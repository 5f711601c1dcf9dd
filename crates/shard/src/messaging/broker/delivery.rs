//! Puts pushes in the inboxes of local clients, and disconnects those that fall behind.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::replication::Ticket;
use ringhold_types::memory::{ProcessMemory, Unlimited};

use super::Broker;
use crate::client_registry::ClientEntry;
use crate::messaging::inbox::{Disconnect, INBOX_LEN_DEFAULT, INBOXES_LEN_MAX, Push, SharedPush};

/// Bytes that all inboxes may hold even if the process has no memory left.
const ASSURED_LEN: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Delivery {
    inbox_len_max: usize,
    process: &'static dyn ProcessMemory,
    pub(super) woken: Vec<Ticket>,
    /// The clients whose inboxes may hold pushes, by ID.
    recipients: BTreeMap<u64, Arc<ClientEntry>>,
    total_len: Arc<AtomicUsize>,
    pub(super) slow_disconnects: u64,
}

impl Default for Delivery {
    fn default() -> Self {
        let (woken, recipients, total_len) = Default::default();
        Self {
            inbox_len_max: INBOX_LEN_DEFAULT,
            process: &Unlimited,
            woken,
            recipients,
            total_len,
            slow_disconnects: 0,
        }
    }
}

impl Broker {
    /// Sets the bytes that may wait for one client. The node's limit applies in any case, and grows
    /// to at least that.
    pub fn limit_inboxes(&self, len_max: Option<usize>) {
        self.lock().delivery.inbox_len_max = len_max.unwrap_or(INBOXES_LEN_MAX);
    }

    /// Makes the inboxes depend on the memory of `process`.
    pub fn set_process(&self, process: &'static dyn ProcessMemory) {
        self.lock().delivery.process = process;
    }

    /// Disconnects a client that has too much unread output.
    pub fn disconnect_slow(&self, record: &ClientEntry) {
        self.lock().delivery.disconnect(record, Disconnect::TooSlow);
    }
}

impl Delivery {
    pub(super) fn total_len(&self) -> usize {
        self.total_len.load(Relaxed)
    }

    pub(super) fn push<'r>(
        &mut self,
        push: Push,
        to: impl IntoIterator<Item = &'r Arc<ClientEntry>>,
    ) {
        let (len_before, push) = (self.total_len(), SharedPush::new(push, &self.total_len));
        for record in to {
            if record.inbox.add(&push) <= self.inbox_len_max {
                self.signal(record);
            } else {
                self.disconnect(record, Disconnect::TooSlow);
            }
        }
        drop(push);
        let mut len_max = INBOXES_LEN_MAX.max(self.inbox_len_max);
        if self.total_len() > ASSURED_LEN {
            self.process.note_growth(self.total_len().saturating_sub(len_before));
            len_max = if self.process.available() == 0 { ASSURED_LEN } else { len_max };
        }
        while self.total_len() > len_max {
            let backlogs = self.recipients.values().map(|it| (it.inbox.backlog().1, it));
            let Some((1.., slowest)) = backlogs.max_by_key(|(len, _)| *len) else { return };
            self.disconnect(&Arc::clone(slowest), Disconnect::TooSlow);
        }
    }

    /// Makes the client's session look at its inbox.
    pub(super) fn signal(&mut self, record: &Arc<ClientEntry>) {
        if record.inbox.signal() {
            self.woken.push(record.inbox.address());
            self.recipients.entry(record.id).or_insert_with(|| Arc::clone(record));
        }
    }

    /// Makes the client's blocked command try again.
    pub(super) fn wake(&mut self, record: &ClientEntry) {
        record.inbox.set_woken(true);
        self.woken.push(record.inbox.address());
    }

    pub(super) fn disconnect(&mut self, record: &ClientEntry, reason: Disconnect) {
        record.inbox.close(reason);
        if !record.is_killed() {
            record.mark_killed();
            self.slow_disconnects += u64::from(reason == Disconnect::TooSlow);
            self.woken.push(record.inbox.address());
        }
    }

    /// Forgets the clients that have caught up or are gone.
    pub(super) fn tick(&mut self) {
        self.recipients.retain(|_, it| it.inbox.is_signaled() && Arc::strong_count(it) > 1);
    }
}
