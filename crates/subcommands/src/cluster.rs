//! `ringhold cluster`: settings, resizing, a planned stop, and recovery from quorum loss.

use clap::{Args, Subcommand};
use ringhold::settings::ByteCount;
use ringhold_client::bodies::{Settings, Stopping};
use ringhold_node::commands::settings::is_shared as is_shared_setting;
use serde_json::{Value, json};

use crate::Exit;
use crate::client::{ClientArgs, Effect, encoded, get_and_print, send_and_print};
use crate::format::{escaped, no_report_from, table, text_or};
use crate::node_table::NodeTable;
use crate::operation::change;
use crate::resize::{self, ResizeArgs};

/// Help text for `cluster set`: each setting with an example value.
const SETTINGS: &str = "Settings to change, shown here with example values:
  replicas=3           replicas per slot, including the primary
  min_insync=2         reject writes to a slot with fewer in-sync replicas
  voters=5             number of voters: 1, 3 or 5; 0 chooses automatically
  transfer_rate=64MiB  data that each node may migrate per second
  memory=4GiB          memory for entries on nodes started without --memory
  maxmemory=4GiB       memory for entries on every running node, also with --memory
  auto_reset=false     do not restart a slot empty once it has lost every replica
  ack=relaxed          default acknowledgment mode: strict, relaxed or confirm
  feature_version=6    finish an upgrade, which rules out a rollback
The settings of CONFIG SET go by their Redis names, as in maxmemory-policy=noeviction.
The value `default` returns one of those to the flags of each node";

/// The flags of `cluster`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Change cluster-wide settings and wait for any slots to move
    Set(SetArgs),
    /// Show the cluster-wide settings, and those in which the nodes differ
    Get(ClientArgs),
    /// Drain the highest of numbered nodes before they stop, as for a smaller Kubernetes release
    Resize(ResizeArgs),
    /// Make every node save its snapshot and exit
    Stop(StopArgs),
    /// Recover from permanent quorum loss by making this node the sole voter
    ForceTakeover(ForceTakeoverArgs),
}

#[derive(Args, Clone, Debug)]
struct ForceTakeoverArgs {
    /// Cluster id, to confirm the takeover; omit it to print the risks and the id
    #[arg(long, value_name = "ID")]
    confirm: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct StopArgs {
    /// Stop even if a node cannot save its entries, which may then be lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct SetArgs {
    /// Settings to change, such as replicas=3
    #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_setting, help = SETTINGS)]
    settings: Vec<(String, Value)>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold cluster`.
pub(crate) fn run(args: &ClusterArgs) -> anyhow::Result<Exit> {
    match &args.action {
        Action::Set(args) => set(args),
        Action::Get(client) => get_and_print(client, "/v1/cluster/settings", table_of_settings),
        Action::Resize(args) => resize::run(args),
        Action::Stop(args) => {
            let path = format!("/v1/cluster/stop?force={}", args.force);
            send_and_print(&args.client, Effect::Write, "POST", &path, &[], describe_stop)
        }
        Action::ForceTakeover(args) => {
            let confirmed = args.confirm.iter().map(|id| format!("?confirm={}", encoded(id)));
            let path = format!("/v1/cluster/force-takeover{}", confirmed.collect::<String>());
            let nodes = |cluster: &_| NodeTable { cluster, overview: None, local: None }.text();
            send_and_print(&args.client, Effect::Write, "POST", &path, &[], nodes)
        }
    }
}

fn set(args: &SetArgs) -> anyhow::Result<Exit> {
    let mut body = json!({});
    for (name, value) in args.settings.iter().cloned() {
        let fields = if is_shared_setting(&name) { &mut body["config"] } else { &mut body };
        fields[name] = value;
    }
    change(&args.client, "PATCH", "/v1/cluster", body.to_string().as_bytes())
}

fn describe_stop(Stopping { nodes, warnings }: &Stopping) -> String {
    let lines: String = warnings.iter().map(|it| format!("warning: {}\n", escaped(it))).collect();
    let names = escaped(&nodes.join(", "));
    format!("{lines}stopping {names}: a node that cannot save its snapshot keeps trying\n")
}

fn table_of_settings(response: &Settings) -> String {
    let Settings { settings, feature_version, nodes, unreported, .. } = response;
    let shown = |it: Value| it.as_str().map_or_else(|| it.to_string(), |it| text_or(it, "\"\""));
    let row = |name: &str, source: &str, value| [name.to_owned(), source.to_owned(), value];
    // The JSON also has the settings of a newer release.
    let stored = settings.json.as_object().into_iter().flatten().filter(|it| it.0 != "config");
    let mut rows = Vec::from_iter(stored.map(|(name, it)| row(name, "cluster", shown(json!(it)))));
    rows.extend(feature_version.map(|it| row("feature_version", "cluster", it.to_string())));
    for (name, first) in nodes.values().take(1).flatten() {
        let source = if settings.config.contains_key(name) { "cluster" } else { "node" };
        let each = nodes.iter().map(|(node, it)| format!("{node}: {}", shown(json!(it.get(name)))));
        let is_same = nodes.values().all(|it| it.get(name) == Some(first));
        let value = if is_same { shown(json!(first)) } else { Vec::from_iter(each).join(", ") };
        rows.push(row(name, source, value));
    }
    table(["SETTING", "SOURCE", "VALUE"], rows.into_iter()) + &no_report_from(unreported)
}

/// Parses a `NAME=VALUE` argument into a JSON field.
fn parse_setting(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    let value = match name {
        "replicas" | "min_insync" | "voters" | "feature_version" => {
            value.parse::<u8>().ok().map(Value::from)
        }
        "auto_reset" => value.parse::<bool>().ok().map(Value::from),
        "transfer_rate" | "memory" | "maxmemory" => {
            value.parse().ok().map(|ByteCount(bytes)| bytes.into())
        }
        "ack" => matches!(value, "strict" | "relaxed" | "confirm").then(|| value.into()),
        _ if is_shared_setting(name) => Some((value != "default").then_some(value).into()),
        _ => {
            return Err(
                "unknown setting: expected replicas, min_insync, voters, transfer_rate, memory, \
                 auto_reset, ack, feature_version, or a setting of CONFIG SET"
                    .to_owned(),
            );
        }
    };
    value.map(|value| (name.to_owned(), value)).ok_or_else(|| format!("invalid value in {text}"))
}
