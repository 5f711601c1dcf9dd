//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` uses them. The control plane sends the file.

use ringhold_request::error::Failure;

use crate::commands::{Call, CommandResult};

/// `REPLCONF [option value …]`
pub(crate) fn replconf(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    for idx in (1..call.args.len()).step_by(2) {
        if call.args.is(idx, "rdb-only") {
            call.session.wants_only_snapshot = call.args.is(idx + 1, "1");
        } else if call.args.is(idx, "rdb-filter-only") {
            return Err(Failure::text("ERR a snapshot cannot be filtered: use FUNCTION DUMP"));
        }
    }
    call.reply().ok();
    Ok(())
}

/// `SYNC`: has no reply of its own, and ends the session.
pub(crate) fn sync(call: &mut Call<'_, '_>) -> CommandResult {
    if let Some(queue) = &mut call.session.queue {
        queue.has_error = true;
        return Err(Failure::text("ERR Command not allowed inside a transaction"));
    }
    if !call.session.wants_only_snapshot || call.session.is_cluster_view {
        return Err(Failure::text(
            "ERR Ringhold feeds no Redis replicas: use `ringhold export`, or `redis-cli --rdb` on \
             the --resp port",
        ));
    }
    Ok(())
}
