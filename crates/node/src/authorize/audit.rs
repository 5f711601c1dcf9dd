//! Selects the commands for the audit log, and describes them without their secrets.

use ringhold_wire::resp::table::{Command, CommandId};

use crate::auth::Event;
use crate::state::NodeState;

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

/// A quick test that is true for every command that the audit log records.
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
