//! Measures the latency and CPU time of messages that go from the first node to the others.
//!
//! One thread drives all connections in batches: every publisher sends, every subscriber receives,
//! and then the publishers read their replies. A slow subscriber therefore never builds a backlog.

use std::time::Duration;

use super::Target;
use super::connection::{Connection, array};
use crate::clock;

const CHANNEL: &str = "news";
const MESSAGE_LEN: usize = 100;
const WARM_UP_BATCH_COUNT: usize = 50;
const CPU_WINDOW: Duration = Duration::from_millis(400);
const LATENCY_SAMPLE_COUNT: usize = 2000;
/// The pause between latency samples, which lets the nodes finish the previous message.
const LATENCY_PAUSE: Duration = Duration::from_micros(250);

const SINGLE: Load = Load { publisher_count: 1, pipeline: 1, subscriber_count: 1 };
pub(super) const LATENCY_NAMES: [&str; 2] = ["Latency, p50", "Latency, p99"];
pub(super) const CPU_CASES: [(&str, Load); 5] = [
    ("CPU, unpipelined, 1 subscriber", SINGLE),
    ("CPU, 16 unpipelined publishers, 1 subscriber", Load { publisher_count: 16, ..SINGLE }),
    ("CPU, pipeline 16, 1 subscriber", Load { pipeline: 16, ..SINGLE }),
    ("CPU, unpipelined, 50 subscribers", Load { subscriber_count: 50, ..SINGLE }),
    ("CPU, pipeline 16, 50 subscribers", Load { pipeline: 16, subscriber_count: 50, ..SINGLE }),
];

/// The clients of one case.
#[derive(Clone, Copy)]
pub(super) struct Load {
    publisher_count: usize,
    /// Messages per publisher and batch. Must be 1 with several publishers, whose messages could
    /// otherwise interleave in any order.
    pipeline: usize,
    subscriber_count: usize,
}

/// Returns the p50 and p99 of the time from sending `PUBLISH` to receiving the message, in µs.
pub(super) fn latency(target: &Target) -> anyhow::Result<[f64; 2]> {
    let mut clients = Clients::connect(target, SINGLE)?;
    let mut samples = Vec::with_capacity(LATENCY_SAMPLE_COUNT);
    for _ in 0..LATENCY_SAMPLE_COUNT {
        clock::wait(LATENCY_PAUSE);
        samples.push(clients.exchange()?);
    }
    clients.close()?;
    samples.sort_unstable();
    Ok([50, 99].map(|percent| samples[samples.len() * percent / 100].as_secs_f64() * 1e6))
}

/// Returns the cluster's CPU time per published message, in µs.
pub(super) fn cpu(target: &Target, load: Load) -> anyhow::Result<f64> {
    let mut clients = Clients::connect(target, load)?;
    let (before_us, end) = (target.cpu_us()?, clock::now() + CPU_WINDOW);
    let mut message_count = 0;
    while clock::now() < end {
        clients.exchange()?;
        message_count += load.publisher_count * load.pipeline;
    }
    let used_us = target.cpu_us()? - before_us;
    clients.close()?;
    Ok(used_us / message_count as f64)
}

struct Clients {
    publishers: Vec<Connection>,
    subscribers: Vec<Connection>,
    pipeline: usize,
    /// The replies that each publisher expects for a batch.
    replies: String,
    /// The number in the last message.
    sequence: u64,
}

impl Clients {
    /// Connects, subscribes and warms up.
    fn connect(target: &Target, load: Load) -> anyhow::Result<Self> {
        let Load { publisher_count, pipeline, subscriber_count } = load;
        assert!(publisher_count == 1 || pipeline == 1, "the order of messages is predictable");
        let publishers = (0..publisher_count).map(|_| Connection::open(target.ports[0]));
        let publishers = publishers.collect::<anyhow::Result<_>>()?;
        let mut subscribers = Vec::new();
        for &port in target.ports[1..].iter().cycle().take(subscriber_count) {
            let subscriber = Connection::open(port)?;
            subscriber.subscribe(CHANNEL)?;
            subscribers.push(subscriber);
        }
        let receiver_count = if target.counts_remote_subscribers { subscriber_count } else { 0 };
        let replies = format!(":{receiver_count}\r\n").repeat(pipeline);
        let mut clients = Self { publishers, subscribers, pipeline, replies, sequence: 0 };
        for _ in 0..WARM_UP_BATCH_COUNT {
            clients.exchange()?;
        }
        Ok(clients)
    }

    /// Publishes one batch, and returns the time until the last subscriber had it.
    fn exchange(&mut self) -> anyhow::Result<Duration> {
        let (mut requests, mut messages) = (String::new(), String::new());
        for _ in 0..self.pipeline {
            self.sequence += 1;
            let payload = format!("{:0MESSAGE_LEN$}", self.sequence);
            requests += &array(&["PUBLISH", CHANNEL, &payload]);
            messages += &array(&["message", CHANNEL, &payload]);
        }
        let messages = messages.repeat(self.publishers.len());
        let start = clock::now();
        self.publishers.iter().try_for_each(|publisher| publisher.send(&requests))?;
        self.subscribers.iter().try_for_each(|subscriber| subscriber.receive(&messages))?;
        let elapsed = clock::now() - start;
        self.publishers.iter().try_for_each(|publisher| publisher.receive(&self.replies))?;
        Ok(elapsed)
    }

    /// Unsubscribes, so that the next case does not count these subscribers.
    fn close(self) -> anyhow::Result<()> {
        self.subscribers.iter().try_for_each(|subscriber| subscriber.unsubscribe(CHANNEL))
    }
}
