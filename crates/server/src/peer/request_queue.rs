//! The outgoing frames of the request lane, in order for each member.

use ringhold_request::forward_frame::long_reply_len;
use ringhold_types::id::Member;

use super::connection::frames_in;

/// Initial capacity of a packed buffer in bytes, which the allocator serves from its thread cache.
const PACKED_LEN_MIN: usize = 1000;
/// A packed buffer takes no further frame once it has this many bytes.
const PACKED_LEN_MAX: usize = 30_000;

/// One or more frames.
#[derive(Debug)]
pub enum Packet {
    /// One frame without its length prefix.
    Single(Vec<u8>),
    /// Frames with their length prefixes, as on the wire.
    Packed(Vec<u8>),
}

impl Packet {
    /// Starts a packed buffer with a copy of a short frame.
    pub(crate) fn packed(frame: &[u8]) -> Self {
        let mut packet = Self::Packed(Vec::with_capacity(PACKED_LEN_MIN));
        assert!(packet.try_append(frame), "an empty buffer takes any frame");
        packet
    }

    /// Appends a copy of a short frame. Returns false if it needs another packet.
    #[inline]
    pub(crate) fn try_append(&mut self, frame: &[u8]) -> bool {
        let len = u32::try_from(frame.len()).expect("only short frames are copied");
        match self {
            Self::Packed(bytes) if bytes.len() < PACKED_LEN_MAX => {
                bytes.extend_from_slice(&len.to_le_bytes());
                bytes.extend_from_slice(frame);
                true
            }
            Self::Packed(_) | Self::Single(_) => false,
        }
    }

    pub fn frames(&self) -> impl Iterator<Item = &[u8]> {
        match self {
            Self::Single(frame) => frames_in(&[]).chain(Some(&frame[..])),
            Self::Packed(bytes) => frames_in(bytes).chain(None),
        }
    }

    pub(crate) fn into_frames(self) -> Vec<Vec<u8>> {
        match self {
            Self::Single(frame) => vec![frame],
            Self::Packed(bytes) => frames_in(&bytes).map(<[u8]>::to_vec).collect(),
        }
    }

    /// Returns the [`long_reply_len`] of a packet from this node, which never packs long replies.
    pub(crate) fn long_reply_len(&self) -> usize {
        if let Self::Single(frame) = self { long_reply_len(frame) } else { 0 }
    }
}

/// Appends a copy of `frame` to the packets for `to`.
pub(super) fn pack(packets: &mut Vec<(Member, Packet)>, to: Member, frame: &[u8]) {
    let last = packets.iter_mut().rfind(|(member, _)| *member == to);
    if !last.is_some_and(|(_, packet)| packet.try_append(frame)) {
        packets.push((to, Packet::packed(frame)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_and_single_frames_keep_their_order() {
        let (mut packets, to) = (Vec::new(), Member::default());
        let frames = Vec::from_iter((0..200).map(|it| vec![it; usize::from(it) * 9]));
        for (number, frame) in frames.iter().enumerate() {
            match number % 70 {
                1 => packets.push((to, Packet::Single(frame.clone()))),
                _ => pack(&mut packets, to, frame),
            }
        }
        assert!(packets.len() < 20);
        assert!(packets.iter().flat_map(|(_, it)| it.frames()).eq(&frames));
        assert!(packets.into_iter().flat_map(|(_, it)| it.into_frames()).eq(frames));
    }
}
