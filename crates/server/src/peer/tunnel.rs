//! The TLS session of a peer connection.
//!
//! ```text
//! chunk = length:2 bytes      a part of the stream of frames
//!       | 0:2 proof proof     an announcement of the sender's secrets
//! ```
//!
//! Announcements let a connection outlive the secret with which it was opened. Reconnecting instead
//! would leave the writes in flight in doubt. A proof is derived from a secret, the sender's side
//! and the session's channel binding (RFC 9266), so it is useless anywhere else.
//!
//! No data hides in the session: every complete record is decrypted at once, and bytes count as
//! written only when the kernel has accepted their records.

use std::io::{self, BufRead as _, IoSlice, Write};
use std::{fmt, iter};

use arrayvec::ArrayVec;
use ringhold_membership::handshake::{Secret, is_equal};
use rustls::{AlertDescription, Connection, Error};

use super::security::{Secrets, derive};
use super::writer::PIECES_MAX;

const HEAD_LEN: usize = 2;
/// Maximum bytes that are encrypted ahead of the socket. With the head, they fill four records.
const CHUNK_LEN_MAX: usize = (64 << 10) - HEAD_LEN;
const PROOF_LEN: usize = 32;
const REGISTRATION_LEN: usize = HEAD_LEN + 2 * PROOF_LEN;

type Proof = [u8; PROOF_LEN];

/// An encrypted stream of bytes in each direction.
pub(crate) struct Tunnel {
    tls: Connection,
    chunks: Chunks,
    /// Bytes that [`Tunnel::write`] has encrypted but not yet reported as written.
    in_flight_len: usize,
    /// A secret that the peer has, provided that the TLS handshake succeeds.
    proven: Option<Secret>,
    /// The secrets that the peer knows this side to have.
    announced: Option<Secrets>,
    /// The error that ended the session.
    pub(super) failure: Option<Error>,
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tunnel")
    }
}

impl Tunnel {
    /// Wraps a new session, whose handshake shows that both sides have the secret `proven`.
    pub(super) fn new(mut tls: Connection, proven: Option<Secret>) -> Self {
        tls.set_buffer_limit(None);
        let announced = proven.clone().map(|secret| [secret.clone(), secret]);
        Self { tls, chunks: Chunks::default(), in_flight_len: 0, proven, announced, failure: None }
    }

    /// Consumes `received` and appends the data of all complete records to `plain`.
    ///
    /// # Errors
    ///
    /// Fails if the input is not authentic or the peer has ended the session.
    pub(crate) fn decrypt(&mut self, received: &[u8], plain: &mut Vec<u8>) -> Result<(), Error> {
        self.read_records(received, plain).inspect_err(|error| self.failure = Some(error.clone()))
    }

