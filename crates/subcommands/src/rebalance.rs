//! `ringhold rebalance`: moves slots to their target nodes.

use clap::Args;
use ringhold_client::bodies::{PlannedMove, RebalancePlan};
use ringhold_types::size::ByteSize;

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
pub(crate) fn plan(plan: &RebalancePlan) -> String {
    let line = |PlannedMove { from, to, slots, bytes }: &PlannedMove| {
        let [from, to] = [from, to].map(|it| it.as_deref().unwrap_or("(new replicas)"));
        format!("{from} -> {to}: {slots} slots, {}\n", ByteSize(*bytes))
    };
    let lines: String = plan.moves.iter().map(line).collect();
    let RebalancePlan { slots, hand_overs, imbalance_before, imbalance_after, .. } = plan;
    format!(
        "{lines}total: {slots} slots ({}) to move, {hand_overs} primaries to hand over\n\
         fullest node: {imbalance_before:?} times its share before, {imbalance_after:?} after\n",
        ByteSize(plan.bytes)
    )
}
