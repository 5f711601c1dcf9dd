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
//! mismatch.
//!
//! The handshake also selects the [`Protection`] of the connection, which the caller then sets up.
//! A side that can encrypt puts an offer into its nonce. The proofs
//! cover both nonces, so an offer cannot be removed in transit. If both sides make an offer, the
//! dialer sends a proof for each of its two secrets.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use ringhold_types::text::lines;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// Minimum length of a secret, in bytes. A random secret of this length cannot be guessed.
pub(crate) const SECRET_LEN_MIN: usize = 16;
/// A secret with fewer distinct bytes is not random. 32 random hexadecimal digits have about 14.
const SYMBOLS_MIN: usize = 8;
/// The listener's first bytes, which identify the peer protocol.
const GREETING: &[u8; 4] = b"RHP1";
const NONCE_LEN: usize = 32;
const PROOF_LEN: usize = 32;
/// The end of a listener's nonce. Without it, a dialer of release 0.4.0 derives another key.
const LINES_MARK: &[u8; 8] = b"by lines";
/// The start of an offer. One byte with the [`Protection`] follows.
const OFFER_MARK: &[u8; 7] = b"TLS 1.3";
/// The position of an offer in a nonce. The bytes before it are always random.
const OFFER_AT: usize = 16;
/// Sent instead of a proof when the dialer's proof is wrong.
const REFUSAL: [u8; PROOF_LEN] = [0; PROOF_LEN];

/// Random bytes that are used for only one connection.
pub(crate) type Nonce = [u8; NONCE_LEN];

/// The secret shared by all nodes of a cluster.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret {
    /// Digest of the secret's lines.
    key: Vec<u8>,
    is_weak: bool,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The error for a secret that is too short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the secret is too short ({} bytes): use at least {SECRET_LEN_MIN} random bytes, for example \
     from `openssl rand -hex 32`",
    .len
)]
pub struct TooShort {
    /// Actual length, in bytes.
    pub len: usize,
}

impl Secret {
    /// Parses the contents of a secret file. Ignores a byte order mark, spaces around lines, blank
    /// lines and comments. A comment starts with `#` and a space, as a random secret may start with
    /// `#`.
    ///
    /// # Errors
    ///
    /// [`TooShort`] if the secret has fewer than [`SECRET_LEN_MIN`] bytes.
    pub fn parse(text: &str) -> Result<Self, TooShort> {
        let lines = lines(text).map(|(_, line)| line).filter(|line| !Self::is_comment(line));
        let secret = lines.collect::<Vec<_>>().join("\n");
        if secret.len() < SECRET_LEN_MIN {
            return Err(TooShort { len: secret.len() });
        }
        let is_weak = BTreeSet::from_iter(secret.bytes()).len() < SYMBOLS_MIN;
        Ok(Self { key: Sha256::digest(&secret).to_vec(), is_weak })
    }

    /// Returns whether [`Secret::parse`] leaves a line out as a comment.
    #[must_use]
    pub fn is_comment(line: &str) -> bool {
        line.split_whitespace().next() == Some("#")
    }

    /// Returns whether the secret is evidently not random.
    #[must_use]
    pub fn is_weak(&self) -> bool {
        self.is_weak
    }

    /// Returns the material from which to derive keys. It is empty if there is no secret.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns whether one of `secrets` differs from this one at most in comments and spacing.
    #[must_use]
    pub fn is_among(&self, secrets: &[Self]) -> bool {
        secrets.iter().any(|secret| secret.key == self.key)
    }
}

/// The protection of the traffic after the handshake, from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protection {
    /// None.
    Plain = 0,
    /// TLS with a key that is derived from the secret.
    Secret = 1,
    /// TLS with certificates.
    Certificate = 2,
}

impl Protection {
    fn offered_in(nonce: &Nonce) -> Self {
        match nonce[OFFER_AT..].strip_prefix(OFFER_MARK) {
            Some([1, ..]) => Self::Secret,
            Some([2..=u8::MAX, ..]) => Self::Certificate,
            _ => Self::Plain,
        }
    }

    fn offer_in(self, nonce: &mut Nonce) {
        if self != Self::Plain {
            nonce[OFFER_AT..][..OFFER_MARK.len()].copy_from_slice(OFFER_MARK);
            nonce[OFFER_AT + OFFER_MARK.len()] = self as u8;
        }
    }
}

