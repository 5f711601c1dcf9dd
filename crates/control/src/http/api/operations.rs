//! Long-running operations. Each has an id under which clients read its progress or cancel it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64};

use hyper::StatusCode;
use hyper::header::LOCATION;
use parking_lot::Mutex;
use ringhold_types::clock::NodeClock;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::{Duration, Now, UnixTime};

use super::move_progress::MigrationProgress;
use crate::http::routes::{Reply, json_reply};
use ringhold_client::bodies;
use ringhold_client::bodies::{Migration, ValueField, Verbatim, variant_name};

/// Number of operations kept in the history.
const HISTORY_MAX: usize = 100;
/// Maximum number of operations running at once.
const RUNNING_MAX: usize = 16;

const RUNNING: u8 = 0;
const DONE: u8 = 1;
const CANCELLED: u8 = 2;

/// The cancellation state of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cancellation {
    /// The operation can be canceled.
    Possible,
    /// Cancellation was requested.
    Requested,
    /// The operation cannot be undone, for the given reason.
    Refused(&'static str),
    /// The operation cannot go on, for the given reason, and undoes itself.
    Aborted(&'static str),
}

/// The kind of an operation and its parameters.
#[derive(Clone, Debug)]
pub(crate) enum Subject {
    /// Deletes the keys of a namespace, or those with a prefix.
    Keys {
        namespace: String,
        /// Empty to delete all keys.
        prefix: Vec<u8>,
    },
    /// Migrates slots to other nodes.
    Slots {
        /// The kind of change that caused the migration, such as `add` or `drain`.
        kind: &'static str,
        /// The node named in the request, if any.
        node: Option<String>,
        /// Number of slots that lose their only replica.
        lost: usize,
        /// Warnings for the operator, one sentence each.
        warnings: Vec<String>,
    },
}

/// A long-running task whose progress is counted in slots.
#[derive(Debug)]
pub(crate) struct Operation {
    /// Sequence number on the node that started the operation.
    number: u64,
    node: Arc<str>,
    subject: Subject,
    started: Now,
    /// The wall time of the start.
    started_at: UnixTime,
    pub(crate) slots_done: AtomicU16,
    pub(crate) slots_total: AtomicU16,
    pub(crate) deleted: AtomicU64,
    pub(crate) migration: Mutex<MigrationProgress>,
    state: AtomicU8,
    ended_ms: AtomicU64,
    cancel: Mutex<Cancellation>,
    is_complete: AtomicBool,
}

impl Operation {
    /// Returns the cluster-wide id. See [`node_of`].
    fn id(&self) -> String {
        format!("{}-{}", self.node, self.number)
    }

    /// Builds the response to the request that started the operation.
    pub(crate) fn reply(&self, has_ended: bool, now: Now) -> Reply {
        let mut reply = json_reply(&self.json(now));
        if !has_ended {
            *reply.status_mut() = StatusCode::ACCEPTED;
            if let Ok(location) = format!("/v1/cluster/operations/{}", self.id()).parse() {
                reply.headers_mut().insert(LOCATION, location);
            }
        }
        reply
    }

    /// Returns whether cancellation was requested.
    pub(crate) fn is_cancelled(&self) -> bool {
        *self.cancel.lock() == Cancellation::Requested
    }

    /// Requests that the operation stop at its next step, unless it is irreversible. Returns false
    /// if it has already ended.
    pub(crate) fn cancel(&self) -> bool {
        let mut cancel = self.cancel.lock();
        if *cancel == Cancellation::Possible {
            *cancel = Cancellation::Requested;
        }
        self.is_running()
    }

    /// Records why the operation undoes itself.
    pub(crate) fn abort(&self, why: &'static str) {
        *self.cancel.lock() = Cancellation::Aborted(why);
    }

    /// Makes the operation run to completion, overriding any earlier or later cancellation.
    pub(crate) fn make_irreversible(&self, why: &'static str) {
        *self.cancel.lock() = Cancellation::Refused(why);
    }

    /// Returns the reason why the operation cannot be canceled, or `None` if it can.
    fn irreversible_reason(&self) -> Option<&'static str> {
        if let Cancellation::Refused(why) = *self.cancel.lock() { Some(why) } else { None }
    }

    /// Marks all slots as done.
    pub(crate) fn complete(&self) {
        self.slots_done.store(self.slots_total.load(Relaxed), Relaxed);
        self.migration.lock().complete();
        self.is_complete.store(true, Relaxed);
    }

    /// Records the end of the operation: done if it was completed, otherwise canceled.
    pub(crate) fn end(&self, now: Now) {
        let is_over = self.is_complete.load(Relaxed);
        self.ended_ms.store(now.unix().as_millis(), Relaxed);
        self.state.store(if is_over { DONE } else { CANCELLED }, Relaxed);
    }

    fn is_running(&self) -> bool {
        self.state.load(Relaxed) == RUNNING
    }

    /// Returns the state and progress as JSON.
    pub(crate) fn json(&self, now: Now) -> Verbatim<bodies::Operation> {
        let started_ms = self.started.unix().as_millis();
        let (state, until_ms) = match self.state.load(Relaxed) {
            RUNNING => ("running", now.unix().as_millis()),
            DONE => ("done", self.ended_ms.load(Relaxed)),
            _ => ("cancelled", self.ended_ms.load(Relaxed)),
        };
        let elapsed_ms = until_ms.saturating_sub(started_ms);
        let count = |slots: &AtomicU16| u64::from(slots.load(Relaxed));
        let (done, total) = (count(&self.slots_done), count(&self.slots_total));
        let remaining_ms = (done > 0).then(|| elapsed_ms * total.saturating_sub(done) / done);
        let mut body = bodies::Operation {
            id: self.id(),
            state: state.to_owned(),
            slots_done: done,
            slots_total: total,
            started_ms: self.started_at.as_millis(),
            elapsed_ms,
            remaining_ms: remaining_ms.filter(|_| state == "running"),
            ..bodies::Operation::default()
        };
        match &self.subject {
            Subject::Keys { namespace, prefix } => {
                body.kind = "clear".to_owned();
                body.namespace = Some(namespace.clone());
                body.prefix = Some(ValueField::of(prefix));
                body.deleted = Some(self.deleted.load(Relaxed));
            }
            Subject::Slots { kind, node, lost, warnings } => {
                let cannot_cancel = self.irreversible_reason().filter(|_| body.is_running());
                let mut warnings = warnings.clone();
                if let Cancellation::Aborted(why) = *self.cancel.lock() {
                    warnings = vec![why.to_owned()];
                }
                let migration = self.migration.lock();
                body.kind = (*kind).to_owned();
                body.migration = Some(Migration {
                    node: node.clone(),
                    slots_lost: *lost,
                    warnings,
                    cannot_cancel: cannot_cancel.map(str::to_owned),
                    phase: body.is_running().then(|| variant_name(migration.phase)),
                    bytes_done: migration.bytes.map(|(done, _)| done),
                    bytes_total: migration.bytes.map(|(_, total)| total),
                    bytes_per_s: match body.is_running() {
                        true => migration.rate(now.instant),
                        false => migration.mean_rate(Duration::from_millis(elapsed_ms)),
                    },
                });
            }
        }
        body.into()
    }
}

