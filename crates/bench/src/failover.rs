//! `cargo xtask bench failover`: measures client-visible downtime when one of three nodes crashes,
//! hangs or is partitioned, and checks that no acknowledged write is lost.
//!
//! The rounds are run by `ringhold_blackbox::trial`. Further runs of the same commit on the same
//! day are merged into the same report.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_blackbox::cluster::Role;
use ringhold_blackbox::trial::{Fault, Round, Trial};
use serde_json::{Value, json};

use crate::clock;
use crate::report::{self, log_progress, verdict};
use crate::servers::build;

/// Number of keys. Each key has two clients.
const KEYS: usize = 48;
/// Maximum wait in ms for keys without a replica on the failed node, unless they already waited
/// longer before the fault.
const OTHERS_MAX_MS: f64 = 50.0;
/// Shortest pause. Pauses grow by `PAUSE_STEP`, over a range that spans the failover time.
const PAUSE_MIN: Duration = Duration::from_millis(150);
const PAUSE_STEP: Duration = Duration::from_millis(70);
const PAUSES: u32 = 10;

/// Command-line options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan<'a> {
    rounds: usize,
    fault: &'a str,
    /// The wait before each round. A recent stall makes the cluster delay its next failover.
    gap_secs: u64,
}

impl<'a> Plan<'a> {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&'a str]) -> anyhow::Result<Self> {
        let mut plan = Self { rounds: 10, fault: "kill", gap_secs: 0 };
        for pair in flags.chunks(2) {
            match *pair {
                ["--rounds", number] => plan.rounds = number.parse().context("--rounds")?,
                ["--fault", fault] => plan.fault = fault,
                ["--gap-secs", secs] => plan.gap_secs = secs.parse().context("--gap-secs")?,
                _ => bail!("usage: bench failover [--rounds N] [--fault NAME] [--gap-secs N]"),
            }
        }
        ensure!(plan.rounds > 0, "--rounds must be at least 1");
        plan.fault(0)?;
        Ok(plan)
    }

    /// Returns the fault to inject in the given round.
    fn fault(self, round: usize) -> anyhow::Result<Fault> {
        let step = u32::try_from(round)? % PAUSES;
        Ok(match self.fault {
            "kill" => Fault::Kill,
            "stop" => Fault::Stop,
            "pause" => Fault::Pause(PAUSE_MIN + step * PAUSE_STEP),
            "vanish" => Fault::HostLoss,
            "cut" => Fault::Cut,
            "deaf" => Fault::InboundCut,
            "mute" => Fault::OutboundCut,
            "link" => Fault::Link,
            _ => bail!("--fault must be kill, stop, pause, vanish, cut, deaf, mute or link"),
        })
    }

    /// Describes the fault for the report, as the predicate of "one node ...".
    fn description(self) -> &'static str {
        match self.fault {
            "kill" => "is killed (kill -9) and restarted after the failover",
            "stop" => "is frozen (SIGSTOP) until the failover is complete",
            "pause" => {
                "is frozen (SIGSTOP) for 150 to 780 ms, resuming before, during or after the \
                 failover"
            }
            "vanish" => "has its network link taken down",
            "cut" => {
                "is partitioned from the other nodes in both directions, while clients reach \
                 every node"
            }
            "deaf" => {
                "receives nothing from the other nodes but can still send, while clients reach \
                 every node"
            }
            "mute" => {
                "cannot send to the other nodes but still receives, while clients reach every node"
            }
            _ => "loses its link to the next node in both directions, while all other links work",
        }
    }

    /// Returns the targets for the p50 and p99 time without an acknowledgment, in ms, if the fault
    /// has any.
    fn targets(self) -> Option<[f64; 2]> {
        match self.fault {
            "kill" => Some([400.0, 1000.0]),
            "stop" | "vanish" | "cut" | "link" => Some([700.0, 1200.0]),
            _ => None,
        }
    }
}

/// Runs the rounds and writes the report.
///
/// # Errors
///
/// Fails if an acknowledged write was lost, a read was stale, or the trial could not run.
pub(crate) fn run(root: &Path, plan: Plan<'_>) -> anyhow::Result<()> {
    let binary = build(root)?;
    let mut trial = Trial::start(&binary, KEYS, plan.fault(0)?.needs_network())?;
    let mut figures = json!({});
    let before = report::cpu_ticks()?;
    for number in 0..plan.rounds {
        clock::wait(Duration::from_secs(plan.gap_secs));
        let victim = number % 3;
        let round = trial.round(victim, plan.fault(number)?)?;
        let longest = round.waits.iter().map(|waits| waits.during).max().unwrap_or_default();
        log_progress(&format!("round {}: node {victim}: longest wait {longest:?}", number + 1))?;
        add(&mut figures, &summary(&round));
    }
    let after = report::cpu_ticks()?;
    add(&mut figures, &json!({ "ticks": after[0] - before[0], "stolen": after[1] - before[1] }));
    let topic = format!("failover-{}-{}s", plan.fault, plan.gap_secs);
    if let Some(earlier) = report::earlier_figures(root, &topic)? {
        add(&mut figures, &earlier);
    }
    let command = format!(
        "cargo xtask bench failover --rounds {} --fault {} --gap-secs {}",
        figures["rounds"], plan.fault, plan.gap_secs
    );
    let topic = report::Topic { name: &topic, title: "Failover" };
    report::write(root, topic, &command, &page(plan, &figures)?, &figures)
}

