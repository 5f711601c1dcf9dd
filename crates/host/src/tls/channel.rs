//! The TLS state of one connection, without its socket.
//!
//! Reads drive the handshake. Writes need no flush: while the socket has not accepted all of the
//! ciphertext, the last byte of the plain text is reported as unwritten. The caller therefore waits
//! for the socket and writes that byte again, as it would without TLS, and its backpressure and
//! timeouts apply unchanged.
//!
//! In addition to the incomplete record in rustls, a channel buffers at most one read of
//! [`READ_LEN`] and one write of [`SEALED_LEN_MAX`]. Empty buffers are freed.
//!
//! On a port where TLS is optional, the client's first byte decides. A channel that finds plain
//! text passes all bytes through unchanged.

#![expect(clippy::missing_errors_doc, reason = "every error is the socket's or that of rustls")]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufRead as _, ErrorKind, IoSlice, Read, Write};

use rustls::Connection;

use super::error::{describe, invalid};

/// Bytes of ciphertext per read from the socket.
const READ_LEN: usize = 32 * 1024;
/// Maximum bytes of plain text that are encrypted before the socket has accepted them.
pub const SEALED_LEN_MAX: usize = 32 * 1024;
/// Maximum overhead in bytes for one buffer of plain text. That is enough for one byte per
/// record, and stops a client whose records are empty or all padding from holding the thread.
const RECEIVED_LEN_MAX: usize = 4 << 20;
/// The first byte of every TLS connection (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

thread_local! {
    /// The read buffer for all channels of a thread. rustls itself reads only 4 KiB per call.
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_LEN]);
}

/// What a server does with a client that does not use TLS.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub enum PlainText {
    /// Sends this reply and fails.
    Refuse(&'static str),
    /// Serves the client, and reports the length of each read.
    Accept(Observer),
}

type Observer = Box<dyn Fn(usize) + Send + Sync>;

/// Gets a client's first bytes, and may return another connection to process them.
pub(super) type Selector = Box<dyn FnOnce(&[u8]) -> Option<Connection> + Send + Sync>;

/// One end of a TLS connection.
pub struct Channel {
    connection: Connection,
    /// Decrypted input, which precedes the input that rustls holds.
    unread: VecDeque<u8>,
    /// Ciphertext that the socket has not accepted.
    unsent: VecDeque<u8>,
    /// Whether the first byte of the next write has already been encrypted.
    is_byte_withheld: bool,
    /// By how many bytes the ciphertext of the current read exceeds its plain text.
    received_len: usize,
    /// `None` on a client, and once input has arrived.
    on_plain_text: Option<PlainText>,
    /// Set once the client has been accepted without TLS.
    plain: Option<Observer>,
    /// `None` on a client, and once input has arrived.
    pub selector: Option<Selector>,
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The buffers may contain passwords.
        f.debug_struct("Channel").finish_non_exhaustive()
    }
}

impl Channel {
    pub fn new(mut connection: Connection, on_plain_text: Option<PlainText>) -> Self {
        connection.set_buffer_limit(Some(SEALED_LEN_MAX));
        let (unread, unsent) = Default::default();
        Self {
            connection,
            unread,
            unsent,
            is_byte_withheld: false,
            received_len: 0,
            on_plain_text,
            plain: None,
            selector: None,
        }
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.plain.is_none() && self.connection.is_handshaking()
    }

    /// Returns whether the client may stay silent, as one without TLS may.
    pub fn may_idle(&self) -> bool {
        !self.is_handshaking() || matches!(self.on_plain_text, Some(PlainText::Accept(_)))
    }

    /// Returns whether output is waiting for the socket.
    pub fn is_blocked(&self) -> bool {
        !self.unsent.is_empty() || self.is_byte_withheld
    }

    /// Continues the handshake until it is complete.
    pub(super) fn handshake(&mut self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        loop {
            self.flush(socket)?;
            if !self.is_handshaking() {
                return Ok(());
            }
            if self.receive(socket)? == 0 {
                let why = "the connection was closed during the TLS handshake";
                return Err(io::Error::new(ErrorKind::UnexpectedEof, why));
            }
        }
    }

    /// Reads some plain text. A close without `close_notify` is an ordinary end of stream, because
    /// HTTP and RESP delimit their messages themselves.
    pub(super) fn read(
        &mut self,
        socket: &mut (impl Read + Write),
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        self.received_len = 0;
        loop {
            if let Some(len) = self.take(buffer) {
                return Ok(len);
            }
            if self.receive(socket)? == 0 {
                return Ok(0);
            }
        }
    }

    /// Reads from a non-blocking socket until `buffer` is full or no input is left, as
    /// edge-triggered readiness requires. `all_received` is the ciphertext of a read by the caller
    /// that has just drained the socket, or empty.
    pub fn fill(
        &mut self,
        socket: &mut (impl Read + Write),
        all_received: &[u8],
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        self.received_len = 0;
        self.decrypt(socket, all_received)?;
        let (mut filled, mut is_drained) = (0, !all_received.is_empty());
        loop {
            match self.take(&mut buffer[filled..]) {
                Some(0) => return Ok(filled),
                Some(len) => {
                    filled += len;
                    self.received_len = self.received_len.saturating_sub(len);
                }
                None if is_drained && filled > 0 => return Ok(filled),
                None => match self.receive(socket) {
                    Ok(0) => return Ok(filled),
                    Ok(len) => is_drained = len < READ_LEN,
                    Err(error) if filled > 0 && error.kind() != ErrorKind::InvalidData => {
                        return Ok(filled);
                    }
                    Err(error) => return Err(error),
                },
            }
        }
    }