/// The conditions on which one side accepts a connection.
#[derive(Clone, Debug)]
pub struct Terms {
    /// The current secret and the next one, which may be equal. The peer needs either.
    pub secrets: [Secret; 2],
    /// The strongest protection that this side supports. A connection gets the weaker offer.
    pub offered: Protection,
    /// The weakest protection that this side accepts.
    pub required: Protection,
    /// Whether a peer that offers no protection is accepted too, and is taken to have no secret.
    pub accepts_unsecured: bool,
}

impl Terms {
    /// Returns whether `agreement` is with a peer without credentials, which these terms accept.
    #[must_use]
    pub fn excuses(&self, agreement: &Agreement) -> bool {
        self.accepts_unsecured
            && agreement.protection == Protection::Plain
            && agreement.secret.key.is_empty()
    }

    /// Drops all credentials and requirements if the peer with the nonce `other` is unsecured and
    /// acceptable.
    fn adapt_to(&mut self, other: &Nonce) {
        if self.accepts_unsecured && Protection::offered_in(other) == Protection::Plain {
            (self.secrets, self.required) = (Default::default(), Protection::Plain);
        }
    }
}

/// The terms of a node that does not encrypt.
impl From<Secret> for Terms {
    fn from(secret: Secret) -> Self {
        let secrets = [secret.clone(), secret];
        let (offered, required) = (Protection::Plain, Protection::Plain);
        Self { secrets, offered, required, accepts_unsecured: false }
    }
}

/// The outcome of a handshake, which is the same on both sides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// The secret that both sides have.
    pub secret: Secret,
    /// The protection to set up before the first frame.
    pub protection: Protection,
}

fn proof_of(key: &[u8], side: Side, listener: &Nonce, dialer: &Nonce) -> [u8; PROOF_LEN] {
    let label: &[u8] = match side {
        Side::Listener => b"listens",
        Side::Dialer => b"dialled",
    };
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.chain_update(label)
        .chain_update(listener)
        .chain_update(dialer)
        .finalize()
        .into_bytes()
        .into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Listener,
    Dialer,
}

/// The reason why a handshake failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The other side did not send the peer protocol's greeting.
    #[error("the address is not a Ringhold peer port: is this the node's --peer address?")]
    NotAPeer,
    /// The secrets differ, or only one side has a secret.
    #[error(
        "the cluster secret does not match: start all nodes of a cluster with the same \
         --secret-file, and add --allow-without secret while some have none; a node that has a \
         password and no secret admits no peer"
    )]
    WrongSecret,
    /// The other side has the secret but does not encrypt, which this side requires.
    #[error(
        "the peer does not encrypt its traffic: give it the same --secret-file, or upgrade its \
         cluster to 0.4.0 first"
    )]
    Unencrypted,
    /// Only one side has a certificate.
    #[error(
        "only one of the two nodes uses mutual TLS: set --peer-tls-cert-file on all nodes or on \
         none, and use the same --secret-file"
    )]
    OneCertificate,
}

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
    terms: Terms,
    side: Side,
    own: Nonce,
    /// On the dialer: the listener's nonce, once received.
    other: Option<Nonce>,
    agreement: Option<Agreement>,
}

impl Handshake {
    /// Creates the listener's side and returns it with the greeting to send immediately.
    #[must_use]
    pub fn listener(terms: impl Into<Terms>, mut own: Nonce) -> (Self, Vec<u8>) {
        own[NONCE_LEN - LINES_MARK.len()..].copy_from_slice(LINES_MARK);
        let handshake = Self::new(terms.into(), Side::Listener, own);
        let greeting = [&GREETING[..], &handshake.own].concat();
        (handshake, greeting)
    }

    /// Creates the dialer's side.
    #[must_use]
    pub fn dialer(terms: impl Into<Terms>, own: Nonce) -> Self {
        Self::new(terms.into(), Side::Dialer, own)
    }

    fn new(terms: Terms, side: Side, mut own: Nonce) -> Self {
        terms.offered.offer_in(&mut own);
        Self { terms, side, own, other: None, agreement: None }
    }

    /// Returns the outcome, or `None` before [`Step::Done`].
    #[must_use]
    pub fn agreement(&self) -> Option<&Agreement> {
        self.agreement.as_ref()
    }