fn summary(round: &Round) -> Value {
    let millis = |wait: Duration| wait.as_secs_f64() * 1000.0;
    let of = |role| round.waits.iter().filter(move |waits| waits.role == role);
    let during = |role| of(role).map(|waits| millis(waits.during)).collect::<Vec<f64>>();
    let before = of(Role::Other).map(|waits| millis(waits.before)).fold(0.0, f64::max);
    let others = during(Role::Other).into_iter().fold(0.0, f64::max);
    let after = round.waits.iter().map(|waits| millis(waits.after)).fold(0.0, f64::max);
    json!({ "rounds": 1, "primary_ms": during(Role::Primary), "backup_ms": during(Role::Backup), "others_ms": [[before, others]],
        "after_ms": [after], "acked": round.acked, "in_doubt": round.in_doubt, "refused": round.refused,
        "reads": round.reads, "late_reads": round.late_reads })
}

/// Merges `more` into `sum`, concatenating lists and adding numbers.
fn add(sum: &mut Value, more: &Value) {
    for (name, more) in more.as_object().into_iter().flatten() {
        let sum = &mut sum[name];
        *sum = match (sum.take(), more) {
            (Value::Array(mut list), Value::Array(more)) => {
                list.extend(more.iter().cloned());
                list.into()
            }
            (Value::Number(sum), more) => {
                (sum.as_u64().unwrap_or(0) + more.as_u64().unwrap_or(0)).into()
            }
            (_, more) => more.clone(),
        };
    }
}

/// Returns the numbers of a JSON list in ascending order.
fn sorted(list: &Value) -> Vec<f64> {
    let mut all: Vec<f64> = list.as_array().into_iter().flatten().flat_map(Value::as_f64).collect();
    all.sort_by(f64::total_cmp);
    all
}

/// Returns the given percentile of a sorted slice.
fn percentile(sorted: &[f64], hundredths: usize) -> f64 {
    let idx = (sorted.len() * hundredths / 100).min(sorted.len().saturating_sub(1));
    sorted.get(idx).copied().unwrap_or(f64::NAN)
}

fn page(plan: Plan<'_>, figures: &Value) -> anyhow::Result<String> {
    let stolen = 100.0 * figures["stolen"].as_f64().unwrap_or(f64::NAN)
        / figures["ticks"].as_f64().unwrap_or(f64::NAN);
    let rounds = &figures["rounds"];
    let mut text = format!(
        "Three nodes run on this machine with two replicas of each slot. In each of {rounds} \
         rounds, one node {}. Each of {KEYS} keys has two clients that write and read \
         continuously through all nodes, over HTTP and RESP. Times are the ms without an \
         acknowledgment for a key, measured from the fault, for clients that are not connected to \
         the faulty node. CPU steal time: {stolen:.1} %.\n\n| metric | measured | target | \
         |\n|---|--:|--:|---|\n",
        plan.description(),
    );
    let primary = sorted(&figures["primary_ms"]);
    for (idx, hundredths) in [50, 99].into_iter().enumerate() {
        let figure = percentile(&primary, hundredths);
        write!(text, "| keys with their primary on the node: p{hundredths} | {figure:.0} |")?;
        match plan.targets() {
            Some(targets) => {
                writeln!(text, " {:.0} | {} |", targets[idx], verdict(figure <= targets[idx]))?;
            }
            None => writeln!(text, " | |")?,
        }
    }
    let backup = sorted(&figures["backup_ms"]);
    let (p50, p99) = (percentile(&backup, 50), percentile(&backup, 99));
    writeln!(text, "| keys with their backup on the node: p50, p99 | {p50:.0}, {p99:.0} | | |")?;
    let others: Vec<[f64; 2]> = serde_json::from_value(figures["others_ms"].clone())?;
    let is_unaffected = |[before, during]: &&[f64; 2]| *during <= before.max(OTHERS_MAX_MS);
    let unaffected = others.iter().filter(is_unaffected).count();
    let longest = |idx: usize| others.iter().map(|others| others[idx]).fold(0.0, f64::max);
    writeln!(
        text,
        "| other keys: maximum (before the fault: {:.0}) | {:.0} | per round: 50, or the maximum \
         before the fault | {} in {unaffected} of {rounds} rounds |",
        longest(0),
        longest(1),
        if unaffected == others.len() { "met" } else { "**missed**: met" },
    )?;
    let after = sorted(&figures["after_ms"]);
    let (p50, last) = (percentile(&after, 50), percentile(&after, 100));
    writeln!(
        text,
        "| any key while the node rejoins: p50 over rounds, maximum | {p50:.0}, {last:.0} | | |"
    )?;
    writeln!(text, "| acknowledged writes lost | 0 of {} | 0 | met |", figures["acked"])?;
    writeln!(
        text,
        "| stale reads ({} reads were sent to the node during the fault and completed after it) | \
         0 of {} | 0 | met |",
        figures["late_reads"], figures["reads"]
    )?;
    writeln!(text, "| writes in doubt | {} | | |", figures["in_doubt"])?;
    writeln!(text, "| requests rejected | {} | | |", figures["refused"])?;
    Ok(text)
}
