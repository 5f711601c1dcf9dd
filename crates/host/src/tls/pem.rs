//! Reads certificates and keys. Errors name the file and never quote its contents.

#![expect(clippy::missing_errors_doc, reason = "every error names the file and what it lacks")]

use std::io;
use std::path::{Path, PathBuf};

use ringhold_types::text::lines;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::error::{describe, invalid};
use super::remedy;
use crate::text::read_lossy;

/// The contents of a PEM file.
#[derive(PartialEq, Eq)]
#[expect(missing_debug_implementations, reason = "it may hold a private key")]
pub struct PemFile {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl PemFile {
    pub fn read(path: &Path) -> io::Result<Self> {
        match read_pem(path) {
            Ok(bytes) => Ok(Self { path: path.to_owned(), bytes }),
            Err(error) => Err(invalid(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Returns the certificates, of which there is at least one.
    pub fn certificates(&self) -> io::Result<Vec<CertificateDer<'static>>> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let all = all.ok().filter(|all| !all.is_empty());
        all.ok_or_else(|| self.missing("certificates", "x509"))
    }

    pub fn key(&self) -> io::Result<PrivateKeyDer<'static>> {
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

    pub fn authorities(&self) -> io::Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.certificates()?);
        if roots.is_empty() { Err(self.error("no certificate is valid")) } else { Ok(roots) }
    }

    pub fn error(&self, reason: &str) -> io::Error {
        invalid(format!("{}: {reason}", self.path.display()))
    }

    /// Describes an error in the combination of this certificate file with `key`.
    pub fn pair_error(&self, key: &Self, error: &rustls::Error) -> io::Error {
        invalid(format!("{} and {}: {}", self.path.display(), key.path.display(), describe(error)))
    }
}

/// Reads a PEM file, with plain line ends. Text outside its sections may have any encoding.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let text = read_lossy(path)?;
    Ok(lines(&text).flat_map(|(_, line)| line.bytes().chain(*b"\n")).collect())
}
