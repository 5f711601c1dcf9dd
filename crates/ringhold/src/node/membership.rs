//! Notices about a node's membership, through all its instances.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::LocalNode;
use ringhold_server::status::Notice;

/// A handle for receiving notices about a node's membership.
#[derive(Clone, Debug)]
pub struct Membership(Arc<LocalNode>);

impl Membership {
    pub(crate) fn of(node: &Arc<LocalNode>) -> Self {
        Self(Arc::clone(node))
    }

    /// Returns whether the node has been ready, as `/readyz` defines it: it held its share of the
    /// slots, and every slot had its replicas. A rolling restart can then go on to the next node.
    #[must_use]
    pub fn has_been_ready(&self) -> bool {
        self.0.shared().node.process.has_been_ready.load(Ordering::Relaxed)
    }

    /// Blocks until the next notice. Returns `None` once the node has been asked to stop. No other
    /// notice follows [`Notice::Ended`].
    #[must_use]
    pub fn next(&self) -> Option<Notice> {
        loop {
            let shared = self.0.shared();
            let notice = shared.status.await_notice();
            if notice.is_some() || Arc::ptr_eq(&shared, &self.0.shared()) {
                return notice;
            }
        }
    }
}
