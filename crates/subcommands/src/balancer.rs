//! `ringhold balancer`: inspects and tunes the load balancer.

use clap::{Args, Subcommand};
use ringhold::settings::ByteCount;
use ringhold_client::bodies::{BalancerPlan, Decision, Decisions, NodeLoad, Reason};
use ringhold_types::size::ByteSize;
use serde_json::{Map, Value, json};

use crate::Exit;
use crate::client::{ClientArgs, Effect, encoded, get_and_print, send_and_print};

/// The balancer's HTTP route.
const PATH: &str = "/v1/cluster/balancer";

/// Help text for `balancer set`: each setting with its default.
const SETTINGS: &str = "Settings to change, shown here with their defaults:
  threshold=1.1             start when a node carries this multiple of its share
  goal=1.03                 stop when no node carries more than this multiple
  hold_s=5                  seconds for which the threshold must be exceeded
  settle_s=10               seconds to measure after a move
  cooldown_s=60             seconds before a moved slot may move again
  copies=256                maximum number of slots migrated at a time
  bytes_per_s=16MiB         maximum data migrated per second
  busy=0.5                  relieve only a node that uses this fraction of its CPUs
  cpu=1                     weight of CPU time in the load
  bytes=0                   weight of bytes in the load
  operations=0              weight of operations in the load
  hot_key_reads_per_s=1000  reads per second that make a key hot; 0 disables leases
  hot_key_lease_ms=20       duration of a hot-key lease in milliseconds";

/// The flags of `balancer`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BalancerArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Explain a node's load or a slot's placement
    Why(WhyArgs),
    /// Show recent decisions and the measurements behind them
    Log(ClientArgs),
    /// Show which slots would move now, without moving them
    Plan(ClientArgs),
    /// Stop moving slots to balance load, until resumed
    Pause(ClientArgs),
    /// Resume moving slots off overloaded nodes
    Resume(ClientArgs),
    /// Change the balancer's thresholds and limits
    Set(SetArgs),
}

#[derive(Args, Clone, Debug)]
struct WhyArgs {
    /// Node name or slot number
    #[arg(value_name = "NODE|SLOT")]
    subject: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct SetArgs {
    /// Settings to change, such as threshold=1.2
    #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_setting, help = SETTINGS)]
    settings: Vec<(String, Value)>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold balancer`.
pub(crate) fn run(args: &BalancerArgs) -> anyhow::Result<Exit> {
    let tune = |client: &ClientArgs, settings: Value| {
        let sent = settings.to_string();
        send_and_print(client, Effect::Write, "PATCH", PATH, sent.as_bytes(), settings_text)
    };
    match &args.action {
        Action::Why(args) => {
            let kind = if args.subject.parse::<u16>().is_ok() { "slot" } else { "node" };
            let path = format!("{PATH}/why?{kind}={}", encoded(&args.subject));
            get_and_print(&args.client, &path, why_text)
        }
        Action::Log(client) => get_and_print(client, &format!("{PATH}/log"), log_text),
        Action::Plan(client) => get_and_print(client, &format!("{PATH}/plan"), plan_text),
        Action::Pause(client) => tune(client, json!({ "enabled": false })),
        Action::Resume(client) => tune(client, json!({ "enabled": true })),
        Action::Set(args) => {
            tune(&args.client, args.settings.iter().cloned().collect::<Map<_, _>>().into())
        }
    }
}

fn settings_text(settings: &Value) -> String {
    let lines = settings.as_object().into_iter().flatten();
    let line = |(name, value): (&String, &Value)| match value.as_u64() {
        Some(len) if name == "bytes_per_s" => format!("{name:<21}{}\n", ByteSize(len)),
        _ => format!("{name:<21}{value}\n"),
    };
    lines.map(line).collect()
}

fn decision_lines(decisions: &[Decision]) -> String {
    decisions.iter().map(|it| format!("{}: {}\n", it.number, it.text)).collect()
}

fn log_text(Decisions { decisions }: &Decisions) -> String {
    if decisions.is_empty() { "no decisions yet\n".to_owned() } else { decision_lines(decisions) }
}

fn why_text(Reason { why, decisions, .. }: &Reason) -> String {
    let gap = if decisions.is_empty() { "" } else { "\n" };
    format!("{why}\n{gap}{}", decision_lines(decisions))
}

fn plan_text(plan: &BalancerPlan) -> String {
    let line = |NodeLoad { node, load }: &NodeLoad| {
        format!("{:<14}{load:?} times its share\n", node.as_deref().unwrap_or_default())
    };
    let nodes: String = plan.nodes.iter().map(line).collect();
    let decision = if plan.due { format!("{}\n", plan.decision.text) } else { String::new() };
    format!("{nodes}\n{}\n{decision}", plan.why)
}

/// Parses a `NAME=VALUE` argument into a JSON field.
fn parse_setting(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    let value = match name {
        "threshold" | "goal" | "busy" => value.parse::<f64>().ok().map(Value::from),
        "hold_s"
        | "settle_s"
        | "cooldown_s"
        | "copies"
        | "hot_key_reads_per_s"
        | "hot_key_lease_ms" => value.parse::<u32>().ok().map(Value::from),
        "cpu" | "bytes" | "operations" => value.parse::<u8>().ok().map(Value::from),
        "bytes_per_s" => value.parse().ok().map(|ByteCount(bytes)| bytes.into()),
        _ => {
            return Err(
                "unknown setting: expected threshold, goal, hold_s, settle_s, cooldown_s, copies, \
                 bytes_per_s, busy, cpu, bytes, operations, hot_key_reads_per_s or hot_key_lease_ms"
                    .to_owned(),
            );
        }
    };
    value.map(|value| (name.to_owned(), value)).ok_or_else(|| format!("invalid value in {text}"))
}
