//! Withholds the reply to a flush until a backup has it, so that an automatic restore cannot bring
//! the keys back.

use ringhold_request::args::Args;
use ringhold_request::output::{OutputPosition, copy_inserts};
use ringhold_script::Script;
use ringhold_wire::resp::table::CommandId;

use super::RequestBatch;
use super::route::RouteOutcome;
use crate::commands::server::{proposal, save};
use crate::commands::{BatchContext, write_error};
use crate::connection::locator::Locator;
use crate::session::interception::Interception;
use crate::session::{ProtocolState, Session};

impl RequestBatch {
    /// Takes the reply at `from`, or that of the forwarded request, if the request has flushed.
    #[cold]
    pub(super) fn withhold_reply(
        &mut self,
        from: OutputPosition,
        session: &mut Session,
        batch: BatchContext<'_>,
    ) -> RouteOutcome {
        let is_pending = self.has_pending_replies(session);
        let ProtocolState::Resp(resp) = &mut session.protocol else { return RouteOutcome::Done };
        let reply = (!is_pending).then(|| self.take_output(from));
        resp.has_flushed = true;
        resp.interception = Some(Box::new(Interception { transaction: None, reply }));
        self.save_flush(session, batch)
    }

    /// Removes and returns the output after `from`.
    pub(super) fn take_output(&mut self, from: OutputPosition) -> Vec<u8> {
        let mut bytes = Vec::new();
        copy_inserts(
            &self.output.bytes,
            from.bytes,
            &self.output.inserts[from.inserts..],
            &mut bytes,
        );
        self.output.truncate(from.bytes, from.inserts);
        bytes
    }

    /// Requests a backup once the flush has its reply, and writes that reply after the backup.
    #[cold]
    pub(super) fn save_flush(
        &mut self,
        session: &mut Session,
        batch: BatchContext<'_>,
    ) -> RouteOutcome {
        let ProtocolState::Resp(resp) = &mut session.protocol else { return RouteOutcome::Done };
        let Some(withheld) = resp.interception.as_ref().filter(|it| it.reply.is_some()) else {
            return RouteOutcome::Held;
        };
        // An error promises nothing.
        let result = match withheld.has_failed() {
            true => Ok(Some(0)),
            false => {
                proposal::advance(resp, CommandId::Save, Args { input: &[], ranges: &[] }, batch)
            }
        };
        if result == Ok(None) {
            session.held_since.get_or_insert(batch.now.instant);
            return RouteOutcome::Held;
        }
        (resp.has_flushed, resp.login.change) = (false, None);
        let reply = resp.interception.take().and_then(|it| it.reply).unwrap_or_default();
        match result.is_ok() || reply.is_empty() {
            true => self.output.bytes.extend(reply),
            false => write_error(save::FLUSH_UNSAVED, &mut self.counts, &mut self.output),
        }
        session.end_hold();
        RouteOutcome::Done
    }
}

/// Returns whether a command may flush. The client's node does not learn what a script has done on
/// other nodes, so its source decides.
pub(super) fn may_flush(id: CommandId, args: Args<'_>, Locator { node, .. }: Locator<'_>) -> bool {
    let text = args.get(1);
    matches!(id, CommandId::FlushAll | CommandId::FlushDb | CommandId::SwapDb)
        || id == CommandId::Eval && Script::mentions_flush(text)
        || id == CommandId::EvalSha && node.scripts.cache.named(text).is_some_and(|it| it.may_flush)
        || id == CommandId::FCall && node.functions.get(text).is_some_and(|it| it.library.may_flush)
}
