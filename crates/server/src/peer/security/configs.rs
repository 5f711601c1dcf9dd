//! TLS 1.3 configurations for peer connections. Both sides always authenticate.
//!
//! With only a secret, both present the same Ed25519 key as a raw public key (RFC 7250), derived
//! from the secret with HKDF (RFC 5869). With certificates, each side requires a chain to one of
//! its authorities. Names are not checked, because every member is trusted alike.

use std::fmt;
use std::sync::Arc;

use ringhold_membership::handshake::Secret;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, ResolvesClientCert, Resumption};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage, ParsedCertificate,
    ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, RootCertStore, ServerConfig, SignatureScheme,
};

use super::{CA_SETTING, CERT_SETTING, KEY_SETTING, Pems, invalid};
use crate::peer::rejection::certificate_problem;
use crate::settings::SettingsError;
use crate::tls::expiry_of;

/// The PKCS #8 encoding of an Ed25519 private key, up to its seed (RFC 8410, section 7).
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Derives 32 bytes from `secret` with HKDF-SHA-256.
pub(crate) fn derive(secret: &Secret, salt: Option<&[u8]>, purpose: &str) -> [u8; 32] {
    let suite = ring::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("a TLS 1.3 suite");
    let expander = suite.hkdf_provider.extract_from_secret(salt, secret.key());
    crypto::tls13::expand(&*expander, &[purpose.as_bytes()])
}

/// The configurations for dialed and accepted connections.
#[derive(Clone)]
pub(crate) struct Configs {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    /// When the certificate expires, if there is one.
    pub(super) expiry: Option<UnixTime>,
}

impl fmt::Debug for Configs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Even the public key would let a reader test guesses of the secret.
        f.write_str("Configs")
    }
}

impl Configs {
    /// Builds configurations that accept only peers with `secret`.
    pub(crate) fn of_secret(secret: &Secret) -> Self {
        let der = [ED25519_PREFIX, &derive(secret, None, "ringhold peer ed25519")].concat();
        let key = ring::sign::any_eddsa_type(&der.into()).expect("any 32 bytes are a seed");
        let public = key.public_key().expect("an Ed25519 key has a public key").to_vec();
        let key = Arc::new(CertifiedKey::new(vec![public.clone().into()], key));
        let client = Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&key)));
        let server = Arc::new(AlwaysResolvesServerRawPublicKeys::new(key));
        Self::new(Trust::Key(public), client, server)
    }

    /// Builds configurations for mutual TLS, after checking the certificate as a peer would.
    pub(super) fn of_certificate(pems: &Pems) -> Result<Self, SettingsError> {
        let (chain, trust) = (certificates(CERT_SETTING, &pems.cert)?, authorities(&pems.ca)?);
        trust.check(&chain[0], &chain[1..], UnixTime::now()).map_err(|error| {
            let problem = format!("the certificate {}", certificate_problem(&error));
            invalid(CERT_SETTING, problem)
        })?;
        // The parser's error is left out, because it can quote the file.
        let key = PrivateKeyDer::from_pem_slice(&pems.key).ok();
        let key = key.and_then(|it| ring::sign::any_supported_type(&it).ok()).ok_or_else(|| {
            let problem = "has no usable key: use an unencrypted RSA, ECDSA or Ed25519 PEM key";
            invalid(KEY_SETTING, problem.to_owned())
        })?;
        let key = CertifiedKey::new(chain, key);
        key.keys_match().map_err(|_| {
            let problem = format!(
                "the key does not match the first certificate in --{CERT_SETTING}: use the key \
                 for which that certificate was issued"
            );
            invalid(KEY_SETTING, problem)
        })?;
        let resolver = || Arc::new(SingleCertAndKey::from(key.clone()));
        Ok(Self { expiry: expiry_of(&key.cert), ..Self::new(trust, resolver(), resolver()) })
    }

    fn new(
        trust: Trust,
        client_key: Arc<dyn ResolvesClientCert>,
        server_key: Arc<dyn ResolvesServerCert>,
    ) -> Self {
        let (provider, trust) = (provider(), Arc::new(trust));
        // A listener picks P-384 whenever it is offered, which costs several times as much as the
        // rest of the handshake.
        let kx_groups = vec![ring::kx_group::X25519];
        let offer = Arc::new(CryptoProvider { kx_groups, ..CryptoProvider::clone(&provider) });
        let mut client = ClientConfig::builder_with_provider(offer)
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::<Trust>::clone(&trust))
            .with_client_cert_resolver(client_key);
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3")
            .with_client_cert_verifier(trust)
            .with_cert_resolver(server_key);
        // A resumed session would skip the check of credentials that have been retired since.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Self { client: Arc::new(client), server: Arc::new(server), expiry: None }
    }
}

/// Parses one or more certificates.
fn certificates(
    setting: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, SettingsError> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| not_certificates(setting))
}

fn not_certificates(setting: &'static str) -> SettingsError {
    let problem = "cannot be parsed: use a PEM file with one or more CERTIFICATE sections";
    invalid(setting, problem.to_owned())
}

fn authorities(pem: &[u8]) -> Result<Trust, SettingsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(CA_SETTING, pem)? {
        roots.add(certificate).map_err(|_| not_certificates(CA_SETTING))?;
    }
    let (roots, provider) = (Arc::new(roots), provider());
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider).build();
    Ok(Trust::Authorities { roots, clients: clients.map_err(|_| not_certificates(CA_SETTING))? })
}

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but is much smaller to build")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    provider().signature_verification_algorithms
}

/// The peers that a node accepts, whichever side dialed.
#[derive(Debug)]
enum Trust {
    /// The holders of this public key.
    Key(Vec<u8>),
    /// The holders of a certificate that is valid for both servers and clients.
    Authorities { roots: Arc<RootCertStore>, clients: Arc<dyn ClientCertVerifier> },
}

impl Trust {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match self {
            Self::Key(key) if **key == **leaf => Ok(()),
            Self::Key(_) => Err(CertificateError::ApplicationVerificationFailure.into()),
            Self::Authorities { roots, clients } => {
                clients.verify_client_cert(leaf, chain, now)?;
                let (leaf, all) = (ParsedCertificate::try_from(leaf)?, algorithms().all);
                rustls::client::verify_server_cert_signed_by_trust_anchor(
                    &leaf, roots, chain, now, all,
                )
            }
        }
    }
}

/// The methods that the two verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let Self::Key(key) = self else {
                return crypto::verify_tls13_signature(message, leaf, signature, &algorithms());
            };
            let key = key.as_slice().into();
            crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            algorithms().supported_schemes()
        }

        fn requires_raw_public_keys(&self) -> bool {
            matches!(self, Self::Key(_))
        }
    };
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(leaf, chain, now).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, chain, now).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}
