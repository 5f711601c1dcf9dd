//! Compares the memory of collections with Valkey's, for many kinds of elements and many sizes.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::ensure;

use super::{ask, start_both, used_memory};
use crate::client::{Client, Protocol};
use crate::clock;
use crate::servers::Server;

const COUNTS: [u64; 9] = [1, 10, 40, 100, 250, 500, 1000, 10_000, 100_000];
const RATIO_MAX: f64 = 1.25;
/// A case writes about this many bytes, which dwarf the segments that are partly filled.
const CASE_LEN: u64 = 4 << 20;
const KEY_LEN: u64 = 64;
/// A collection grows in this many rounds over all keys, so that dead space counts.
const ROUNDS: u64 = 3;
const COMMAND_ELEMENTS_MAX: u64 = 200;
const PIPELINE: usize = 200;

/// A name, a command and the arguments for an element. `%` stands for the number of elements.
type Shape = (&'static str, &'static str, fn(u64) -> String);

const SHAPES: [Shape; 19] = [
    ("Hash, 14 B values", "HSET", |idx| format!("field{idx} v{idx:013}")),
    ("Hash, 60 B values", "HSET", |idx| format!("field{idx} v{idx:059}")),
    ("Hash, 700 B values", "HSET", |idx| format!("field{idx} v{idx:0699}")),
    ("Hash of counters", "HSET", |idx| format!("field{idx} {}", idx * 37 % 5000)),
    ("Hash, ID to ID", "HSET", |idx| format!("{} {}", id(idx), id(idx + 7))),
    ("Hash with field TTLs", "HSETEX EX 9000 FIELDS %", |idx| format!("field{idx} v{idx:09}")),
    ("Set, 20 B", "SADD", |idx| format!("member-{idx:013}")),
    ("Set of small integers", "SADD", |idx| idx.to_string()),
    ("Set of IDs", "SADD", |idx| id(idx).to_string()),
    ("Sorted set, 20 B by time", "ZADD", |idx| format!("{} member-{idx:013}", 1_700_000_000 + idx)),
    ("Sorted set, 36 B by price", "ZADD", |idx| format!("{}.99 m{idx:035}", id(idx) % 1000)),
    ("Sorted set, 200 B", "ZADD", |idx| format!("{} m{idx:0199}", id(idx))),
    ("Sorted set of IDs", "ZADD", |idx| format!("{} {}", idx % 100, id(idx))),
    ("List, 20 B", "RPUSH", |idx| format!("member-{idx:013}")),
    ("List, 1,400 B", "LPUSH", |idx| format!("m{idx:01399}")),
    ("List of small integers", "RPUSH", |idx| (idx % 100).to_string()),
    ("List of IDs", "LPUSH", |idx| id(idx).to_string()),
    ("Stream, 100 B", "XADD", |idx| format!("* payload v{idx:099}")),
    ("Stream, 2 IDs", "XADD", |idx| format!("* user {} item {}", id(idx), id(idx + 7))),
];

/// Returns distinct, unordered numbers of nine digits.
fn id(idx: u64) -> u64 {
    100_000_000 + idx * 104_729_003 % 900_000_000
}

pub(super) fn run(binary: &str, text: &mut String) -> anyhow::Result<()> {
    let counts = COUNTS.map(|count| count.to_string()).join(" | ");
    writeln!(text, "\n| Times Valkey's memory | {counts} |\n|---|{}", "--:|".repeat(COUNTS.len()))?;
    let mut log_sum = 0.0;
    for shape in SHAPES {
        write!(text, "| {} |", shape.0)?;
        for count in COUNTS {
            let [own, peer] = start_both(binary)?;
            let ratio = growth(&own, shape, count)? / growth(&peer, shape, count)?;
            let emphasis = if ratio > RATIO_MAX { "**" } else { "" };
            write!(text, " {emphasis}{ratio:.2}{emphasis} |")?;
            log_sum += ratio.ln();
        }
        text.push('\n');
    }
    let mean = (log_sum / (SHAPES.len() * COUNTS.len()) as f64).exp();
    Ok(writeln!(text, "\nGeometric mean: {mean:.2}")?)
}

/// Writes collections of `count` elements, and returns the growth of `used_memory`.
fn growth(server: &Server, (_, command, element): Shape, count: u64) -> anyhow::Result<f64> {
    // Allocate the database first. One hash tag then keeps all keys in the segments of one shard.
    ask(server, &["SET", "{t}", "up"])?;
    let (before, mut client) = (used_memory(server)?, Client::open(server.port, Protocol::Resp)?);
    let key_count = CASE_LEN.div_ceil(KEY_LEN + count * (element(count).len() as u64 + 2));
    let step = if command == "XADD" { 1 } else { count.div_ceil(ROUNDS).min(COMMAND_ELEMENTS_MAX) };
    let mut waiting = 0;
    for first in (0..count).step_by(step.try_into()?) {
        let elements = Vec::from_iter((first..count.min(first + step)).map(element));
        let line = command.replace('%', &elements.len().to_string()) + " " + &elements.join(" ");
        let words = Vec::from_iter(line.split(' '));
        for key in (0..key_count).map(|number| format!("{{t}}key:{number}")) {
            client.command([words[0], &key].into_iter().chain(words[1..].iter().copied()));
            waiting += 1;
            if waiting == PIPELINE {
                drain(&mut client, std::mem::take(&mut waiting))?;
            }
        }
    }
    drain(&mut client, waiting)?;
    // Valkey counts the buffers of a connection.
    drop(client);
    // Ticks compact the items that growing collections have left behind.
    let (mut last, mut after) = (u64::MAX, used_memory(server)?);
    while after + after / 200 < last {
        clock::wait(Duration::from_millis(150));
        last = std::mem::replace(&mut after, used_memory(server)?);
    }
    Ok(after.saturating_sub(before) as f64)
}

fn drain(client: &mut Client, reply_count: usize) -> anyhow::Result<()> {
    client.flush()?;
    for _ in 0..reply_count {
        let reply = client.read_scalar()?;
        ensure!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
    }
    Ok(())
}
