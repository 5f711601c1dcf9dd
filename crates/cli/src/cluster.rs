//! `ringhold cluster`: cluster-wide settings and recovery from quorum loss.

use clap::{Args, Subcommand};
use ringhold::settings::ByteCount;
use serde_json::{Map, Value};

use crate::Exit;
use crate::client::{ClientArgs, Effect, encoded, send_and_print};
use crate::operation::change;
use crate::status::table_of_nodes;

/// Help text for `cluster set`: each setting with an example value.
const SETTINGS: &str = "Settings to change, shown here with example values:
  replicas=3           replicas per slot, including the primary
  min_insync=2         reject writes to a slot with fewer in-sync replicas
  voters=5             number of voters: 1, 3 or 5; 0 chooses automatically
  transfer_rate=64MiB  data that each node may migrate per second
  memory=4GiB          memory for entries on nodes started without --memory
  auto_reset=false     restart a slot empty once it has lost every replica
  ack=relaxed          default acknowledgment mode: strict, relaxed or confirm";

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
struct SetArgs {
    /// Settings to change, such as replicas=3
    #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_setting, help = SETTINGS)]
    settings: Vec<(String, Value)>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold cluster`.
pub(crate) fn run(args: &ClusterArgs) -> anyhow::Result<Exit> {
    let args = match &args.action {
        Action::Set(args) => args,
        Action::ForceTakeover(args) => {
            let confirmed = args.confirm.iter().map(|id| format!("?confirm={}", encoded(id)));
            let path = format!("/v1/cluster/force-takeover{}", confirmed.collect::<String>());
            return send_and_print(&args.client, Effect::Write, "POST", &path, &[], table_of_nodes);
        }
    };
    let body = Value::Object(args.settings.iter().cloned().collect::<Map<_, _>>()).to_string();
    change(&args.client, "PATCH", "/v1/cluster", body.as_bytes())
}

/// Parses a `NAME=VALUE` argument into a JSON field.
fn parse_setting(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    let value = match name {
        "replicas" | "min_insync" | "voters" => value.parse::<u8>().ok().map(Value::from),
        "auto_reset" => value.parse::<bool>().ok().map(Value::from),
        "transfer_rate" | "memory" => value.parse().ok().map(|ByteCount(bytes)| bytes.into()),
        "ack" => matches!(value, "strict" | "relaxed" | "confirm").then(|| value.into()),
        _ => {
            return Err(
                "unknown setting: expected replicas, min_insync, voters, transfer_rate, memory, \
                 auto_reset or ack"
                    .to_owned(),
            );
        }
    };
    value.map(|value| (name.to_owned(), value)).ok_or_else(|| format!("invalid value in {text}"))
}
