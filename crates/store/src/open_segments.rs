//! Finds room for the next item of a queue and TTL class.
//!
//! Each namespace has an open segment for each shard, queue and TTL class that it uses. At full
//! length, those of a few dozen small namespaces would fill a node. The first segment of a kind
//! therefore has a *short* buffer, which doubles as it fills. Its successors have the full length.

use alloc::boxed::Box;
use core::mem;

use ringhold_types::time::UnixTime;

use crate::budget::BudgetClass;
use crate::namespace::{NamespaceStore, SEG_CHARGE, SEGS_MAX, SPARE_BUFFERS, ShardContext};
use crate::segment::{Queue, Segment, SegmentKind};

/// Length of the shortest buffer, in bytes.
const BUFFER_LEN_MIN: usize = 512;

impl ShardContext {
    /// Makes the evacuation that has just freed a buffer of `len` bytes count by that length.
    /// Otherwise a few short segments would use up the work of a call and free next to nothing.
    pub(crate) fn uncount_if_short(&mut self, len: usize) {
        if len <= self.prepaid_len {
            self.work.evacuations -= 1;
        } else {
            self.prepaid_len += self.geometry.seg_len;
        }
        self.prepaid_len -= len;
    }

    /// Returns an empty buffer of at least `len` bytes. Leaves `keep` buffers in the pool.
    fn buffer_of(&mut self, len: usize, keep: usize, class: BudgetClass) -> Option<Box<[u8]>> {
        if len < self.geometry.seg_len && self.charge(len as u64, class) {
            return Some(alloc::vec![0; len].into_boxed_slice());
        }
        self.take_buffer(keep, class)
    }
}

impl NamespaceStore {
    /// Ensures that the open segment of the given queue and TTL class has `len` free bytes, growing
    /// it or opening a new one if necessary. Leaves `keep` buffers in the pool. Returns false if
    /// memory is exhausted.
    pub(crate) fn ensure_open_segment(
        &mut self,
        context: &mut ShardContext,
        kind: SegmentKind,
        len: usize,
        now: UnixTime,
        keep: usize,
    ) -> bool {
        if self.fits_open_segment(kind, len) {
            return true;
        }
        let SegmentKind { queue, class } = kind;
        // An evacuation frees a segment afterward, so it may use the reserve.
        let may_use_reserve = queue == Queue::Backup || keep == 0;
        let budget_class = if may_use_reserve { BudgetClass::Backup } else { BudgetClass::Normal };
        if keep > 0 && !self.is_within_quota(context, context.seg_bytes()) && queue != Queue::Backup
        {
            return false;
        }
        // Id 0 stands for no segment, and has no items.
        let id = self.open[queue.idx()][usize::from(class)] as usize;
        let needed_len = self.segs[id].len as usize + len;
        let buf_len = needed_len.max(BUFFER_LEN_MIN).next_power_of_two();
        if id != 0 && needed_len <= context.geometry.seg_len {
            let Some(buf) = context.buffer_of(buf_len, keep, budget_class) else { return false };
            context.return_buffer(self.replace_buffer(id, buf));
            return true;
        }
        // Segment ids are reserved for evacuations just like buffers, because an evacuated segment
        // releases its id only at the end.
        let is_new = self.free_ids.len() <= if keep > 0 { SPARE_BUFFERS } else { 0 };
        if is_new && (self.segs.len() >= SEGS_MAX || !context.charge(SEG_CHARGE, budget_class)) {
            return false;
        }
        let Some(buf) = context.buffer_of(buf_len, keep, budget_class) else {
            if is_new {
                context.release(SEG_CHARGE);
            }
            return false;
        };
        self.seal(queue, class);
        context.creation_seq += 1;
        self.add_segment(Segment::open(queue, class, context.creation_seq, now), buf, is_new);
        true
    }

    /// Moves the items of a segment to the longer buffer `buf`, and returns the old one.
    fn replace_buffer(&mut self, id: usize, mut buf: Box<[u8]>) -> Box<[u8]> {
        let (old, seg) = (&self.bufs[id], &self.segs[id]);
        buf[..old.len()].copy_from_slice(old);
        let growth = (buf.len() - old.len()) as u64;
        self.charged_bytes += growth;
        self.usage.of(seg.kind()).buf_bytes += growth;
        mem::replace(&mut self.bufs[id], buf)
    }
}
