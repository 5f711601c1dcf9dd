//! The change that patches a string.

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encode_bytes};
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::{KEY_LEN_MAX, VALUE_LEN_CEILING};

use super::{PATCH, Writer, bytes, version};

/// A [patch](ringhold_store::large::Patch) that turns version `previous` into `version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PatchEffect<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: &'a [u8],
    pub(crate) version: Version,
    pub(crate) previous: Version,
    pub(crate) growth: usize,
    /// The result of [`encode_spans`].
    pub(crate) spans: &'a [u8],
}

/// Encodes each span as its offset, its length and its bytes.
pub fn encode_spans(spans: &[(usize, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    for &(offset, bytes) in spans {
        (offset as u64).encode(&mut out);
        encode_bytes(bytes, &mut out);
    }
    out
}

impl<'a> PatchEffect<'a> {
    pub(crate) fn decode_spans(&self) -> Result<Vec<(usize, &'a [u8])>, Malformed> {
        let (mut reader, mut spans) = (Reader::new(self.spans), Vec::new());
        while !reader.is_empty() {
            spans.push((length(&mut reader, "offset")?, reader.bytes()?));
        }
        Ok(spans)
    }
}

impl Writer {
    /// Appends a patch.
    pub fn patch(&mut self, effect: &PatchEffect<'_>) {
        self.begin(PATCH, effect.namespace);
        let out = &mut self.buffer.bytes;
        encode_bytes(effect.key, out);
        effect.version.encode(out);
        effect.previous.encode(out);
        (effect.growth as u64).encode(out);
        encode_bytes(effect.spans, out);
    }
}

/// Decodes a change after its tag and namespace.
pub(super) fn decode<'a>(
    namespace: NamespaceId,
    reader: &mut Reader<'a>,
) -> Result<PatchEffect<'a>, Malformed> {
    Ok(PatchEffect {
        namespace,
        key: bytes(reader, "key", KEY_LEN_MAX)?,
        version: version(reader)?,
        previous: version(reader)?,
        growth: length(reader, "growth")?,
        spans: reader.bytes()?,
    })
}

fn length(reader: &mut Reader<'_>, field: &'static str) -> Result<usize, Malformed> {
    let len = usize::try_from(u64::decode(reader)?).ok();
    len.filter(|len| *len <= VALUE_LEN_CEILING).ok_or(Malformed::OutOfRange { field })
}
