//! Reads certificates and keys. Errors name the file and never quote its contents.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::error::{describe, invalid};
use super::remedy;

/// Number of bytes read from a file at most. The bundle of all public authorities has 250 KiB.
const FILE_LEN_MAX: u64 = 4 << 20;

/// The contents of a PEM file.
#[derive(PartialEq, Eq)]
pub(super) struct PemFile {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl PemFile {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(FILE_LEN_MAX).read_to_end(&mut bytes)) {
            Ok(_) => Ok(Self { path: path.to_owned(), bytes: without_byte_order_marks(&bytes) }),
            Err(error) => Err(invalid(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Returns the certificates, of which there is at least one.
    pub(super) fn certificates(&self) -> io::Result<Vec<CertificateDer<'static>>> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let all = all.ok().filter(|all| !all.is_empty());
        all.ok_or_else(|| self.missing("certificates", "x509"))
    }

    pub(super) fn key(&self) -> io::Result<PrivateKeyDer<'static>> {
        let key = PrivateKeyDer::from_pem_slice(&self.bytes)
            .map_err(|_| self.missing("an unencrypted private key", "pkey"))?;
        match super::provider().key_provider.load_private_key(key.clone_key()) {
            Ok(_) => Ok(key),
            Err(_) if self.bytes.windows(9).any(|it| it == b"ENCRYPTED") => {
                Err(self.missing("an unencrypted private key", "pkey"))
            }
            Err(_) => Err(self.error(&remedy::for_key(key.secret_der()))),
        }
    }

    fn missing(&self, what: &str, tool: &str) -> io::Error {
        let remedy = remedy::for_file(&self.bytes, tool).map(|it| format!(", but {it}"));
        self.error(&format!("expected {what} in PEM format{}", remedy.unwrap_or_default()))
    }

    pub(super) fn authorities(&self) -> io::Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.certificates()?);
        if roots.is_empty() { Err(self.error("no certificate is valid")) } else { Ok(roots) }
    }

    pub(super) fn error(&self, reason: &str) -> io::Error {
        invalid(format!("{}: {reason}", self.path.display()))
    }

    /// Describes an error in the combination of this certificate file with `key`.
    pub(super) fn pair_error(&self, key: &Self, error: &rustls::Error) -> io::Error {
        invalid(format!("{} and {}: {}", self.path.display(), key.path.display(), describe(error)))
    }
}

/// Removes the marks that some editors put before the first line. A file that was concatenated from
/// several has more than one.
pub(crate) fn without_byte_order_marks(text: &[u8]) -> Vec<u8> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines
        .flat_map(|line| line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line))
        .copied()
        .collect()
}