    /// Consumes the next handshake message from the front of `input`, if it is complete.
    ///
    /// # Errors
    ///
    /// [`HandshakeError`] if authentication fails. The caller must send the accompanying bytes and
    /// close the connection.
    pub fn step(&mut self, input: &mut Vec<u8>) -> Result<Step, (HandshakeError, Vec<u8>)> {
        match (self.side, self.other) {
            (Side::Listener, _) => self.check_dialer(input).map_err(|it| (it, REFUSAL.to_vec())),
            (Side::Dialer, None) => self.answer_greeting(input).map_err(|it| (it, Vec::new())),
            (Side::Dialer, Some(nonce)) => {
                self.check_listener(&nonce, input).map_err(|it| (it, Vec::new()))
            }
        }
    }

    fn answer_greeting(&mut self, input: &mut Vec<u8>) -> Result<Step, HandshakeError> {
        let known = input.len().min(GREETING.len());
        if input[..known] != GREETING[..known] {
            return Err(HandshakeError::NotAPeer);
        }
        let Some(nonce) = take(input, GREETING.len()) else { return Ok(Step::Wait) };
        self.other = Some(nonce);
        self.terms.adapt_to(&nonce);
        let secrets = self.terms.secrets.iter().take(self.proof_count(&nonce));
        let proofs = secrets.flat_map(|it| proof_of(&it.key, Side::Dialer, &nonce, &self.own));
        Ok(Step::Send(self.own.into_iter().chain(proofs).collect()))
    }

    fn check_dialer(&mut self, input: &mut Vec<u8>) -> Result<Step, HandshakeError> {
        let Some(&nonce) = input.first_chunk::<NONCE_LEN>() else { return Ok(Step::Wait) };
        self.terms.adapt_to(&nonce);
        let len = NONCE_LEN + self.proof_count(&nonce) * PROOF_LEN;
        let Some(proofs) = input.get(NONCE_LEN..len) else { return Ok(Step::Wait) };
        let proven = self.terms.secrets.iter().find(|secret| {
            let expected = proof_of(&secret.key, Side::Dialer, &self.own, &nonce);
            proofs.as_chunks().0.iter().any(|proof| is_equal(proof, &expected))
        });
        let secret = proven.ok_or(HandshakeError::WrongSecret)?;
        self.agreement = Some(self.agree(secret, &nonce)?);
        input.drain(..len);
        Ok(Step::Done(proof_of(&secret.key, Side::Listener, &self.own, &nonce).to_vec()))
    }

    fn check_listener(
        &mut self,
        nonce: &Nonce,
        input: &mut Vec<u8>,
    ) -> Result<Step, HandshakeError> {
        let Some(proof) = take(input, 0) else { return Ok(Step::Wait) };
        let proven = self.terms.secrets.iter().find(|secret| {
            is_equal(&proof, &proof_of(&secret.key, Side::Listener, nonce, &self.own))
        });
        // A refusal carries no reason.
        let cause = match (self.terms.offered, Protection::offered_in(nonce)) {
            (Protection::Plain | Protection::Secret, Protection::Certificate) => {
                HandshakeError::OneCertificate
            }
            _ => HandshakeError::WrongSecret,
        };
        self.agreement = Some(self.agree(proven.ok_or(cause)?, nonce)?);
        Ok(Step::Done(Vec::new()))
    }

    fn protection(&self, other: &Nonce) -> Protection {
        self.terms.offered.min(Protection::offered_in(other))
    }

    /// Returns the number of proofs that the dialer sends.
    fn proof_count(&self, other: &Nonce) -> usize {
        if self.protection(other) == Protection::Plain { 1 } else { self.terms.secrets.len() }
    }

    fn agree(&self, secret: &Secret, other: &Nonce) -> Result<Agreement, HandshakeError> {
        let protection = self.protection(other);
        match self.terms.required {
            required if protection >= required => {
                Ok(Agreement { secret: secret.clone(), protection })
            }
            Protection::Certificate => Err(HandshakeError::OneCertificate),
            Protection::Plain | Protection::Secret => Err(HandshakeError::Unencrypted),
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

/// Compares two proofs in constant time.
#[must_use]
pub fn is_equal(one: &[u8; PROOF_LEN], other: &[u8; PROOF_LEN]) -> bool {
    one.ct_eq(other).into()
}

const _: () = assert!(NONCE_LEN == PROOF_LEN, "`take` is used for both nonces and proofs");
