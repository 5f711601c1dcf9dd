//! Selects the commands for the audit log, and describes them without their secrets.

use ringhold_request::args::Args;
use ringhold_wire::resp::table::{Command, CommandId};

use crate::session::resp::RespSession;
use crate::state::NodeState;
use crate::telemetry::redacted;
use crate::telemetry::slow_log::abbreviated;

/// An action has at most this many arguments, and this many bytes of each.
const ARGS_MAX: usize = 64;
const ARG_LEN_MAX: usize = 128;

/// An administrative action or a failed login.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// The user's name.
    pub user: &'a str,
    /// The client's address.
    pub client: &'a str,
    /// The command, or the HTTP method and target.
    pub action: &'a str,
    /// `ok`, `denied`, `failed`, `in-doubt`, or `accepted` if the action completes later.
    pub outcome: &'a str,
}

impl NodeState {
    /// Adds an event to the audit log.
    pub fn audit(&self, event: &Event<'_>) {
        self.users.host.get().into_iter().for_each(|host| host.audit(event));
    }
}

/// Returns whether a command changes the server, so that it belongs on the admin listener.
pub(crate) fn is_administrative(command: &Command) -> bool {
    matches!(
        (command.id, command.short_name()),
        (CommandId::Acl, "setuser" | "deluser" | "load")
            | (CommandId::Config, "set" | "resetstat")
            | (CommandId::Save | CommandId::BgSave, _)
            | (CommandId::Client, "kill" | "pause" | "unpause" | "unblock")
            | (CommandId::HotKeys, "start" | "stop" | "reset")
            | (CommandId::SlowLog | CommandId::CommandLog | CommandId::Latency, "reset")
    )
}

/// A quick test that is true for every command that [`record_command`] records.
#[inline]
pub(crate) fn may_be_audited(id: CommandId) -> bool {
    matches!(
        id,
        CommandId::FlushAll
            | CommandId::FlushDb
            | CommandId::SwapDb
            | CommandId::Sync
            | CommandId::DumpDb
            | CommandId::Monitor
            | CommandId::Save
            | CommandId::BgSave
    ) || !id.command().subcommands.is_empty()
}

/// Records a command if it is audited. `reply` is empty if it is not known yet.
#[inline(never)]
pub(crate) fn record_command(
    id: CommandId,
    args: Args<'_>,
    reply: &[u8],
    session: &RespSession,
    node: &NodeState,
) {
    let command = id.resolve(args.get(1));
    let is_destructive = matches!(command.name, "flushall" | "flushdb" | "swapdb" | "script|flush")
        || matches!(id, CommandId::Function | CommandId::Import) && command.is_write()
        || command.name == "acl|log" && args.is(2, "reset");
    if !(is_administrative(command)
        || is_destructive
        || matches!(id, CommandId::Monitor | CommandId::Sync | CommandId::DumpDb))
    {
        return;
    }
    let outcome = match reply {
        b"" | b"+QUEUED\r\n" => "accepted",
        _ if reply.starts_with(b"-NOPERM") => "denied",
        _ if reply.starts_with(b"-INDOUBT") => "in-doubt",
        [b'-', ..] => "failed",
        _ => "ok",
    };
    // In rules that have parsed, the passwords can be told from the rest.
    let is_parsed = command.name == "acl|setuser" && matches!(outcome, "ok" | "in-doubt");
    let shown = redacted(id, args).enumerate().map(|(idx, hidden)| match args.get(idx) {
        [b'>' | b'<' | b'#' | b'!', ..] => hidden,
        arg => {
            if is_parsed {
                arg
            } else {
                hidden
            }
        }
    });
    let mut action =
        abbreviated(shown, ARGS_MAX, ARG_LEN_MAX).join(&b' ').escape_ascii().to_string();
    if id == CommandId::FlushDb {
        action.extend([" in ", &node.namespaces.name_of(session.namespace)]);
    }
    let user = session.login.user().map_or("(node)", |user| user.name());
    node.audit(&Event { user, client: &session.record.address, action: &action, outcome });
}
