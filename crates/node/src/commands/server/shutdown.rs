//! `SHUTDOWN`, which stops the client's node as `SIGTERM` does.

use ringhold_request::error::Failure;

use crate::commands::{Call, CommandResult};
use crate::state::Shutdown;

/// Every stop hands over its slots first, which is what `SAFE` and `FAILOVER` ask for.
const OPTIONS: [&str; 7] = ["nosave", "save", "now", "force", "safe", "failover", "abort"];

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]`. Success has no reply, and
/// closes the connection.
#[expect(clippy::needless_pass_by_ref_mut, reason = "all command handlers share one signature")]
pub(crate) fn shutdown(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let has = |option| (1..args.len()).any(|idx| args.is(idx, option));
    let is_known = |idx| OPTIONS.iter().any(|option| args.is(idx, option));
    if !(1..args.len()).all(is_known)
        || has("save") && has("nosave")
        || has("abort") && args.len() > 2
    {
        return Err(Failure::SYNTAX);
    }
    if has("abort") {
        return Err(Failure::text("ERR a stop cannot be aborted: start the node again afterwards"));
    }
    if call.state.transaction.is_some() {
        return Err(Failure::text("ERR Command not allowed inside a transaction"));
    }
    let hook =
        call.node.tunables.on_shutdown.get().ok_or(Failure::text(
            "ERR this node is embedded in another program: stop that program",
        ))?;
    if has("save") && !hook.saves {
        return Err(Failure::text(
            "ERR this node has no directory to save to: run `ringhold backup`, and omit SAVE",
        ));
    }
    (hook.request)(if has("nosave") || has("force") {
        Shutdown::Forced
    } else {
        Shutdown::IfSaved
    });
    Ok(())
}
