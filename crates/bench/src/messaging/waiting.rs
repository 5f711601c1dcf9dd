//! Measures the CPU time of an idle cluster with and without blocked or subscribed clients.
//!
//! Each client waits on a key or channel of its own. All are woken after the measurement, which
//! proves that they were still waiting.

use std::time::Duration;

use ringhold_types::slot::Slot;

use super::connection::{Connection, array};
use super::{NODE_COUNT, Target};
use crate::clock;

const CLIENT_COUNT: usize = 10_000;
/// The last slot that `valkey-cli --cluster create` gives to each node. Valkey accepts `BLPOP` only
/// on the key's primary. Ringhold's clients are spread the same way, wherever their keys are.
const LAST_SLOTS: [u16; NODE_COUNT] = [5460, 10_922, 16_383];
/// Time for the nodes to finish registering the clients before a measurement.
const SETTLE_TIME: Duration = Duration::from_millis(400);
/// Number of clients that one pipeline wakes.
const WAKE_BATCH_COUNT: usize = 100;
const PAYLOAD: &str = "wake";

pub(super) const NAMES: [&str; 3] =
    ["Idle CPU, no clients", "Idle CPU, 10,000 blocked", "Idle CPU, 10,000 subscribed"];

struct Waiter {
    connection: Connection,
    /// The name of its key and of its channel.
    name: String,
}

/// Returns the cluster's CPU time in ms per second, for each case in [`NAMES`].
pub(super) fn cpu(target: &Target, window: Duration) -> anyhow::Result<[f64; 3]> {
    let baseline = idle_cpu(target, window)?;
    let mut by_node: [Vec<Waiter>; NODE_COUNT] = Default::default();
    for number in 0..CLIENT_COUNT {
        let name = format!("waiter:{number}");
        let slot = Slot::of_key(name.as_bytes()).number();
        let idx = LAST_SLOTS.partition_point(|&last| last < slot);
        let connection = Connection::open(target.ports[idx])?;
        // A round trip keeps the listener's backlog from overflowing.
        connection.send(&array(&["PING"]))?;
        connection.receive("+PONG\r\n")?;
        connection.send(&array(&["BLPOP", &name, "0"]))?;
        by_node[idx].push(Waiter { connection, name });
    }
    let blocked = idle_cpu(target, window)?;
    wake(target, &by_node, "RPUSH")?;
    for Waiter { connection, name } in by_node.iter().flatten() {
        connection.receive(&array(&[name, PAYLOAD]))?;
        connection.subscribe(name)?;
    }
    let subscribed = idle_cpu(target, window)?;
    wake(target, &by_node, "PUBLISH")?;
    for Waiter { connection, name } in by_node.iter().flatten() {
        connection.receive(&array(&["message", name, PAYLOAD]))?;
    }
    Ok([baseline, blocked, subscribed])
}

fn idle_cpu(target: &Target, window: Duration) -> anyhow::Result<f64> {
    clock::wait(SETTLE_TIME);
    let (before_us, start) = (target.cpu_us()?, clock::now());
    clock::wait(window);
    Ok((target.cpu_us()? - before_us) / 1e3 / (clock::now() - start).as_secs_f64())
}

/// Sends `command` for every waiter, through that waiter's node.
fn wake(target: &Target, by_node: &[Vec<Waiter>], command: &str) -> anyhow::Result<()> {
    for (&port, waiters) in target.ports.iter().zip(by_node) {
        let connection = Connection::open(port)?;
        for batch in waiters.chunks(WAKE_BATCH_COUNT) {
            let requests = batch.iter().map(|waiter| array(&[command, &waiter.name, PAYLOAD]));
            connection.send(&requests.collect::<String>())?;
            connection.receive(&":1\r\n".repeat(batch.len()))?;
        }
    }
    Ok(())
}
