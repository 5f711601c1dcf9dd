//! Client passwords, stored as SHA-256 digests and compared in constant time.
//!
//! A password file holds one password per line, so a new password can be rolled out before the old
//! one is revoked. A line is either the plaintext password or `sha256:` followed by the 64
//! hexadecimal digits of its digest, which keeps the plaintext out of the file. Redis stores
//! passwords the same way (ACL documentation, "How passwords are stored internally"), and the same
//! advice applies: the hash is fast, so use long random passwords.

use std::fmt;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

/// Maximum number of passwords in a file.
pub(crate) const PASSWORDS_MAX: usize = 64;

/// The only valid user name in `AUTH username password`.
pub(crate) const DEFAULT_USER: &[u8] = b"default";

/// The passwords that clients may authenticate with. An empty set disables authentication.
#[derive(Default)]
pub struct Passwords {
    digests: RwLock<Vec<[u8; 32]>>,
    /// Fixed for the life of the node, so that the request path reads it without the lock.
    are_required: bool,
}

impl Clone for Passwords {
    fn clone(&self) -> Self {
        Self { digests: RwLock::new(self.digests().clone()), are_required: self.are_required }
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").field("count", &self.digests().len()).finish()
    }
}

/// An invalid password file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordsError {
    /// The file contains no password, which would lock out every client.
    Empty,
    /// A `sha256:` prefix is not followed by exactly 64 hexadecimal digits.
    BadDigest {
        /// Line number, starting at 1.
        line: usize,
    },
    /// The file contains more than [`PASSWORDS_MAX`] passwords.
    TooMany,
}

impl fmt::Display for PasswordsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(
                f,
                "the file contains no password: write one per line; a line that starts with `#` is a comment"
            ),
            Self::BadDigest { line } => {
                write!(f, "line {line}: `sha256:` must be followed by 64 hexadecimal digits")
            }
            Self::TooMany => write!(f, "the file contains more than {PASSWORDS_MAX} passwords"),
        }
    }
}

impl std::error::Error for PasswordsError {}

impl Passwords {
    /// Parses the contents of a password file, skipping blank lines and `#` comments. A byte
    /// order mark and the spaces around a password are not part of it.
    ///
    /// # Errors
    ///
    /// [`PasswordsError`] if the file has no passwords, too many, or a malformed digest.
    pub fn parse(text: &str) -> Result<Self, PasswordsError> {
        let mut digests = Vec::new();
        for (idx, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            digests.push(match line.strip_prefix("sha256:") {
                Some(digits) => hex32(digits).ok_or(PasswordsError::BadDigest { line: idx + 1 })?,
                None => Sha256::digest(line.as_bytes()).into(),
            });
        }
        match digests.len() {
            0 => Err(PasswordsError::Empty),
            1..=PASSWORDS_MAX => Ok(Self { digests: RwLock::new(digests), are_required: true }),
            _ => Err(PasswordsError::TooMany),
        }
    }

    /// Replaces the accepted passwords. This does not change [`Self::are_required`].
    pub fn replace(&self, new: Self) {
        let new = new.digests.into_inner().unwrap_or_else(PoisonError::into_inner);
        *self.digests.write().unwrap_or_else(PoisonError::into_inner) = new;
    }

    fn digests(&self) -> RwLockReadGuard<'_, Vec<[u8; 32]>> {
        self.digests.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether clients must authenticate.
    #[must_use]
    pub fn are_required(&self) -> bool {
        self.are_required
    }

    /// Returns whether `password` is valid. The running time depends only on the length of
    /// `password`.
    #[must_use]
    pub fn accept(&self, password: &[u8]) -> bool {
        let digest: [u8; 32] = Sha256::digest(password).into();
        let found = self
            .digests()
            .iter()
            .fold(Choice::from(0), |found, known| found | known.as_slice().ct_eq(&digest));
        bool::from(found)
    }
}

fn hex32(digits: &str) -> Option<[u8; 32]> {
    let mut digest = [0; 32];
    let pairs = digits.trim().as_bytes().chunks(2);
    if pairs.len() != digest.len() {
        return None;
    }
    for (byte, pair) in digest.iter_mut().zip(pairs) {
        let text = std::str::from_utf8(pair).ok().filter(|text| text.len() == 2)?;
        *byte = u8::from_str_radix(text, 16).ok()?;
    }
    Some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_plaintext_and_hashed_lines() {
        let digest = "sha256:5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";
        let passwords = Passwords::parse(&format!("\u{feff}# a\n secret \r\n \n{digest}\n"))
            .expect("two passwords");
        assert!(passwords.are_required());
        for (password, is_accepted) in [
            ("secret", true),
            ("password", true),
            ("# a", false),
            ("Secret", false),
            (digest, false),
        ] {
            assert_eq!(passwords.accept(password.as_bytes()), is_accepted, "{password}");
        }
        assert_eq!(format!("{passwords:?}"), "Passwords { count: 2 }");
    }

    #[test]
    fn invalid_password_files_are_rejected() {
        assert_eq!(Passwords::parse("\n\n").err(), Some(PasswordsError::Empty));
        assert_eq!(
            Passwords::parse("a\nsha256:12").err(),
            Some(PasswordsError::BadDigest { line: 2 })
        );
        assert_eq!(Passwords::parse(&"x\n".repeat(65)).err(), Some(PasswordsError::TooMany));
    }

    #[test]
    fn authentication_is_off_without_passwords() {
        assert!(!Passwords::default().are_required());
    }
}
