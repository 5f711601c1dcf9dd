//! `ringhold node`: lists, adds, changes, drains and removes cluster nodes.

mod pod_label;

use std::time::Duration;

use clap::{Args, Subcommand};
use ringhold_client::bodies::{Cluster, NewNode, NodeChange, RebalancePlan, SafeToStop};
use serde_json::json;

use crate::bench::clock;
use crate::client::{Client, ClientArgs, encoded, get_and_print, report_error};
use crate::confirm::{ConfirmArgs, Preview};
use crate::format::escaped;
use crate::node_table::NodeTable;
use crate::operation::change;
use crate::rebalance::plan;
use crate::{Exit, print_stdout};

/// Interval between the checks of `safe-to-stop --wait`.
const POLL_PERIOD: Duration = Duration::from_millis(200);

/// The flags of `node`.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the nodes with their slot counts, zones and versions
    List(ClientArgs),
    /// Add a running standby node (serve --standby --join …) and move its share of the slots to it
    Add(AddArgs),
    /// Move a node's data to other nodes, then remove it permanently
    Remove(RemoveArgs),
    /// Change a node's weight or zone and wait for slots to move
    Set(SetArgs),
    /// Move a node's data to other nodes and keep it as a standby
    Drain(DrainArgs),
    /// Check that the node at --endpoint is ready, as /readyz does; exits with 1 if not
    Ready(ReadyArgs),
    /// In Kubernetes, keep the pod's label ringhold-primary equal to the result of ready --primary
    LabelPod(pod_label::LabelPodArgs),
    /// Check that the node at --endpoint can stop now without losing data or the quorum; exits with
    /// 1 if not
    SafeToStop(SafeToStopArgs),
}

