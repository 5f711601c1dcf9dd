//! `CLUSTER TRANSACTION`, and the execution of a [program](crate::cross_slot).

mod participant;
pub(crate) mod survey;

use ringhold_cluster::codec::Encode;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_script::NO_SCRIPT;
use ringhold_shard::intents::{Contention, Locks};
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::composite::Composite;
use super::message::Header;
use super::program::{Program, may_stray};
use super::{CallContext, Role};
use crate::commands::atomic::LockScope;
use crate::commands::connection::transactions;
use crate::commands::{Call, CommandResult, check_keys};
use crate::input::footprint::{self, Scope};

/// Ends a trial. No client sees it.
const STRAYED: Failure = Failure::limit_text("TRYAGAIN the request needs other slots");
/// The reply to a guard whose key has changed.
const CHANGED: &[u8] = b"+CHANGED\r\n";

/// `CLUSTER TRANSACTION slot header body`, with the shard of `slot` locked and its step open.
pub(crate) fn run(slot: Slot, call: &mut Call<'_, '_>) -> CommandResult {
    let header = Header::of(call.args).filter(|_| call.access.is_replicated());
    match header.ok_or(Failure::SYNTAX)? {
        Header::Begin { is_multi, .. } => {
            begin(Program::decode(slot, is_multi, call.args.get(4))?, call)?;
        }
        Header::Prepare { id, since_us, locks, .. } => {
            participant::prepare(slot, (since_us, id), locks, call)?;
        }
        Header::Read { .. } => participant::read(slot, call)?,
        Header::Resolve { id, count } => participant::resolve(slot, id, count, call),
        Header::Query { id } => {
            let status = call.access.read(slot, |shard| shard.status_of(id));
            call.reply().bulk(&status.to_bytes());
        }
    }
    Ok(())
}

/// Runs a program as one operation if it stays in its anchor, and otherwise leaves it in the
/// session for the coordinator.
fn begin(program: Program, call: &mut Call<'_, '_>) -> CommandResult {
    let is_missing = |(id, args): (CommandId, Args<'_>)| {
        id.with_source().is_some() && call.node.scripts.cache.named(args.get(1)).is_none()
    };
    if !program.is_multi && program.commands.iter().any(is_missing) {
        return Err(Failure::text(NO_SCRIPT));
    }
    let (anchor, from) = (program.anchor, call.out.position());
    if footprint::scope_of_queue(&program.commands, [anchor].into_iter(), call.locator())
        == Scope::Slot(anchor)
        && program.guards.len() == 0
        && call
            .access
            .read(anchor, |it| it.contention(anchor, &Locks::exclusive(), None, call.now.instant))
            == Contention::Free
    {
        call.session.role = Some(Box::new(Role::Trial(anchor)));
        let result = run_program(&program, call);
        if !matches!(call.session.role.take().as_deref(), Some(Role::Strayed)) {
            return result.map_err(|failure| failure_of(&program, &failure));
        }
        call.out.truncate(from.bytes, from.inserts);
    }
    call.session.role = Some(Box::new(Role::Submitted(program)));
    Ok(())
}

/// Runs a program and appends its reply. The session keeps its options.
pub(crate) fn run_program(program: &Program, call: &mut Call<'_, '_>) -> CommandResult {
    let before = (call.session.namespace, call.session.protocol);
    let result = call.transact(LockScope::Slot(program.anchor), |call| {
        let (start, mut is_changed) = (call.out.bytes.len(), false);
        for (id, args) in program.guards.iter() {
            call.with_args(args).run_in_transaction(id)?;
            is_changed |= call.out.bytes.split_off(start) == CHANGED;
        }
        if is_changed {
            call.reply().null_array();
            return Ok(());
        } else if program.is_multi {
            return transactions::execute(&program.commands, call);
        }
        program.commands.iter().try_for_each(|(id, args)| {
            check_keys(id.command(), args)?;
            call.with_args(args).run_in_transaction(id)
        })
    });
    (call.session.namespace, call.session.protocol) = before;
    result
}

/// Returns the error that the client of a failed program gets.
pub(crate) fn failure_of(program: &Program, failure: &Failure) -> Failure {
    if program.is_multi { transactions::aborted(failure) } else { failure.clone() }
}

impl<'c> Call<'_, 'c> {
    /// Returns the context for a command that is part of this one.
    pub(crate) fn with_args<'b>(&'b mut self, args: Args<'b>) -> Call<'b, 'c> {
        Call {
            node: self.node,
            session: &mut *self.session,
            access: &mut *self.access,
            now: self.now,
            args,
            large: &mut [],
            may_exceed_budget: true,
            counts: &mut *self.counts,
            out: &mut *self.out,
        }
    }

    /// Returns the context of a command that is a call of an intent.
    pub(crate) fn context(&self) -> Option<&CallContext> {
        let Role::Participant(context) = self.session.role.as_deref()? else { return None };
        Some(context)
    }

    #[inline]
    pub(crate) fn is_replayed(&self) -> bool {
        matches!(self.session.role.as_deref(), Some(Role::Replay(_)))
    }

    /// Handles a command of a program. Returns `None` if it is to run here.
    #[inline(never)]
    pub(crate) fn run_in_role(&mut self, id: CommandId) -> Option<CommandResult> {
        let (args, locator) = (self.args, self.locator());
        let scope = match self.session.role.as_deref_mut() {
            Some(Role::Replay(replay)) if id.publishes() => {
                Scope::Slot(*replay.publisher.get_or_insert_with(|| Slot::of_key(args.get(1))))
            }
            _ => footprint::scope(id, args, locator),
        };
        let makes_calls = id.runs_script() || id == CommandId::SwapDb;
        let mut role = self.session.role.take_if(|_| !makes_calls && scope != Scope::Session)?;
        let result = match &mut *role {
            Role::Trial(slot)
                if scope != Scope::Slot(*slot)
                    || may_stray(id, args, locator)
                    || self.node.layouts().is_any_frozen() =>
            {
                *role = Role::Strayed;
                Some(Err(STRAYED))
            }
            Role::Replay(replay) => {
                let transaction = self.access.transaction.as_ref();
                let may_use_headroom =
                    transaction.is_some_and(|it| it.may_use_headroom == Some(true));
                let session = &mut *self.session;
                let reply =
                    Composite { id, args, locator, session, replay, may_use_headroom }.run(&scope);
                let result = reply.map(|reply| self.out.bytes.extend_from_slice(&reply));
                Some(self.limits().admit_across_slots(replay.len()).and(result))
            }
            Role::Trial(_)
            | Role::Strayed
            | Role::Submitted(_)
            | Role::Participant(_)
            | Role::Survey => None,
        };
        self.session.role = Some(role);
        result
    }
}