    /// Moves decrypted input to `buffer`. Returns `None` if more ciphertext is needed.
    fn take(&mut self, buffer: &mut [u8]) -> Option<usize> {
        if self.unread.is_empty() {
            return self.connection.reader().read(buffer).ok();
        }
        let len = self.unread.read(buffer).ok();
        if self.unread.is_empty() {
            self.unread = VecDeque::new();
        }
        len
    }

    /// Reads from the socket once, and returns the length of the ciphertext.
    fn receive(&mut self, socket: &mut (impl Read + Write)) -> io::Result<usize> {
        if self.is_handshaking() {
            self.flush(socket)?;
        }
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            let len = socket.read(ciphertext)?;
            self.received_len += len;
            if self.received_len > RECEIVED_LEN_MAX {
                let why = "the TLS records hold almost no data: send less padding";
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
            self.decrypt(socket, &ciphertext[..len]).map(|()| len)
        })
    }

    /// Processes all of `ciphertext`, and sends any handshake message or alert that it causes.
    pub fn decrypt(&mut self, socket: &mut impl Write, mut ciphertext: &[u8]) -> io::Result<()> {
        let Some(&first) = ciphertext.first() else { return Ok(()) };
        match self.on_plain_text.take().filter(|_| first != HANDSHAKE_RECORD) {
            Some(PlainText::Refuse(reply)) => {
                drop(socket.write(reply.as_bytes()));
                return Err(invalid("the client sent plain text to a TLS port"));
            }
            Some(PlainText::Accept(observe)) => self.plain = Some(observe),
            None => {}
        }
        if let Some(observe) = &self.plain {
            observe(ciphertext.len());
            self.unread.extend(ciphertext);
            return Ok(());
        }
        if let Some(connection) = self.selector.take().and_then(|select| select(ciphertext)) {
            self.connection = connection;
            self.connection.set_buffer_limit(Some(SEALED_LEN_MAX));
        }
        while !ciphertext.is_empty() {
            // rustls accepts no input while it holds a record's worth of plain text.
            let mut reader = self.connection.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                let len = chunk.len();
                self.unread.extend(chunk);
                reader.consume(len);
            }
            if self.connection.read_tls(&mut ciphertext)? == 0 {
                break;
            }
            let processed = self.connection.process_new_packets();
            if self.connection.wants_write() {
                // The next read or write reports a broken socket.
                drop(self.flush(socket));
            }
            processed.map_err(|error| invalid(describe(&error)))?;
        }
        Ok(())
    }

    /// Writes until the socket is full. The next write must start with the unwritten bytes.
    pub fn write(&mut self, socket: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
        let mut written = 0;
        while written < bytes.len() {
            match self.write_vectored(socket, &[IoSlice::new(&bytes[written..])]) {
                Ok(len) => written += len,
                Err(_) if written > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(written)
    }

    /// Writes at most [`SEALED_LEN_MAX`] bytes of `slices`, which must not be empty.
    pub fn write_vectored(
        &mut self,
        socket: &mut impl Write,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if self.is_handshaking() {
            return Err(ErrorKind::NotConnected.into());
        }
        self.flush(socket)?;
        if std::mem::take(&mut self.is_byte_withheld) {
            return Ok(1);
        }
        if self.plain.is_some() {
            return socket.write_vectored(slices);
        }
        match self.connection.writer().write_vectored(slices)? {
            0 => Err(ErrorKind::WriteZero.into()),
            len => self.finish_write(socket, &[], len),
        }
    }

    /// Encrypts at most [`SEALED_LEN_MAX`] bytes into `out`, for a caller that sends them itself
    /// and then calls [`Self::finish_write`]. Returns the length of the plain text, or `None` if an
    /// ordinary write is needed.
    pub fn seal(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        if self.is_blocked() || self.is_handshaking() {
            return None;
        }
        if self.plain.is_some() {
            out.extend_from_slice(bytes);
            return Some(bytes.len());
        }
        let len = self.connection.writer().write(bytes).ok().filter(|len| *len > 0)?;
        while self.connection.wants_write() {
            self.connection.write_tls(out).expect("a vector accepts all bytes");
        }
        Some(len)
    }

    /// Sends the `rest` of the ciphertext of `len` bytes, and returns the result of that write.
    pub fn finish_write(
        &mut self,
        socket: &mut impl Write,
        rest: &[u8],
        len: usize,
    ) -> io::Result<usize> {
        self.unsent.extend(rest);
        let Err(error) = self.flush(socket) else { return Ok(len) };
        self.is_byte_withheld = true;
        if len > 1 { Ok(len - 1) } else { Err(error) }
    }

    /// Sends all pending ciphertext.
    fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut self.unsent)?;
        }
        while !self.unsent.is_empty() {
            match socket.write(self.unsent.as_slices().0)? {
                0 => return Err(ErrorKind::WriteZero.into()),
                len => self.unsent.consume(len),
            }
        }
        self.unsent = VecDeque::new();
        Ok(())
    }

    /// Sends `close_notify`, at most once.
    pub fn close(&mut self, socket: &mut impl Write) -> io::Result<()> {
        if !self.connection.is_handshaking() {
            self.connection.send_close_notify();
        }
        self.flush(socket)
    }
}
