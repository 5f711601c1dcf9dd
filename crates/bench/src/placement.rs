//! `cargo xtask bench placement`: compares Ringhold's ring with ketama, jump and rendezvous
//! hashing.
//!
//! For clusters of equal nodes it measures balance (the fullest node relative to the mean),
//! movement when a node joins or leaves (relative to that node's share, which is the minimum), and
//! lookup time.
//!
//! The ring places 16384 slots with one replica and looks them up in the slot table. The other
//! algorithms place keys, so they are given each slot number as a key. Their lookups use no table,
//! as in normal use. The first node is the one that leaves, except with jump hashing, which can
//! only remove the last node.

use std::fmt::Write as _;
use std::hint::black_box;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use ringhold_ring::hashes::{Hash, Jump, Ketama, Rendezvous};
use ringhold_ring::node::Node;
use ringhold_ring::owners::Owners;
use ringhold_ring::placement::{Placement, Request, place};
use ringhold_ring::ring::Ring;
use ringhold_types::node::Weight;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use serde_json::{Value, json};

use crate::clock::thread_time;
use crate::report::{self, log_progress, median, verdict};

const NODES: [usize; 4] = [3, 10, 100, 1000];
/// Number of lookups per round. Rendezvous hashing does fewer, because each lookup visits every
/// node.
const LOOKUPS: u64 = 1 << 20;
/// Targets for movement relative to the minimum, the planning time for 1000 nodes, and the lookup
/// time.
const MOVED_MAX: f64 = 1.05;
const PLAN_MS_MAX: f64 = 100.0;
const LOOKUP_NS_MAX: f64 = 5.0;

/// Command-line options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    rounds: usize,
}

impl Plan {
    /// Parses the command-line flags.
    pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<Self> {
        let mut plan = Self { rounds: 5 };
        for pair in flags.chunks(2) {
            match *pair {
                ["--rounds", number] => plan.rounds = number.parse().context("--rounds")?,
                _ => bail!("usage: bench placement [--rounds N]"),
            }
        }
        ensure!(plan.rounds > 0, "--rounds must be at least 1");
        Ok(plan)
    }
}

/// The results for one algorithm and cluster size.
struct Figures {
    max_over_mean: f64,
    joined: f64,
    left: f64,
    lookup_ns: f64,
}

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, plan: Plan) -> anyhow::Result<()> {
    let mut text =
        "Equal nodes and 16384 slots with one replica each. *max / mean* is the slot count of the \
         fullest node divided by the mean. *join* and *leave* are the slots that move when one \
         node joins or leaves, divided by that node's share, which is the minimum. *lookup* is \
         the CPU time to map a slot number to its node.\n\n| nodes | hash | max / mean | join | \
         leave | lookup, ns |\n|--:|---|--:|--:|--:|--:|\n"
            .to_owned();
    let mut figures = Vec::new();
    for nodes in NODES {
        let rows = [
            ("ring", measure_ring(nodes, plan.rounds)?),
            ("ketama", measure_hash::<Ketama>(nodes, plan.rounds)),
            ("jump", measure_hash::<Jump>(nodes, plan.rounds)),
            ("rendezvous", measure_hash::<Rendezvous>(nodes, plan.rounds)),
        ];
        for (name, row) in rows {
            let (is_ours, Figures { max_over_mean, joined, left, lookup_ns }) =
                (name == "ring", &row);
            let verdict_if_ours = |is_met: bool| {
                if is_ours { format!(" {}", verdict(is_met)) } else { String::new() }
            };
            writeln!(
                text,
                "| {nodes} | {name} | {max_over_mean:.3} | {joined:.3}{} | {left:.3}{} | {lookup_ns:.1}{} |",
                verdict_if_ours(*joined <= MOVED_MAX),
                verdict_if_ours(*left <= MOVED_MAX),
                verdict_if_ours(*lookup_ns <= LOOKUP_NS_MAX)
            )?;
            figures.push(
                json!({ "nodes": nodes, "hash": name, "most": max_over_mean, "joined": joined,
                "left": left, "lookup_ns": lookup_ns }),
            );
        }
        log_progress(&format!("{nodes} nodes done"))?;
    }
    let (page, plans) = plans(plan.rounds)?;
    text.push_str(&page);
    let (page, ranges) = ranges()?;
    text.push_str(&page);
    let command = format!("cargo xtask bench placement --rounds {}", plan.rounds);
    let all = json!({ "hashes": figures, "plans": plans, "ranges": ranges });
    let topic = report::Topic { name: "placement", title: "Placement" };
    report::write(root, topic, &command, &text, &all)
}

