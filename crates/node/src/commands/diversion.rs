//! The one way in which a [transaction across slots](crate::cross_slot) affects the handlers.

use ringhold_request::args::Args;
use ringhold_shard::intents::FixedTime;
use ringhold_store::hash::HashSeed;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::{Call, CommandResult};

/// Can take over the commands of a call, and fix their time and slot.
pub(crate) trait Diversion {
    /// Handles command `id`. Returns `None` if its handler is to run.
    fn divert(&mut self, id: CommandId, call: &mut Call<'_, '_>) -> Option<CommandResult>;

    /// Returns what makes all runs of the call agree, if it runs more than once.
    fn context(&self) -> Option<&CallContext>;

    /// Returns whether the commands run away from their entries, on the replies of primaries.
    fn is_replayed(&self) -> bool;

    /// Returns whether a replay has got a guessed reply, so that this run will not count.
    fn has_guessed(&self) -> bool;

    /// Returns whether all writes of this member wait for the transaction.
    fn is_fenced(&self) -> bool;

    /// Returns the seed for a script that is replayed.
    fn next_seed(&mut self, seed: HashSeed) -> Option<u64>;

    /// Tells a replay that `count` further calls do not depend on each other.
    fn expect_calls(&mut self, count: usize);

    /// Keeps a call of a replayed script for the monitors, who must see only the last run.
    fn monitor(&mut self, namespace: NamespaceId, args: Vec<Vec<u8>>);
}

impl<'c> Call<'_, 'c> {
    /// Returns the context for a command that is part of this one.
    #[inline]
    pub(crate) fn with_args<'b>(&'b mut self, args: Args<'b>) -> Call<'b, 'c> {
        Call { args, large: &mut [], may_exceed_budget: true, ..self.reborrow() }
    }

    #[inline]
    pub(crate) fn reborrow(&mut self) -> Call<'_, 'c> {
        Call {
            state: self.state,
            access: self.access,
            large: self.large,
            counts: self.counts,
            out: self.out,
            diversion: self.diversion.as_deref_mut(),
            node: self.node,
            now: self.now,
            args: self.args,
            located: self.located,
            may_exceed_budget: self.may_exceed_budget,
        }
    }

    /// See [`Diversion::divert`].
    #[inline]
    pub(super) fn divert(&mut self, id: CommandId) -> Option<CommandResult> {
        let diversion = self.diversion.take()?;
        let result = diversion.divert(id, self);
        self.diversion = Some(diversion);
        result
    }

    #[inline]
    pub(super) fn context(&self) -> Option<&CallContext> {
        self.diversion.as_ref()?.context()
    }

    #[inline]
    pub(super) fn is_replayed(&self) -> bool {
        self.diversion.as_ref().is_some_and(|it| it.is_replayed())
    }
}

/// What makes the draft of a call and its resolution agree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallContext {
    /// The slot to which a command on all keys is confined.
    pub(crate) slot: Slot,
    pub(crate) time: FixedTime,
    pub(crate) number: u64,
    /// The command of the program, which names the keyspace event.
    pub(crate) id: CommandId,
    /// Whether the transaction has committed, so that no limit of this node may refuse the call.
    pub(crate) is_committed: bool,
    /// Whether it is a draft whose writes no later call can see.
    pub(crate) is_unseen: bool,
}
