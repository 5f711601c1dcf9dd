//! Operations that take longer than a request should: each has a number under which its progress is read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::{Duration, Now};
use serde_json::{Value, json};

use super::move_progress::Moved;
use crate::http::json::bytes_json;

/// How many operations are remembered.
const KEPT: usize = 100;
/// How many may go on at a time.
const RUNNING_MAX: usize = 16;

const RUNNING: u8 = 0;
const DONE: u8 = 1;
const CANCELLED: u8 = 2;

/// Whether an operation is cancelled, or can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cancel {
    /// It can be.
    Possible,
    /// Somebody wants that.
    Wanted,
    /// It cannot be taken back, for this reason.
    Refused(&'static str),
}

/// What an operation is about.
#[derive(Clone, Debug)]
pub(crate) enum Subject {
    /// The keys of a namespace, or those with a prefix, are deleted.
    Keys {
        /// The name of the namespace.
        namespace: String,
        /// The prefix; empty: all.
        prefix: Vec<u8>,
    },
    /// Slots move to other nodes.
    Slots {
        /// Why.
        kind: &'static str,
        /// The node that was named, if one was.
        node: Option<String>,
        /// The slots whose only copy is lost by it.
        lost: usize,
        /// What its operator is to know, a sentence each.
        warnings: Vec<String>,
    },
}

/// Something that takes a while, slot by slot.
#[derive(Debug)]
pub(crate) struct Operation {
    /// Of the node that began it.
    number: u64,
    node: Arc<str>,
    subject: Subject,
    started: Now,
    pub(crate) slots_done: AtomicU16,
    pub(crate) slots_total: AtomicU16,
    pub(crate) deleted: AtomicU64,
    pub(crate) moved: Mutex<Moved>,
    state: AtomicU8,
    ended_ms: AtomicU64,
    cancel: Mutex<Cancel>,
    is_complete: AtomicBool,
}

impl Operation {
    /// Its name in the whole cluster: see [`node_of`].
    fn id(&self) -> String {
        format!("{}-{}", self.node, self.number)
    }

    /// Where it is read.
    pub(crate) fn location(&self) -> String {
        format!("/v1/cluster/operations/{}", self.id())
    }

    /// Whether somebody wants it to end.
    pub(crate) fn is_cancelled(&self) -> bool {
        *self.cancel.lock() == Cancel::Wanted
    }

    /// Has it end at its next step, unless it cannot be taken back; false when it has ended already.
    pub(crate) fn cancel(&self) -> bool {
        let mut cancel = self.cancel.lock();
        if *cancel == Cancel::Possible {
            *cancel = Cancel::Wanted;
        }
        self.is_running()
    }

    /// Has it go on to its end whoever cancels it, or just has.
    pub(crate) fn make_final(&self, why: &'static str) {
        *self.cancel.lock() = Cancel::Refused(why);
    }

    /// Why it cannot be cancelled; `None`: it can.
    fn why_final(&self) -> Option<&'static str> {
        if let Cancel::Refused(why) = *self.cancel.lock() { Some(why) } else { None }
    }

    /// Every slot is done.
    pub(crate) fn complete(&self) {
        self.slots_done.store(self.slots_total.load(Relaxed), Relaxed);
        self.moved.lock().complete();
        self.is_complete.store(true, Relaxed);
    }

    /// Notes its end.
    pub(crate) fn end(&self, now: Now) {
        let is_over = self.is_complete.load(Relaxed);
        self.ended_ms.store(now.unix().as_millis(), Relaxed);
        self.state.store(if is_over { DONE } else { CANCELLED }, Relaxed);
    }

    fn is_running(&self) -> bool {
        self.state.load(Relaxed) == RUNNING
    }

    /// Its progress.
    pub(crate) fn json(&self, now: Now) -> Value {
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
        let mut json = json!({
            "id": self.id(),
            "state": state,
            "slots_done": done,
            "slots_total": total,
            "started_ms": started_ms,
            "elapsed_ms": elapsed_ms,
            "remaining_ms": if state == "running" { remaining_ms } else { None },
        });
        match &self.subject {
            Subject::Keys { namespace, prefix } => {
                json["kind"] = "clear".into();
                json["namespace"] = namespace.as_str().into();
                json["prefix"] = bytes_json("value", prefix);
                json["deleted"] = self.deleted.load(Relaxed).into();
            }
            Subject::Slots { kind, node, lost, warnings } => {
                json["kind"] = (*kind).into();
                json["node"] = node.as_deref().into();
                json["slots_lost"] = (*lost).into();
                json["warnings"] = warnings.as_slice().into();
                json["cannot_cancel"] = self.why_final().filter(|_| state == "running").into();
                let moved = self.moved.lock();
                json["phase"] = (state == "running").then(|| moved.phase.name()).into();
                json["bytes_done"] = moved.bytes.map(|(done, _)| done).into();
                json["bytes_total"] = moved.bytes.map(|(_, total)| total).into();
                let elapsed = Duration::from_millis(elapsed_ms);
                let rate = if state == "running" {
                    moved.rate(now.instant)
                } else {
                    moved.mean_rate(elapsed)
                };
                json["bytes_per_s"] = rate.into();
            }
        }
        json
    }
}

/// The name of the node that began the operation of this id.
pub(crate) fn node_of(id: &str) -> Option<&str> {
    id.rsplit_once('-').map(|(node, _)| node)
}

/// The operations of a node.
#[derive(Debug)]
pub(crate) struct Operations {
    node: Arc<str>,
    rows: Mutex<VecDeque<Arc<Operation>>>,
    last: AtomicU64,
}

impl Operations {
    /// Those of the node of this name: none yet.
    pub(crate) fn new(node: &str) -> Self {
        Self { node: node.into(), rows: Mutex::default(), last: AtomicU64::new(0) }
    }

    /// Begins an operation; `None` when too many go on.
    pub(crate) fn begin(&self, subject: Subject, now: Now) -> Option<Arc<Operation>> {
        let mut rows = self.rows.lock();
        if rows.iter().filter(|row| row.is_running()).count() >= RUNNING_MAX {
            return None;
        }
        if rows.len() >= KEPT
            && let Some(at) = rows.iter().position(|row| !row.is_running())
        {
            rows.remove(at);
        }
        let operation = Arc::new(Operation {
            number: self.last.fetch_add(1, Relaxed) + 1,
            node: Arc::clone(&self.node),
            subject,
            started: now,
            slots_done: AtomicU16::new(0),
            slots_total: AtomicU16::new(SLOTS),
            deleted: AtomicU64::new(0),
            moved: Mutex::default(),
            state: AtomicU8::new(RUNNING),
            ended_ms: AtomicU64::new(0),
            cancel: Mutex::new(Cancel::Possible),
            is_complete: AtomicBool::new(false),
        });
        rows.push_back(Arc::clone(&operation));
        Some(operation)
    }

    /// All that are remembered, the newest last.
    pub(crate) fn json(&self, now: Now) -> Vec<Value> {
        self.rows.lock().iter().map(|row| row.json(now)).collect()
    }

    /// The operation of this id.
    pub(crate) fn get(&self, id: &str) -> Option<Arc<Operation>> {
        self.rows.lock().iter().find(|row| row.id() == id).cloned()
    }
}
