//! Decides when a namespace gets a new dictionary, and from which values.
//!
//! ```text
//!           a few samples              all samples        trained
//!   Blank ────────────────▶ Sampling ───────────────▶ Due ────────▶ Watching
//!     ▲                        ▲                                       │
//!     └─ flush, in any phase   └─ the ratio has changed, or much has ──┘
//!                                 been written since
//! ```
//!
//! The first few samples are the first dictionary as they are, so no request waits for a training.
//! Only a restore or a transfer trains on them at once. It could otherwise fill the memory with
//! values that are compressed worse than on their source.
//!
//! The source of such entries may have had a dictionary for each generation of values. To match
//! them all, a node that is being filled *extends* its dictionary by the samples themselves. That
//! is several times larger, and needs no training.
//!
//! The dictionaries of a node have one budget. Each namespace gets an equal share of it for its
//! current dictionary and as much for its samples, and older dictionaries use what is left.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};

use ringhold_cluster::testing::coverage::mark;
use ringhold_store::budget::Budget;
use ringhold_store::compression::{Dictionary, SampleSource, Trainer, stored_len};
use twox_hash::XxHash3_64;

use super::DictionaryCounts;
use super::dictionary::ZstdDictionary;

/// The budget is the memory limit divided by this. Beyond it, old dictionaries are retired. At
/// twice as much, no new one is adopted.
const BUDGET_DIVISOR: u64 = 16;
/// The samples of a dictionary take at most the memory limit divided by this, and the maximum.
const SAMPLES_DIVISOR: u64 = 64;
const SAMPLES_LEN_MAX: usize = 2 << 20;
/// The first dictionary has that length of samples divided by this.
const FIRST_DIVISOR: usize = 16;
/// Bytes of one sample. The rest of a value gains more from its own start than from a dictionary.
const SAMPLE_LEN_MAX: usize = 8 << 10;
/// What an entry that is no candidate counts for, in bytes.
const SKIPPED_LEN: usize = 32;
const SAMPLE_BYTES_PER_DICTIONARY_BYTE: usize = 16;
const DICTIONARY_LEN_MIN: usize = 1024;
/// One in this many samples is kept out of the training, to judge its result.
const HELD_OUT_DIVISOR: usize = 8;
/// A new dictionary must save the stored bytes divided by this, since all entries are rewritten.
const GAIN_DIVISOR: usize = 32;
/// The ratio is measured over windows of this many times the length of the samples.
const WINDOW_FACTOR: usize = 4;
/// A ratio that changes by this factor starts a training.
const DRIFT_FACTOR: f64 = 1.15;
/// The most windows between two trainings. Their number doubles up to this.
const WINDOW_COUNT_MAX: u32 = 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Blank,
    Sampling,
    Due,
    Watching,
}

/// How samples become a dictionary.
enum Method {
    Train,
    /// They are appended to this trained one, which may be empty.
    Extend(Vec<u8>),
}

/// Distinct values in the order of their hashes. The training needs them shuffled.
type Samples = BTreeMap<u64, Box<[u8]>>;

pub(super) struct ZstdTrainer {
    budget: Arc<Budget>,
    counts: Arc<DictionaryCounts>,
    /// The dictionary without contents, which all namespaces share.
    blank: Arc<ZstdDictionary>,
    state: Mutex<State>,
    /// Copies of the state, which each write reads.
    generation: AtomicU64,
    wanted: [AtomicBool; 2],
}

#[derive(Default)]
struct State {
    phase: Phase,
    trained: Option<Arc<ZstdDictionary>>,
    /// The last result of a training, whose entropy tables an extension keeps.
    base: Vec<u8>,
    reset_count: u64,
    samples: Samples,
    sampled_len: usize,
    /// The bytes that each source has offered, including repeats.
    offered_lens: [usize; 2],
    window_raw_len: usize,
    window_stored_len: usize,
    /// The ratio of the first window after a training.
    first_ratio: Option<f64>,
    window_count: u32,
    window_count_max: u32,
}

impl std::fmt::Debug for ZstdTrainer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ZstdTrainer").field("generation", &self.generation).finish_non_exhaustive()
    }
}

