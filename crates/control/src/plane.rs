//! Starts the control thread and the threads that write backups.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use ringhold_server::worker::handover::ControlQueue;

use crate::admin::Admin;
use crate::backups::scheduled;
use crate::backups::transport::LocalTransport;
use crate::http::routes::State;
use crate::http::serve;
use crate::local_dispatch::LocalDispatcher;
use ringhold_server::peer::mailbox::Mailbox;
use ringhold_server::shared::Shared;

/// Memory budget for buffered request bodies across all connections, in bytes. It is an eighth of
/// the process's spare memory, within these bounds.
const BODIES_LEN_MAX: usize = 64 * 1024 * 1024;
const BODIES_LEN_MIN: usize = 8 * 1024 * 1024;

/// Handle to the control thread.
#[derive(Debug)]
pub struct ControlPlane {
    queue: ControlQueue,
    mailbox: Arc<Mailbox>,
    local: Arc<LocalDispatcher>,
}

impl ControlPlane {
    /// Starts the control thread. The thread exits once this handle and every
    /// [`ControlQueue`] are dropped, and its connections are closed.
    ///
    /// # Errors
    ///
    /// The thread or its runtime cannot be started.
    pub fn start(shared: Arc<Shared>) -> io::Result<(Self, JoinHandle<()>)> {
        let (queue, receiver) = ControlQueue::new();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("control".to_owned());
        // It runs the scripts of `/v1/commands`.
        let thread = thread.stack_size(ringhold_script::STACK_LEN);
        let mailbox = Arc::new(Mailbox::of_control());
        let bodies_len =
            usize::try_from(shared.node.budget.process().spare() / 8).unwrap_or(usize::MAX);
        let bodies_len = bodies_len.clamp(BODIES_LEN_MIN, BODIES_LEN_MAX);
        let local = Arc::new(LocalDispatcher::new(shared));
        let admin = Arc::new(Admin::new(Arc::clone(&local)));
        let state = Arc::new(State::new(Arc::clone(&admin), bodies_len));
        let thread_mailbox = Arc::clone(&mailbox);
        let cluster = LocalTransport { admin, runtime: runtime.handle().clone() };
        let writer = scheduled::start(&cluster)?;
        let thread = thread.spawn(move || {
            runtime.block_on(serve(state, receiver, thread_mailbox));
            // This fails a request that another thread is waiting for.
            drop(runtime);
            if let Some(writer) = writer {
                writer.thread().unpark();
                assert!(writer.join().is_ok(), "the backup thread panicked");
            }
        })?;
        Ok((Self { queue, mailbox, local }, thread))
    }

    /// Returns the dispatcher for in-process requests.
    pub fn local(&self) -> Arc<LocalDispatcher> {
        Arc::clone(&self.local)
    }

    /// Returns the control thread's mailbox. Like a worker's, it receives the events that pending
    /// requests wait for.
    pub fn mailbox(&self) -> Arc<Mailbox> {
        Arc::clone(&self.mailbox)
    }

    /// Returns the queue through which workers hand over connections.
    #[must_use]
    pub fn queue(&self) -> ControlQueue {
        self.queue.clone()
    }
}
