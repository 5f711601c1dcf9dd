//! The hashes of Redis 8.10 whose field names are stored apart from the values, as a template.
//!
//! ```text
//! names  = 0 · listpack(name…) | 1 · count · name…
//! 29     = names · listpack(id · value…)      30 = listpack(id · value…)
//! 31     = names · value…                     32 = id · value…
//! ```
//!
//! A payload has the names inline. A file defines each template once, and its keys refer to the id.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::compact::{Container, Items};
use super::reader::Reader;
use super::{Element, Limits, Part, RdbError, Visit, encode, require};

pub(super) const PACKED: u8 = 29;
pub(super) const PACKED_REFERENCE: u8 = 30;
pub(super) const PLAIN: u8 = 31;
pub(super) const PLAIN_REFERENCE: u8 = 32;
const PACKED_NAMES: u8 = 0;
const PLAIN_NAMES: u8 = 1;
const INVALID: RdbError = RdbError::Invalid("hash template");

/// The templates of a file. Each is kept in its encoding, as a count and the names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Templates(BTreeMap<u64, Vec<u8>>);

impl Templates {
    pub(super) fn define(&mut self, reader: &mut Reader<'_>) -> Result<(), RdbError> {
        let (id, names) = (reader.number()?, reader.span(skip_names)?);
        self.0.insert(id, names.to_vec());
        Ok(())
    }

    /// Reads a value of the reference type `code`, and puts it into `out` with its names inline.
    /// Returns the type of that form.
    pub(super) fn inline(
        &self,
        code: u8,
        reader: &mut Reader<'_>,
        out: &mut Vec<u8>,
    ) -> Result<u8, RdbError> {
        let names_of = |id| self.0.get(&id).ok_or(INVALID);
        let (code, names, values) = if code == PACKED_REFERENCE {
            let values = reader.span(|it| it.string().map(drop))?;
            let pack = Reader::new(values, Limits::NONE).string()?;
            let id = Items::new(Container::Listpack, &pack, reader)?.integer()?;
            (PACKED, names_of(id.cast_unsigned())?, values)
        } else {
            let names = names_of(reader.number()?)?;
            let count = Reader::new(names, Limits::NONE).number()?;
            (PLAIN, names, reader.span(|it| (0..count).try_for_each(|_| it.string().map(drop)))?)
        };
        out.clear();
        encode::number(PLAIN_NAMES.into(), out);
        out.extend_from_slice(names);
        out.extend_from_slice(values);
        Ok(code)
    }
}

fn skip_names(reader: &mut Reader<'_>) -> Result<(), RdbError> {
    (0..reader.number()?).try_for_each(|_| reader.string().map(drop))
}

/// Reads a value of the type [`PACKED`] or [`PLAIN`].
pub(super) fn read<E: From<RdbError>>(
    code: u8,
    reader: &mut Reader<'_>,
    visit: Visit<'_, E>,
) -> Result<(), E> {
    // Each name has a value, which counts toward the limits for both.
    let mut uncounted = Reader::new(&[], Limits::NONE);
    match u8::try_from(reader.number()?) {
        Ok(PACKED_NAMES) => {
            let pack = reader.string()?;
            let mut names = Items::new(Container::Listpack, &pack, &mut uncounted)?;
            let mut next = || names.has_more()?.then(|| names.string()).transpose();
            read_values(code, &mut next, reader, visit)
        }
        Ok(PLAIN_NAMES) => {
            let mut names = Reader::new(reader.span(skip_names)?, Limits::NONE);
            names.number()?;
            let mut next = || (!names.rest.is_empty()).then(|| names.string()).transpose();
            read_values(code, &mut next, reader, visit)
        }
        Ok(_) | Err(_) => Err(INVALID.into()),
    }
}

fn read_values<'n, E: From<RdbError>>(
    code: u8,
    next_name: &mut dyn FnMut() -> Result<Option<Cow<'n, [u8]>>, RdbError>,
    reader: &mut Reader<'_>,
    visit: Visit<'_, E>,
) -> Result<(), E> {
    let mut field = |name: &[u8], value: &[u8]| {
        visit(Part::Element(Element { name, value, ..Element::default() }))
    };
    if code == PLAIN {
        while let Some(name) = next_name()? {
            field(&name, &reader.string()?)?;
        }
        return Ok(());
    }
    let pack = reader.string()?;
    let mut values = Items::new(Container::Listpack, &pack, reader)?;
    let _id = values.integer()?;
    while let Some(name) = next_name()? {
        field(&name, &values.string()?)?;
    }
    Ok(require(!values.has_more()?, "hash template")?)
}
