//! Starts a long-running cluster operation, polls it until it ends and reports the result.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressStyle};
use ringhold_types::size::ByteSize;
use serde_json::Value;

use crate::client::{Client, ClientArgs, Effect};
use crate::{Exit, print_stderr};

/// Interval between polls of an operation.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Requests a cluster change and waits for it to finish, showing a progress bar on a terminal.
pub(crate) fn change(
    args: &ClientArgs,
    method: &str,
    path: &str,
    body: &[u8],
) -> anyhow::Result<Exit> {
    let client = Client::new(args)?;
    let fields = [("content-type", "application/json".to_owned())];
    let fields = if body.is_empty() { &[][..] } else { &fields };
    let response = match client.send(Effect::Write, method, path, fields, body)? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let mut operation: Value =
        serde_json::from_slice(&response.body).context("invalid JSON response")?;
    let path = format!("/v1/cluster/operations/{}", operation["id"].as_str().unwrap_or_default());
    // Print warnings before waiting, so that the operator can still cancel.
    let warnings = operation["warnings"].as_array().into_iter().flatten();
    warnings
        .filter_map(Value::as_str)
        .for_each(|warning| print_stderr(&format!("warning: {warning}")));
    // The bar is drawn only on a terminal.
    let bar = ProgressBar::new(count(&operation, "slots_total"));
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos} of {len} slots{msg}, {eta} left")?);
    while operation["state"] == "running" {
        bar.set_length(count(&operation, "slots_total"));
        bar.set_position(count(&operation, "slots_done"));
        bar.set_message(bytes_moved(&operation));
        std::thread::park_timeout(POLL_PERIOD);
        let Some(next) = client.get_json(&path) else {
            bar.finish_and_clear();
            print_stderr(
                "error: no response from the node that runs the operation: its outcome is unknown",
            );
            return Ok(Exit::Unknown);
        };
        operation = next;
    }
    bar.finish_and_clear();
    report_result(&operation, args.json)
}

fn report_result(operation: &Value, is_json: bool) -> anyhow::Result<Exit> {
    let mut out = std::io::stdout().lock();
    let is_done = operation["state"] == "done";
    if is_json {
        writeln!(out, "{operation}").context(crate::STDOUT)?;
    } else if is_done && operation["kind"] == "clear" {
        let deleted = count(operation, "deleted");
        let plural = if deleted == 1 { "" } else { "s" };
        writeln!(out, "done: {deleted} key{plural} deleted").context(crate::STDOUT)?;
    } else if is_done {
        let (slots, millis) = (count(operation, "slots_total"), count(operation, "elapsed_ms"));
        let seconds = Duration::from_millis(millis).as_secs_f64();
        let bytes = bytes_moved(operation);
        writeln!(out, "done: {slots} slots moved in {seconds:.1} s{bytes}")
            .context(crate::STDOUT)?;
    } else {
        print_stderr("error: the operation was canceled or superseded by a newer change");
    }
    if count(operation, "slots_lost") > 0 {
        let lost = count(operation, "slots_lost");
        print_stderr(&format!("warning: {lost} slots lost their only replica and are now empty"));
    }
    Ok(if is_done { Exit::Done } else { Exit::NotDone })
}

/// Formats an operation's transferred bytes and rate as a suffix for its slot count. Returns an
/// empty string if the total is zero or unknown.
pub(crate) fn bytes_moved(operation: &Value) -> String {
    let bytes = |name: &str| ByteSize(count(operation, name));
    if count(operation, "bytes_total") == 0 {
        return String::new();
    }
    let (done, total) = (bytes("bytes_done"), bytes("bytes_total"));
    format!(", {done} of {total}, {}/s", bytes("bytes_per_s"))
}

fn count(operation: &Value, name: &str) -> u64 {
    operation[name].as_u64().unwrap_or(0)
}
