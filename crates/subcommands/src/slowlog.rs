//! `ringhold slowlog`: shows or clears the slow requests of all nodes.

use std::time::SystemTime;

use clap::Args;
use ringhold_client::bodies::{SlowLog, SlowLogEntry, Verbatim};

use crate::Exit;
use crate::client::{Client, ClientArgs, Effect, get_and_print};
use crate::format::{escaped, micros, no_report_from, table};

/// The flags of `slowlog`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SlowLogArgs {
    /// Number of requests to show, newest first
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Clear the log on all nodes
    #[arg(long, conflicts_with = "limit")]
    clear: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold slowlog`.
pub(crate) fn run(args: &SlowLogArgs) -> anyhow::Result<Exit> {
    if args.clear {
        Client::new(&args.client)?.send(Effect::Write, "DELETE", "/v1/slowlog", &[], &[])?;
        return Ok(Exit::Done);
    }
    let path = format!("/v1/slowlog?limit={}", args.limit);
    get_and_print(&args.client, &path, |log| entries(log, now_ms()))
}

#[expect(clippy::disallowed_methods, reason = "ages are relative to the wall clock")]
fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

fn entries(log: &SlowLog, now_ms: u64) -> String {
    let row = |entry: &Verbatim<SlowLogEntry>| {
        let args: Vec<_> = entry.args.iter().map(|it| argument(it)).collect();
        let client = format!("{} {}", escaped(&entry.client), escaped(&entry.client_name));
        [
            age(now_ms.saturating_sub(entry.time_ms) / 1000),
            micros(Some(entry.duration_us as f64)),
            escaped(&entry.node),
            client.trim().to_owned(),
            args.join(" "),
        ]
    };
    let body = match (&log.entries[..], log.threshold_us) {
        ([], us @ 0..) => {
            format!("no requests slower than {}\n", micros(Some(us as f64)))
        }
        ([], _) => "the slow log is turned off\n".to_owned(),
        (all, _) => table(["AGE", "DURATION", "NODE", "CLIENT", "REQUEST"], all.iter().map(row)),
    };
    body + &no_report_from(&log.unreported)
}

fn age(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200.. => format!("{} h", seconds / 3600),
    }
}

/// Quotes an argument whose ends would otherwise be unclear.
fn argument(value: &str) -> String {
    let text = escaped(value);
    if text.is_empty() || text.contains([' ', '"']) {
        format!("\"{}\"", text.replace('"', "\\\""))
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn entry_takes_one_line_whatever_its_arguments() {
        let entry = json!({
            "node": "a", "time_ms": 1000, "duration_us": 12_340, "client": "[::1]:9",
            "args": ["MSET", "k\n", "two words", ""], "id": 1, "protocol": "resp", "client_name": "",
        });
        let expected = "AGE    DURATION  NODE  CLIENT   REQUEST\n\
                        3 min  12.3 ms   a     [::1]:9  MSET k\\n \"two words\" \"\"\n\
                        no report from b\n";
        let log = json!({ "threshold_us": 1, "entries": [entry], "unreported": ["b"] });
        assert_eq!(entries(&serde_json::from_value(log).unwrap(), 181_000), expected);
    }
}
