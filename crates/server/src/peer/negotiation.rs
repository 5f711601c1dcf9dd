//! The setup of a peer connection, without I/O: the [`Handshake`], then TLS if both sides agree.
//!
//! The handshake comes first. It keeps parties without the secret from causing public-key
//! operations and from seeing the key derived from the secret.

#[cfg(test)]
mod tests;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ringhold_membership::handshake::{Agreement, Handshake, HandshakeError, Protection, Step};
use rustls::{ClientConnection, ServerConnection, Side};

use super::rejection::Rejection;
use super::security::{Configs, Credentials, PeerSecurity};
use super::tunnel::Tunnel;
use ringhold_host::random::random_bytes;

/// A peer that is not authenticated after this many bytes of TLS is disconnected.
const HANDSHAKE_LEN_MAX: usize = 32 << 10;

/// One side of a connection that is being set up.
#[derive(Debug)]
pub(crate) struct Negotiation {
    side: Side,
    credentials: Arc<Credentials>,
    handshake: Handshake,
    tunnel: Option<Box<Tunnel>>,
    received_len: usize,
}

/// An authenticated connection.
#[derive(Debug)]
pub(crate) struct Established {
    pub(crate) agreement: Agreement,
    /// `None` for plain text.
    pub(crate) tunnel: Option<Box<Tunnel>>,
}

impl Negotiation {
    /// Creates the dialer's side. Fails if the system has no random bytes.
    pub(crate) fn dialer(security: &PeerSecurity) -> io::Result<Self> {
        let credentials = security.credentials();
        let handshake = Handshake::dialer(security.terms(&credentials), random_bytes()?);
        Ok(Self { side: Side::Client, credentials, handshake, tunnel: None, received_len: 0 })
    }

    /// Creates the listener's side and its greeting. Fails if the system has no random bytes.
    pub(crate) fn listener(security: &PeerSecurity) -> io::Result<(Self, Vec<u8>)> {
        let (side, credentials) = (Side::Server, security.credentials());
        let (handshake, greeting) =
            Handshake::listener(security.terms(&credentials), random_bytes()?);
        Ok((Self { side, credentials, handshake, tunnel: None, received_len: 0 }, greeting))
    }

    /// Returns whether further input may cause public-key operations.
    pub(crate) fn is_costly(&self) -> bool {
        self.tunnel.is_some() || self.credentials.certified.is_some()
    }

    /// Consumes `input` and appends the bytes to send to `output`. Once the connection is
    /// established, `input` holds the plain text of any frames that have arrived.
    ///
    /// # Errors
    ///
    /// [`Rejection`] if the peer is not trusted. The caller sends `output` and disconnects.
    pub(crate) fn advance(
        &mut self,
        input: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> Result<Option<Established>, Rejection> {
        let Some(agreement) = self.agree(input, output)? else { return Ok(None) };
        if agreement.protection == Protection::Plain {
            return Ok(Some(Established { agreement, tunnel: None }));
        }
        let mut tunnel = self.tunnel.take().map_or_else(|| self.start_tls(&agreement), Ok)?;
        let received = std::mem::take(input);
        self.received_len += received.len();
        let decrypted = tunnel.decrypt(&received, input);
        let secrets = &self.credentials.secrets;
        tunnel.announce(secrets);
        tunnel.flush(output).expect("a vector accepts all bytes");
        decrypted.map_err(Rejection::Tls)?;
        if tunnel.shares_secret(secrets) {
            return Ok(Some(Established { agreement, tunnel: Some(tunnel) }));
        }
        if !input.is_empty() {
            return Err(Rejection::Handshake(HandshakeError::WrongSecret));
        }
        if self.received_len > HANDSHAKE_LEN_MAX {
            return Err(Rejection::TooLong);
        }
        self.tunnel = Some(tunnel);
        Ok(None)
    }

    fn agree(
        &mut self,
        input: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> Result<Option<Agreement>, Rejection> {
        while self.handshake.agreement().is_none() {
            match self.handshake.step(input) {
                Ok(Step::Wait) => break,
                Ok(Step::Send(bytes) | Step::Done(bytes)) => output.extend(bytes),
                Err((error, bytes)) => {
                    output.extend(bytes);
                    return Err(Rejection::Handshake(error));
                }
            }
        }
        Ok(self.handshake.agreement().cloned())
    }

    fn start_tls(&self, agreement: &Agreement) -> Result<Box<Tunnel>, Rejection> {
        // A certificate proves no secret, so both sides then wait for an announcement. The dialer
        // thereby also learns that its certificate was accepted before it sends a frame.
        let (configs, proven) = match &self.credentials.certified {
            Some(it) if agreement.protection == Protection::Certificate => (it.clone(), None),
            _ => (Configs::of_secret(&agreement.secret), Some(agreement.secret.clone())),
        };
        let unnamed = Ipv4Addr::UNSPECIFIED.into();
        let tls = match self.side {
            Side::Client => ClientConnection::new(configs.client, unnamed).map(Into::into),
            Side::Server => ServerConnection::new(configs.server).map(Into::into),
        };
        Ok(Box::new(Tunnel::new(tls.map_err(Rejection::Tls)?, proven)))
    }
}
