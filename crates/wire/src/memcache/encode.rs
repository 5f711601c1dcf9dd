//! Encodes the result of a request in the request's [`Format`].

mod errors;

use alloc::format;
use alloc::vec::Vec;

use super::binary::Head;
use super::tokens::{self, Tokens};
use super::{BinaryFormat, Expiration, Format, MetaFormat, Mode, Operation, Request, Store};
pub use errors::{Envelope, ErrorKind};

const NOT_FOUND: u16 = 0x01;
const EXISTS: u16 = 0x02;
const NOT_STORED: u16 = 0x05;

/// A request together with the input that it was decoded from.
#[derive(Clone, Copy, Debug)]
pub struct Exchange<'a> {
    /// The decoded request.
    pub request: &'a Request,
    /// The bytes that its ranges refer to.
    pub input: &'a [u8],
}

/// The result of a request whose reply has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The write was applied. Contains the new CAS value, or 0 if there is no entry now.
    Done(u64),
    /// The key is missing.
    NotFound,
    /// The entry has another CAS value.
    Changed,
    /// The condition of the write's [`Mode`] does not hold.
    NotStored,
}

/// The metadata of an entry that was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hit {
    /// Length of the value, in bytes.
    pub len: usize,
    /// The flags that were stored with the value.
    pub client_flags: u32,
    /// The CAS value.
    pub cas: u64,
    /// The remaining TTL, or `None` if the entry does not expire.
    pub ttl_secs: Option<u64>,
    /// Whether the entry had been used before.
    pub was_used: bool,
    /// Whether the entry is stale.
    pub is_stale: bool,
    /// The client that has the right to fill the key, if any.
    pub filler: Option<Filler>,
}

/// The client that has the right to fill a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filler {
    /// The one that gets this reply (`W`).
    This,
    /// An earlier one (`Z`).
    Other,
}

