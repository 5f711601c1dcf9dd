//! Key selection and formatting.
//!
//! A key is a number formatted into a pattern such as `key:%012d`. All keys have the same length,
//! so a request is a copy of a template with the digits overwritten.
//!
//! The Zipf distribution is sampled exactly, without tables, by rejection inversion: W. Hörmann, G.
//! Derflinger, "Rejection-inversion to generate variates from monotone discrete distributions", ACM
//! TOMACS 6 (1996).

use anyhow::{Context, bail};

/// A `SplitMix64` random number generator (Steele, Lea, Flood, OOPSLA 2014).
#[derive(Clone, Debug)]
pub(crate) struct Random {
    state: u64,
}

impl Random {
    /// Creates a generator whose output depends only on `seed`.
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Returns the next 64 random bits.
    pub(crate) fn bits(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        mix(self.state)
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        let wide = u128::from(self.bits()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// Returns a number in `[0, 1)` with 53 random bits.
    pub(crate) fn unit(&mut self) -> f64 {
        unit(self.bits())
    }
}

/// Applies the `SplitMix64` finalizer, a bijective 64-bit hash.
pub(crate) fn mix(number: u64) -> u64 {
    let z = (number ^ (number >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Converts the top 53 bits of `bits` to a number in `[0, 1)`.
pub(crate) fn unit(bits: u64) -> f64 {
    (bits >> 11) as f64 / (1u64 << 53) as f64
}

/// A distribution of key numbers in `0..count`. With skew, key 0 is the most popular.
#[derive(Clone, Debug)]
pub(crate) enum Sampler {
    /// All keys are equally likely.
    Uniform {
        /// Number of keys.
        count: u64,
    },
    /// The key of rank `r` has a probability proportional to `r^-s`.
    Zipf(Zipf),
}

impl Sampler {
    /// Creates a sampler over `count` keys. A `skew` of 0 gives the uniform distribution.
    pub(crate) fn new(count: u64, skew: f64) -> Self {
        if skew > 0.0 { Self::Zipf(Zipf::new(count, skew)) } else { Self::Uniform { count } }
    }

    /// Draws the next key number.
    pub(crate) fn draw(&self, random: &mut Random) -> u64 {
        match self {
            Self::Uniform { count } => random.below(*count),
            Self::Zipf(zipf) => zipf.draw(random) - 1,
        }
    }
}

/// The Zipf distribution over ranks `1..=count`.
#[derive(Clone, Debug)]
pub(crate) struct Zipf {
    count: u64,
    exponent: f64,
    /// The integral of the hat function at the two ends of the range.
    integral_first: f64,
    integral_last: f64,
    /// A draw within this distance of its rank is accepted without evaluating the hat function.
    shortcut: f64,
}

impl Zipf {
    /// Creates the distribution with `exponent` over `count` ranks.
    pub(crate) fn new(count: u64, exponent: f64) -> Self {
        let mut law =
            Self { count, exponent, integral_first: 0.0, integral_last: 0.0, shortcut: 0.0 };
        law.integral_first = law.integral(1.5) - 1.0;
        law.integral_last = law.integral(count as f64 + 0.5);
        law.shortcut = 2.0 - law.integral_inverse(law.integral(2.5) - law.hat(2.0));
        law
    }

    /// Draws a rank in `1..=count`.
    pub(crate) fn draw(&self, random: &mut Random) -> u64 {
        loop {
            let span = self.integral_first - self.integral_last;
            let area = self.integral_last + random.unit() * span;
            let x = self.integral_inverse(area);
            let rank = nearest(x).clamp(1, self.count);
            let at = rank as f64;
            if at - x <= self.shortcut || area >= self.integral(at + 0.5) - self.hat(at) {
                return rank;
            }
        }
    }

    fn hat(&self, x: f64) -> f64 {
        (-self.exponent * x.ln()).exp()
    }

    fn integral(&self, x: f64) -> f64 {
        let log = x.ln();
        exp_m1_over((1.0 - self.exponent) * log) * log
    }

    fn integral_inverse(&self, x: f64) -> f64 {
        let t = (x * (1.0 - self.exponent)).max(-1.0);
        (ln_1p_over(t) * x).exp()
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "saturates, then clamped"
)]
fn nearest(x: f64) -> u64 {
    (x + 0.5) as u64
}

/// Computes `(e^x - 1) / x`, using the Taylor series near 0.
fn exp_m1_over(x: f64) -> f64 {
    if x.abs() > 1e-8 { x.exp_m1() / x } else { 1.0 + x * 0.5 }
}

/// Computes `ln(1 + x) / x`, using the Taylor series near 0.
fn ln_1p_over(x: f64) -> f64 {
    if x.abs() > 1e-8 { x.ln_1p() / x } else { 1.0 - x * 0.5 }
}

/// A key template with a fixed-width field for the key number.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct KeyPattern {
    /// The key for number 0.
    pub(crate) zero: Vec<u8>,
    /// Offset just past the last digit.
    pub(crate) digits_end: usize,
    /// Width of the number field, in digits.
    pub(crate) digits_count: usize,
}

impl KeyPattern {
    /// Parses a pattern with one `%0Nd` field, such as `user:%010d:name`.
    ///
    /// # Errors
    ///
    /// Fails if `text` has no such field, or contains a byte that is not valid in a key.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let (head, rest) = text.split_once("%0").context("the key pattern must contain `%0Nd`")?;
        let (width, tail) = rest.split_once('d').context("the key pattern must contain `%0Nd`")?;
        let width: usize = width.parse().context("N in `%0Nd` must be a number of digits")?;
        if !(1..=1024).contains(&width) {
            bail!("N in `%0Nd` must be between 1 and 1024, got {width}");
        }
        if text.bytes().any(|byte| !byte.is_ascii_graphic() || byte == b'/' || byte == b'?') {
            bail!(
                "the key pattern must be printable ASCII without spaces, `/` or `?`, because keys \
                 are used in URL paths"
            );
        }
        let zero = [head.as_bytes(), &b"0".repeat(width), tail.as_bytes()].concat();
        Ok(Self { zero, digits_end: head.len() + width, digits_count: width })
    }

    /// Returns the number of distinct keys that the pattern can represent.
    pub(crate) fn capacity(&self) -> u64 {
        u32::try_from(self.digits_count)
            .ok()
            .and_then(|digits| 10u64.checked_pow(digits))
            .unwrap_or(u64::MAX)
    }
}

const PAIRS: [[u8; 2]; 100] = pairs();

#[expect(clippy::cast_possible_truncation, reason = "the values are below 10")]
const fn pairs() -> [[u8; 2]; 100] {
    let mut table = [[b'0'; 2]; 100];
    let mut at = 0;
    while at < 100 {
        table[at] = [b'0' + (at / 10) as u8, b'0' + (at % 10) as u8];
        at += 1;
    }
    table
}

/// Writes `number` right-aligned into `zeros`, which must be filled with `b'0'`.
pub(crate) fn write_digits(zeros: &mut [u8], number: u64) {
    let mut left = usize::try_from(number).unwrap_or(usize::MAX);
    let mut end = zeros.len();
    while left > 0 && end >= 2 {
        zeros[end - 2..end].copy_from_slice(&PAIRS[left % 100]);
        left /= 100;
        end -= 2;
    }
    if left > 0 && end == 1 {
        zeros[0] = PAIRS[left % 10][1];
    }
}
