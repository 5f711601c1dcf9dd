//! `ringhold ring`: shows how slots and keys are distributed over the nodes.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use serde_json::Value;

use crate::Exit;
use crate::client::{ClientArgs, Effect, encoded, offer_namespace, send_and_print};
use crate::key::Key;

/// Number of slots in a cluster.
const SLOTS: f64 = 16_384.0;
/// Width of a full bar, in characters.
const BAR_LEN: usize = 60;

/// The flags of `ring`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RingArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Show each node's share of the slots
    Show(ShowArgs),
    /// Show the slot of a key and the nodes that hold it
    Locate(LocateArgs),
}

#[derive(Args, Clone, Debug)]
struct ShowArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
struct LocateArgs {
    /// Key, literal or as base64:…
    key: Key,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold ring`.
pub(crate) fn run(args: &RingArgs) -> anyhow::Result<Exit> {
    match &args.action {
        Action::Show(args) => {
            send_and_print(&args.client, Effect::Read, "GET", "/v1/cluster", &[], shares)
        }
        Action::Locate(args) => {
            let namespace =
                Some(args.client.selected_namespace()?).filter(|name| name != "default");
            let query = namespace.map(|name| format!("?ns={}", encoded(&name)));
            let path =
                format!("/v1/cluster/locate/{}{}", encoded(&args.key), query.unwrap_or_default());
            send_and_print(&args.client, Effect::Read, "GET", &path, &[], location)
        }
    }
}

/// Formats one line per live node: its name and its share of the primaries, as a bar and as
/// numbers.
fn shares(cluster: &Value) -> String {
    let nodes = cluster["nodes"].as_array().map_or(&[][..], Vec::as_slice);
    let mut text = String::new();
    for node in nodes.iter().filter(|node| node["alive"] == true) {
        let primaries = node["primaries"].as_u64().unwrap_or(0);
        let share = f64::from(u32::try_from(primaries).unwrap_or(u32::MAX)) / SLOTS;
        let bar = bar(share);
        let name = node["name"].as_str().unwrap_or_default();
        let line = writeln!(
            text,
            "{name:<16} {bar} {:.1} %: primary of {primaries} slots, {} replicas",
            share * 100.0,
            node["copies"]
        );
        line.expect("writing to a String cannot fail");
    }
    text
}

/// Draws a fraction between 0 and 1 as a bar.
pub(crate) fn bar(share: f64) -> String {
    (0..BAR_LEN).take_while(|&idx| (idx as f64) < share * BAR_LEN as f64).map(|_| '█').collect()
}

/// Formats a key's slot, primary and replicas.
fn location(location: &Value) -> String {
    let node = |node: &Value| {
        let text = |value: &Value| value.as_str().unwrap_or("none").to_owned();
        format!("{} {}", text(&node["name"]), text(&node["http"][0]))
    };
    let replicas = location["replicas"].as_array().map_or(&[][..], Vec::as_slice);
    let replicas = replicas.iter().map(|replica| format!("replica  {}\n", node(replica)));
    let (slot, primary) = (&location["slot"], node(&location["primary"]));
    let (replicas, why) = (replicas.collect::<String>(), location["why"].as_str());
    let why = why.map_or_else(String::new, |why| format!("why      {why}\n"));
    format!("slot     {slot}\nprimary  {primary}\n{replicas}{why}")
}