/// Generates node names.
fn names(nodes: usize) -> Vec<String> {
    (0..nodes).map(|idx| format!("node-{idx}")).collect()
}

fn measure_ring(nodes: usize, rounds: usize) -> anyhow::Result<Figures> {
    let names = names(nodes + 1);
    let fresh = vec![Owners::NONE; usize::from(SLOTS)];
    let placed = placed(&names[..nodes], None, &fresh, 1)?.owners;
    let joined = self::placed(&names, None, &placed, 1)?;
    let left = self::placed(&names[..nodes], Some(0), &placed, 1)?;
    let mut slot_counts = vec![0u64; nodes];
    placed.iter().flat_map(|owners| owners.iter()).for_each(|node| slot_counts[node.index()] += 1);
    let lookup = |number: u64| {
        let slot = usize::try_from(number % u64::from(SLOTS)).unwrap_or(0);
        placed.get(slot).and_then(Owners::primary).unwrap_or_default().index()
    };
    Ok(Figures {
        max_over_mean: max_over_mean(&slot_counts),
        joined: joined.replicas.made as f64 / share(nodes + 1),
        left: left.replicas.made as f64 / slot_counts[0] as f64,
        lookup_ns: lookup_ns(rounds, LOOKUPS, lookup),
    })
}

fn placed(
    names: &[String],
    gone: Option<usize>,
    present: &[Owners],
    replicas: u8,
) -> anyhow::Result<Placement> {
    let node = |(idx, name)| {
        let is_eligible = gone != Some(idx);
        Node { name, weight: Weight::ONE, zone: "", is_eligible }
    };
    let nodes: Vec<Node<'_>> = names.iter().map(String::as_str).enumerate().map(node).collect();
    Ok(place(&Request { nodes: &nodes, present, replicas, overrides: &[] })?)
}

fn measure_hash<H: Hash>(nodes: usize, rounds: usize) -> Figures {
    let names = names(nodes + 1);
    let before = H::new(&names[..nodes]);
    let joined = H::new(&names);
    let gone = H::node_to_remove(nodes);
    let kept: Vec<String> =
        (0..nodes).filter(|&idx| idx != gone).map(|idx| names[idx].clone()).collect();
    let left = H::new(&kept);
    let old_idx = |idx: usize| idx + usize::from(idx >= gone);
    let mut slot_counts = vec![0u64; nodes];
    let (mut joining, mut leaving) = (0u64, 0u64);
    for slot in 0..u64::from(SLOTS) {
        let node = before.node_of(slot);
        slot_counts[node] += 1;
        joining += u64::from(joined.node_of(slot) != node);
        leaving += u64::from(old_idx(left.node_of(slot)) != node);
    }
    let count = LOOKUPS / if H::IS_LINEAR { nodes as u64 } else { 1 };
    Figures {
        max_over_mean: max_over_mean(&slot_counts),
        joined: joining as f64 / share(nodes + 1),
        left: leaving as f64 / slot_counts[gone] as f64,
        lookup_ns: lookup_ns(rounds, count, |slot| before.node_of(slot % u64::from(SLOTS))),
    }
}

/// Returns the slot count of the fullest node divided by the mean.
fn max_over_mean(slot_counts: &[u64]) -> f64 {
    slot_counts.iter().copied().max().unwrap_or(0) as f64 / share(slot_counts.len())
}

/// Returns the mean number of slots per node.
fn share(nodes: usize) -> f64 {
    f64::from(SLOTS) / nodes as f64
}

fn lookup_ns(rounds: usize, count: u64, lookup: impl Fn(u64) -> usize) -> f64 {
    let round = |_| {
        let start = thread_time();
        for number in 0..count {
            // An odd stride visits every slot in a scattered order.
            black_box(lookup(black_box(number.wrapping_mul(7919))));
        }
        (thread_time() - start).as_nanos() as f64 / count as f64
    };
    median(&(0..rounds).map(round).collect::<Vec<f64>>())
}

