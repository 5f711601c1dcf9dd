//! `ringhold hotkeys`: shows the most requested keys.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Arg, Args};
use serde_json::Value;

use crate::Exit;
use crate::client::{Client, ClientArgs, Effect, encoded, offer_namespace};
use crate::format::{list, text};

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
    let is_selected = |key: &&Value| namespace.as_ref().is_none_or(|it| key["namespace"] == **it);
    let limit = if namespace.is_some() { REPORTED_MAX } else { args.limit.into() };
    let path = format!("/v1/hotkeys?limit={limit}");
    loop {
        match client.send(Effect::Read, "GET", &path, &[], &[])? {
            Ok(response) => {
                let keys: Value =
                    serde_json::from_slice(&response.body).context("invalid JSON response")?;
                let keys = list(&keys[if args.bytes { "bytes" } else { "requests" }]).iter();
                let keys: Value =
                    keys.filter(is_selected).take(args.limit.into()).cloned().collect();
                let text =
                    if args.client.json { format!("{keys}\n") } else { table(&keys, args.bytes) };
                std::io::stdout().lock().write_all(text.as_bytes()).context(crate::STDOUT)?;
            }
            // With `--watch`, keep polling after an error response, since the node may recover.
            Err(exit) if !args.watch => return Ok(exit),
            Err(_) => {}
        }
        if !args.watch {
            return Ok(Exit::Done);
        }
        std::thread::park_timeout(PERIOD);
    }
}

/// Formats the keys as a table, one per line.
fn table(keys: &Value, is_by_bytes: bool) -> String {
    let (unit, name) = if is_by_bytes { (1e3, "kB/s") } else { (1.0, "REQUESTS/s") };
    let head = format!("{name:>12}  {:<10}KEY\n", "NODE");
    let row = |key: &Value| {
        let rate = key["per_s"].as_f64().unwrap_or(0.0) / unit;
        let name = key["key"].as_str().map_or_else(
            || format!("(base64) {}", text(&key["key_b64"])),
            |name| name.escape_debug().to_string(),
        );
        let namespace = text(&key["namespace"]);
        let place = if namespace == "default" { String::new() } else { format!(" in {namespace}") };
        format!("{rate:>12.1}  {:<10}{name}{place}\n", text(&key["node"]))
    };
    std::iter::once(head).chain(keys.as_array().into_iter().flatten().map(row)).collect()
}
