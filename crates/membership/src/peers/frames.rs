//! Packs replication messages into frames and unpacks them.

use std::ops::Range;
use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader};
use ringhold_cluster::map::Map;
use ringhold_cluster::replication::message::Message;
use ringhold_types::id::Member;

use super::hello::Lane;

/// Maximum size in bytes of a frame that holds several messages.
const FRAME_LEN_MAX: usize = 32 << 10;
/// Initial frame capacity in bytes, enough for the messages of a typical batch.
const FRAME_LEN_TYPICAL: usize = 16 << 10;
/// Typical minimum size in bytes of a batched message, used to preallocate the message list.
const MESSAGE_LEN_TYPICAL: usize = 64;
/// Maximum size in bytes of a frame whose decoded messages share its buffer instead of copying from
/// it.
pub(super) const SHARED_LEN_MAX: usize = 64 << 10;

/// A destination member and the lane to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Channel {
    /// The destination.
    pub to: Member,
    pub lane: Lane,
}

impl Channel {
    /// Returns the channel for forwarded requests and replies to `to`.
    #[must_use]
    pub const fn requests(to: Member) -> Self {
        Self { to, lane: Lane::Requests }
    }
}

/// Maximum number of connections for the operations to one member.
pub const STRIPES_MAX: u8 = 8;

/// Returns the bits of a slot's number that choose its connection, so that about two workers share
/// one. A change may reorder a slot's messages, which costs a retransmission.
#[must_use]
pub fn stripe_mask(worker_count: usize, map: &Map) -> u8 {
    let peer_count = map.nodes().skip(1).take(worker_count).count().max(2);
    let count = worker_count / (2 * peer_count);
    (1 << count.clamp(1, STRIPES_MAX.into()).ilog2()) - 1
}

/// Outgoing replication messages, packed into as few frames as possible. A map change or a burst of
/// writes produces thousands of messages at once.
#[derive(Debug, Default)]
pub struct Frames {
    /// See [`stripe_mask`].
    pub stripe_mask: u8,
    full: Vec<(Channel, Vec<u8>)>,
    /// The last frame of each channel, to which messages are appended.
    open: Vec<(Channel, Vec<u8>)>,
}

impl Frames {
    fn channel_of(&self, to: Member, message: &Message) -> Channel {
        let stripe = message.slot.number().to_le_bytes()[0] & self.stripe_mask;
        let lane =
            if message.body.is_transfer() { Lane::Transfers } else { Lane::of_stripe(stripe) };
        Channel { to, lane }
    }
    /// Returns whether a message is large enough for its own frame ([`Frames::push_frame`]), and is
    /// therefore slow to encode.
    #[must_use]
    pub fn is_long(message: &Message) -> bool {
        match message.body.effect() {
            Some(effect) => effect.len() > FRAME_LEN_MAX,
            None => message.body.effects_len() > FRAME_LEN_MAX,
        }
    }

    /// Appends the already encoded `frame` of `message` to its channel.
    pub fn push_frame(&mut self, to: Member, message: &Message, frame: Vec<u8>) {
        let to = self.channel_of(to, message);
        self.full.extend(self.open.extract_if(.., |(channel, _)| *channel == to));
        self.open.push((to, frame));
    }

    /// Appends a message to its channel.
    pub fn push(&mut self, to: Member, message: &Message) {
        if Self::is_long(message) {
            return self.push_frame(to, message, message.to_bytes());
        }
        let to = self.channel_of(to, message);
        // Transfer frames always fill up and overflow. Allocate enough to avoid a copy when they
        // do.
        let len = if to.lane == Lane::Transfers {
            FRAME_LEN_MAX + FRAME_LEN_TYPICAL
        } else {
            FRAME_LEN_TYPICAL
        };
        let at = self.open.iter().position(|(channel, _)| *channel == to).unwrap_or_else(|| {
            self.open.push((to, Vec::with_capacity(len)));
            self.open.len() - 1
        });
        let (_, frame) = &mut self.open[at];
        let before = frame.len();
        message.encode(frame);
        if frame.len() > FRAME_LEN_MAX && before > 0 {
            let mut next = Vec::with_capacity(len);
            next.extend_from_slice(&frame[before..]);
            frame.truncate(before);
            self.full.push((to, std::mem::replace(frame, next)));
        }
    }

    /// Returns whether there are no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the channels that have frames to send.
    pub fn channels(&self) -> impl Iterator<Item = Channel> {
        self.open.iter().map(|(channel, _)| *channel)
    }