    fn read_records(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> Result<(), Error> {
        plain.reserve(received.len());
        while !received.is_empty() {
            match self.tls.read_tls(&mut received) {
                Ok(0) => return Err(Error::AlertReceived(AlertDescription::CloseNotify)),
                Ok(_) => {}
                Err(_) => return Err(Error::PeerSentOversizedRecord),
            }
            let processed = self.tls.process_new_packets();
            // The records before a bad one are authentic, and may hold replies.
            let mut reader = self.tls.reader();
            while let Ok(bytes @ [_, ..]) = reader.fill_buf() {
                let len = bytes.len();
                self.chunks.decode(bytes, plain);
                reader.consume(len);
            }
            processed?;
        }
        Ok(())
    }

    /// Sends a prefix of `slices`, which are not empty, and returns its length.
    ///
    /// # Errors
    ///
    /// Those of `socket`. A retry must start with the same bytes, as they are already encrypted.
    pub(crate) fn write(
        &mut self,
        socket: &mut dyn Write,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if self.in_flight_len == 0 {
            let slices = slices.iter().take(PIECES_MAX);
            let len = slices.clone().map(|it| it.len()).sum::<usize>().min(CHUNK_LEN_MAX);
            assert!(len > 0, "an empty chunk would be an announcement");
            let head = u16::try_from(len).expect("a chunk's length fits its head").to_le_bytes();
            let body = slices.scan(len, |left, slice| {
                let part = &slice[..slice.len().min(*left)];
                *left -= part.len();
                Some(part)
            });
            let mut chunk: ArrayVec<_, { PIECES_MAX + 1 }> =
                iter::once(&head[..]).chain(body).map(IoSlice::new).collect();
            // A write may stop early where the traffic keys are renewed.
            let mut rest = &mut chunk[..];
            while !rest.is_empty() {
                let encrypted_len = self.tls.writer().write_vectored(rest)?;
                IoSlice::advance_slices(&mut rest, encrypted_len);
            }
            self.in_flight_len = len;
        }
        self.flush(socket)?;
        Ok(std::mem::take(&mut self.in_flight_len))
    }

    /// Sends the pending records.
    pub(super) fn flush(&mut self, socket: &mut dyn Write) -> io::Result<()> {
        while self.tls.wants_write() {
            if self.tls.write_tls(socket)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Queues proofs of `secrets`, unless the peer has them or the handshake is incomplete.
    pub(super) fn announce(&mut self, secrets: &Secrets) {
        if self.announced.as_ref() != Some(secrets)
            && let Some([current, next]) = self.proofs(secrets, self.labels().0)
        {
            let announcement = [&[0; HEAD_LEN][..], &current, &next].concat();
            self.announced =
                self.tls.writer().write_all(&announcement).ok().map(|()| secrets.clone());
        }
    }

    /// Returns whether the peer has proven that it has one of `secrets`.
    pub(super) fn shares_secret(&mut self, secrets: &Secrets) -> bool {
        if self.tls.is_handshaking() {
            return false;
        }
        if self.proven.as_ref().is_some_and(|it| it.is_among(secrets)) {
            return true;
        }
        let Some(expected) = self.proofs(secrets, self.labels().1) else { return false };
        let is_received = |proof| self.chunks.proofs.iter().any(|it| is_equal(it, proof));
        let Some(idx) = expected.iter().position(is_received) else { return false };
        self.proven = Some(secrets[idx].clone());
        true
    }

    /// Returns the labels of this side's proofs and of the peer's.
    fn labels(&self) -> (&'static str, &'static str) {
        let (dialer, listener) = ("ringhold peer dialer", "ringhold peer listener");
        match self.tls {
            Connection::Client(_) => (dialer, listener),
            Connection::Server(_) => (listener, dialer),
        }
    }

    /// Returns `None` unless the session is established.
    fn proofs(&self, secrets: &Secrets, label: &str) -> Option<[Proof; 2]> {
        let binding =
            self.tls.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None).ok()?;
        Some(secrets.each_ref().map(|secret| derive(secret, Some(&binding), label)))
    }
}

/// The decoder of chunks.
#[derive(Default)]
struct Chunks {
    /// An incomplete head or announcement.
    head: ArrayVec<u8, REGISTRATION_LEN>,
    /// Bytes of the current chunk that have not arrived yet.
    remaining_len: usize,
    /// The peer's last announcement.
    proofs: ArrayVec<Proof, 2>,
}

impl Chunks {
    fn decode(&mut self, mut bytes: &[u8], plain: &mut Vec<u8>) {
        loop {
            let (data, rest) = bytes.split_at(self.remaining_len.min(bytes.len()));
            plain.extend_from_slice(data);
            self.remaining_len -= data.len();
            let Some((&byte, rest)) = rest.split_first() else { return };
            bytes = rest;
            self.head.push(byte);
            match self.head[..] {
                [0, 0, ref proofs @ ..] if self.head.is_full() => {
                    self.proofs = proofs.as_chunks().0.iter().copied().collect();
                }
                [] | [_] | [0, 0, ..] => continue,
                [low, high, ..] => self.remaining_len = u16::from_le_bytes([low, high]).into(),
            }
            self.head.clear();
        }
    }
}
