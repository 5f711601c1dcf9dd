//! The protections that can be optional while a running cluster is being secured.

use std::fmt;
use std::str::FromStr;

use ringhold_cluster::map::Map;
use ringhold_node::auth::peers::{PeerProof, need_password};

use super::{Settings, SettingsError};

/// A protection that [`Settings::allow_without`] makes optional.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Safeguard {
    /// The cluster secret, or the peer certificate. Nodes that have neither are accepted too.
    Secret,
    /// TLS for clients. Each port also accepts plain text.
    Tls,
    /// The passwords of the node's files. A client that does not log in keeps the permissions that
    /// it would have without those files.
    Password,
}

impl fmt::Display for Safeguard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Secret => "secret",
            Self::Tls => "tls",
            Self::Password => "password",
        })
    }
}

impl FromStr for Safeguard {
    type Err = SettingsError;

    fn from_str(name: &str) -> Result<Self, SettingsError> {
        let all = [Self::Secret, Self::Tls, Self::Password];
        all.into_iter().find(|it| name.eq_ignore_ascii_case(&it.to_string())).ok_or_else(|| {
            let reason =
                format!("`{}` is unknown: use secret, tls or password", name.escape_debug());
            SettingsError::new("allow-without", reason)
        })
    }
}

impl Settings {
    /// Returns whether the node has the files for `safeguard`, and does not make it optional.
    pub(super) fn enforces(&self, safeguard: Safeguard) -> bool {
        self.has(safeguard) && !self.allow_without.contains(&safeguard)
    }

    fn has(&self, safeguard: Safeguard) -> bool {
        match safeguard {
            Safeguard::Secret => {
                self.secret.is_some()
                    || self.secret_file.is_some()
                    || self.peer_tls_cert_file.is_some()
            }
            Safeguard::Tls => self.tls_cert_file.is_some(),
            Safeguard::Password => self.has_passwords(),
        }
    }

    #[doc(hidden)]
    pub fn peer_proof(&self) -> PeerProof {
        if self.has(Safeguard::Secret) {
            return PeerProof::Credentials;
        }
        PeerProof::None { has_seeds: !self.join.is_empty() }
    }

    /// Returns whether any peer would bypass a password, the node's own or one stored in `map`.
    pub(crate) fn must_refuse_peers(&self, map: Option<&Map>) -> bool {
        !self.has(Safeguard::Secret)
            && (self.enforces(Safeguard::Password)
                || map.is_some_and(|map| need_password(&map.users.rules)))
    }

    /// Checks that a node that [must refuse peers](Self::must_refuse_peers) has none. It would
    /// otherwise leave its cluster, and serve beside it.
    ///
    /// # Errors
    ///
    /// It has seeds, or `map` has other members.
    #[doc(hidden)]
    pub fn check_peers(&self, map: Option<&Map>) -> Result<(), SettingsError> {
        if !self.must_refuse_peers(map) || !self.peer_proof().admits_strangers(map) {
            return Ok(());
        }
        let reason = "the cluster has a password, but anyone could read all data through a peer \
                      port without it: give all nodes the same --secret-file FILE, such as the \
                      output of `openssl rand -hex 32`, and add --allow-without secret until every \
                      running node has that";
        Err(SettingsError::new("secret-file", reason.to_owned()))
    }

    /// Checks that each optional protection is set up. Otherwise removing `allow_without` later
    /// would seem to enforce something and not do so.
    pub(super) fn check_allow_without(&self) -> Result<(), SettingsError> {
        let Some(missing) = self.allow_without.iter().find(|it| !self.has(**it)) else {
            return Ok(());
        };
        let flags = match missing {
            Safeguard::Secret => "--secret-file or --peer-tls-cert-file",
            Safeguard::Tls => "--tls-cert-file",
            Safeguard::Password => "--password-file or --acl-file",
        };
        Err(SettingsError::new("allow-without", format!("`{missing}` requires {flags}")))
    }

    /// Names the setting that is to blame for an `exposure`, if it is `allow_without`.
    pub(super) fn explain_exposure(&self, exposure: SettingsError) -> SettingsError {
        let needed =
            if exposure.setting == "peer" { Safeguard::Secret } else { Safeguard::Password };
        if !self.allow_without.contains(&needed) {
            return exposure;
        }
        let reason = format!(
            "`{needed}` leaves `{}` open to other machines: keep --insecure until you remove \
             --allow-without",
            exposure.setting
        );
        SettingsError::new("allow-without", reason)
    }
}
