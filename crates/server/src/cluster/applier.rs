//! Applies the replication messages that the cluster thread reads, on a thread of its own.
//!
//! These are state transfers, relayed messages, and all messages once the workers have stopped. Any
//! of them may find its shard locked or take seconds to apply, and heartbeats must not wait.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use ringhold_cluster::replication::message::Message;
use ringhold_membership::peers::messages_in;
use ringhold_shard::member;
use ringhold_types::id::Member;
use ringhold_types::time::Now;

use crate::shared::Shared;
use ringhold_host::clock::boot_time;

/// Queued bytes above which the cluster thread reads more slowly, which holds back the senders.
const BACKLOG_LEN: usize = 256 << 10;
/// Maximum time for which a backlog delays one iteration of the cluster thread.
const BACKLOG_WAIT: Duration = Duration::from_millis(10);
/// Queued bytes above which messages are dropped, like lost packets.
const QUEUE_LEN_MAX: usize = 64 << 20;

/// Work on the shards that may take long.
#[derive(Debug)]
pub(super) enum Task {
    Messages {
        from: Member,
        messages: Vec<Message>,
    },
    /// A frame of messages that is too long for the cluster thread to decode.
    Frame {
        from: Member,
        buffer: Arc<Vec<u8>>,
        range: Range<usize>,
    },
    /// A shard whose outputs are too long for the cluster thread to encode.
    Flush {
        idx: usize,
    },
}

#[derive(Debug, Default)]
struct Queue {
    tasks: VecDeque<Task>,
    len: usize,
    is_stopping: bool,
}

/// A handle to the thread. Dropping it discards the queue and stops the thread.
#[derive(Debug)]
pub(super) struct Applier {
    /// The condition variable signals every change of the queue.
    queue: Arc<(Mutex<Queue>, Condvar)>,
    has_new_tasks: bool,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Applier {
    fn drop(&mut self) {
        *self.queue.0.lock() = Queue { is_stopping: true, ..Queue::default() };
        self.queue.1.notify_all();
        // A panic has already been printed, and nothing depends on the thread any more.
        self.thread.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

impl Applier {
    /// Starts the thread. The shards must be replicated.
    pub(super) fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let queue = Arc::<(Mutex<Queue>, Condvar)>::default();
        let own = Arc::clone(&queue);
        let thread = Builder::new().name("applier".to_owned()).spawn(move || {
            let round_idx = shared.workers + 1;
            shared.watchdog.attach(round_idx);
            while let Some(task) = next_task(&own) {
                let now = shared.node.clock.at(boot_time());
                shared.watchdog.begin(round_idx, now.instant);
                task.run(now, &shared);
                shared.shards.outbox.deliver();
                shared.watchdog.end(round_idx);
            }
        })?;
        Ok(Self { queue, has_new_tasks: false, thread: Some(thread) })
    }

    /// Queues a task for the next [`Self::submit`], unless the queue is full.
    pub(super) fn push(&mut self, task: Task) {
        let mut queue = self.queue.0.lock();
        if queue.len <= QUEUE_LEN_MAX {
            queue.len += task.len();
            queue.tasks.push_back(task);
        }
        self.has_new_tasks = true;
    }

    /// Wakes the thread if there are new tasks, and then waits briefly if it is behind.
    pub(super) fn submit(&mut self) {
        if std::mem::take(&mut self.has_new_tasks) {
            let (queue, changed) = &*self.queue;
            changed.notify_all();
            changed.wait_while_for(&mut queue.lock(), |it| it.len > BACKLOG_LEN, BACKLOG_WAIT);
        }
    }
}

fn next_task((queue, changed): &(Mutex<Queue>, Condvar)) -> Option<Task> {
    let mut queue = queue.lock();
    changed.wait_while(&mut queue, |it| it.tasks.is_empty() && !it.is_stopping);
    let task = queue.tasks.pop_front()?;
    queue.len -= task.len();
    changed.notify_all();
    Some(task)
}

impl Task {
    /// Returns the approximate memory of the task, in bytes.
    fn len(&self) -> usize {
        match self {
            Self::Messages { messages, .. } => {
                messages.iter().map(|it| size_of::<Message>() + it.body.effects_len()).sum()
            }
            Self::Frame { range, .. } => range.len(),
            Self::Flush { .. } => size_of::<Self>(),
        }
    }

    fn run(self, now: Now, shared: &Shared) {
        let Shared { shards, node, .. } = shared;
        // A thread that may hold a shard for long holds the routes too, as a `Pause` requires.
        let _routes = shards.routes();
        let (from, messages) = match self {
            Self::Flush { idx } => return shards.flush(&mut shards.write(idx), now),
            Self::Messages { from, messages } => (from, messages),
            Self::Frame { from, buffer, range } => {
                let mut messages = Vec::new();
                if messages_in(&buffer, range, &mut messages).is_err() {
                    // The frame counts as lost, which the sender's next message reveals.
                    return;
                }
                (from, messages)
            }
        };
        member::receive(now, from, &messages, shards, node.hash_seed);
    }
}
