//! `ringhold hotkeys`: shows the most requested keys.

use std::time::Duration;

use anyhow::ensure;
use clap::{Arg, Args};
use ringhold_client::bodies::{HotKey, HotKeys, Verbatim};
use serde_json::json;

use crate::client::{Client, ClientArgs, encoded, offer_namespace, report_error};
use crate::format::escaped;
use crate::{Exit, print_stdout};

/// Refresh interval for `--watch`.
const PERIOD: Duration = Duration::from_secs(2);
/// The most keys that a node reports. It has no filter by namespace.
const REPORTED_MAX: u16 = 256;

/// The flags of `hotkeys`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", all_by_default))]
pub(crate) struct HotKeysArgs {
    /// Number of keys to show
    #[arg(long, default_value_t = 10)]
    limit: u8,
    /// Rank keys by bytes transferred instead of by requests
    #[arg(long)]
    bytes: bool,
    /// Refresh every two seconds, until Ctrl-C
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn all_by_default(namespace: Arg) -> Arg {
    offer_namespace(namespace)
        .help("Show only this namespace [default: that of the URL, or else all]")
}

/// Runs `ringhold hotkeys`.
pub(crate) fn run(args: &HotKeysArgs) -> anyhow::Result<Exit> {
    let client = Client::new(&args.client)?;
    let namespace = args.client.given_namespace()?;
    if let Some(name) = &namespace {
        let is_missing = client.lacks(&format!("/v1/ns/{}", encoded(name)));
        ensure!(!is_missing, "there is no namespace {name:?}: see `ringhold ns list`");
    }
    let limit = if namespace.is_some() { REPORTED_MAX } else { args.limit.into() };
    let path = format!("/v1/hotkeys?limit={limit}");
    loop {
        match client.get(&path) {
            Ok(response) => {
                let HotKeys { requests, bytes } = response.json()?;
                let mut keys = if args.bytes { bytes } else { requests };
                keys.retain(|key| namespace.as_ref().is_none_or(|it| key.namespace == *it));
                keys.truncate(args.limit.into());
                print_stdout(match args.client.json {
                    true => format!("{}\n", json!(keys)),
                    false => table(&keys, args.bytes),
                })?;
            }
            // With `--watch`, keep polling after an error response, since the node may recover.
            Err(error) if args.watch => drop(report_error(error)?),
            Err(error) => return Err(error),
        }
        if !args.watch {
            return Ok(Exit::Done);
        }
        std::thread::park_timeout(PERIOD);
    }
}

/// Formats the keys as a table, one per line.
fn table(keys: &[Verbatim<HotKey>], is_by_bytes: bool) -> String {
    let (unit, name) = if is_by_bytes { (1e3, "kB/s") } else { (1.0, "REQUESTS/s") };
    let head = format!("{name:>12}  {:<10}KEY\n", "NODE");
    let row = |key: &Verbatim<HotKey>| {
        let rate = key.per_s / unit;
        let name = key.key.key.as_ref().map_or_else(
            || format!("(base64) {}", escaped(key.key.key_b64.as_deref().unwrap_or_default())),
            |name| name.escape_debug().to_string(),
        );
        let namespace = escaped(&key.namespace);
        let place = if namespace == "default" { String::new() } else { format!(" in {namespace}") };
        format!("{rate:>12.1}  {:<10}{name}{place}\n", escaped(&key.node))
    };
    std::iter::once(head).chain(keys.iter().map(row)).collect()
}