#[derive(Args, Clone, Debug)]
struct ReadyArgs {
    /// Also fail if another node is the primary of this database's home
    #[arg(long, value_name = "NAME")]
    primary: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct SafeToStopArgs {
    /// Seconds to wait for that
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    wait: u32,
    /// Seconds to pause afterward, whatever the result, so that load balancers can drop the node
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    delay: u32,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct AddArgs {
    /// The node's name or --peer address
    #[arg(value_name = "NODE")]
    peer: String,
    /// Relative share of the data, 0.01 to 100 [default: the node's own --weight]
    #[arg(long, value_name = "NUMBER")]
    weight: Option<f64>,
    /// Failure domain, such as a rack [default: the node's own --zone]
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
#[group(id = "change", required = true, multiple = true, args = ["weight", "zone"])]
struct SetArgs {
    /// Node name or number
    node: String,
    /// Relative share of the data, 0.01 to 100
    #[arg(long, value_name = "NUMBER")]
    weight: Option<f64>,
    /// Failure domain, such as a rack; replicas are placed in different zones
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct RemoveArgs {
    /// Node name or number
    node: String,
    /// Declare the node permanently dead; takes effect once it has been unresponsive for 11 seconds
    #[arg(long)]
    dead: bool,
    /// Remove the node even if it holds the only replica of some keys, which are then lost
    #[arg(long, requires = "dead")]
    force: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct DrainArgs {
    /// Node name or number
    node: String,
    /// Undo the drain and move the node's share of the slots back
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold node`.
pub(crate) fn run(args: &NodeArgs) -> anyhow::Result<Exit> {
    match &args.action {
        Action::List(client) => list_nodes(client),
        Action::Ready(args) => check_ready(args),
        Action::LabelPod(args) => pod_label::run(args),
        Action::SafeToStop(args) => {
            let outcome = await_safe_stop(args).or_else(report_error);
            // The pause comes last. Nodes that are stopped together then all make their checks
            // while the others still run, and none waits for a node that will not return.
            let end = clock::now() + Duration::from_secs(args.delay.into());
            while clock::now() < end {
                std::thread::park_timeout(end.saturating_duration_since(clock::now()));
            }
            outcome
        }
        Action::Add(AddArgs { peer, weight, zone, client }) => {
            let body = json!(NewNode { peer: peer.clone(), weight: *weight, zone: zone.clone() });
            change(client, "POST", "/v1/cluster/nodes", body.to_string().as_bytes())
        }
        Action::Set(SetArgs { node, weight, zone, client }) => {
            patch(client, node, &NodeChange { weight: *weight, zone: zone.clone(), drain: None })
        }
        Action::Remove(args) => remove(args),
        Action::Drain(DrainArgs { node, undo, client }) => {
            patch(client, node, &NodeChange { weight: None, zone: None, drain: Some(!undo) })
        }
    }
}

fn patch(client: &ClientArgs, node: &str, body: &NodeChange) -> anyhow::Result<Exit> {
    let path = format!("/v1/cluster/nodes/{}", encoded(node));
    change(client, "PATCH", &path, json!(body).to_string().as_bytes())
}

fn list_nodes(args: &ClientArgs) -> anyhow::Result<Exit> {
    let client = Client::new(args)?;
    let cluster = &client.get("/v1/cluster?slots=false")?.json()?;
    let overview = client.get_json("/v1/cluster/overview").ok();
    let local = client.get_json("/v1/node").ok();
    let nodes = NodeTable { cluster, overview: overview.as_ref(), local: local.as_ref() };
    print_stdout(if args.json { format!("{}\n", nodes.json()) } else { nodes.text() })
}

fn remove(args: &RemoveArgs) -> anyhow::Result<Exit> {
    let mode = if args.dead { "dead" } else { "drain" };
    let path =
        format!("/v1/cluster/nodes/{}?mode={mode}&force={}", encoded(&args.node), args.force);
    let describe = &|plan: &RebalancePlan| Ok(describe_removal(&args.node, plan));
    let preview = Preview { method: "DELETE", path: &format!("{path}&dry_run=true"), describe };
    args.confirm.guard(&args.client, &preview, || change(&args.client, "DELETE", &path, &[]))
}

fn describe_removal(node: &str, removal: &RebalancePlan) -> String {
    let lost = Some(removal.slots_lost).filter(|count| *count > 0);
    let lost = lost.map(|count| format!("{count} slots would lose their only replica"));
    let warnings = removal.warnings.iter().map(|it| escaped(it)).chain(lost);
    let lines = [format!("would remove the node {node}\n"), plan(removal)].into_iter();
    lines.chain(warnings.map(|warning| format!("warning: {warning}\n"))).collect()
}

fn await_safe_stop(args: &SafeToStopArgs) -> anyhow::Result<Exit> {
    let (client, path) = (Client::new(&args.client)?, "/v1/node/safe-to-stop");
    let deadline = clock::now() + Duration::from_secs(args.wait.into());
    while clock::now() < deadline && client.get(path).is_err() && may_become_safe(&client) {
        std::thread::park_timeout(POLL_PERIOD);
    }
    let text = |check: &SafeToStop| format!("node {} is safe to stop\n", escaped(&check.node));
    get_and_print(&args.client, path, text)
}

/// Returns whether the cluster has three nodes, even if some are down. With fewer, one is the only
/// voter.
fn may_become_safe(client: &Client) -> bool {
    client.get_json("/v1/cluster?slots=false").is_ok_and(|it: Cluster| it.nodes.len() > 2)
}

fn readiness_path(primary: Option<&str>) -> String {
    primary.map_or_else(|| "/readyz".to_owned(), |it| format!("/readyz?primary={}", encoded(it)))
}

fn check_ready(ReadyArgs { primary, client }: &ReadyArgs) -> anyhow::Result<Exit> {
    Client::new(client)?.for_local_probe()?.get(&readiness_path(primary.as_deref()))?;
    let text = if client.json { r#"{"ready":true}"# } else { "ready" };
    print_stdout(format!("{text}\n"))
}
