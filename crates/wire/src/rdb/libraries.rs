//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`.
//!
//! ```text
//! payload = (245 · source)* · version u16 · CRC-64
//! ```

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::encode::seal;
use super::reader::Reader;
use super::{CRC, Limits, RdbError, require};

/// Precedes the source of each library.
const LIBRARY: u8 = 245;
/// The first version with libraries. Every server that has them accepts it.
const VERSION: u16 = 10;
/// Marks a length of four bytes.
const LONG_LEN: u8 = 0x80;

/// Returns the payload for these sources.
///
/// # Panics
///
/// If a source has 4 GiB or more.
#[must_use]
pub fn encode<'a>(sources: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for source in sources {
        let len = u32::try_from(source.len()).expect("a library is shorter than 4 GiB");
        bytes.extend([LIBRARY, LONG_LEN].into_iter().chain(len.to_be_bytes()));
        bytes.extend_from_slice(source);
    }
    seal(bytes, VERSION)
}

/// Returns the sources in a payload.
///
/// # Errors
///
/// [`RdbError`] if the payload is damaged, holds anything else, or exceeds `limits`.
pub fn decode(payload: &[u8], limits: Limits) -> Result<Vec<Cow<'_, [u8]>>, RdbError> {
    let Some((all @ [body @ .., _, _], sum)) = payload.split_last_chunk() else {
        return Err(RdbError::BadChecksum);
    };
    if CRC.checksum(all) != u64::from_le_bytes(*sum) {
        return Err(RdbError::BadChecksum);
    }
    let (mut reader, mut sources) = (Reader::new(body, limits), Vec::new());
    while !reader.rest.is_empty() {
        require(reader.byte()? == LIBRARY, "type of a library")?;
        reader.count_item()?;
        sources.push(reader.string()?);
    }
    Ok(sources)
}
