//! The certificate authority of one cluster. Clients trust it, so a later host needs no change
//! to them.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

use super::host::Host;

/// Nothing renews a certificate by itself, so it lasts ten years.
const VALIDITY: Duration = Duration::from_hours(3650 * 24);
/// A certificate begins this much earlier, for machines whose clocks are behind.
const CLOCK_ERROR_MAX: Duration = Duration::from_hours(24);

pub(super) struct Authority(KeyPair);

impl Authority {
    /// Returns a new authority, and its PEM certificate.
    pub(super) fn create() -> anyhow::Result<(Self, String)> {
        let authority = Self(new_key()?);
        let certificate = own_params()?.self_signed(&authority.0)?.pem();
        Ok((authority, certificate))
    }

    pub(super) fn load(key: &str) -> anyhow::Result<Self> {
        KeyPair::from_pem(key).map(Self).context("ca.key is invalid: restore that file")
    }

    /// Returns the PEM private key.
    pub(super) fn key(&self) -> String {
        self.0.serialize_pem()
    }

    /// Returns a PEM certificate for `host` and the `shared` names, and its private key.
    pub(super) fn issue(&self, host: &Host, shared: &[Host]) -> anyhow::Result<(String, String)> {
        let names = std::iter::once(host).chain(shared).map(Host::to_string).collect();
        let mut params = params_of("Ringhold node", names)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let certificate = params.signed_by(&key, &Issuer::new(own_params()?, &self.0))?;
        Ok((certificate.pem(), key.serialize_pem()))
    }
}

/// A TLS 1.2 client accepts only the curves that it lists, and P-256 is the one that all do.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn own_params() -> anyhow::Result<CertificateParams> {
    let mut params = params_of("Ringhold cluster authority", Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

fn params_of(common_name: &str, hosts: Vec<String>) -> anyhow::Result<CertificateParams> {
    #[expect(clippy::disallowed_methods, reason = "other machines compare it with their clocks")]
    let now =
        date_time_ymd(1970, 1, 1) + SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (now - CLOCK_ERROR_MAX, now + VALIDITY);
    Ok(params)
}
