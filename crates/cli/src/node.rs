//! `ringhold node`: lists, adds, changes, drains and removes cluster nodes.

use std::io::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::Exit;
use crate::bench::clock;
use crate::client::{Client, ClientArgs, Effect, encoded, send_and_print};
use crate::confirm::{ConfirmArgs, Preview};
use crate::format::{list, text};
use crate::operation::change;
use crate::rebalance::plan;
use crate::status::{add_overview, mark_unresponsive, parse_overview, table_of_nodes};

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
    List(ListArgs),
    /// Add a running standby node (serve --standby --join …) and move its share of the slots to it
    Add(AddArgs),
    /// Move a node's data to other nodes, then remove it permanently
    Remove(RemoveArgs),
    /// Change a node's weight or zone and wait for slots to move
    Set(SetArgs),
    /// Move a node's data to other nodes and keep it as a standby
    Drain(DrainArgs),
    /// Check that the node at --endpoint is ready, as /readyz does; exits with 1 if not
    Ready(ListArgs),
    /// Check that the node at --endpoint can stop now without losing data or the quorum; exits with
    /// 1 if not
    SafeToStop(SafeToStopArgs),
}

#[derive(Args, Clone, Debug)]
struct ListArgs {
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
        Action::List(args) => list_nodes(&args.client),
        Action::Ready(args) => check_ready(&args.client),
        Action::SafeToStop(args) => {
            let outcome = await_safe_stop(args);
            // The pause comes last. Nodes that are stopped together then all make their checks
            // while the others still run, and none waits for a node that will not return.
            let end = clock::now() + Duration::from_secs(args.delay.into());
            while clock::now() < end {
                std::thread::park_timeout(end.saturating_duration_since(clock::now()));
            }
            outcome
        }
        Action::Add(args) => {
            let mut body = placement_body(args.weight, args.zone.as_deref());
            body["peer"] = args.peer.as_str().into();
            change(&args.client, "POST", "/v1/cluster/nodes", body.to_string().as_bytes())
        }
        Action::Set(args) => {
            let path = format!("/v1/cluster/nodes/{}", encoded(&args.node));
            let body = placement_body(args.weight, args.zone.as_deref()).to_string();
            change(&args.client, "PATCH", &path, body.as_bytes())
        }
        Action::Remove(args) => remove(args),
        Action::Drain(args) => {
            let path = format!("/v1/cluster/nodes/{}", encoded(&args.node));
            let body = json!({ "drain": !args.undo }).to_string();
            change(&args.client, "PATCH", &path, body.as_bytes())
        }
    }
}

fn list_nodes(args: &ClientArgs) -> anyhow::Result<Exit> {
    let client = Client::new(args)?;
    let response = match client.send(Effect::Read, "GET", "/v1/cluster?slots=false", &[], &[])? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let mut cluster = serde_json::from_slice(&response.body).context("invalid JSON response")?;
    let overview = client.get_json("/v1/cluster/overview").and_then(parse_overview);
    add_overview(&mut cluster, overview.as_ref());
    mark_unresponsive(&mut cluster, &client.get_json("/v1/node").unwrap_or_default());
    let text = if args.json { format!("{cluster}\n") } else { table_of_nodes(&cluster) };
    std::io::stdout().write_all(text.as_bytes()).context(crate::STDOUT)?;
    Ok(Exit::Done)
}

fn remove(args: &RemoveArgs) -> anyhow::Result<Exit> {
    let mode = if args.dead { "dead" } else { "drain" };
    let path =
        format!("/v1/cluster/nodes/{}?mode={mode}&force={}", encoded(&args.node), args.force);
    let describe = &|plan: &Value| Ok(describe_removal(&args.node, plan));
    let preview = Preview { method: "DELETE", path: &format!("{path}&dry_run=true"), describe };
    args.confirm.guard(&args.client, &preview, || change(&args.client, "DELETE", &path, &[]))
}

fn describe_removal(node: &str, removal: &Value) -> String {
    let lost = removal["slots_lost"].as_u64().filter(|count| *count > 0);
    let lost = lost.map(|count| format!("{count} slots would lose their only replica"));
    let warnings = list(&removal["warnings"]).iter().map(text).chain(lost);
    let lines = [format!("would remove the node {node}\n"), plan(removal)].into_iter();
    lines.chain(warnings.map(|warning| format!("warning: {warning}\n"))).collect()
}

fn await_safe_stop(args: &SafeToStopArgs) -> anyhow::Result<Exit> {
    let (client, path) = (Client::new(&args.client)?, "/v1/node/safe-to-stop");
    let deadline = clock::now() + Duration::from_secs(args.wait.into());
    while clock::now() < deadline && client.get_json(path).is_none() && may_become_safe(&client) {
        std::thread::park_timeout(POLL_PERIOD);
    }
    let text = |check: &Value| format!("node {} is safe to stop\n", text(&check["node"]));
    send_and_print(&args.client, Effect::Read, "GET", path, &[], text)
}

/// Returns whether the cluster has three nodes, even if some are down. With fewer, one is the only
/// voter.
fn may_become_safe(client: &Client) -> bool {
    client.get_json("/v1/cluster?slots=false").is_some_and(|it| list(&it["nodes"]).len() > 2)
}

fn check_ready(args: &ClientArgs) -> anyhow::Result<Exit> {
    if let Err(exit) =
        Client::new(args)?.for_local_probe()?.send(Effect::Read, "GET", "/readyz", &[], &[])?
    {
        return Ok(exit);
    }
    let text = if args.json { r#"{"ready":true}"# } else { "ready" };
    writeln!(std::io::stdout(), "{text}").context(crate::STDOUT)?;
    Ok(Exit::Done)
}

/// Builds a JSON body with the placement settings that were given.
fn placement_body(weight: Option<f64>, zone: Option<&str>) -> Value {
    let mut body = json!({});
    if let Some(weight) = weight {
        body["weight"] = weight.into();
    }
    if let Some(zone) = zone {
        body["zone"] = zone.into();
    }
    body
}