impl<'a> Exchange<'a> {
    /// Returns the key as it was sent.
    #[inline]
    #[must_use]
    pub fn key(self) -> &'a [u8] {
        self.input.get(self.request.key.clone()).unwrap_or_default()
    }

    /// Returns the value that was sent.
    #[inline]
    #[must_use]
    pub fn value(self) -> &'a [u8] {
        self.input.get(self.request.value.clone()).unwrap_or_default()
    }

    /// For a request that is only a part of a command, returns bytes from which a new decoder
    /// produces an equivalent one. `key` is the request's key without its base64 encoding.
    #[must_use]
    pub fn detach(self, key: &[u8]) -> Option<Vec<u8>> {
        if let Format::Removal { .. } = self.request.format {
            return Some(super::binary::removal(key));
        }
        let (Operation::Get(get), Format::Value { has_cas, is_listed: true }) =
            (&self.request.operation, &self.request.format)
        else {
            return None;
        };
        let suffix = if *has_cas { "s" } else { "" };
        let command = match get.touch {
            None => format!("get{suffix} "),
            Some(Expiration::Unset) => format!("gat{suffix} 0 "),
            Some(Expiration::After(0)) => format!("gat{suffix} -1 "),
            Some(Expiration::After(secs) | Expiration::At(secs)) => format!("gat{suffix} {secs} "),
        };
        Some([command.as_bytes(), key, b" "].concat())
    }

    /// Appends the reply to a read or touch up to the value. If it returns true, the caller must
    /// append the value and call [`Exchange::end_value`].
    #[inline(always)]
    #[must_use]
    pub fn begin_hit(self, hit: &Hit, out: &mut Vec<u8>) -> bool {
        match &self.request.format {
            Format::Value { has_cas, .. } => {
                out.extend_from_slice(b"VALUE ");
                out.extend_from_slice(self.key());
                number(b" ", hit.client_flags.into(), out);
                number(b" ", hit.len as u64, out);
                if *has_cas {
                    number(b" ", hit.cas, out);
                }
                out.extend_from_slice(b"\r\n");
                true
            }
            Format::Meta(meta) => self.begin_meta_hit(meta, hit, out),
            Format::Binary(binary) => {
                let has_value = matches!(self.request.operation, Operation::Get(_));
                let key = if binary.returns_key() { self.key() } else { b"" };
                let extras = &hit.client_flags.to_be_bytes();
                let value_len = if has_value { hit.len } else { 0 };
                binary.begin(Head { status: 0, cas: hit.cas, extras, key }, value_len, out);
                has_value
            }
            Format::Line => {
                out.extend_from_slice(b"TOUCHED\r\n");
                false
            }
            Format::Silent | Format::Removal { .. } | Format::End => false,
        }
    }

    /// Appends the bytes that follow a value.
    #[inline(always)]
    pub fn end_value(self, out: &mut Vec<u8>) {
        match self.request.format {
            Format::Value { is_listed: false, .. } => out.extend_from_slice(b"\r\nEND\r\n"),
            Format::Value { .. } | Format::Meta(_) => out.extend_from_slice(b"\r\n"),
            Format::Binary(_)
            | Format::Line
            | Format::Silent
            | Format::Removal { .. }
            | Format::End => {}
        }
    }

    /// Appends a reply without a value.
    #[inline(always)]
    pub fn status(self, status: Status, out: &mut Vec<u8>) {
        match (&self.request.format, status) {
            (Format::Line, Status::Done(_)) => {
                if let Operation::Delete(_) = self.request.operation {
                    return out.extend_from_slice(b"DELETED\r\n");
                }
                out.extend_from_slice(b"STORED\r\n");
            }
            (Format::Line, Status::NotFound) => out.extend_from_slice(b"NOT_FOUND\r\n"),
            (Format::Line, Status::Changed) => out.extend_from_slice(b"EXISTS\r\n"),
            (Format::Line, Status::NotStored) => out.extend_from_slice(b"NOT_STORED\r\n"),
            (
                Format::Silent | Format::Removal { .. } | Format::Value { is_listed: true, .. },
                _,
            ) => {}
            (Format::Value { .. } | Format::End, _) => out.extend_from_slice(b"END\r\n"),
            (Format::Meta(meta), _) => self.meta_status(meta, status, self.value().len(), out),
            (Format::Binary(binary), _) => self.binary_status(*binary, status, out),
        }
    }

    /// Appends the new `value` of a counter.
    pub fn counter(self, value: u64, hit: &Hit, out: &mut Vec<u8>) {
        let has_digits = match &self.request.format {
            Format::Line => true,
            // As in memcached, `q` does not hide the creation of a counter.
            Format::Meta(meta) => {
                !(meta.has(b'q') && hit.was_used) && self.begin_meta_hit(meta, hit, out)
            }
            Format::Binary(binary) if !binary.is_quiet() => {
                let head = Head { cas: hit.cas, ..Head::default() };
                return binary.write(head, &value.to_be_bytes(), out);
            }
            Format::Binary(_)
            | Format::Silent
            | Format::Removal { .. }
            | Format::Value { .. }
            | Format::End => false,
        };
        if has_digits {
            number(b"", value, out);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Appends the reply to [`Operation::Describe`] for an entry that takes `memory_bytes`. The
    /// flag `s`, which memcached lacks here, adds the length of the value.
    pub fn description(self, hit: &Hit, memory_bytes: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(b"ME ");
        out.extend_from_slice(self.key());
        ttl(b" exp=", hit, out);
        number(b" cas=", hit.cas, out);
        out.extend_from_slice(if hit.was_used { b" fetch=yes" } else { b" fetch=no" });
        number(b" size=", memory_bytes, out);
        if matches!(&self.request.format, Format::Meta(meta) if meta.has(b's')) {
            number(b" len=", hit.len as u64, out);
        }
        out.extend_from_slice(b"\r\n");
    }

    /// Appends the reply to [`Operation::Noop`] or [`Operation::Quit`].
    #[inline]
    pub fn acknowledge(self, out: &mut Vec<u8>) {
        match &self.request.format {
            Format::End => out.extend_from_slice(b"END\r\n"),
            Format::Meta(_) => out.extend_from_slice(b"MN\r\n"),
            format @ (Format::Line
            | Format::Silent
            | Format::Removal { .. }
            | Format::Value { .. }
            | Format::Binary(_)) => {
                format.envelope().ok(out);
            }
        }
    }

    /// Appends the server's version, or the payload of a SASL reply.
    pub fn message(self, text: &str, out: &mut Vec<u8>) {
        if let Format::Binary(binary) = self.request.format {
            return binary.write(Head::default(), text.as_bytes(), out);
        }
        out.extend_from_slice(format!("VERSION {text}\r\n").as_bytes());
    }

    /// Appends a list of statistics.
    pub fn stats(self, stats: &[(&str, impl AsRef<str>)], out: &mut Vec<u8>) {
        let stats = stats.iter().map(|(name, value)| (*name, value.as_ref()));
        if let Format::Binary(binary) = self.request.format {
            for (name, value) in stats.chain([("", "")]) {
                let head = Head { key: name.as_bytes(), ..Head::default() };
                binary.write(head, value.as_bytes(), out);
            }
            return;
        }
        stats.for_each(|(name, value)| out.extend(format!("STAT {name} {value}\r\n").bytes()));
        out.extend_from_slice(b"END\r\n");
    }

    fn binary_status(self, binary: BinaryFormat, status: Status, out: &mut Vec<u8>) {
        let (status, message) = match (status, &self.request.operation) {
            (Status::Done(_), _) | (_, Operation::Get(_)) if binary.is_quiet() => return,
            (Status::Done(cas), _) => {
                return binary.write(Head { cas, ..Head::default() }, b"", out);
            }
            _ if binary.returns_key() => {
                let head = Head { status: NOT_FOUND, key: self.key(), ..Head::default() };
                return binary.write(head, b"", out);
            }
            (Status::Changed, _) | (_, Operation::Store(Store { mode: Mode::Add, .. })) => {
                (EXISTS, "Exists")
            }
            (Status::NotFound, _) | (_, Operation::Store(Store { mode: Mode::Replace, .. })) => {
                (NOT_FOUND, "Not found")
            }
            (Status::NotStored, _) => (NOT_STORED, "Not stored"),
        };
        binary.write(Head { status, ..Head::default() }, message.as_bytes(), out);
    }

    /// Appends the reply to an append or a prepend that has left a value of `len` bytes.
    pub fn concatenated(self, cas: u64, len: usize, out: &mut Vec<u8>) {
        if let Format::Meta(meta) = &self.request.format {
            return self.meta_status(meta, Status::Done(cas), len, out);
        }
        self.status(Status::Done(cas), out);
    }

    fn meta_status(self, meta: &MetaFormat, status: Status, len: usize, out: &mut Vec<u8>) {
        let operation = &self.request.operation;
        let (code, cas) = match (status, operation) {
            (Status::Done(_), _) | (_, Operation::Get(_)) if meta.has(b'q') => return,
            (_, Operation::Get(_) | Operation::Describe) => (b"EN", 0),
            (Status::Done(cas), _) => (b"HD", cas),
            (Status::NotFound, _) => (b"NF", 0),
            (Status::Changed, _) => (b"EX", 0),
            (Status::NotStored, _) => (b"NS", 0),
        };
        out.extend_from_slice(code);
        for flag in Tokens::of(self.input, meta.flags.clone()) {
            match (flag, operation) {
                ([b'c', ..], Operation::Store(_)) => number(b" c", cas, out),
                ([b's', ..], Operation::Store(_)) if code == b"HD" => {
                    number(b" s", len as u64, out);
                }
                _ => self.echo(flag, out),
            }
        }
        out.extend_from_slice(b"\r\n");
    }

    fn begin_meta_hit(self, meta: &MetaFormat, hit: &Hit, out: &mut Vec<u8>) -> bool {
        // With `C`, a client that has the current value does not get it again.
        let is_current =
            |flag: &[u8]| flag.strip_prefix(b"C").and_then(tokens::number) == Some(hit.cas);
        let is_known = meta.has(b'C')
            && matches!(self.request.operation, Operation::Get(_))
            && Tokens::of(self.input, meta.flags.clone()).any(is_current);
        let has_value = meta.has(b'v') && !is_known;
        if has_value {
            number(b"VA ", hit.len as u64, out);
        } else {
            out.extend_from_slice(b"HD");
        }
        for flag in Tokens::of(self.input, meta.flags.clone()) {
            match (flag, &self.request.operation) {
                ([b'c', ..], _) => number(b" c", hit.cas, out),
                ([b't', ..], _) => ttl(b" t", hit, out),
                ([b'f', ..], Operation::Get(_)) => number(b" f", hit.client_flags.into(), out),
                ([b's', ..], Operation::Get(_)) => number(b" s", hit.len as u64, out),
                ([b'h', ..], Operation::Get(_)) => number(b" h", hit.was_used.into(), out),
                _ => self.echo(flag, out),
            }
        }
        let marks = [
            (hit.filler == Some(Filler::Other), b" Z"),
            (hit.is_stale, b" X"),
            (hit.filler == Some(Filler::This), b" W"),
        ];
        out.extend(marks.iter().filter(|(is_set, _)| *is_set).flat_map(|(_, mark)| *mark));
        out.extend_from_slice(b"\r\n");
        has_value
    }

    /// Appends the key or the opaque token, if `flag` asks for it.
    fn echo(self, flag: &[u8], out: &mut Vec<u8>) {
        let parts: [&[u8]; 3] = match flag {
            [b'O', ..] => [b" ", flag, b""],
            [b'k', ..] if self.request.has_base64_key() => [b" k", self.key(), b" b"],
            [b'k', ..] => [b" k", self.key(), b""],
            _ => return,
        };
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }
}

#[inline(always)]
fn number(prefix: &[u8], number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(prefix);
    // Most flags and lengths are short, and copying a fixed number of bytes needs no call.
    let digit = |place: u64| b'0' | (place % 10) as u8;
    match number {
        0..10 => out.push(digit(number)),
        10..100 => out.extend_from_slice(&[number / 10, number].map(digit)),
        100..1000 => out.extend_from_slice(&[number / 100, number / 10, number].map(digit)),
        _ => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
    }
}

fn ttl(prefix: &[u8], hit: &Hit, out: &mut Vec<u8>) {
    out.extend_from_slice(prefix);
    match hit.ttl_secs {
        Some(secs) => number(b"", secs, out),
        None => out.extend_from_slice(b"-1"),
    }
}
