//! Measures the startup time and resident memory of a fresh server process.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};

use crate::client::{Client, Protocol};
use crate::clock;
use crate::report::{log_progress, median, verdict};
use crate::servers::{Server, free_port};

const STARTS: usize = 5;
/// Targets for the time to the first reply and for resident memory.
const READY_MAX_MS: f64 = 50.0;
const RSS_MAX_MIB: f64 = 20.0;
/// Time allowed for the server to start listening.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the server several times with default settings. Returns the report text and its figures.
pub(super) fn run(binary: &str) -> anyhow::Result<(String, Value)> {
    let (mut ready_ms, mut rss_mib) = (Vec::new(), Vec::new());
    for _ in 0..STARTS {
        let (http, port) = (free_port()?, free_port()?);
        let flags = format!(
            "serve --http 127.0.0.1:{http} --resp 127.0.0.1:{port} --resp-cluster 127.0.0.1:0 --peer 127.0.0.1:0"
        );
        let begin = clock::now();
        let server = Server::spawn(binary, &flags, port, "resp", None)?;
        let mut client = first_client(&server, begin + START_TIMEOUT)?;
        client.ping()?;
        ready_ms.push(clock::now().duration_since(begin).as_secs_f64() * 1000.0);
        rss_mib.push(server.settled_rss()? as f64 / f64::from(1 << 20));
    }
    let (ready, rss) = (median(&ready_ms), median(&rss_mib));
    log_progress(&format!("start: {ready:.1} ms, {rss:.1} MiB"))?;
    let text = format!(
        "## Startup\n\nMedians of {STARTS} starts with default settings, except for the \
         ports.\n\n| | measured | bound | target |\n|---|--:|--:|---|\n| time from exec to the \
         first PING reply, ms | {ready:.1} | {READY_MAX_MS} | {} |\n| resident memory, MiB | \
         {rss:.1} | {RSS_MAX_MIB} | {} |\n",
        verdict(ready < READY_MAX_MS),
        verdict(rss < RSS_MAX_MIB)
    );
    Ok((text, json!({ "ready_ms": ready_ms, "rss_mib": rss_mib })))
}

fn first_client(server: &Server, until: std::time::Instant) -> anyhow::Result<Client> {
    loop {
        match Client::open(server.port, Protocol::Resp) {
            Ok(client) => return Ok(client),
            Err(error) => {
                ensure!(
                    clock::now() < until,
                    error.context("timed out waiting for the server to start")
                );
                clock::wait(Duration::from_micros(200));
            }
        }
    }
}
