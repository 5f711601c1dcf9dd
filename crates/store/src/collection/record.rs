//! The forms in which a leaf holds an element.
//!
//! The *plain* form is the [encoding](super::element) of the peer protocol. The *compact* form
//! stores numbers in binary, has no deadline, and never leaves the process:
//!
//! ```text
//! set, list    name, or an integer in a leaf of integers
//! sorted set   u8(score length + 16 × decimals + 128 × name is integer) score name
//! hash         varint(2 × name length) name value
//!            | varint(1 + 2 × (name length − 1 + 8 × value is integer)) integer value
//!            | varint(1 + 2 × (name length + 16)) name integer
//! ```
//!
//! A score of 8 bytes is a float. A shorter one is an integer to divide by a power of ten.

use alloc::vec::Vec;

use ringhold_types::time::UnixTime;

use super::HASH_LEN;
use super::element::{Element, Kind, Stored, put_varint, take_varint};
use super::leaf::{NewRecord, Records};
use super::text::{self, Atom, Digits, read_integer, width_of};

const SCALES: [f64; 4] = [1.0, 10.0, 100.0, 1000.0];
const FLOAT_LEN: u8 = 8;
const INTEGER_MEMBER: u8 = 128;
/// Parts of the code in the odd header of a hash field.
const INTEGER_VALUE: usize = 8;
const TEXT_NAME: usize = 16;

/// The encoding of the records of one leaf or tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    /// The hash of the name, and then the plain form.
    Hashed,
    Compact,
}

/// A decoded element whose integers have not been printed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) name: Atom<'a>,
    value: Atom<'a>,
    pub(super) score: f64,
    pub(super) deadline: Option<UnixTime>,
}

impl<'a> Record<'a> {
    /// Decodes record `idx` of `leaf`.
    #[inline(always)]
    pub(super) fn at(kind: Kind, form: Form, leaf: Records<'a>, idx: usize) -> Self {
        let bytes = leaf.get(idx);
        match (form, kind) {
            (Form::Compact, Kind::Hash) => Self::field(bytes),
            (Form::Compact, Kind::SortedSet) => Self::member(bytes),
            (Form::Compact, _) if leaf.width() > 0 => {
                Self::named(Atom::Integer(read_integer(bytes)))
            }
            _ => Self::plain(kind, if form == Form::Hashed { &bytes[HASH_LEN..] } else { bytes }),
        }
    }

    #[inline(always)]
    pub(super) fn plain(kind: Kind, bytes: &'a [u8]) -> Self {
        let Element { name, value, score, deadline } = Element::stored(kind, bytes);
        Self { name: Atom::Bytes(name), value: Atom::Bytes(value), score, deadline }
    }

    #[inline(always)]
    pub(super) fn stored(self) -> Stored<'a> {
        let Self { name, value, score, deadline } = self;
        Stored { name: name.text(), value: value.text(), score, deadline }
    }

    #[inline(always)]
    pub(super) fn element<'b>(self, [for_name, for_value]: &'b mut [Digits; 2]) -> Element<'b>
    where
        'a: 'b,
    {
        let Self { name, value, score, deadline } = self;
        Element { name: name.bytes(for_name), value: value.bytes(for_value), score, deadline }
    }

    /// Returns whether a member of a sorted set ranks before `other`.
    #[inline]
    pub(super) fn precedes(self, other: &Element<'_>) -> bool {
        self.score < other.score || self.score <= other.score && *self.name.text() < *other.name
    }

    #[inline(always)]
    fn named(name: Atom<'a>) -> Self {
        Self { name, value: Atom::Bytes(&[]), score: 0.0, deadline: None }
    }

    #[inline(always)]
    fn field(mut bytes: &'a [u8]) -> Self {
        let header = take_varint(&mut bytes).expect("stored fields are valid");
        let (name_len, is_name_integer, is_value_integer) = match (header % 2, header / 2) {
            (0, len) => (len, false, false),
            (_, code @ TEXT_NAME..) => (code - TEXT_NAME, false, true),
            (_, code) => (code % INTEGER_VALUE + 1, true, code >= INTEGER_VALUE),
        };
        let (name, value) = bytes.split_at(name_len);
        Self { value: atom(value, is_value_integer), ..Self::named(atom(name, is_name_integer)) }
    }

    #[inline(always)]
    fn member(bytes: &'a [u8]) -> Self {
        let header = bytes[0];
        let (score, name) = bytes[1..].split_at((header % 16).into());
        let score = match score.try_into() {
            Ok(float) => f64::from_le_bytes(float),
            Err(_) => read_integer(score) as f64 / SCALES[usize::from(header / 16) % SCALES.len()],
        };
        Self { score, ..Self::named(atom(name, header >= INTEGER_MEMBER)) }
    }
}

