//! Bounds the connections that are not authenticated yet, and rechecks those that are.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_membership::handshake::{Agreement, HandshakeError, Terms};
use ringhold_types::time::Instant;

use crate::peer::connection::Connection;
use crate::peer::rejection::{Rejection, RejectionLog};
use crate::peer::writer::PeerWriter;

/// Maximum number of incoming connections that are not authenticated. A further one replaces one of
/// them, because refusing it would let idle connections lock real peers out.
const UNAUTHENTICATED_MAX: usize = 512;
/// How long a connection stays open after it has ceased to meet the terms. Nodes do not reload
/// their files or receive a map at the same moment.
const GRACE: Duration = Duration::from_secs(2);

/// The incoming connections that are not authenticated, by source address.
#[derive(Debug, Default)]
pub(super) struct Unauthenticated {
    by_source: BTreeMap<IpAddr, BTreeSet<u64>>,
    sources: BTreeMap<u64, IpAddr>,
}

impl Unauthenticated {
    /// Adds a connection. If there are too many, returns the one to close: the oldest from the
    /// source that has the most.
    pub(super) fn insert(&mut self, connection: u64, source: IpAddr) -> Option<u64> {
        self.by_source.entry(source).or_default().insert(connection);
        self.sources.insert(connection, source);
        if self.sources.len() <= UNAUTHENTICATED_MAX {
            return None;
        }
        self.by_source.values().max_by_key(|it| (it.len(), Reverse(it.first())))?.first().copied()
    }

    pub(super) fn remove(&mut self, connection: u64) {
        let Some(source) = self.sources.remove(&connection) else { return };
        let connections = self.by_source.entry(source).or_default();
        connections.remove(&connection);
        if connections.is_empty() {
            self.by_source.remove(&source);
        }
    }
}

/// An authenticated connection, whichever thread reads it.
#[derive(Debug)]
pub(super) struct Authenticated {
    address: SocketAddr,
    pub(super) agreement: Agreement,
    writer: Arc<Mutex<PeerWriter>>,
    distrusted_since: Option<Instant>,
}

impl Authenticated {
    pub(super) fn new(connection: &Connection, agreement: Agreement) -> Self {
        let (address, writer) = (connection.address, Arc::clone(&connection.writer));
        Self { address, agreement, writer, distrusted_since: None }
    }

    /// Announces changed secrets to the peer, and shuts the connection down if it has not met
    /// `terms` for [`GRACE`]. Returns whether it is still open.
    pub(super) fn review(&mut self, now: Instant, terms: &Terms, log: &mut RejectionLog) -> bool {
        let mut writer = self.writer.lock();
        let (shares_secret, failure) = match &mut writer.tunnel {
            Some(tunnel) => {
                tunnel.announce(&terms.secrets);
                (tunnel.shares_secret(&terms.secrets), tunnel.failure.take())
            }
            None => (self.agreement.secret.is_among(&terms.secrets), None),
        };
        // The connection's reader notices if it is broken.
        drop(writer.flush());
        let is_trusted = shares_secret && self.agreement.protection >= terms.required
            || terms.excuses(&self.agreement);
        self.distrusted_since = (!is_trusted).then(|| self.distrusted_since.unwrap_or(now));
        let rejection = match failure {
            Some(error) => Rejection::Tls(error),
            None if self.distrusted_since.is_none_or(|it| now.since(it) < GRACE) => {
                return writer.is_open();
            }
            None if shares_secret => Rejection::Handshake(HandshakeError::Unencrypted),
            None => Rejection::Retired,
        };
        writer.shut_down();
        drop(writer);
        log.note(self.address, &rejection);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_from_one_source_displaces_only_its_own_connections() {
        let (mut all, max) = (Unauthenticated::default(), UNAUTHENTICATED_MAX as u64);
        assert_eq!(all.insert(0, [10, 0, 0, 1].into()), None);
        for connection in 1..3 * max {
            let displaced = all.insert(connection, [10, 0, 0, 2].into());
            assert_eq!(displaced, connection.checked_sub(max).map(|it| it + 1));
            displaced.into_iter().for_each(|it| all.remove(it));
        }
        (0..3 * max).for_each(|it| all.remove(it));
        assert!(all.by_source.is_empty() && all.sources.is_empty());
    }
}
