//! A Zstandard dictionary. Its frames omit what the store knows: the magic number, the dictionary's
//! id and the length, which would be a tenth of a small value.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_store::budget::Budget;
use ringhold_store::compression::Dictionary;
use zstd::zstd_safe::{
    CCtx, CDict, CParameter, DCtx, DDict, DParameter, FrameFormat, ResetDirective,
};

use super::DictionaryCounts;

const LEVEL: i32 = 3;
/// The binary logarithms of the useful windows. Zstandard indexes no more than 1 MiB at this level.
const WINDOW_LOGS: RangeInclusive<u32> = 11..=20;
/// The part of a window that Zstandard leaves for a value of unknown length, rounded up.
const VALUE_LEN_ASSUMED: usize = 1024;
/// Memory of a dictionary apart from its contents and its search tables, in bytes.
const FIXED_LEN: usize = 48 << 10;

thread_local! {
    static ENCODER: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECODER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

pub(super) struct ZstdDictionary {
    encoding: CDict<'static>,
    decoding: DDict<'static>,
    /// Set once entries may use it.
    account: Option<(Arc<Budget>, Arc<DictionaryCounts>)>,
}

/// The contents are users' data, so they are left out.
impl std::fmt::Debug for ZstdDictionary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ZstdDictionary").finish_non_exhaustive()
    }
}

impl ZstdDictionary {
    /// Takes a trained dictionary, or any bytes that values may repeat.
    pub(super) fn new(bytes: &[u8]) -> Option<Self> {
        let (encoding, decoding) = (CDict::try_create(bytes, LEVEL)?, DDict::try_create(bytes)?);
        Some(Self { encoding, decoding, account: None })
    }

    /// Returns the length of the longest dictionary that takes at most `bytes` of memory.
    pub(super) fn len_max_for(bytes: u64) -> usize {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        // Zstandard keeps two copies, and tables for a window that is a power of two.
        let tables_len = |window: usize| {
            (12 * window).min(if window <= 128 << 10 { 384 << 10 } else { 768 << 10 })
        };
        let windows = WINDOW_LOGS.map(|log| 1_usize << log);
        let lens = windows.filter_map(|window| {
            let copies_len = bytes.checked_sub(FIXED_LEN + tables_len(window))?;
            Some((window - VALUE_LEN_ASSUMED).min(copies_len / 2))
        });
        lens.max().unwrap_or(0)
    }

    /// Charges its memory until it is dropped.
    pub(super) fn adopt(
        mut self,
        budget: &Arc<Budget>,
        counts: &Arc<DictionaryCounts>,
    ) -> Arc<Self> {
        budget.change_dictionaries(0, self.charge());
        counts.bytes.fetch_add(self.charge(), Relaxed);
        self.account = Some((Arc::clone(budget), Arc::clone(counts)));
        Arc::new(self)
    }

    pub(super) fn charge(&self) -> u64 {
        (self.encoding.sizeof() + self.decoding.sizeof()) as u64
    }
}

impl Drop for ZstdDictionary {
    fn drop(&mut self) {
        if let Some((budget, counts)) = &self.account {
            budget.change_dictionaries(self.charge(), 0);
            counts.bytes.fetch_sub(self.charge(), Relaxed);
        }
    }
}

impl Dictionary for ZstdDictionary {
    fn compress(&self, raw: &[u8], out: &mut [u8]) -> Option<usize> {
        ENCODER.with_borrow_mut(|encoder| {
            encoder.set_parameter(CParameter::Format(FrameFormat::Magicless)).ok()?;
            encoder.set_parameter(CParameter::DictIdFlag(false)).ok()?;
            encoder.set_parameter(CParameter::ContentSizeFlag(false)).ok()?;
            encoder.ref_cdict(&self.encoding).ok()?;
            let len = encoder.compress2(out, raw).ok();
            // The encoder would keep the dictionary alive.
            encoder.reset(ResetDirective::SessionAndParameters).ok().and(len)
        })
    }

    fn decompress(&self, frame: &[u8], out: &mut [u8]) -> bool {
        let len = DECODER.with_borrow_mut(|decoder| {
            decoder.set_parameter(DParameter::Format(FrameFormat::Magicless))?;
            decoder.decompress_using_ddict(out, frame, &self.decoding)
        });
        let is_intact = len == Ok(out.len());
        if let (false, Some((_, counts))) = (is_intact, &self.account) {
            counts.damaged.fetch_add(1, Relaxed);
        }
        is_intact
    }
}
