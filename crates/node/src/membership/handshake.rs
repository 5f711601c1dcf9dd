//! Mutual authentication with the cluster secret, performed before a connection carries any frame.
//!
//! ```text
//! listener   "RHP1" nonce   nonces are 32 random bytes, but this one ends in "by lines"
//! dialer     nonce proof    HMAC-SHA-256(secret, "dialled" | listener nonce | dialer nonce)
//! listener   proof          the same with "listens", or 32 zeros if the secrets differ
//! ```
//!
//! The dialer authenticates first, so merely connecting reveals nothing from which to guess the
//! secret. Each proof includes its side, which prevents reflection. A cluster without a secret runs
//! the same handshake with an empty one, so a node with a secret and a node without one detect the
//! mismatch. Later frames are neither signed nor encrypted, so this does not protect against an
//! attacker who can modify packets in transit.
//!
//! HMAC follows RFC 2104 and is built on the `sha2` crate.

#[cfg(test)]
mod tests;

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// Minimum length of a secret, in bytes. A random secret of this length cannot be guessed.
pub(crate) const SECRET_LEN_MIN: usize = 16;
/// The listener's first bytes, which identify the peer protocol.
const GREETING: &[u8; 4] = b"RHP1";
const NONCE_LEN: usize = 32;
const PROOF_LEN: usize = 32;
/// The end of the nonce of a listener that accepts both keys of a [`Secret`].
const LINES_MARK: &[u8; 8] = b"by lines";
/// Sent instead of a proof when the dialer's proof is wrong.
const REFUSAL: [u8; PROOF_LEN] = [0; PROOF_LEN];
/// Block size of SHA-256, in bytes.
const BLOCK_LEN: usize = 64;

/// Random bytes that are used for only one connection.
pub(crate) type Nonce = [u8; NONCE_LEN];

/// The secret shared by all nodes of a cluster.
#[derive(Clone, Default)]
pub struct Secret {
    /// Digest of the secret's lines.
    key: Vec<u8>,
    /// Digest of the whole file, including comments, which older releases use as the key.
    legacy_key: Vec<u8>,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The error for a secret that is too short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooShort {
    /// Actual length, in bytes.
    pub len: usize,
}

impl fmt::Display for TooShort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the secret is too short ({} bytes): use at least {SECRET_LEN_MIN} random bytes, for \
             example from `openssl rand -hex 32`",
            self.len
        )
    }
}

impl std::error::Error for TooShort {}

impl Secret {
    /// Parses the contents of a secret file. Ignores a byte order mark, spaces around lines, blank
    /// lines and comments. A comment starts with `#` and a space, as a random secret may start with
    /// `#`.
    ///
    /// # Errors
    ///
    /// [`TooShort`] if the secret has fewer than [`SECRET_LEN_MIN`] bytes.
    pub fn parse(text: &str) -> Result<Self, TooShort> {
        let is_secret = |line: &&str| line.split_whitespace().next().is_some_and(|it| it != "#");
        let lines = text.trim_start_matches('\u{FEFF}').lines().map(str::trim).filter(is_secret);
        let secret = lines.collect::<Vec<_>>().join("\n");
        if secret.len() < SECRET_LEN_MIN {
            return Err(TooShort { len: secret.len() });
        }
        // Hash the secret so that the HMAC key fits into one block.
        let digest = |text: &str| Sha256::digest(text).to_vec();
        Ok(Self { key: digest(&secret), legacy_key: digest(text.trim()) })
    }

    /// Returns the key that the listener with this nonce accepts.
    fn key_for(&self, listener: &Nonce) -> &[u8] {
        if listener.ends_with(LINES_MARK) { &self.key } else { &self.legacy_key }
    }
}

fn proof_of(key: &[u8], side: Side, listener: &Nonce, dialer: &Nonce) -> [u8; PROOF_LEN] {
    let label: &[u8] = match side {
        Side::Listener => b"listens",
        Side::Dialer => b"dialled",
    };
    hmac(key, &[label, listener, dialer])
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> [u8; PROOF_LEN] {
    assert!(key.len() <= BLOCK_LEN, "the HMAC key fits into one block");
    let padded = |pad: u8| {
        let mut block = [pad; BLOCK_LEN];
        block.iter_mut().zip(key).for_each(|(byte, key)| *byte ^= key);
        Sha256::new_with_prefix(block)
    };
    let inner = parts.iter().fold(padded(0x36), |hash, part| hash.chain_update(part));
    padded(0x5C).chain_update(inner.finalize()).finalize().into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Listener,
    Dialer,
}

/// The reason why a handshake failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeError {
    /// The other side did not send the peer protocol's greeting.
    NotAPeer,
    /// The secrets differ, or only one side has a secret.
    WrongSecret,
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotAPeer => {
                "the address is not a Ringhold peer port: is this the node's --peer address?"
            }
            Self::WrongSecret => {
                "the cluster secret does not match: start all nodes of a cluster with the same \
                 --secret-file"
            }
        })
    }
}

