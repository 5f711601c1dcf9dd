//! Client passwords, stored as SHA-256 digests and compared in constant time.
//!
//! A password file holds one password per line, so a new password can be rolled out before the old
//! one is revoked. A line is either the plaintext password or `sha256:` followed by the 64
//! hexadecimal digits of its digest, which keeps the plaintext out of the file. Redis stores
//! passwords the same way (ACL documentation, "How passwords are stored internally"), and the same
//! advice applies: the hash is fast, so use long random passwords.

use ringhold_types::text::content_lines;
use std::fmt;

use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

/// Maximum number of passwords of a user.
pub(crate) const PASSWORDS_MAX: usize = 64;

pub(crate) type PasswordDigest = [u8; 32];

/// The passwords that a user may authenticate with.
#[derive(Clone, Default)]
pub struct Passwords {
    pub(crate) digests: Vec<PasswordDigest>,
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").field("count", &self.digests.len()).finish()
    }
}

/// An invalid password file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordsError {
    /// The file contains no password, which would lock out every client.
    #[error(
        "the file contains no password: write one per line; a line that starts with `#` is a \
         comment"
    )]
    Empty,
    /// A `sha256:` prefix is not followed by exactly 64 hexadecimal digits.
    #[error("line {line}: `sha256:` must be followed by 64 hexadecimal digits")]
    BadDigest {
        /// Line number, starting at 1.
        line: usize,
    },
    /// The file contains more than [`PASSWORDS_MAX`] passwords.
    #[error("the file contains more than {PASSWORDS_MAX} passwords")]
    TooMany,
}

impl Passwords {
    /// Parses the contents of a password file, skipping blank lines and `#` comments. The
    /// spaces around a password are not part of it.
    ///
    /// # Errors
    ///
    /// [`PasswordsError`] if the file has no passwords, too many, or a malformed digest.
    pub fn parse(text: &str) -> Result<Self, PasswordsError> {
        let mut digests = Vec::new();
        for (number, line) in content_lines(text) {
            digests.push(match line.strip_prefix("sha256:") {
                Some(digits) => hex32(digits).ok_or(PasswordsError::BadDigest { line: number })?,
                None => digest_of(line.as_bytes()),
            });
        }
        match digests.len() {
            0 => Err(PasswordsError::Empty),
            1..=PASSWORDS_MAX => Ok(Self { digests }),
            _ => Err(PasswordsError::TooMany),
        }
    }

    /// Returns the set with only `password`.
    #[must_use]
    pub fn of(password: &[u8]) -> Self {
        Self { digests: vec![digest_of(password)] }
    }

    /// Returns whether `digest` is that of a valid password, in constant time.
    pub(crate) fn accept(&self, digest: &PasswordDigest) -> bool {
        let matches = self.digests.iter().map(|known| known.as_slice().ct_eq(digest));
        matches.fold(Choice::from(0), |found, is_same| found | is_same).into()
    }

    /// Returns the digests in hexadecimal.
    pub(crate) fn hex_digests(&self) -> impl ExactSizeIterator<Item = String> {
        self.digests.iter().map(hex::encode)
    }
}

pub(crate) fn digest_of(password: &[u8]) -> PasswordDigest {
    Sha256::digest(password).into()
}

pub(crate) fn hex32(digits: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(digits.trim()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_plaintext_and_hashed_lines() {
        let digest = "sha256:5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";
        let passwords = Passwords::parse(&format!("\u{feff}# a\n secret \r\n \n{digest}\n"))
            .expect("two passwords");
        for (password, is_accepted) in [
            ("secret", true),
            ("password", true),
            ("# a", false),
            ("Secret", false),
            (digest, false),
        ] {
            assert_eq!(
                passwords.accept(&digest_of(password.as_bytes())),
                is_accepted,
                "{password}"
            );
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
}