    /// Removes and returns the frames for `channel`, in message order.
    pub fn take_for(&mut self, channel: Channel) -> Vec<Vec<u8>> {
        let Self { full, open, .. } = self;
        let is_for_channel = |(to, _): &mut (Channel, Vec<u8>)| *to == channel;
        let of_full = full.extract_if(.., is_for_channel);
        of_full.chain(open.extract_if(.., is_for_channel)).map(|(_, frame)| frame).collect()
    }

    /// Moves the frames for `channel` from `other` to `self`, which must not have earlier messages
    /// of their slots.
    pub fn take_from(&mut self, channel: Channel, other: &mut Self) {
        let is_for_channel = |(to, _): &mut (Channel, Vec<u8>)| *to == channel;
        self.full.extend(other.full.extract_if(.., is_for_channel));
        self.open.extend(other.open.extract_if(.., is_for_channel));
    }

    /// Returns all frames, in message order within each channel.
    pub(crate) fn into_frames(self) -> impl Iterator<Item = (Channel, Vec<u8>)> {
        self.full.into_iter().chain(self.open)
    }
}

/// Decodes the replication messages in `frame`. Their payloads share `buffer`, which is reused for
/// the next frame if no message still refers to it.
pub(super) fn messages_of(
    frame: &[u8],
    buffer: &mut Arc<Vec<u8>>,
) -> Result<Vec<Message>, Malformed> {
    let mut messages =
        Vec::with_capacity(1 + frame.len().min(SHARED_LEN_MAX) / MESSAGE_LEN_TYPICAL);
    if frame.len() > SHARED_LEN_MAX {
        read_messages(Reader::new(frame), &mut messages)?;
        return Ok(messages);
    }
    match Arc::get_mut(buffer) {
        Some(buffer) => {
            buffer.clear();
            buffer.extend_from_slice(frame);
        }
        None => *buffer = Arc::new(frame.to_vec()),
    }
    read_messages(Reader::from_shared(buffer, 0..frame.len()), &mut messages)?;
    Ok(messages)
}

/// Decodes the frame at range `frame` of `buffer` and appends its replication messages to
/// `messages`.
///
/// The payloads share `buffer`, unless the frame is large, in which case sharing would keep too
/// much memory alive.
///
/// # Errors
///
/// [`Malformed`] if the frame is invalid. Some messages may already have been appended.
///
/// # Panics
///
/// If `frame` is out of bounds.
pub fn messages_in(
    buffer: &Arc<Vec<u8>>,
    frame: Range<usize>,
    messages: &mut Vec<Message>,
) -> Result<(), Malformed> {
    let reader = match frame.len() {
        ..=SHARED_LEN_MAX => Reader::from_shared(buffer, frame),
        _ => Reader::new(&buffer[frame]),
    };
    read_messages(reader, messages)
}

fn read_messages(mut reader: Reader<'_>, messages: &mut Vec<Message>) -> Result<(), Malformed> {
    loop {
        messages.push(Message::decode(&mut reader)?);
        if reader.is_empty() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::replication::message::Body;
    use ringhold_types::id::{Incarnation, NodeId};
    use ringhold_types::slot::Slot;

    use super::*;

    #[test]
    fn frames_preserve_message_order_per_member() {
        let member = |number| Member { node: NodeId(number), incarnation: Incarnation(1) };
        let part = |number: u64, len: usize| {
            let effect = vec![1; len].into();
            Message::new(Slot::MIN, Body::TransferPart { sid: 1, number, effect })
        };
        let mut frames = Frames::default();
        assert!(frames.is_empty());
        for number in 0..300 {
            // One message exceeds the size limit of a shared frame.
            let len = if number == 100 { 2 * FRAME_LEN_MAX } else { 1000 };
            frames.push(member(1 + u32::from(number % 3 == 0)), &part(number, len));
        }
        let (mut next, mut longest) = ([1, 0], 0);
        for (Channel { to, lane }, frame) in frames.into_frames() {
            assert_eq!(lane, Lane::Transfers);
            let mut reader = Reader::new(&frame);
            let mut count = 0;
            while !reader.is_empty() {
                let message = Message::decode(&mut reader).expect("frames contain whole messages");
                let next = &mut next[usize::from(to == member(2))];
                let Body::TransferPart { number, .. } = message.body else {
                    panic!("expected a transfer part")
                };
                assert_eq!(number, *next);
                // Every third message goes to the second member.
                *next += if to == member(2) { 3 } else { number % 3 };
                count += 1;
            }
            assert!(frame.len() <= FRAME_LEN_MAX || count == 1, "{} bytes", frame.len());
            longest = longest.max(count);
        }
        assert_eq!(next, [301, 300], "all messages were emitted");
        assert!(longest > 20, "messages are batched into few frames");
    }
}
