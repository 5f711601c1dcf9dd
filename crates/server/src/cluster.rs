//! Cluster membership of this process: the `cluster` thread, which owns the peer sockets and drives
//! the state machine in [`ringhold_membership`].
//!
//! A process first finds its cluster ([`bootstrap`]), because its hash tables need the cluster's
//! seed, and starts serving once the map lists it ([`startup`]).
//!
//! The peer listener is never shared between processes, so the process that holds the port is the
//! node.

mod announce;
mod applier;
mod bootstrap;
mod clock_log;
mod disk;
mod error;
mod leave;
mod load_reporter;
pub(crate) mod log_writer;
mod member_loop;
pub mod shards;
mod startup;
mod surveyor;
mod transfer_throttle;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

pub use bootstrap::Unreachable;
pub use bootstrap::{Start, WaitingRoom};
pub use disk::{DataDirError, MEMBERSHIP_FILES};
pub use error::ClusterError;
pub use leave::{announce_departure, hand_over};
use mio::Waker;
pub(crate) use shards::ShardDriver;
pub use startup::{Entered, Patience, PeerListener, StartContext, Startup};

/// A handle to the cluster thread of a running node. Dropping it stops the thread.
#[derive(Debug)]
pub struct Cluster {
    thread: Option<JoinHandle<()>>,
    waker: Arc<Waker>,
    is_ended: Arc<AtomicBool>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.is_ended.store(true, Ordering::Release);
        // If the wake fails, the thread still stops on its next tick.
        drop(self.waker.wake());
        if let Some(thread) = self.thread.take() {
            let is_clean_exit = thread.join().is_ok();
            assert!(is_clean_exit || std::thread::panicking(), "the cluster thread panicked");
        }
    }
}
