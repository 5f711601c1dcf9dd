//! A certificate authority for tests.

use std::fs;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

pub(crate) struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Creates an authority and writes its certificate to `path`.
    pub(crate) fn new(path: &Path) -> Self {
        let (mut params, key) = subject(path);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).expect("the parameters are valid");
        fs::write(path, certificate.pem()).expect("the folder is writable");
        Self(Issuer::new(params, key))
    }

    /// Writes a certificate for `hosts` that expires in `year` to `path`, and its key next to it.
    pub(crate) fn issue(&self, path: &Path, hosts: &[&str], year: i32) {
        let (mut params, key) = subject(path);
        let named = CertificateParams::new(Vec::from_iter(hosts.iter().map(ToString::to_string)));
        params.subject_alt_names = named.expect("the hosts are valid").subject_alt_names;
        params.not_after = date_time_ymd(year, 1, 1);
        let certificate = params.signed_by(&key, &self.0).expect("the parameters are valid");
        fs::write(path, certificate.pem()).expect("the folder is writable");
        fs::write(path.with_extension("key"), key.serialize_pem()).expect("the folder is writable");
    }
}

fn subject(path: &Path) -> (CertificateParams, KeyPair) {
    let (mut params, name) = (CertificateParams::default(), path.file_stem().unwrap_or_default());
    params.distinguished_name.push(DnType::CommonName, name.to_string_lossy());
    (params, KeyPair::generate().expect("the system has random bytes"))
}
