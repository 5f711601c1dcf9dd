//! The cluster's secret, and how two nodes prove to each other that they know it, before either takes a frame.
//!
//! ```text
//! who listens   "RHP1" nonce                the nonces are 32 fresh random bytes
//! who dialled   nonce proof                 proof = HMAC-SHA-256(secret, "dialled" | nonce of the listener | own nonce)
//! who listens   proof                       the same with "listens"; 32 zeros: the secrets differ
//! ```
//!
//! Who dialled proves it first, so nobody is given anything to guess the secret from by dialling alone. Each proof names its
//! side, so none can be sent back. A cluster without a secret does the same with an empty one: a node that has one and a node
//! that has none find out. Frames are neither signed nor encrypted after that: who can change packets on the way is not kept
//! out.
//!
//! HMAC is that of RFC 2104 over the `sha2` crate.

#[cfg(test)]
mod tests;

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The shortest secret, in bytes: a random one of this length cannot be guessed.
pub const SECRET_LEN_MIN: usize = 16;
/// What who listens says first: these are connections of nodes.
const GREETING: &[u8; 4] = b"RHP1";
const NONCE_LEN: usize = 32;
const PROOF_LEN: usize = 32;
/// Instead of a proof: the other side's was wrong.
const REFUSAL: [u8; PROOF_LEN] = [0; PROOF_LEN];
/// The bytes that SHA-256 works on at a time.
const BLOCK_LEN: usize = 64;

/// Fresh random bytes, for one connection.
pub type Nonce = [u8; NONCE_LEN];

/// What all nodes of a cluster know, and nobody else.
#[derive(Clone, Default)]
pub struct Secret(Vec<u8>);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// A text that is too short for a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooShort {
    /// Its length in bytes.
    pub len: usize,
}

impl fmt::Display for TooShort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} bytes can be guessed: put at least {SECRET_LEN_MIN} random ones there, as `openssl rand -hex 32` makes them",
            self.len
        )
    }
}

impl std::error::Error for TooShort {}

impl Secret {
    /// The secret that a file's text is, without the space around it.
    ///
    /// # Errors
    ///
    /// [`TooShort`]: it is under [`SECRET_LEN_MIN`].
    pub fn parse(text: &str) -> Result<Self, TooShort> {
        let text = text.trim();
        if text.len() < SECRET_LEN_MIN {
            return Err(TooShort { len: text.len() });
        }
        // A hash is as long as HMAC's key may be.
        Ok(Self(Sha256::digest(text).to_vec()))
    }

    fn proof(&self, side: Side, listens: &Nonce, dialled: &Nonce) -> [u8; PROOF_LEN] {
        let label: &[u8] = match side {
            Side::Listens => b"listens",
            Side::Dialled => b"dialled",
        };
        hmac(&self.0, &[label, listens, dialled])
    }
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> [u8; PROOF_LEN] {
    assert!(key.len() <= BLOCK_LEN, "a key is a hash");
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
    Listens,
    Dialled,
}

/// Why a connection is not one between two nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unproven {
    /// The other side does not greet as a node does.
    NoNode,
    /// The other side has another secret, or none, or this side.
    WrongSecret,
}

impl fmt::Display for Unproven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoNode => "no node listens there for others: is this its --peer address?",
            Self::WrongSecret => {
                "it does not have the same secret: start all nodes of a cluster with the same --secret-file"
            }
        })
    }
}

impl std::error::Error for Unproven {}

/// What came of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// More has to come.
    Wait,
    /// This is to be sent, and more has to come.
    Send(Vec<u8>),
    /// Both sides know the secret: frames follow, after this if it is not empty.
    Done(Vec<u8>),
}

/// One side of the proof, on one connection.
#[derive(Clone, Debug)]
pub struct Handshake {
    secret: Secret,
    side: Side,
    own: Nonce,
    /// Who dialled: that of the listener, once it has come.
    other: Option<Nonce>,
}

impl Handshake {
    /// The side that listens, and what it sends at once.
    #[must_use]
    pub fn listens(secret: Secret, own: Nonce) -> (Self, Vec<u8>) {
        let greeting = [&GREETING[..], &own].concat();
        (Self { secret, side: Side::Listens, own, other: None }, greeting)
    }

    /// The side that dialled.
    #[must_use]
    pub fn dialled(secret: Secret, own: Nonce) -> Self {
        Self { secret, side: Side::Dialled, own, other: None }
    }

    /// Takes what it needs off the front of `input`, if that is all there.
    ///
    /// # Errors
    ///
    /// [`Unproven`]: the connection is to be closed, once the bytes that come with the error are sent.
    pub fn step(&mut self, input: &mut Vec<u8>) -> Result<Step, (Unproven, Vec<u8>)> {
        match (self.side, self.other) {
            (Side::Listens, _) => {
                let Some(nonce) = input.first_chunk::<NONCE_LEN>().copied() else {
                    return Ok(Step::Wait);
                };
                let Some(proof) = take(input, NONCE_LEN) else { return Ok(Step::Wait) };
                if !is_equal(&proof, &self.secret.proof(Side::Dialled, &self.own, &nonce)) {
                    return Err((Unproven::WrongSecret, REFUSAL.to_vec()));
                }
                let proof = self.secret.proof(Side::Listens, &self.own, &nonce);
                Ok(Step::Done(proof.to_vec()))
            }
            (Side::Dialled, None) => {
                let known = input.len().min(GREETING.len());
                if input[..known] != GREETING[..known] {
                    return Err((Unproven::NoNode, Vec::new()));
                }
                let Some(nonce) = take(input, GREETING.len()) else { return Ok(Step::Wait) };
                self.other = Some(nonce);
                let proof = self.secret.proof(Side::Dialled, &nonce, &self.own);
                Ok(Step::Send([self.own, proof].concat()))
            }
            (Side::Dialled, Some(nonce)) => {
                let Some(proof) = take(input, 0) else { return Ok(Step::Wait) };
                if !is_equal(&proof, &self.secret.proof(Side::Listens, &nonce, &self.own)) {
                    return Err((Unproven::WrongSecret, Vec::new()));
                }
                Ok(Step::Done(Vec::new()))
            }
        }
    }
}

/// Takes the 32 bytes after the first `before` off `input`, and those before them too; `None`: they are not all there.
fn take(input: &mut Vec<u8>, before: usize) -> Option<[u8; 32]> {
    let found = input.get(before..)?.first_chunk().copied()?;
    input.drain(..before + found.len());
    Some(found)
}

fn is_equal(one: &[u8; PROOF_LEN], other: &[u8; PROOF_LEN]) -> bool {
    one.ct_eq(other).into()
}

const _: () = assert!(NONCE_LEN == PROOF_LEN, "`take` takes either");
