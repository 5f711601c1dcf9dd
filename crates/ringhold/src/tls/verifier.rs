//! Verifies the other side's certificate.
//!
//! `webpki` never accepts an authority's certificate as that of a server or client. OpenSSL does if
//! the certificate itself is trusted, and `openssl req -x509` marks every certificate as an
//! authority. So a certificate that is in the CA file passes if that mark is its only fault.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
#[cfg(feature = "node")]
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use super::error::is_webpki_error;

type Signature = Result<HandshakeSignatureValid, Error>;

/// A verifier that also accepts the certificates of its CA file.
#[derive(Debug)]
pub(super) struct Pinning<V: ?Sized> {
    pub(super) pinned: Vec<CertificateDer<'static>>,
    pub(super) verifier: Arc<V>,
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
        let result = match self.verifier.verify_server_cert(certificate, chain, name, ocsp, now) {
            Err(error) if self.excuses(&error, certificate) => {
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

#[cfg(feature = "node")]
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