/// Measures the time to place two replicas of every slot on 1000 nodes and to compute the migration
/// plan.
fn plans(rounds: usize) -> anyhow::Result<(String, Value)> {
    let names = names(1001);
    let fresh = vec![Owners::NONE; usize::from(SLOTS)];
    let before = placed(&names[..1000], None, &fresh, 2)?.owners;
    let time = |names: &[String], gone: Option<usize>, present: &[Owners]| {
        let mut times = Vec::new();
        for _ in 0..rounds {
            let start = thread_time();
            let wanted = placed(names, gone, present, 2)?;
            black_box(ringhold_ring::plan::Plan::between(present, &wanted.owners));
            times.push((thread_time() - start).as_secs_f64() * 1e3);
        }
        anyhow::Ok(median(&times))
    };
    let fresh_ms = time(&names[..1000], None, &fresh)?;
    let joins_ms = time(&names, None, &before)?;
    let leaves_ms = time(&names[..1000], Some(0), &before)?;
    let text = format!(
        "\nCPU time in ms to place two replicas on 1000 nodes and plan the migration (target: < \
         {PLAN_MS_MAX:.0}): initial placement {fresh_ms:.1}, one node joins {joins_ms:.1}, one \
         node leaves {leaves_ms:.1}: {}.\n",
        verdict(fresh_ms.max(joins_ms).max(leaves_ms) < PLAN_MS_MAX)
    );
    let figures = json!({ "fresh_ms": fresh_ms, "joins_ms": joins_ms, "leaves_ms": leaves_ms });
    Ok((text, figures))
}

/// Measures the slot map that Redis Cluster clients fetch and store: the number of slot ranges and
/// the size of the `CLUSTER SLOTS` reply.
fn ranges() -> anyhow::Result<(String, Value)> {
    let mut text =
        "\nNumber of slot ranges with a single primary, and size of the `CLUSTER SLOTS` reply, \
         with two replicas. The cluster is placed at once, grown node by node, and then has a \
         node replaced 20 times.\n\n| nodes | at once | bytes | grown | bytes | after 20 \
         replacements | bytes |\n|--:|--:|--:|--:|--:|--:|--:|\n"
            .to_owned();
    let mut figures = Vec::new();
    for nodes in [3, 6, 30] {
        let names = names(nodes + 20);
        let fresh = vec![Owners::NONE; usize::from(SLOTS)];
        let at_once = placed(&names[..nodes], None, &fresh, 2)?.owners;
        let mut ring = Ring::new(2)?;
        for name in &names[..nodes] {
            ring.add_node(name, 1.0, "")?;
        }
        let owners = |ring: &Ring| Slot::all().map(|slot| *ring.owners_of(slot)).collect();
        let grown: Vec<Owners> = owners(&ring);
        for (gone, newcomer) in names.iter().zip(&names[nodes..]) {
            ring.remove_node(gone)?;
            ring.add_node(newcomer, 1.0, "")?;
        }
        let counts = [at_once, grown, owners(&ring)].map(|owners| cluster_slots(&owners));
        let cells = counts.map(|(ranges, len)| format!("{ranges} | {len}"));
        writeln!(text, "| {nodes} | {} |", cells.join(" | "))?;
        figures.push(json!({ "nodes": nodes, "ranges_and_bytes": counts }));
    }
    Ok((text, figures.into()))
}

/// Returns the number of ranges in `CLUSTER SLOTS` and the reply's length in bytes.
fn cluster_slots(owners: &[Owners]) -> (usize, usize) {
    let (mut count, mut list) = (0, Vec::new());
    let mut reply = Encoder::new(&mut list, Protocol::Two);
    for _range in owners.chunk_by(|one, next| one.primary() == next.primary()) {
        count += 1;
        reply.array(3);
        // Approximate every slot number as four digits.
        reply.integer(1000);
        reply.integer(1000);
        reply.array(4);
        reply.bulk(b"127.0.0.1");
        reply.integer(7389);
        reply.bulk(&[b'0'; 40]);
        reply.array(0);
    }
    (count, list.len())
}
