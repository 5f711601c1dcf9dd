//! Starts a long-running cluster operation, polls it until it ends and reports the result.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use ringhold_client::bodies::{Operation, Verbatim};
use ringhold_types::size::ByteSize;

use crate::client::{Client, ClientArgs, Effect};
use crate::format::escaped;
use crate::{Exit, print_stderr, print_stdout};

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
    let mut operation: Verbatim<Operation> =
        client.send(Effect::Write, method, path, fields, body)?.json()?;
    let path = format!("/v1/cluster/operations/{}", operation.id);
    // Print warnings before waiting, so that the operator can still cancel.
    let warnings = operation.migration.iter().flat_map(|it| &it.warnings);
    warnings.for_each(|warning| print_stderr(&format!("warning: {warning}")));
    // The bar is drawn only on a terminal.
    let bar = ProgressBar::new(operation.slots_total);
    bar.set_style(ProgressStyle::with_template("{bar:40} {pos} of {len} slots{msg}, {eta} left")?);
    while operation.is_running() {
        bar.set_length(operation.slots_total);
        bar.set_position(operation.slots_done);
        bar.set_message(bytes_moved(&operation));
        std::thread::park_timeout(POLL_PERIOD);
        let Ok(next) = client.get_json(&path) else {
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

fn report_result(operation: &Verbatim<Operation>, is_json: bool) -> anyhow::Result<Exit> {
    let is_done = operation.state == "done";
    if is_json {
        print_stdout(format!("{}\n", operation.json))?;
    } else if is_done && operation.kind == "clear" {
        let deleted = operation.deleted.unwrap_or(0);
        let plural = if deleted == 1 { "" } else { "s" };
        print_stdout(format!("done: {deleted} key{plural} deleted\n"))?;
    } else if is_done {
        let (slots, millis) = (operation.slots_total, operation.elapsed_ms);
        let seconds = Duration::from_millis(millis).as_secs_f64();
        let bytes = bytes_moved(operation);
        print_stdout(format!("done: {slots} slots moved in {seconds:.1} s{bytes}\n"))?;
    } else {
        print_stderr("error: the operation was canceled or superseded by a newer change");
    }
    if let Some(lost @ 1..) = operation.migration.as_ref().map(|it| it.slots_lost) {
        print_stderr(&format!("warning: {lost} slots lost their only replica and are now empty"));
    }
    Ok(if is_done { Exit::Done } else { Exit::NotDone })
}

/// Formats an operation's transferred bytes and rate as a suffix for its slot count. Returns an
/// empty string if the total is zero or unknown.
pub(crate) fn bytes_moved(operation: &Operation) -> String {
    let Some(migration) = operation.migration.as_ref().filter(|it| it.bytes_total > Some(0)) else {
        return String::new();
    };
    let size = |len: Option<u64>| ByteSize(len.unwrap_or(0));
    let (done, total) = (size(migration.bytes_done), size(migration.bytes_total));
    format!(", {done} of {total}, {}/s", size(migration.bytes_per_s))
}

/// Returns an operation's kind and its node.
pub(crate) fn title(operation: &Operation) -> String {
    let node = operation.migration.as_ref().and_then(|it| it.node.as_deref());
    escaped(&format!("{} {}", operation.kind, node.unwrap_or_default()))
}
