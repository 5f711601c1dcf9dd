//! Passes the connections that a worker does not serve to the control plane.

use ringhold_node::connection::RdbRequest;
use tokio::sync::mpsc;

use super::connection::Stream as WorkerStream;
use crate::shared::{Admission, Shared};

/// Maximum number of connections queued for the control plane. Further connections are closed.
const WAITING_MAX: usize = 1024;

/// A connection that a worker passes to the control plane.
#[derive(Debug)]
pub struct HandedOver {
    /// The socket, not registered with any poller.
    pub stream: WorkerStream,
    /// Bytes that the worker read but did not execute.
    pub bytes: Vec<u8>,
    pub admission: Admission,
    /// Whether the client has sent valid credentials to the worker, or needs none.
    pub is_authenticated: bool,
    /// Set for a RESP connection, which gets only this file.
    pub rdb_request: Option<Box<RdbRequest>>,
}

/// The queue to the control thread, which exits once every clone is dropped.
#[derive(Clone, Debug)]
pub struct ControlQueue(mpsc::Sender<HandedOver>);

impl ControlQueue {
    /// Returns both ends of a new queue.
    #[must_use]
    pub fn new() -> (Self, mpsc::Receiver<HandedOver>) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        (Self(sender), receiver)
    }

    /// Hands a connection to the control thread, or closes it if the queue is full.
    pub(super) fn hand_over(&self, connection: HandedOver, shared: &Shared) {
        let admission = connection.admission;
        if self.0.try_send(connection).is_err() {
            shared.release(admission);
        }
    }
}
