//! Generates each value from its key number, so that every reply can be verified.
//!
//! A value is an 8-byte hash of the key number, followed by a slice of a fixed noise buffer at an
//! offset that also depends on the number. Shorter values are truncated. Verification takes two
//! memory comparisons. With `--fill`, all values repeat one byte instead, for servers that return a
//! fixed reply.

use anyhow::{Context, bail};

use ringhold_types::size::ByteSize;

use crate::bench::keys::{Random, mix, unit};

/// Maximum value length in bytes, equal to Ringhold's upper limit.
pub(crate) const VALUE_LEN_MAX: usize = 512 * 1024 * 1024;
/// Number of distinct offsets into the noise buffer. Kept small so that the buffer stays in the CPU
/// cache.
const START_COUNT: u64 = 4096;
/// Length of the hash that identifies a value's key, in bytes.
const NAME_LEN: usize = 8;
/// Length at which the `etc` distribution is capped, in bytes.
const ETC_LEN_MAX: usize = 1024 * 1024;

/// The distribution of value lengths.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Lengths {
    /// Uniform in `min..=max`, in bytes.
    Range {
        /// Minimum length.
        min: usize,
        /// Maximum length.
        max: usize,
    },
    /// Facebook's ETC pool: generalized Pareto with scale 214.476 and shape 0.348238 (Atikoglu et
    /// al., "Workload analysis of a large-scale key-value store", SIGMETRICS 2012, section 5).
    Etc,
}

impl Lengths {
    /// Parses `100`, `10-1000` or `etc`.
    ///
    /// # Errors
    ///
    /// Fails if `text` has none of these forms, or the length exceeds the maximum.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        if text == "etc" {
            return Ok(Self::Etc);
        }
        let (min, max) = text.split_once('-').unwrap_or((text, text));
        let hint = || {
            format!("invalid length `{text}`: expected a number, a range such as 10-1000, or `etc`")
        };
        let min: usize = min.parse().with_context(hint)?;
        let max: usize = max.parse().with_context(hint)?;
        if min > max {
            bail!("the range {min}-{max} ends before it starts");
        }
        if max > VALUE_LEN_MAX {
            bail!(
                "the maximum value length is {}, got {}",
                ByteSize::from(VALUE_LEN_MAX),
                ByteSize::from(max)
            );
        }
        Ok(Self::Range { min, max })
    }

    /// Returns the maximum value length, in bytes.
    pub(crate) fn max(self) -> usize {
        match self {
            Self::Range { max, .. } => max,
            Self::Etc => ETC_LEN_MAX,
        }
    }

    fn of(self, hash: u64) -> usize {
        match self {
            Self::Range { min, max } if min == max => min,
            Self::Range { min, max } => {
                let span = u64::try_from(max - min + 1).unwrap_or(1);
                min + usize::try_from(Random::new(hash).below(span)).unwrap_or(0)
            }
            Self::Etc => etc_len(unit(mix(hash))),
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "saturates, then clamped"
)]
fn etc_len(unit: f64) -> usize {
    const SCALE: f64 = 214.476;
    const SHAPE: f64 = 0.348_238;
    let len = SCALE / SHAPE * ((1.0 - unit).powf(-SHAPE) - 1.0);
    (len as usize).clamp(1, ETC_LEN_MAX)
}

/// A value in two parts: the key hash `name`, followed by `body`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Value<'a> {
    name: [u8; NAME_LEN],
    name_len: usize,
    body: &'a [u8],
}

impl Value<'_> {
    /// Returns the length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.name_len + self.body.len()
    }

    /// Appends the value to `out`.
    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.name[..self.name_len]);
        out.extend_from_slice(self.body);
    }

    /// Returns whether `bytes` equals this value.
    pub(crate) fn is(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.len()
            && bytes[..self.name_len] == self.name[..self.name_len]
            && bytes[self.name_len..] == *self.body
    }
}

/// The generator of every key's value.
#[derive(Debug)]
pub(crate) struct Values {
    lengths: Lengths,
    noise: Vec<u8>,
    is_fill: bool,
    seed: u64,
}

impl Values {
    /// Creates a generator whose values depend on `seed`. With `fill`, values contain only that
    /// byte.
    pub(crate) fn new(lengths: Lengths, fill: Option<u8>, seed: u64) -> Self {
        let len = lengths.max() + usize::try_from(START_COUNT).unwrap_or(0);
        let noise = if let Some(byte) = fill {
            vec![byte; len]
        } else {
            let mut random = Random::new(seed ^ 0x5EED);
            let words = std::iter::repeat_with(|| random.bits().to_le_bytes());
            words.take(len / 8 + 1).flatten().collect()
        };
        Self { lengths, noise, is_fill: fill.is_some(), seed: mix(seed) }
    }

    /// Returns the value of key `number`.
    pub(crate) fn of(&self, number: u64) -> Value<'_> {
        let hash = mix(number ^ self.seed);
        let len = self.lengths.of(hash);
        let name_len = if self.is_fill { 0 } else { len.min(NAME_LEN) };
        let start = usize::try_from(hash % START_COUNT).unwrap_or(0);
        let body = &self.noise[start..start + len - name_len];
        Value { name: hash.to_le_bytes(), name_len, body }
    }
}
