//! The records of the write log (docs/protocol/write-log.md). A change is encoded as in an
//! [effect](crate::effect).

use ringhold_cluster::codec::{Decode, Malformed, Reader};
use ringhold_types::slot::Slot;

use crate::shard::effect::{self, Effect};
use crate::shard::intents::Transition;

/// A record starts with two bytes: its slot, and above that its kind.
const SLOT_BITS: u32 = 14;

#[derive(Clone, Copy, Debug)]
pub(super) enum RecordKind {
    Change,
    Base,
    Transactions,
}

impl RecordKind {
    #[inline]
    pub(super) fn head(self, slot: Slot) -> [u8; 2] {
        (slot.number() | (self as u16) << SLOT_BITS).to_le_bytes()
    }
}

/// One decoded record.
#[derive(Debug)]
pub enum Record<'a> {
    /// A change in the order of its slot.
    Change(Effect<'a>),
    /// A part of the slot's entries, which an earlier file has too.
    Base(Effect<'a>),
    /// All intents and decisions of the slot.
    Transactions(Vec<Transition>),
}

impl<'a> Record<'a> {
    /// Decodes the next record and its slot.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if it is invalid.
    #[inline]
    pub fn decode(reader: &mut Reader<'a>) -> Result<(Slot, Self), Malformed> {
        let head = u16::from_le_bytes(reader.array()?);
        let slot = Slot::new(head % (1 << SLOT_BITS)).expect("every number of 14 bits is a slot");
        let record = match head >> SLOT_BITS {
            0 => Self::Change(change(slot, reader)?),
            1 => Self::Base(change(slot, reader)?),
            2 => Self::Transactions(Decode::decode(reader)?),
            _ => return Err(Malformed::OutOfRange { field: "record" }),
        };
        Ok((slot, record))
    }
}

#[inline]
fn change<'a>(slot: Slot, reader: &mut Reader<'a>) -> Result<Effect<'a>, Malformed> {
    let change = effect::effect(reader)?;
    let is_on_entries =
        change.key().is_some() || matches!(change, Effect::Clear { .. } | Effect::Reserve { .. });
    if is_on_entries && change.is_valid_in(slot) {
        Ok(change)
    } else {
        Err(Malformed::OutOfRange { field: "change" })
    }
}
