//! Limits on control plane connections that are in a TLS handshake or have not authenticated. They
//! match those of a worker: when there are too many, the oldest is closed.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use ringhold_server::shared::{
    Admission, Shared, UNAUTHENTICATED_LARGE_MAX, UNAUTHENTICATED_MAX, UNAUTHENTICATED_SMALL_LEN,
};

/// Interval between checks of a connection. Most clients authenticate before the first.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of unauthenticated connections to the administration listener.
const ADMIN_MAX: usize = 64;

/// The unauthenticated connections, by the limits that they count against.
#[derive(Debug, Default)]
pub(crate) struct Unauthenticated {
    clients: Group,
    admin: Group,
    large: Group,
}

impl Unauthenticated {
    /// Completes when a new connection exceeds a limit. `received_len` returns the number of bytes
    /// that the client has sent, or `None` once it has authenticated.
    pub(crate) async fn exceeded(
        &self,
        shared: &Shared,
        admission: Admission,
        received_len: impl Fn() -> Option<usize>,
    ) {
        let (start, mut place, mut large_place) = (Instant::now(), None, None);
        let is_admin = admission == Admission::Admin;
        let (group, max) =
            if is_admin { (&self.admin, ADMIN_MAX) } else { (&self.clients, UNAUTHENTICATED_MAX) };
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(len) = received_len() else { break };
            let join_large = || self.large.join(UNAUTHENTICATED_LARGE_MAX);
            if start.elapsed() > shared.authentication_timeout(admission)
                || shared.node.process.is_draining.load(Relaxed)
                || place.get_or_insert_with(|| group.join(max)).is_lost()
                || len > UNAUTHENTICATED_SMALL_LEN
                    && large_place.get_or_insert_with(join_large).is_lost()
            {
                return;
            }
        }
        drop((place, large_place));
        std::future::pending::<()>().await;
    }
}

/// A bounded set of connections, numbered in the order of their arrival.
#[derive(Debug, Default)]
struct Group {
    members: Mutex<BTreeSet<u64>>,
    next: AtomicU64,
}

impl Group {
    /// Adds a member, and removes the oldest if there are then more than `max`.
    fn join(&self, max: usize) -> Place<'_> {
        let (number, mut members) = (self.next.fetch_add(1, Relaxed), self.members.lock());
        members.insert(number);
        if members.len() > max {
            members.pop_first();
        }
        Place { group: self, number }
    }
}

/// A connection's membership in a [`Group`].
struct Place<'a> {
    group: &'a Group,
    number: u64,
}

impl Place<'_> {
    fn is_lost(&self) -> bool {
        !self.group.members.lock().contains(&self.number)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.group.members.lock().remove(&self.number);
    }
}