impl ZstdTrainer {
    /// Creates a trainer, which shares what it can with another one of the node.
    pub(super) fn new(
        budget: &Arc<Budget>,
        counts: &Arc<DictionaryCounts>,
        other: Option<&Self>,
    ) -> Self {
        // Zstandard sizes its tables for an unknown length if a dictionary is empty.
        let blank = || ZstdDictionary::new(&[0; 8192]).expect("zeros are a valid dictionary");
        Self {
            budget: Arc::clone(budget),
            counts: Arc::clone(counts),
            blank: other.map_or_else(|| blank().adopt(budget, counts), |it| Arc::clone(&it.blank)),
            state: Mutex::default(),
            generation: AtomicU64::new(0),
            wanted: [true; 2].map(AtomicBool::new),
        }
    }

    fn budget_len(&self) -> u64 {
        self.budget.limit() / BUDGET_DIVISOR
    }

    /// Returns the bytes that the current dictionary may take.
    fn share(&self) -> u64 {
        self.budget_len() / self.counts.namespace_count.load(Relaxed).max(1)
    }

    fn samples_len(&self) -> usize {
        let len = (self.budget.limit() / SAMPLES_DIVISOR).min(self.share());
        usize::try_from(len).unwrap_or(usize::MAX).min(SAMPLES_LEN_MAX)
    }

    fn with_state<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let state = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (result, samples_len) = (change(state), self.samples_len());
        // Stored entries supply half, so that a dictionary does not forget what is rarely written.
        let [written_len, stored_len] = state.offered_lens;
        let wanted = match state.phase {
            Phase::Blank => [true, stored_len < samples_len],
            Phase::Sampling => {
                [written_len < samples_len / 2 || self.budget.is_being_filled(), true]
            }
            Phase::Due | Phase::Watching => [false; 2],
        };
        for (flag, is_wanted) in
            self.wanted.iter().zip(wanted).filter(|it| it.0.load(Relaxed) != it.1)
        {
            flag.store(is_wanted, Relaxed);
        }
        result
    }

    pub(super) fn is_due(&self) -> bool {
        self.with_state(|it| it.phase == Phase::Due)
    }

    pub(super) fn train_if_due(&self) {
        let taken = self.with_state(|state| {
            (state.phase == Phase::Due).then(|| {
                (state.phase, state.sampled_len, state.offered_lens) = (Phase::Watching, 0, [0; 2]);
                (std::mem::take(&mut state.samples), state.reset_count)
            })
        });
        if let Some((samples, reset_count)) = taken {
            self.learn(&samples, Method::Train, reset_count);
        }
    }

    /// Adopts a dictionary for `samples` if it is better, and nothing was flushed meanwhile.
    fn learn(&self, samples: &Samples, method: Method, reset_count: u64) {
        let len_max = ZstdDictionary::len_max_for(self.share());
        let better = improve(samples, method, len_max, &*self.current());
        let better = better.filter(|(it, _)| {
            self.counts.bytes.load(Relaxed) + it.charge() <= 2 * self.budget_len()
        });
        self.with_state(|state| {
            (state.window_raw_len, state.window_stored_len, state.first_ratio) = (0, 0, None);
            if let Some((better, base)) = better.filter(|_| state.reset_count == reset_count) {
                mark(if state.trained.is_some() {
                    "dictionary.renewed"
                } else {
                    "dictionary.trained"
                });
                state.base = base;
                state.trained = Some(better.adopt(&self.budget, &self.counts));
                self.counts.adopted.fetch_add(1, Relaxed);
                self.generation.fetch_add(1, Release);
            }
        });
    }
}

