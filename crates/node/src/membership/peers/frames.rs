//! Messages about slots, as the frames in which they travel.

use std::ops::Range;
use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader};
use ringhold_cluster::replication::message::Message;
use ringhold_types::id::Member;

use super::hello::Lane;

/// A frame of several messages has at most so many bytes.
const FULL_LEN: usize = 32 << 10;
/// Room for the messages of most turns, in bytes.
const USUAL_LEN: usize = 16 << 10;
/// Most messages that do not come alone are longer, in bytes.
const MESSAGE_LEN_USUAL: usize = 64;
/// What is in shorter frames than this shares them, in bytes.
const SHARED_LEN_MAX: usize = 64 << 10;

/// Which member is to have something, and on which connection.
pub type Channel = (Member, Lane);

fn channel_of(to: Member, message: &Message) -> Channel {
    (to, if message.body.fills() { Lane::Transfers } else { Lane::Data })
}

/// Messages to other members, in as few frames as hold them: a change of the map has thousands of slots say something at
/// once, and so have thousands of writes.
#[derive(Debug, Default)]
pub struct Frames {
    full: Vec<(Channel, Vec<u8>)>,
    /// The last of each channel.
    open: Vec<(Channel, Vec<u8>)>,
}

impl Frames {
    /// Whether a message is to have a frame of its own ([`Frames::push_frame`]), which takes a while to write.
    #[must_use]
    pub fn is_long(message: &Message) -> bool {
        message.body.effect().is_some_and(|effect| effect.len() > FULL_LEN)
    }

    /// Adds the frame of a message, behind those on the same channel.
    pub fn push_frame(&mut self, to: Member, message: &Message, frame: Vec<u8>) {
        let to = channel_of(to, message);
        self.full.extend(self.open.extract_if(.., |(channel, _)| *channel == to));
        self.open.push((to, frame));
    }

    /// Adds a message, behind those on the same channel.
    pub fn push(&mut self, to: Member, message: &Message) {
        if Self::is_long(message) {
            return self.push_frame(to, message, message.to_bytes());
        }
        let to = channel_of(to, message);
        // Transfers fill theirs, and more: growing would copy it.
        let len = if to.1 == Lane::Transfers { FULL_LEN + USUAL_LEN } else { USUAL_LEN };
        let at = self.open.iter().position(|(channel, _)| *channel == to).unwrap_or_else(|| {
            self.open.push((to, Vec::with_capacity(len)));
            self.open.len() - 1
        });
        let (_, frame) = &mut self.open[at];
        let before = frame.len();
        message.encode(frame);
        if frame.len() > FULL_LEN && before > 0 {
            let mut next = Vec::with_capacity(len);
            next.extend_from_slice(&frame[before..]);
            frame.truncate(before);
            self.full.push((to, std::mem::replace(frame, next)));
        }
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// The channels that are to carry any.
    pub fn channels(&self) -> impl Iterator<Item = Channel> {
        self.open.iter().map(|(channel, _)| *channel)
    }

    /// Takes out the frames for `channel`, in the order of their messages.
    pub fn take_for(&mut self, channel: Channel) -> Vec<Vec<u8>> {
        let Self { full, open } = self;
        let is_its = |(to, _): &mut (Channel, Vec<u8>)| *to == channel;
        let of_full = full.extract_if(.., is_its);
        of_full.chain(open.extract_if(.., is_its)).map(|(_, frame)| frame).collect()
    }

    /// Moves the frames for `channel` here from `other`; there are none here.
    pub fn put_back(&mut self, channel: Channel, other: &mut Self) {
        let is_its = |(to, _): &mut (Channel, Vec<u8>)| *to == channel;
        self.full.extend(other.full.extract_if(.., is_its));
        self.open.extend(other.open.extract_if(.., is_its));
    }

    /// The frames, those for a channel in the order of their messages.
    pub fn into_frames(self) -> impl Iterator<Item = (Channel, Vec<u8>)> {
        self.full.into_iter().chain(self.open)
    }
}

/// The messages about slots that a frame is. What is in them shares `buffer`, which is used again for the next frame unless
/// somebody still has it.
pub(super) fn messages_of(
    frame: &[u8],
    buffer: &mut Arc<Vec<u8>>,
) -> Result<Vec<Message>, Malformed> {
    let mut messages = Vec::with_capacity(1 + frame.len().min(SHARED_LEN_MAX) / MESSAGE_LEN_USUAL);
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
    read_messages(Reader::of_buffer(buffer, 0..frame.len()), &mut messages)?;
    Ok(messages)
}

/// Appends the messages about slots that a frame is, which is this part of `buffer`. What is in them shares that, unless the
/// frame is long: all of it would stay.
///
/// # Errors
///
/// [`Malformed`]: the bytes are none; some may have been appended.
///
/// # Panics
///
/// When the buffer does not have that part.
pub fn messages_in(
    buffer: &Arc<Vec<u8>>,
    frame: Range<usize>,
    messages: &mut Vec<Message>,
) -> Result<(), Malformed> {
    let reader = match frame.len() {
        ..=SHARED_LEN_MAX => Reader::of_buffer(buffer, frame),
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
    fn frames_hold_the_messages_of_each_member_in_their_order() {
        let member = |number| Member { node: NodeId(number), incarnation: Incarnation(1) };
        let part = |number: u64, len: usize| {
            let effect = vec![1; len].into();
            Message { slot: Slot::MIN, body: Body::TransferPart { sid: 1, number, effect } }
        };
        let mut frames = Frames::default();
        assert!(frames.is_empty());
        for number in 0..300 {
            // One is longer than a frame of several may be.
            let len = if number == 100 { 2 * FULL_LEN } else { 1000 };
            frames.push(member(1 + u32::from(number % 3 == 0)), &part(number, len));
        }
        let (mut next, mut longest) = ([1, 0], 0);
        for ((to, lane), frame) in frames.into_frames() {
            assert_eq!(lane, Lane::Transfers);
            let mut reader = Reader::new(&frame);
            let mut count = 0;
            while !reader.is_empty() {
                let message = Message::decode(&mut reader).expect("it is whole");
                let next = &mut next[usize::from(to == member(2))];
                let Body::TransferPart { number, .. } = message.body else { panic!("a part") };
                assert_eq!(number, *next);
                // Every third is the second member's.
                *next += if to == member(2) { 3 } else { number % 3 };
                count += 1;
            }
            assert!(frame.len() <= FULL_LEN || count == 1, "{} bytes", frame.len());
            longest = longest.max(count);
        }
        assert_eq!(next, [301, 300], "all have left");
        assert!(longest > 20, "few frames hold them");
    }
}
