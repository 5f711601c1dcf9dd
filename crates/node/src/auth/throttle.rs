//! Limits how fast one address can guess one user's password.
//!
//! Once the limit is reached, even the right password is refused, or the reply would still tell it
//! from the wrong ones. A repeated wrong password is no new guess and does not count, so a
//! misconfigured program does not lock out its neighbors.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ringhold_types::time::{Duration, Instant};

use super::passwords::PasswordDigest;

/// This many guesses may fail at once, and then one per [`INTERVAL`].
const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(2);
/// Number of addresses and users that are tracked. Further addresses share one limit per user.
const SOURCES_MAX: usize = 16_384;

/// An address, and a user. Unknown users share `None`.
type Source = (Option<IpAddr>, Option<Arc<str>>);

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    sources: BTreeMap<Source, Failures>,
    pruned_at: Instant,
}

#[derive(Debug, Default)]
struct Failures {
    /// When all failures will have been forgotten. Each adds one [`INTERVAL`].
    until: Instant,
    /// The starts of the digests of the last wrong passwords.
    recent: [[u8; 8]; BURST as usize],
}

impl Throttle {
    pub(crate) fn source(&mut self, address: &str, user: Option<Arc<str>>, now: Instant) -> Source {
        if now.since(self.pruned_at) >= INTERVAL * BURST {
            self.sources.retain(|_, failures| failures.until > now);
            self.pruned_at = now;
        }
        let source = (network_of(address), user);
        let is_tracked = self.sources.len() < SOURCES_MAX || self.sources.contains_key(&source);
        if is_tracked { source } else { (None, source.1) }
    }

    pub(crate) fn is_blocked(&self, source: &Source, now: Instant) -> bool {
        self.sources.get(source).is_some_and(|it| it.until > now.after(INTERVAL * (BURST - 1)))
    }

    /// Records a failure. Returns whether it was a new guess.
    pub(crate) fn add(&mut self, source: Source, digest: &PasswordDigest, now: Instant) -> bool {
        let (failures, start) = (self.sources.entry(source).or_default(), digest.as_chunks().0[0]);
        let is_new = !failures.recent.contains(&start);
        if is_new {
            failures.recent.rotate_right(1);
            failures.recent[0] = start;
            failures.until = failures.until.max(now).after(INTERVAL);
        }
        is_new
    }
}

/// Returns the part of a client's address that it cannot choose: an IPv6 host has a whole /64.
fn network_of(address: &str) -> Option<IpAddr> {
    Some(match address.parse::<SocketAddr>().ok()?.ip().to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ip @ IpAddr::V4(_) => ip,
    })
}
