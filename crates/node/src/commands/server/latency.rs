//! `LATENCY`: this node's latency spikes and execution time histograms.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_request::error::Failure;
use ringhold_wire::resp::table::CommandId;

use super::command;
use crate::commands::{Call, CommandResult};
use crate::telemetry::spikes::{EventSpikes, Spike, Spikes};
use crate::telemetry::{Distribution, micros};

/// Width of the longest bar of `LATENCY GRAPH`, in characters.
const BAR_LEN_MAX: u64 = 50;

/// `LATENCY LATEST | HISTORY | RESET | GRAPH | DOCTOR | HISTOGRAM | HELP`
pub(crate) fn latency(call: &mut Call<'_, '_>) -> CommandResult {
    let (spikes, args) = (&call.node.telemetry.spikes, call.args);
    let event = String::from_utf8_lossy(args.get(2));
    match args.get(1).to_ascii_lowercase().as_slice() {
        b"latest" => {
            let (events, mut reply) = (spikes.events(), call.reply());
            reply.array(events.len());
            for (name, event) in events.iter() {
                let last = event.recent.back().copied().unwrap_or_default();
                reply.array(4);
                reply.bulk(name.as_bytes());
                reply.unsigned(last.unix_s);
                reply.unsigned(last.millis);
                reply.unsigned(event.millis_max);
            }
        }
        b"history" => {
            let recent = spikes.events().get(&*event).map(|it| it.recent.clone());
            let (recent, mut reply) = (recent.unwrap_or_default(), call.reply());
            reply.array(recent.len());
            for spike in recent {
                reply.array(2);
                reply.unsigned(spike.unix_s);
                reply.unsigned(spike.millis);
            }
        }
        b"reset" => {
            let is_named = |name| args.len() == 2 || (2..args.len()).any(|idx| args.is(idx, name));
            let count = spikes.events().extract_if(.., |name, _| is_named(name)).count();
            call.reply().unsigned(count as u64);
        }
        b"graph" => {
            let now_s = call.node.clock.wall(call.now).unix_micros / 1_000_000;
            let text = spikes.events().get(&*event).map(|it| graph(&event, it, now_s));
            let missing = || format!("ERR No samples available for event '{event:.128}'");
            call.reply().verbatim(text.ok_or_else(|| Failure::owned(missing()))?.as_bytes());
        }
        b"doctor" => call.reply().verbatim(diagnosis(spikes).as_bytes()),
        b"histogram" => histogram(call),
        _ => command::help(call, CommandId::Latency),
    }
    Ok(())
}

fn summary(name: &str, event: &EventSpikes) -> String {
    let count = event.recent.len() as u64;
    let mean = event.recent.iter().map(|spike| spike.millis).sum::<u64>() / count.max(1);
    format!("{name}: {count} recent spikes, mean {mean} ms, worst {} ms\n", event.millis_max)
}

fn graph(name: &str, event: &EventSpikes, now_s: u64) -> String {
    let bar = |&Spike { unix_s, millis }: &Spike| {
        let len = (millis * BAR_LEN_MAX).div_ceil(event.millis_max.max(1));
        let bar: String = (0..len).map(|_| '#').collect();
        format!("{:>7} s ago {millis:>6} ms {bar}\n", now_s.saturating_sub(unix_s))
    };
    [summary(name, event)].into_iter().chain(event.recent.iter().map(bar)).collect()
}

fn diagnosis(spikes: &Spikes) -> String {
    let advice = |name| match name {
        "fast-command" => {
            "  Commands that do little work were delayed. Check the host for CPU throttling and \
             swapping, and SLOWLOG GET for scripts that hold locks.\n"
        }
        _ => {
            "  SLOWLOG GET shows the commands. Read large collections in pages, use SCAN instead \
             of KEYS, and keep scripts short.\n"
        }
    };
    let events = spikes.events();
    match spikes.threshold_ms.load(Relaxed) {
        _ if !events.is_empty() => {
            events.iter().map(|(name, event)| summary(name, event) + advice(name)).collect()
        }
        0 => "Spikes are not recorded. Use CONFIG SET latency-monitor-threshold <ms>.\n".to_owned(),
        millis => format!("No command on this node has taken {millis} ms or longer.\n"),
    }
}

/// `LATENCY HISTOGRAM [command …]`. A command's name also selects its subcommands.
fn histogram(call: &mut Call<'_, '_>) {
    let args = call.args;
    let mut times = call.node.telemetry.execution_times();
    times.retain(|name, _| {
        let parent = name.split('|').next().unwrap_or(name);
        args.len() == 2 || (2..args.len()).any(|idx| args.is(idx, name) || args.is(idx, parent))
    });
    let mut reply = call.reply();
    reply.map(times.len());
    for (name, distribution) in times {
        reply.bulk(name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.unsigned(distribution.count());
        reply.bulk(b"histogram_usec");
        let buckets = cumulative_buckets(&distribution);
        reply.map(buckets.len());
        for (bound_us, count) in buckets {
            reply.unsigned(bound_us);
            reply.unsigned(count);
        }
    }
}

/// Returns the number of calls up to each power of two, in microseconds.
fn cumulative_buckets(distribution: &Distribution) -> BTreeMap<u64, u64> {
    let (mut buckets, mut total) = (BTreeMap::new(), 0);
    for (duration, count) in distribution.buckets() {
        total += count;
        buckets.insert((micros(duration) + 1).next_power_of_two(), total);
    }
    buckets
}
