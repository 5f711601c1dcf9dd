//! Keeps a stored password from promising more than it protects.
//!
//! Members trust each other fully, so anyone who may connect to a peer port has all the data. A
//! lone node without a cluster secret refuses all peers while it has a password. A cluster cannot
//! do that, and refuses the password instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_request::limits::DEFAULT_USER;

use super::User;
use crate::namespaces::Namespaces;

/// How the peers of a node prove that they belong to its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerProof {
    /// With a secret or a certificate.
    #[default]
    Credentials,
    /// Not at all.
    None {
        /// Whether the node was given addresses to join.
        has_seeds: bool,
    },
}

impl PeerProof {
    /// Returns whether a node with `map` belongs with peers that prove nothing.
    #[must_use]
    pub fn admits_strangers(self, map: Option<&Map>) -> bool {
        let Self::None { has_seeds } = self else { return false };
        has_seeds || map.is_some_and(|map| map.nodes().count() > 1)
    }
}

/// Returns whether the stored `users` reserve anything for clients that log in.
#[must_use]
pub fn need_password(users: &BTreeMap<Arc<str>, Arc<str>>) -> bool {
    let Some(rules) = users.get(DEFAULT_USER) else { return false };
    let default = User::from_stored(DEFAULT_USER, rules).resolve(&Namespaces::default());
    let mut all = users.iter().map(|(name, rules)| User::from_stored(name, rules));
    !default.is_open()
        || default.restrictions.is_some()
            && all.any(|user| user.is_enabled && user.passwords.is_some())
}
