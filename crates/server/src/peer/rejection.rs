//! The reasons why a peer connection is not trusted, each with its remedy.

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, mem};

use ringhold_membership::handshake::HandshakeError;
use ringhold_types::time::Instant;
use rustls::{AlertDescription, CertificateError, Error};

/// Minimum interval between two log lines about the same kind of rejection.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const EXPIRED: &str =
    "has expired or is not valid yet: renew --peer-tls-cert-file, or correct the clock";
const UNTRUSTED: &str = "is not signed by a trusted authority: add its issuer to \
                         --peer-tls-ca-file on every node";

/// The reason why a peer connection was closed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Rejection {
    Handshake(HandshakeError),
    Tls(Error),
    /// The peer sent too many bytes before it was authenticated.
    TooLong,
    /// An open connection has no secret that this node still accepts.
    Retired,
}

impl Rejection {
    /// Returns whether the credentials of the two nodes conflict, which a retry cannot fix.
    pub(crate) fn is_mismatch(&self) -> bool {
        match self {
            Self::Handshake(error) => *error != HandshakeError::NotAPeer,
            Self::Tls(error) => {
                matches!(error, Error::InvalidCertificate(_)) || alert_problem(error).is_some()
            }
            Self::TooLong | Self::Retired => false,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handshake(error) => error.fmt(f),
            Self::Tls(error @ Error::InvalidCertificate(_)) => {
                write!(f, "the peer's certificate {}", certificate_problem(error))
            }
            Self::Tls(error) => match alert_problem(error) {
                Some(problem) => {
                    write!(f, "the peer reports that this node's certificate {problem}")
                }
                None => write!(
                    f,
                    "TLS failed ({error}): check for a device that alters traffic between the nodes"
                ),
            },
            Self::TooLong => f.write_str(
                "the handshake is too long: shorten the chain in the peer's --peer-tls-cert-file",
            ),
            Self::Retired => f.write_str(
                "the two nodes no longer share a cluster secret: give both the same --secret-file",
            ),
        }
    }
}

impl std::error::Error for Rejection {}

/// Completes the sentence "the certificate …" for a failed verification.
pub(super) fn certificate_problem(error: &Error) -> String {
    use CertificateError as Cause;

    let cause = if let Error::InvalidCertificate(cause) = error { Some(cause) } else { None };
    match cause {
        Some(
            Cause::Expired
            | Cause::ExpiredContext { .. }
            | Cause::NotValidYet
            | Cause::NotValidYetContext { .. },
        ) => EXPIRED.to_owned(),
        Some(Cause::UnknownIssuer | Cause::BadSignature) => UNTRUSTED.to_owned(),
        Some(Cause::ApplicationVerificationFailure) => "is not derived from the cluster secret: \
             check for a device that intercepts traffic between the nodes"
            .to_owned(),
        _ => format!(
            "is unusable ({error}): use an X.509 v3 certificate that is not an authority and \
             allows both serverAuth and clientAuth"
        ),
    }
}

/// Like [`certificate_problem`], for an alert with which the peer has refused a certificate.
fn alert_problem(error: &Error) -> Option<&'static str> {
    let known = [
        (AlertDescription::CertificateExpired, EXPIRED),
        (AlertDescription::UnknownCA, UNTRUSTED),
        // The peer has another authority of the same name.
        (AlertDescription::DecryptError, UNTRUSTED),
    ];
    known.iter().find(|(alert, _)| *error == Error::AlertReceived(*alert)).map(|it| it.1)
}

/// Logs rejections at a bounded rate.
#[derive(Debug, Default)]
pub(super) struct RejectionLog {
    /// The kinds that have been logged in the current interval.
    logged: Vec<mem::Discriminant<Rejection>>,
    interval_end: Option<Instant>,
}

impl RejectionLog {
    pub(super) fn note(&mut self, address: SocketAddr, rejection: &Rejection) {
        if !self.logged.contains(&mem::discriminant(rejection)) {
            self.logged.push(mem::discriminant(rejection));
            tracing::warn!("closed the connection with peer {address}: {rejection}");
        }
    }

    pub(super) fn tick(&mut self, now: Instant) {
        if self.interval_end.take_if(|end| *end <= now).is_some() {
            self.logged.clear();
        } else if !self.logged.is_empty() {
            self.interval_end.get_or_insert_with(|| now.after(LOG_INTERVAL));
        }
    }
}
