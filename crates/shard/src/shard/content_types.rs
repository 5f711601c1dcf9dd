//! Interns the content types of values, so that an entry stores only a small id.
//!
//! Rows are never removed, so an id is stable for the life of the process and readers need no lock.
//! Once the table is full, entries store the text inline, which takes more memory but never fails.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError};

use ringhold_types::entry::{ContentType, ContentTypeId};

/// Maximum number of interned combinations of content type and content encoding on a node.
pub(crate) const CONTENT_TYPES_MAX: usize = 4096;
/// Maximum combined length in bytes of a content type, its encoding, and the line feed between
/// them.
pub(crate) const CONTENT_TYPE_LEN_MAX: usize = ContentType::TEXT_LEN_MAX;
/// The content type assumed for a value that has none.
const DEFAULT_CONTENT_TYPE: &[u8] = b"application/octet-stream";
/// Content type of a negative cache entry: an empty entry with which the client library records
/// that a key has no value.
pub const ABSENT: &str = "application/vnd.ringhold.absent";
/// Separates the content type from the encoding in the text form. Header values cannot contain it.
const SEPARATOR: u8 = b'\n';

/// The error for a content type and encoding that together exceed [`CONTENT_TYPE_LEN_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentTypeTooLong;

/// A content type that is not borrowed from an entry, for example that of a pending write or an
/// earlier read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedContentType {
    /// An interned content type.
    Row(ContentTypeId),
    /// The content type, optionally followed by a line feed and the encoding.
    Text(Box<[u8]>),
}

impl OwnedContentType {
    /// No content type.
    pub const NONE: Self = Self::Row(ContentTypeId::NONE);

    /// Copies an entry's content type.
    #[must_use]
    pub fn of(content_type: ContentType<'_>) -> Self {
        match content_type {
            ContentType::Interned(id) => Self::Row(id),
            ContentType::Text(text) => Self::Text(text.into()),
        }
    }

    /// Returns the borrowed form that the store accepts.
    #[must_use]
    pub fn borrow(&self) -> ContentType<'_> {
        match self {
            Self::Row(id) => ContentType::Interned(*id),
            Self::Text(text) => ContentType::Text(text),
        }
    }
}

/// A node's table of interned content types.
#[derive(Debug)]
pub struct ContentTypes {
    /// The formatted response headers of each id, including line breaks. Id 0 is unused.
    rows: Box<[OnceLock<Box<[u8]>>]>,
    numbers: Mutex<BTreeMap<Box<[u8]>, u16>>,
}

impl Default for ContentTypes {
    fn default() -> Self {
        let rows = (0..=CONTENT_TYPES_MAX).map(|_| OnceLock::new()).collect();
        Self { rows, numbers: Mutex::default() }
    }
}

impl ContentTypes {
    /// Interns the content type and content encoding of a request, for storing with an entry.
    ///
    /// # Errors
    ///
    /// [`ContentTypeTooLong`] if together they exceed [`CONTENT_TYPE_LEN_MAX`].
    pub fn intern(
        &self,
        content_type: Option<&[u8]>,
        encoding: Option<&[u8]>,
    ) -> Result<OwnedContentType, ContentTypeTooLong> {
        if content_type.is_none() && encoding.is_none() {
            return Ok(OwnedContentType::NONE);
        }
        let content_type = content_type.unwrap_or(DEFAULT_CONTENT_TYPE).trim_ascii();
        let encoding = encoding.unwrap_or_default().trim_ascii();
        let mut text = content_type.to_vec();
        if !encoding.is_empty() {
            text.push(SEPARATOR);
            text.extend_from_slice(encoding);
        }
        if text.len() > CONTENT_TYPE_LEN_MAX {
            return Err(ContentTypeTooLong);
        }
        Ok(self.intern_text(&text))
    }

    /// Interns a content type in the text form that [`ContentTypes::text`] produced on another
    /// node.
    #[must_use]
    #[inline]
    pub fn intern_text(&self, text: &[u8]) -> OwnedContentType {
        if text.is_empty() {
            return OwnedContentType::NONE;
        }
        let mut numbers = self.numbers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(&number) = numbers.get(text) {
            return OwnedContentType::Row(ContentTypeId(number));
        }
        let number = numbers.len() + 1;
        let (Some(row), Ok(id)) = (self.rows.get(number), u16::try_from(number)) else {
            return OwnedContentType::Text(text.into());
        };
        row.get_or_init(|| fields_of(text));
        numbers.insert(text.into(), id);
        OwnedContentType::Row(ContentTypeId(id))
    }

    /// Returns the node-independent text form: the content type, optionally followed by a line feed
    /// and the encoding. Empty if there is no content type.
    #[must_use]
    #[inline]
    pub fn text<'a>(&self, content_type: ContentType<'a>) -> Cow<'a, [u8]> {
        match content_type {
            ContentType::NONE => Cow::Borrowed(&[]),
            ContentType::Interned(id) => {
                let row = self.rows.get(usize::from(id.0)).and_then(OnceLock::get);
                Cow::Owned(row.map(|fields| text_of(fields)).unwrap_or_default())
            }
            ContentType::Text(text) => Cow::Borrowed(text),
        }
    }

    /// Returns the response headers for this content type, including line breaks, or `None` if
    /// there is no content type.
    #[inline]
    #[must_use]
    pub fn fields(&self, content_type: ContentType<'_>) -> Option<Cow<'_, [u8]>> {
        match content_type {
            ContentType::NONE => None,
            ContentType::Interned(id) => {
                let row = self.rows.get(usize::from(id.0))?.get();
                row.map(|fields| Cow::Borrowed(&**fields))
            }
            ContentType::Text(text) => Some(Cow::Owned(fields_of(text).into())),
        }
    }
}

/// Returns whether `text` is a valid result of [`ContentTypes::text`], and therefore safe to use in
/// response headers.
#[must_use]
pub fn is_valid_text(text: &[u8]) -> bool {
    let is_value =
        |part: &[u8]| part.iter().all(|&byte| byte == b'\t' || byte >= b' ' && byte != 0x7F);
    text.len() <= CONTENT_TYPE_LEN_MAX && text.splitn(2, |&byte| byte == SEPARATOR).all(is_value)
}

const TYPE_FIELD: &[u8] = b"content-type: ";
const ENCODING_FIELD: &[u8] = b"content-encoding: ";
const LINE_END: &[u8] = b"\r\n";

/// Converts the text form to response headers.
fn fields_of(text: &[u8]) -> Box<[u8]> {
    let mut parts = text.splitn(2, |&byte| byte == SEPARATOR);
    let content_type = parts.next().unwrap_or_default();
    let mut fields = [TYPE_FIELD, content_type, LINE_END].concat();
    if let Some(encoding) = parts.next() {
        fields.extend_from_slice(&[ENCODING_FIELD, encoding, LINE_END].concat());
    }
    fields.into()
}

/// Converts the headers from [`fields_of`] back to the text form.
fn text_of(fields: &[u8]) -> Vec<u8> {
    let lines =
        fields.split(|&byte| byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let parts = lines.filter_map(|line| {
        line.strip_prefix(TYPE_FIELD).or_else(|| line.strip_prefix(ENCODING_FIELD))
    });
    parts.collect::<Vec<_>>().join(&SEPARATOR)
}
