//! `ringhold rebalance`: moves slots to their target nodes.

use clap::Args;
use ringhold_types::size::ByteSize;
use serde_json::Value;

use crate::Exit;
use crate::client::{ClientArgs, Effect, send_and_print};
use crate::operation::change;

/// The flags of `rebalance`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RebalanceArgs {
    /// Print the plan without moving any slots
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold rebalance`.
pub(crate) fn run(args: &RebalanceArgs) -> anyhow::Result<Exit> {
    if !args.dry_run {
        return change(&args.client, "POST", "/v1/cluster/rebalance", &[]);
    }
    let path = "/v1/cluster/rebalance?dry_run=true";
    send_and_print(&args.client, Effect::Read, "POST", path, &[], plan)
}

/// Formats a plan as one line per move, followed by a summary.
pub(crate) fn plan(plan: &Value) -> String {
    let name = |value: &Value| value.as_str().unwrap_or("(new replicas)").to_owned();
    let size = |value: &Value| ByteSize(value.as_u64().unwrap_or(0));
    let moves = plan["moves"].as_array().map_or(&[][..], Vec::as_slice);
    let line = |row: &Value| {
        let (from, to) = (name(&row["from"]), name(&row["to"]));
        format!("{from} -> {to}: {} slots, {}\n", row["slots"], size(&row["bytes"]))
    };
    let lines: String = moves.iter().map(line).collect();
    format!(
        "{lines}total: {} slots ({}) to move, {} primaries to hand over\nfullest node: {} times \
         its share before, {} after\n",
        plan["slots"],
        size(&plan["bytes"]),
        plan["hand_overs"],
        plan["imbalance_before"],
        plan["imbalance_after"]
    )
}