/// Returns a dictionary that does better than `current` on the samples that it has not seen, and
/// its trained part.
fn improve(
    samples: &Samples,
    method: Method,
    len_max: usize,
    current: &dyn Dictionary,
) -> Option<(ZstdDictionary, Vec<u8>)> {
    if len_max < DICTIONARY_LEN_MIN {
        return None;
    }
    let samples = Vec::from_iter(samples.values().map(|it| &**it));
    let (held_out, seen) = samples.split_at(samples.len() / HELD_OUT_DIVISOR);
    let (base, mut extension) = match method {
        Method::Train => {
            let len =
                seen.iter().map(|it| it.len()).sum::<usize>() / SAMPLE_BYTES_PER_DICTIONARY_BYTE;
            (
                zstd::dict::from_samples(seen, len.clamp(DICTIONARY_LEN_MIN, len_max)).ok()?,
                Vec::new(),
            )
        }
        // With the first byte, no value can pass for the header of a trained dictionary.
        Method::Extend(base) => (base, [&[&[0][..]], seen].concat().concat()),
    };
    extension.truncate(len_max.saturating_sub(base.len()));
    let new = ZstdDictionary::new(&[&base[..], &extension].concat())?;
    let [before, after] =
        [current, &new].map(|with| held_out.iter().map(|it| stored_len(it, with)).sum::<usize>());
    (after < before - before / GAIN_DIVISOR).then_some((new, base))
}

impl Trainer for ZstdTrainer {
    fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    fn current(&self) -> Arc<dyn Dictionary> {
        self.with_state(|it| Arc::clone(it.trained.as_ref().unwrap_or(&self.blank)))
    }

    fn wants(&self, source: SampleSource) -> bool {
        self.wanted[source as usize].load(Relaxed)
    }

    fn add_sample(&self, source: SampleSource, value: &[u8]) {
        let samples_len = self.samples_len();
        let first_len = samples_len / FIRST_DIVISOR;
        let sample = &value[..value.len().min(SAMPLE_LEN_MAX)];
        let urgent = self.with_state(|state| {
            matches!(state.phase, Phase::Blank | Phase::Sampling).then_some(())?;
            state.offered_lens[source as usize] += sample.len().max(SKIPPED_LEN);
            if !sample.is_empty()
                && state.samples.insert(XxHash3_64::oneshot(sample), sample.into()).is_none()
            {
                state.sampled_len += sample.len();
            }
            // There may be too few distinct values to complete the samples.
            let is_exhausted = state.offered_lens[source as usize] >= 2 * samples_len;
            if state.phase == Phase::Blank && (state.sampled_len >= first_len || is_exhausted) {
                (state.phase, state.offered_lens) = (Phase::Sampling, [0; 2]);
                let method = match self.budget.is_being_filled() {
                    true => Method::Train,
                    false => Method::Extend(Vec::new()),
                };
                return Some((state.samples.clone(), method, state.reset_count));
            } else if state.sampled_len >= samples_len || is_exhausted {
                state.phase = Phase::Due;
                let extension = || {
                    (state.samples.clone(), Method::Extend(state.base.clone()), state.reset_count)
                };
                return self.budget.is_being_filled().then(extension);
            }
            None
        });
        if let Some((samples, method, reset_count)) = urgent {
            self.learn(&samples, method, reset_count);
        }
    }

    fn add_ratio(&self, raw_len: usize, stored_len: usize) {
        self.with_state(|state| {
            state.window_raw_len += raw_len;
            state.window_stored_len += stored_len;
            if state.phase == Phase::Watching
                && state.window_raw_len >= WINDOW_FACTOR * self.samples_len()
            {
                state.end_window();
            }
        });
    }

    fn is_over_budget(&self) -> bool {
        self.counts.bytes.load(Relaxed) > self.budget_len()
    }

    fn reset(&self) {
        self.with_state(|state| {
            self.generation.fetch_add(state.trained.is_some().into(), Release);
            *state = State { reset_count: state.reset_count + 1, ..State::default() };
        });
    }
}

impl State {
    fn end_window(&mut self) {
        let ratio = self.window_raw_len as f64 / self.window_stored_len as f64;
        let first = *self.first_ratio.get_or_insert(ratio);
        (self.window_raw_len, self.window_stored_len) = (0, 0);
        self.window_count += 1;
        let has_drifted = ratio.max(first) > ratio.min(first) * DRIFT_FACTOR;
        if has_drifted || self.window_count > self.window_count_max {
            self.window_count_max =
                if has_drifted { 1 } else { (2 * self.window_count).min(WINDOW_COUNT_MAX) };
            (self.phase, self.window_count) = (Phase::Sampling, 0);
        }
    }
}
