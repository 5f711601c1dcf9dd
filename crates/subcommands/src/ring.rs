//! `ringhold ring`: shows how slots and keys are distributed over the nodes.

use clap::{Args, Subcommand};
use ringhold_client::bodies::{Cluster, ClusterNode, Location};

use crate::Exit;
use crate::client::{ClientArgs, encoded, get_and_print, offer_namespace};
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
    Show(ClientArgs),
    /// Show the slot of a key and the nodes that hold it
    Locate(LocateArgs),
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
        Action::Show(client) => get_and_print(client, "/v1/cluster", shares),
        Action::Locate(args) => {
            let namespace =
                Some(args.client.selected_namespace()?).filter(|name| name != "default");
            let query = namespace.map(|name| format!("?ns={}", encoded(&name)));
            let path =
                format!("/v1/cluster/locate/{}{}", encoded(&args.key), query.unwrap_or_default());
            get_and_print(&args.client, &path, location)
        }
    }
}

/// Formats one line per live node: its name and its share of the primaries, as a bar and as
/// numbers.
fn shares(cluster: &Cluster) -> String {
    let line = |ClusterNode { name, primaries, copies, .. }: &ClusterNode| {
        let share = *primaries as f64 / SLOTS;
        let (bar, percent) = (bar(share), share * 100.0);
        format!(
            "{name:<16} {bar} {percent:.1} %: primary of {primaries} slots, {copies} replicas\n"
        )
    };
    cluster.nodes.iter().filter(|node| node.alive).map(|node| line(node)).collect()
}

/// Draws a fraction between 0 and 1 as a bar.
pub(crate) fn bar(share: f64) -> String {
    (0..BAR_LEN).take_while(|&idx| (idx as f64) < share * BAR_LEN as f64).map(|_| '█').collect()
}

/// Formats a key's slot, primary and replicas.
fn location(Location { slot, primary, replicas, why, .. }: &Location) -> String {
    let node = |node: &ClusterNode| {
        format!("{} {}", node.name, node.listeners.http.first().map_or("none", String::as_str))
    };
    let primary = primary.as_ref().map_or_else(|| "none none".to_owned(), node);
    let replicas: String = replicas.iter().map(|it| format!("replica  {}\n", node(it))).collect();
    format!("slot     {slot}\nprimary  {primary}\n{replicas}why      {why}\n")
}
