//! Writes benchmark reports, as Markdown and JSON, to `target/bench`.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde_json::{Value, json};

/// The subject of a report.
#[derive(Clone, Copy)]
pub(crate) struct Topic<'a> {
    /// The part of the file name that follows the date.
    pub(crate) name: &'a str,
    /// The heading of the page.
    pub(crate) title: &'a str,
}

/// Writes `target/bench/DATE-NAME.md` and `.json`, and prints the Markdown. The report starts with
/// the title, the date, the commit, the machine and `command`.
pub(crate) fn write(
    root: &Path,
    topic: Topic<'_>,
    command: &str,
    text: &str,
    figures: &Value,
) -> anyhow::Result<()> {
    let Topic { name, title } = topic;
    let (date, commit) = (stdout_of("date", &["+%F"])?, stdout_of("git", &["rev-parse", "HEAD"])?);
    let (kernel, cpus) = (stdout_of("uname", &["-srm"])?, stdout_of("nproc", &[])?);
    let model = cpu_model()?;
    let page = format!(
        "# {title}, {date}\n\nCommit {commit}; {kernel}; {cpus} CPUs ({model}). `{command}`\n\n{text}"
    );
    let folder = root.join("target/bench");
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join(format!("{date}-{name}.md")), &page)?;
    let all = json!({ "date": date, "commit": commit, "kernel": kernel, "cpus": cpus,
        "processor": model, "command": command, "figures": figures });
    std::fs::write(folder.join(format!("{date}-{name}.json")), format!("{all:#}\n"))?;
    std::io::stdout().write_all(page.as_bytes())?;
    Ok(())
}

/// Returns the figures of today's report on `topic`, if it was made at the current commit.
pub(crate) fn earlier_figures(root: &Path, topic: &str) -> anyhow::Result<Option<Value>> {
    let date = stdout_of("date", &["+%F"])?;
    let path = root.join("target/bench").join(format!("{date}-{topic}.json"));
    let Ok(text) = std::fs::read_to_string(path) else { return Ok(None) };
    let mut record: Value =
        serde_json::from_str(&text).context("cannot parse the earlier report as JSON")?;
    let is_ours = record["commit"] == stdout_of("git", &["rev-parse", "HEAD"])?;
    Ok(is_ours.then(|| record["figures"].take()))
}

/// Prints a progress line to stderr.
pub(crate) fn log_progress(line: &str) -> anyhow::Result<()> {
    writeln!(std::io::stderr(), "{line}").context("cannot write to stderr")
}

/// Returns `met` or `**missed**`.
pub(crate) fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "**missed**" }
}

/// Returns the median, or NaN if `figures` is empty.
pub(crate) fn median(figures: &[f64]) -> f64 {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Formats figures as `median (min–max)` with the given number of decimals.
pub(crate) fn with_spread(figures: &[f64], decimals: usize) -> String {
    let low = figures.iter().copied().fold(f64::INFINITY, f64::min);
    let high = figures.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    format!("{:.decimals$} ({low:.decimals$}–{high:.decimals$})", median(figures))
}

/// Runs a program and returns its trimmed standard output.
pub(crate) fn stdout_of(program: &str, flags: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program).args(flags).output().with_context(|| program.to_owned())?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the total clock ticks of all CPUs since boot, and the steal ticks among them.
pub(crate) fn cpu_ticks() -> anyhow::Result<[u64; 2]> {
    let text = std::fs::read_to_string("/proc/stat")?;
    let line = text.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = line.split_whitespace().skip(1).flat_map(str::parse).collect();
    // Skip the last two fields (guest time), which the first two already include. See
    // `proc_stat(5)`.
    Ok([ticks.iter().take(8).sum(), ticks.get(7).copied().context("/proc/stat has no steal time")?])
}

fn cpu_model() -> anyhow::Result<String> {
    let text = std::fs::read_to_string("/proc/cpuinfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or_default();
    Ok(line.trim_start_matches([' ', '\t', ':']).to_owned())
}