/// Extracts the name of the originating node from an operation id.
pub(crate) fn node_of(id: &str) -> Option<&str> {
    id.rsplit_once('-').map(|(node, _)| node)
}

/// The running and recent operations of one node.
#[derive(Debug)]
pub(crate) struct Operations {
    node: Arc<str>,
    clock: Arc<NodeClock>,
    history: Mutex<VecDeque<Arc<Operation>>>,
    last: AtomicU64,
}

fn is_full(history: &VecDeque<Arc<Operation>>) -> bool {
    history.iter().filter(|entry| entry.is_running()).count() >= RUNNING_MAX
}

impl Operations {
    /// Creates an empty history for the node with the given name.
    pub(crate) fn new(node: &str, clock: Arc<NodeClock>) -> Self {
        Self { node: node.into(), clock, history: Mutex::default(), last: AtomicU64::new(0) }
    }

    /// Returns whether too many operations are running for another one.
    pub(crate) fn is_full(&self) -> bool {
        is_full(&self.history.lock())
    }

    /// Registers a new operation. Returns `None` if too many are running.
    pub(crate) fn begin(&self, subject: Subject, now: Now) -> Option<Arc<Operation>> {
        let mut history = self.history.lock();
        if is_full(&history) {
            return None;
        }
        if history.len() >= HISTORY_MAX
            && let Some(at) = history.iter().position(|entry| !entry.is_running())
        {
            history.remove(at);
        }
        let operation = Arc::new(Operation {
            number: self.last.fetch_add(1, Relaxed) + 1,
            node: Arc::clone(&self.node),
            subject,
            started: now,
            started_at: self.clock.wall(now).unix(),
            slots_done: AtomicU16::new(0),
            slots_total: AtomicU16::new(SLOTS),
            deleted: AtomicU64::new(0),
            migration: Mutex::default(),
            state: AtomicU8::new(RUNNING),
            ended_ms: AtomicU64::new(0),
            cancel: Mutex::new(Cancellation::Possible),
            is_complete: AtomicBool::new(false),
        });
        history.push_back(Arc::clone(&operation));
        Some(operation)
    }

    /// Returns all operations in the history, oldest first.
    pub(crate) fn json(&self, now: Now) -> Vec<Verbatim<bodies::Operation>> {
        self.history.lock().iter().map(|entry| entry.json(now)).collect()
    }

    /// Finds an operation by id.
    pub(crate) fn get(&self, id: &str) -> Option<Arc<Operation>> {
        self.history.lock().iter().find(|entry| entry.id() == id).cloned()
    }
}
