//! Verifies the other side's certificate.
//!
//! `webpki` never accepts an authority's certificate as that of a server or client. OpenSSL does if
//! the certificate itself is trusted, and `openssl req -x509` marks every certificate as an
//! authority. So a certificate that is in the CA file passes if that mark is its only fault.
//!
//! A server's certificate in the CA file also needs no known issuer. That lets a command on the
//! server's machine trust the server's own certificate file.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use super::error::is_webpki_error;

type Signature = Result<HandshakeSignatureValid, Error>;

/// A verifier that also accepts the certificates of its CA file.
#[derive(Debug)]
pub struct Pinning<V: ?Sized> {
    pub pinned: Vec<CertificateDer<'static>>,
    pub verifier: Arc<V>,
}

/// Accepts every server, so a connection is encrypted but not authenticated.
#[derive(Debug)]
pub(super) struct Unverified;

impl<V: ?Sized> Pinning<V> {
    /// `webpki` checks the dates before it reports this error.
    fn excuses(&self, error: &Error, certificate: &CertificateDer<'_>) -> bool {
        is_webpki_error(error, "CaUsedAsEndEntity") && self.pinned.contains(certificate)
    }
}

impl ServerCertVerifier for Pinning<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let lacks_only_issuer = |error: &Error| {
            matches!(error, Error::InvalidCertificate(CertificateError::UnknownIssuer))
                && self.pinned.contains(certificate)
        };
        let result = match self.verifier.verify_server_cert(certificate, chain, name, ocsp, now) {
            Err(error) if self.excuses(&error, certificate) || lacks_only_issuer(&error) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
            }
            result => result.map(drop),
        };
        match result {
            // A pinned certificate identifies its server without any name.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented,
                ..
            })) if presented.is_empty() && self.pinned.contains(certificate) => Ok(()),
            result => result,
        }
        .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signature {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signature {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Pinning<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[rustls::DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.verifier.verify_client_cert(certificate, chain, now) {
            Err(error) if self.excuses(&error, certificate) => Ok(ClientCertVerified::assertion()),
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signature {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signature {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Signature {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Signature {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = super::provider().signature_verification_algorithms.supported_schemes();
        schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        // `rsa_pss_pss_sha256`, for RSA-PSS keys.
        schemes.push(SignatureScheme::Unknown(0x0809));
        schemes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn pinned_certificate_of_an_unknown_issuer_still_expires() {
        let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(["cache.test".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "node");
        params.not_after = date_time_ymd(2000, 1, 1);
        let leaf = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().der().clone();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(leaf.clone()).unwrap();
        let webpki =
            WebPkiServerVerifier::builder_with_provider(roots.into(), crate::tls::provider());
        let pinning = Pinning { pinned: vec![leaf.clone()], verifier: webpki.build().unwrap() };
        let is_valid_in = |year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_hours((year - 1970) * 8766));
            let name = "cache.test".try_into().unwrap();
            pinning.verify_server_cert(&leaf, &[], &name, &[], now).is_ok()
        };
        assert_eq!([1999, 2001].map(is_valid_in), [true, false]);
    }
}
