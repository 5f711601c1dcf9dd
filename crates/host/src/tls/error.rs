//! Messages that name the cause of a TLS failure.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError as Certificate, Error, InvalidMessage};

use super::remedy;

/// Returns whether `error` wraps the variant `name` of the error of `webpki`, which rustls hides.
pub(super) fn is_webpki_error(error: &Error, name: &str) -> bool {
    matches!(error, Error::InvalidCertificate(Certificate::Other(it)) if it.to_string().contains(name))
}

pub(super) fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

#[expect(clippy::wildcard_enum_match_arm, reason = "rustls describes the other errors well")]
pub fn describe(error: &Error) -> String {
    let cause = match error {
        _ if is_webpki_error(error, "UnsupportedCertVersion") => remedy::VERSION_1,
        _ if is_webpki_error(error, "CaUsedAsEndEntity") => {
            "the certificate is self-signed or that of an authority: give that certificate as the \
             CA file, or issue one with basicConstraints=CA:FALSE"
        }
        Error::AlertReceived(Alert::HandshakeFailure) => remedy::OTHER_ALGORITHM,
        Error::InvalidCertificate(error) => match error {
            Certificate::Expired | Certificate::ExpiredContext { .. } => {
                "the certificate has expired"
            }
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. } => {
                "the certificate is not valid yet: check the clock"
            }
            Certificate::UnknownIssuer | Certificate::BadSignature => {
                "the certificate is not signed by a trusted authority: check the CA file"
            }
            Certificate::NotValidForName | Certificate::NotValidForNameContext { .. } => {
                return format!(
                    "the certificate is for another host ({error}): set the TLS server name to one \
                     that `openssl x509 -noout -ext subjectAltName -in FILE` lists, or issue it \
                     with that extension"
                );
            }
            Certificate::UnsupportedSignatureAlgorithmContext { .. }
            | Certificate::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                remedy::OTHER_ALGORITHM
            }
            _ => return format!("invalid certificate: {error}"),
        },
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "received plain text instead of TLS: check that the port has TLS enabled"
        }
        Error::NoCertificatesPresented | Error::AlertReceived(Alert::CertificateRequired) => {
            "the server requires a client certificate, with a key of type RSA, P-256, P-384 or \
             Ed25519"
        }
        Error::AlertReceived(Alert::UnknownCA) => {
            "the other side does not trust the authority that signed this side's certificate"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the other side reports that this side's certificate has expired"
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            "the other side rejected this side's certificate"
        }
        Error::InconsistentKeys(_) => "the private key does not match the certificate",
        _ => return format!("TLS error: {error}"),
    };
    cause.to_owned()
}
