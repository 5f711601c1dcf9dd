//! The bytes of operations, in buffers that are used again: every write needs some, at its primary and where its copies are.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use ringhold_types::prefetch::{prefetch, prefetch_lines};

use crate::codec::{Decode, Encode, Malformed, Reader};

/// Room for most operations, in bytes.
const LEN_USUAL: usize = 256;
/// The longest operation whose buffer is used again, in bytes.
const SPARE_LEN_MAX: u32 = 2048;
/// The most buffers that a shard keeps.
const SPARES_MAX: usize = 64;

/// What an operation does, as bytes that only the store understands: never empty. They may be a part of a frame.
#[derive(Clone)]
pub struct EffectBytes {
    buffer: Arc<Vec<u8>>,
    from: u32,
    to: u32,
}

impl EffectBytes {
    /// How many there are; their memory is not touched.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        (self.to - self.from) as usize
    }

    /// The bytes in a buffer of their own, if others share this one: who keeps them would keep all of it.
    #[must_use]
    pub fn apart(&self) -> Self {
        if self.len() == self.buffer.len() { self.clone() } else { self[..].into() }
    }
}

impl Deref for EffectBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.buffer[self.from as usize..self.to as usize]
    }
}

impl From<Vec<u8>> for EffectBytes {
    fn from(bytes: Vec<u8>) -> Self {
        EffectBuffer { shell: Arc::default(), bytes }.finish()
    }
}

impl From<&[u8]> for EffectBytes {
    fn from(bytes: &[u8]) -> Self {
        bytes.to_vec().into()
    }
}

impl PartialEq for EffectBytes {
    fn eq(&self, other: &Self) -> bool {
        self[..] == other[..]
    }
}

impl Eq for EffectBytes {}

impl fmt::Debug for EffectBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(f)
    }
}

impl Encode for EffectBytes {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        // No frame is as long as four gigabytes.
        let len = u32::try_from(self.len()).unwrap_or(u32::MAX);
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(self);
    }
}

impl Decode for EffectBytes {
    #[inline]
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let len = u32::from_le_bytes(reader.array()?);
        let bytes = reader.take(usize::try_from(len).map_err(|_| Malformed::Truncated)?)?;
        let Some((buffer, to)) = reader.place() else { return Ok(bytes.into()) };
        let place =
            |at: usize| u32::try_from(at).map_err(|_| Malformed::OutOfRange { what: "frame" });
        Ok(Self { buffer: Arc::clone(buffer), from: place(to - bytes.len())?, to: place(to)? })
    }
}

/// A buffer that one operation after another is written to, to become [`EffectBytes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectBuffer {
    /// Where the buffer goes; nobody else has it.
    shell: Arc<Vec<u8>>,
    /// What is written.
    pub bytes: Vec<u8>,
}

impl Default for EffectBuffer {
    fn default() -> Self {
        Self::with_capacity(LEN_USUAL)
    }
}

impl EffectBuffer {
    /// A new one with room for `len` bytes.
    #[must_use]
    pub fn with_capacity(len: usize) -> Self {
        Self { shell: Arc::default(), bytes: Vec::with_capacity(len) }
    }

    /// What was written.
    ///
    /// # Panics
    ///
    /// When it is longer than four gigabytes: no value is, and what travels beside one is short.
    #[inline]
    #[must_use]
    pub fn finish(mut self) -> EffectBytes {
        let to = u32::try_from(self.bytes.len()).expect("an operation is shorter than that");
        match Arc::get_mut(&mut self.shell) {
            Some(place) => *place = self.bytes,
            None => self.shell = Arc::new(self.bytes),
        }
        EffectBytes { buffer: self.shell, from: 0, to }
    }
}

/// Operations that are over, for the buffers of the next ones. They are looked at when they are needed: until then their memory
/// stays with the processor that wrote them.
#[derive(Debug, Default)]
pub struct BufferPool(Vec<EffectBytes>);

impl BufferPool {
    /// An empty buffer: one of these that nobody else has, or a new one.
    #[inline]
    #[must_use]
    pub fn take(&mut self) -> EffectBuffer {
        while let Some(EffectBytes { buffer: mut shell, .. }) = self.0.pop() {
            if let Some(buffer) = Arc::get_mut(&mut shell) {
                let mut bytes = std::mem::take(buffer);
                bytes.clear();
                return EffectBuffer { shell, bytes };
            }
        }
        EffectBuffer::default()
    }

    /// Has the processor fetch the buffer that is taken next, and what says where the one after it is. A lock is released only
    /// when all that was written under it is in the cache, so a buffer that is not there is waited for.
    #[inline]
    pub(crate) fn fetch(&self) {
        let mut next = self.0.iter().rev();
        if let Some(first) = next.next().and_then(|effect| effect.buffer.first()) {
            prefetch_lines::<4>(first);
        }
        if let Some(effect) = next.next() {
            prefetch(&*effect.buffer);
        }
    }

    /// Takes an operation that is over, unless it is a long one.
    #[inline]
    pub fn keep(&mut self, effect: EffectBytes) {
        if self.0.len() < SPARES_MAX && effect.to <= SPARE_LEN_MAX {
            self.0.push(effect);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_of_a_frame_share_it_until_one_is_kept() {
        let mut frame = Vec::new();
        for text in [&b"first"[..], b"second"] {
            EffectBytes::from(text).encode(&mut frame);
        }
        let frame = Arc::new(frame);
        let mut reader = Reader::of_buffer(&frame, 0..frame.len());
        let [first, second] =
            [(); 2].map(|()| EffectBytes::decode(&mut reader).expect("it is whole"));
        assert!(reader.is_empty());
        assert_eq!((&first[..], &second[..]), (&b"first"[..], &b"second"[..]));
        assert_eq!(Arc::strong_count(&frame), 3);
        let kept = second.apart();
        drop((first, second));
        assert_eq!(Arc::strong_count(&frame), 1, "a frame goes with its last operation");
        assert_eq!(&kept[..], b"second");
    }

    #[test]
    fn a_buffer_is_used_again_once_nobody_has_it() {
        let mut pool = BufferPool::default();
        let write = |pool: &mut BufferPool, byte: u8| {
            let mut buffer = pool.take();
            buffer.bytes.push(byte);
            buffer.finish()
        };
        let first = write(&mut pool, 1);
        let other = first.clone();
        let place = first.as_ptr();
        pool.keep(first);
        let second = write(&mut pool, 2);
        assert_ne!(second.as_ptr(), place, "somebody has it");
        pool.keep(other);
        let again = write(&mut pool, 3);
        assert_eq!((again.as_ptr(), &again[..]), (place, &[3][..]));
    }
}
