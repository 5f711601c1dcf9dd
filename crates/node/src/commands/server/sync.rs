//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` uses them, and `DUMPDB`. The control plane
//! sends the file.

use ringhold_request::error::Failure;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::rdb::writer::Format;
use ringhold_wire::resp::table::CommandId;

use crate::auth::{Permission, Target};
use crate::commands::{Call, CommandResult, settings};
use crate::connection::RdbRequest;
use crate::databases::parse_database;

/// `REPLCONF [option value …]`
pub(crate) fn replconf(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    for idx in (1..call.args.len()).step_by(2) {
        if call.args.is(idx, "rdb-only") {
            call.state.wants_only_snapshot = call.args.is(idx + 1, "1");
        } else if call.args.is(idx, "rdb-filter-only") {
            return Err(Failure::text("ERR a snapshot cannot be filtered: use FUNCTION DUMP"));
        }
    }
    call.reply().ok();
    Ok(())
}

/// `SYNC`
pub(crate) fn sync(call: &mut Call<'_, '_>) -> CommandResult {
    let databases = (0..DATABASES).map(|it| (NamespaceId(it), it)).collect();
    accept(
        RdbRequest {
            databases,
            format: settings::rdb_format(call.node).1,
            is_final: true,
            is_privileged: true,
        },
        call,
    )
}

/// `DUMPDB [database …]`. Without an argument, the selected database is sent as database 0.
pub(crate) fn dumpdb(call: &mut Call<'_, '_>) -> CommandResult {
    let named = call.args.from(1).values().map(|it| parse_database(it).map(|id| (id, id.0)));
    let selected = (call.args.len() == 1).then_some(Ok((call.state.namespace, 0)));
    let databases = named.chain(selected).collect::<Result<_, _>>()?;
    let permission = Permission::of(CommandId::Sync, b"");
    let is_privileged =
        call.state.login.user().is_none_or(|it| it.check(permission, Target::Nothing).is_ok());
    accept(
        RdbRequest { databases, format: Some(Format::Valkey9), is_final: false, is_privileged },
        call,
    )
}

/// Leaves `request` in the connection, which ends without a reply of its own.
fn accept(request: RdbRequest, call: &mut Call<'_, '_>) -> CommandResult {
    if let Some(queue) = &mut call.state.transaction {
        queue.has_error = true;
        return Err(Failure::text("ERR Command not allowed inside a transaction"));
    }
    if !request.is_final && !call.state.record.has_socket() {
        return Err(Failure::text(
            "ERR this command needs a connection of its own: use `ringhold export`",
        ));
    }
    if request.is_final && (!call.state.wants_only_snapshot || call.state.is_cluster_view) {
        return Err(Failure::text(
            "ERR Ringhold feeds no Redis replicas: use `ringhold export`, or `redis-cli --rdb` on \
             the --resp port",
        ));
    }
    call.state.rdb_request = Some(request.into());
    Ok(())
}
