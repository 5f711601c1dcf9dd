//! Reusable buffers for encoded effects. Every write needs one on the primary and on each backup.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use ringhold_types::prefetch::{prefetch, prefetch_lines};

use crate::codec::{Decode, Encode, Malformed, Reader};

/// Initial buffer capacity in bytes, enough for most operations.
const CAPACITY_DEFAULT: usize = 256;
/// Size in bytes of the largest effect whose buffer is reused.
const SPARE_LEN_MAX: u32 = 2048;
/// Maximum number of pooled buffers per shard.
const SPARES_MAX: usize = 64;

/// The encoded effect of an operation, which only the store interprets. It is never empty, and may
/// share its buffer with the frame that it arrived in.
#[derive(Clone)]
pub struct EffectBytes {
    buffer: Arc<Vec<u8>>,
    from: u32,
    to: u32,
}

impl EffectBytes {
    /// Returns the length in bytes without touching the buffer's memory.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        (self.to - self.from) as usize
    }

    /// Returns the same bytes, copied if they are only part of a larger buffer. Use this before
    /// retaining an effect, so that it does not keep a whole frame alive.
    #[must_use]
    pub(crate) fn detached(&self) -> Self {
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
        // Frames are always shorter than 4 GiB.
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
        let Some((buffer, to)) = reader.shared_position() else { return Ok(bytes.into()) };
        let place =
            |at: usize| u32::try_from(at).map_err(|_| Malformed::OutOfRange { field: "frame" });
        Ok(Self { buffer: Arc::clone(buffer), from: place(to - bytes.len())?, to: place(to)? })
    }
}

/// A reusable buffer in which an effect is encoded before it becomes [`EffectBytes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectBuffer {
    /// An unshared `Arc` into which `finish` moves the bytes, which saves an allocation.
    shell: Arc<Vec<u8>>,
    /// The bytes written so far.
    pub bytes: Vec<u8>,
}

impl Default for EffectBuffer {
    fn default() -> Self {
        Self::with_capacity(CAPACITY_DEFAULT)
    }
}

impl EffectBuffer {
    /// Creates a buffer with capacity for `len` bytes.
    #[must_use]
    pub fn with_capacity(len: usize) -> Self {
        Self { shell: Arc::default(), bytes: Vec::with_capacity(len) }
    }

    /// Converts the written bytes into an effect.
    ///
    /// # Panics
    ///
    /// Panics if they exceed 4 GiB. Values are smaller than that, and their metadata is short.
    #[inline]
    #[must_use]
    pub fn finish(mut self) -> EffectBytes {
        let to = u32::try_from(self.bytes.len()).expect("an effect is shorter than 4 GiB");
        match Arc::get_mut(&mut self.shell) {
            Some(place) => *place = self.bytes,
            None => self.shell = Arc::new(self.bytes),
        }
        EffectBytes { buffer: self.shell, from: 0, to }
    }
}

/// Finished effects whose buffers can be reused. Whether a buffer is still shared is checked only
/// when it is taken, so its cache lines stay with the CPU that last wrote them until then.
#[derive(Debug, Default)]
pub(crate) struct BufferPool(Vec<EffectBytes>);

impl BufferPool {
    /// Returns an empty buffer, reusing a pooled one if it is no longer shared.
    #[inline]
    #[must_use]
    pub(crate) fn take(&mut self) -> EffectBuffer {
        while let Some(EffectBytes { buffer: mut shell, .. }) = self.0.pop() {
            if let Some(buffer) = Arc::get_mut(&mut shell) {
                let mut bytes = std::mem::take(buffer);
                bytes.clear();
                return EffectBuffer { shell, bytes };
            }
        }
        EffectBuffer::default()
    }

    /// Prefetches the next buffer to be taken and the header of the one after it. Releasing a lock
    /// waits for all writes made under it to reach the cache, so a cache miss on the buffer would
    /// prolong the critical section.
    #[inline]
    pub(crate) fn prefetch_next(&self) {
        let mut next = self.0.iter().rev();
        if let Some(first) = next.next().and_then(|effect| effect.buffer.first()) {
            prefetch_lines::<4>(first);
        }
        if let Some(effect) = next.next() {
            prefetch(&*effect.buffer);
        }
    }

    /// Adds a finished effect's buffer to the pool, unless the buffer is large or the pool is full.
    #[inline]
    pub(crate) fn recycle(&mut self, effect: EffectBytes) {
        if self.0.len() < SPARES_MAX && effect.to <= SPARE_LEN_MAX {
            self.0.push(effect);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_share_their_frame_until_detached() {
        let mut frame = Vec::new();
        for text in [&b"first"[..], b"second"] {
            EffectBytes::from(text).encode(&mut frame);
        }
        let frame = Arc::new(frame);
        let mut reader = Reader::from_shared(&frame, 0..frame.len());
        let [first, second] =
            [(); 2].map(|()| EffectBytes::decode(&mut reader).expect("the frame is complete"));
        assert!(reader.is_empty());
        assert_eq!((&first[..], &second[..]), (&b"first"[..], &b"second"[..]));
        assert_eq!(Arc::strong_count(&frame), 3);
        let kept = second.detached();
        drop((first, second));
        assert_eq!(Arc::strong_count(&frame), 1, "the frame is released with its last effect");
        assert_eq!(&kept[..], b"second");
    }

    #[test]
    fn buffer_is_reused_once_it_is_unshared() {
        let mut pool = BufferPool::default();
        let write = |pool: &mut BufferPool, byte: u8| {
            let mut buffer = pool.take();
            buffer.bytes.push(byte);
            buffer.finish()
        };
        let first = write(&mut pool, 1);
        let other = first.clone();
        let place = first.as_ptr();
        pool.recycle(first);
        let second = write(&mut pool, 2);
        assert_ne!(second.as_ptr(), place, "a shared buffer is not reused");
        pool.recycle(other);
        let again = write(&mut pool, 3);
        assert_eq!((again.as_ptr(), &again[..]), (place, &[3][..]));
    }
}
