//! `ringhold bench`: the load generator.
//!
//! Threads drive non-blocking connections through [`mio`]. Each connection keeps up to `--pipeline`
//! requests in flight. Requests are built from templates, and each batch is sent with one write.
//! Every reply is verified: a value is a function of its key, so its length and bytes are known in
//! advance. A wrong reply fails the run.
//!
//! There are two modes:
//!
//! - *Closed loop*: a connection sends its next batch when all replies to the previous one have
//!   arrived. This measures throughput at saturation.
//! - *Open loop* (`--rate`): each request has a scheduled send time, and latency is measured from
//!   that time. A server that stalls therefore cannot hide the requests that it delayed.
//!
//! The server's CPU time per request is read from `/proc` before and after the measurement phase.
//!
//! Unix sockets and commands other than get and set are not supported.

#[cfg(target_os = "linux")]
mod alarm;
pub(crate) mod clock;
mod connection;
mod keys;
mod load;
mod procfs;
mod protocol;
mod report;
pub(crate) mod settings;
mod tally;
mod values;
mod worker;

#[cfg(test)]
mod tests;

use std::io::Write;

use anyhow::Context;

use crate::bench::settings::BenchArgs;
use crate::{Exit, print_stderr};

/// Runs the benchmark that `args` describes and prints the report to standard output.
pub(crate) fn run(args: &BenchArgs) -> anyhow::Result<Exit> {
    let plan = match args.plan() {
        Ok(plan) => plan,
        Err(error) => {
            print_stderr(&format!("error: {error:#}"));
            return Ok(Exit::Usage);
        }
    };
    let report = load::run(&plan)?;
    let text = if args.json { report.json(&plan) } else { report.text(&plan) };
    std::io::stdout().write_all(text.as_bytes()).context(crate::STDOUT)?;
    Ok(if report.is_clean() { Exit::Done } else { Exit::NotDone })
}
