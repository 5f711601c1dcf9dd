//! Parses `seeds.txt`, the regression seeds that CI always runs. Each seed once failed or exercises
//! a rare case.
//!
//! A line has the system, the seed and optional command-line flags (`--without`, `--duration-ms`,
//! `--nodes`, `--clients`, `--mode`). `#` starts a comment, which explains why the seed is listed.
//! Seeds of a flawed system must fail.
//!
//! ```text
//! register 17                        # a reset during a vote
//! register-split-brain 3 --clients 2
//! ```

use crate::faults::{FaultKind, KindSet};
use crate::swarm::{Mode, Overrides};

/// One regression seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegressionSeed {
    /// Name of the system.
    pub system: String,
    pub seed: u64,
    /// Overrides given by the line's flags.
    pub overrides: Overrides,
}

/// Parses a file of regression seeds.
///
/// # Errors
///
/// Returns the 1-based number of the first invalid line and the reason.
pub fn parse(text: &str) -> Result<Vec<RegressionSeed>, (usize, String)> {
    let mut seeds = Vec::new();
    for (idx, line) in text.lines().enumerate() {
        let line = line.split('#').next().unwrap_or_default();
        let mut tokens = line.split_whitespace();
        let Some(system) = tokens.next() else { continue };
        let fail = |reason: &str| (idx + 1, reason.to_owned());
        let seed = tokens.next().and_then(|token| token.parse().ok());
        let seed = seed.ok_or_else(|| fail("expected a seed number"))?;
        let mut overrides = Overrides::default();
        while let Some(flag) = tokens.next() {
            let value = tokens.next().ok_or_else(|| fail("missing value after a flag"))?;
            let is_known = apply_flag(&mut overrides, flag, value);
            is_known.ok_or_else(|| fail(&format!("invalid flag or value: `{flag} {value}`")))?;
        }
        seeds.push(RegressionSeed { system: system.to_owned(), seed, overrides });
    }
    Ok(seeds)
}

fn apply_flag(overrides: &mut Overrides, flag: &str, value: &str) -> Option<()> {
    match flag {
        "--without" => overrides.without = kinds(value)?,
        "--duration-ms" => overrides.duration_ms = Some(value.parse().ok()?),
        "--values" => overrides.values = clap::ValueEnum::from_str(value, false).ok()?,
        "--rules" => overrides.rules = clap::ValueEnum::from_str(value, false).ok()?,
        "--nodes" => overrides.nodes = Some(value.parse().ok()?),
        "--clients" => overrides.clients = Some(value.parse().ok()?),
        "--mode" => overrides.mode = Some(mode(value)?),
        _ => return None,
    }
    Some(())
}

/// Parses a comma-separated list of fault kinds.
#[must_use]
pub fn kinds(text: &str) -> Option<KindSet> {
    text.split(',').try_fold(KindSet::default(), |apply_flag, name| {
        Some(apply_flag.with(FaultKind::from_name(name)?))
    })
}

/// Parses a fault mode: `one` or `chaos`.
#[must_use]
pub fn mode(name: &str) -> Option<Mode> {
    match name {
        "one" => Some(Mode::OneAtATime),
        "chaos" => Some(Mode::Chaos),
        _ => None,
    }
}