impl std::error::Error for HandshakeError {}

/// The result of a handshake step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// More input is needed.
    Wait,
    /// Send these bytes, then wait for more input.
    Send(Vec<u8>),
    /// Both sides are authenticated. Send these bytes, if any, before the first frame.
    Done(Vec<u8>),
}

/// One side of the handshake on a connection.
#[derive(Clone, Debug)]
pub struct Handshake {
    secret: Secret,
    side: Side,
    own: Nonce,
    /// On the dialer: the listener's nonce, once received.
    other: Option<Nonce>,
}

impl Handshake {
    /// Creates the listener's side and returns it with the greeting to send immediately.
    #[must_use]
    pub fn listener(secret: Secret, mut own: Nonce) -> (Self, Vec<u8>) {
        own[NONCE_LEN - LINES_MARK.len()..].copy_from_slice(LINES_MARK);
        let greeting = [&GREETING[..], &own].concat();
        (Self { secret, side: Side::Listener, own, other: None }, greeting)
    }

    /// Creates the dialer's side.
    #[must_use]
    pub fn dialer(secret: Secret, own: Nonce) -> Self {
        Self { secret, side: Side::Dialer, own, other: None }
    }

    /// Consumes the next handshake message from the front of `input`, if it is complete.
    ///
    /// # Errors
    ///
    /// [`HandshakeError`] if authentication fails. The caller must send the accompanying bytes and
    /// close the connection.
    pub fn step(&mut self, input: &mut Vec<u8>) -> Result<Step, (HandshakeError, Vec<u8>)> {
        match (self.side, self.other) {
            (Side::Listener, _) => {
                let Some(nonce) = input.first_chunk::<NONCE_LEN>().copied() else {
                    return Ok(Step::Wait);
                };
                let Some(proof) = take(input, NONCE_LEN) else { return Ok(Step::Wait) };
                let keys = [&self.secret.key, &self.secret.legacy_key];
                let is_proven = |key: &&Vec<u8>| {
                    is_equal(&proof, &proof_of(key, Side::Dialer, &self.own, &nonce))
                };
                let Some(key) = keys.into_iter().find(is_proven) else {
                    return Err((HandshakeError::WrongSecret, REFUSAL.to_vec()));
                };
                Ok(Step::Done(proof_of(key, Side::Listener, &self.own, &nonce).to_vec()))
            }
            (Side::Dialer, None) => {
                let known = input.len().min(GREETING.len());
                if input[..known] != GREETING[..known] {
                    return Err((HandshakeError::NotAPeer, Vec::new()));
                }
                let Some(nonce) = take(input, GREETING.len()) else { return Ok(Step::Wait) };
                self.other = Some(nonce);
                let proof = proof_of(self.secret.key_for(&nonce), Side::Dialer, &nonce, &self.own);
                Ok(Step::Send([self.own, proof].concat()))
            }
            (Side::Dialer, Some(nonce)) => {
                let Some(proof) = take(input, 0) else { return Ok(Step::Wait) };
                let key = self.secret.key_for(&nonce);
                if !is_equal(&proof, &proof_of(key, Side::Listener, &nonce, &self.own)) {
                    return Err((HandshakeError::WrongSecret, Vec::new()));
                }
                Ok(Step::Done(Vec::new()))
            }
        }
    }
}

/// Removes `before` bytes and the next 32 from `input` and returns those 32, or `None` if `input`
/// is too short.
fn take(input: &mut Vec<u8>, before: usize) -> Option<[u8; 32]> {
    let found = input.get(before..)?.first_chunk().copied()?;
    input.drain(..before + found.len());
    Some(found)
}

fn is_equal(one: &[u8; PROOF_LEN], other: &[u8; PROOF_LEN]) -> bool {
    one.ct_eq(other).into()
}

const _: () = assert!(NONCE_LEN == PROOF_LEN, "`take` is used for both nonces and proofs");