#[inline(always)]
fn atom(bytes: &[u8], is_integer: bool) -> Atom<'_> {
    if is_integer { Atom::Integer(read_integer(bytes)) } else { Atom::Bytes(bytes) }
}

/// Returns whether an element in the plain form has a number to store in binary.
#[inline]
pub(super) fn has_number(kind: Kind, plain: &[u8]) -> bool {
    match kind {
        Kind::Stream => false,
        Kind::SortedSet => true,
        Kind::Set | Kind::List => text::parse(plain).is_some(),
        Kind::Hash => {
            let Element { name, value, .. } = Element::stored(kind, plain);
            [name, value].into_iter().any(|it| matches!(Atom::of(it), Atom::Integer(_)))
        }
    }
}

/// Converts an element from the plain to the compact form, in `buffer` if the two differ.
#[inline]
pub(super) fn compact<'a>(kind: Kind, plain: &'a [u8], buffer: &'a mut Vec<u8>) -> NewRecord<'a> {
    if matches!(kind, Kind::Set | Kind::List) {
        return NewRecord::name(plain);
    }
    let element = Element::stored(kind, plain);
    let (name, value) = (Atom::of(element.name), Atom::of(element.value));
    let code = match (name, value) {
        _ if kind == Kind::SortedSet => None,
        (Atom::Bytes(_), Atom::Bytes(_)) => return [plain, &[]].into(),
        (Atom::Bytes(name), Atom::Integer(_)) => Some(TEXT_NAME + name.len()),
        (Atom::Integer(it), Atom::Bytes(_)) => Some(usize::from(width_of(it)) - 1),
        (Atom::Integer(it), Atom::Integer(_)) => {
            Some(INTEGER_VALUE + usize::from(width_of(it)) - 1)
        }
    };
    buffer.clear();
    buffer.reserve(plain.len() + 1);
    if let Some(code) = code {
        put_varint(1 + 2 * code, buffer);
    } else {
        put_score(element.score + 0.0, buffer);
        buffer[0] |= if let Atom::Integer(_) = name { INTEGER_MEMBER } else { 0 };
    }
    put_atom(name, buffer);
    put_atom(value, buffer);
    [&buffer[..], &[]].into()
}

#[expect(clippy::cast_possible_truncation, reason = "the result is checked by converting it back")]
fn put_score(score: f64, out: &mut Vec<u8>) {
    for (decimals, scale) in (0..).zip(SCALES) {
        let scaled = (score * scale + 0.5_f64.copysign(score)) as i64;
        if (scaled as f64 / scale).to_bits() == score.to_bits() && width_of(scaled) < FLOAT_LEN {
            out.push(width_of(scaled) + 16 * decimals);
            return put_atom(Atom::Integer(scaled), out);
        }
    }
    out.push(FLOAT_LEN);
    out.extend_from_slice(&score.to_le_bytes());
}

fn put_atom(atom: Atom<'_>, out: &mut Vec<u8>) {
    match atom {
        Atom::Bytes(bytes) => out.extend_from_slice(bytes),
        Atom::Integer(it) => out.extend_from_slice(&it.to_le_bytes()[..width_of(it).into()]),
    }
}

/// Returns the index of the element with this name, by a linear search. Not for a leaf of integers.
pub(super) fn position(kind: Kind, form: Form, leaf: Records<'_>, name: &[u8]) -> Option<usize> {
    // Names tend to share a prefix, so the last byte avoids most calls of `memcmp`.
    let is_name = |other: &[u8]| other.last() == name.last() && other == name;
    let wanted = if form == Form::Compact { Atom::of(name) } else { Atom::Bytes(name) };
    let is_match = |it| if let Atom::Bytes(other) = it { is_name(other) } else { it == wanted };
    match (kind, form) {
        (Kind::Set, _) => leaf.iter().position(is_name),
        // Without a deadline, a plain field decodes like a compact one.
        (Kind::Hash, _) => leaf.iter().position(|it| is_match(Record::field(it).name)),
        (Kind::SortedSet, Form::Compact) => {
            leaf.iter().position(|it| is_match(Record::member(it).name))
        }
        _ => leaf.iter().position(|it| is_name(Element::stored(kind, it).name)),
    }
}
