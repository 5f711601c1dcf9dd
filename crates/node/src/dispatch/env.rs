//! The immutable context that all stages share during a batch.

use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_request::error::Fault;
use ringhold_request::output::Output;
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_shard::write_log::Brake;
use ringhold_types::time::Now;

use crate::commands::Call;
use crate::connection::ConnectionState;
use crate::forward::faults::{FaultFormatter, ReplyFormatter as _};
use crate::forward::replies::ReplyBuffer;
use crate::input::decoded::HttpRequest;
use crate::input::request::Request;
use crate::state::{BatchContext, NodeState};

#[derive(Clone, Copy)]
pub(super) struct Env<'a> {
    pub(super) shards: &'a Shards,
    pub(super) node: &'a NodeState,
    pub(super) now: Now,
    /// `None` on a standalone node.
    pub(super) view: Option<&'a View>,
    pub(super) users_generation: u64,
    /// Whether the stored users were unknown at the start of the batch.
    pub(super) is_awaiting_users: bool,
    /// Whether the requests of clients wait for a restore.
    pub(super) is_restoring: bool,
    /// What the write log does to the writes of clients.
    pub(super) brake: Brake,
}

impl<'a> Env<'a> {
    #[inline]
    pub(super) fn new(
        shards: &'a Shards,
        node: &'a NodeState,
        view: Option<&'a View>,
        now: Now,
    ) -> Self {
        Self {
            shards,
            node,
            now,
            view,
            is_awaiting_users: node.users.is_awaiting_map(),
            is_restoring: node.loading.is_blocking(),
            brake: node.write_log.state.brake(),
            users_generation: node.users.generation(),
        }
    }

    /// Returns the view, for a destination that exists only in a cluster.
    #[inline]
    pub(super) fn cluster(&self) -> &'a View {
        self.view.expect("the node is in a cluster")
    }

    #[inline]
    pub(super) fn batch(&self) -> BatchContext<'a> {
        BatchContext { shards: self.shards, node: self.node, now: self.now }
    }

    /// Returns the context for a handler, without arguments and regardless of the buffer budget.
    #[inline(always)]
    pub(super) fn call<'b, 'c>(
        &'b self,
        state: &'b mut ConnectionState,
        access: &'b mut Access<'c>,
        ReplyBuffer { output: out, counts, .. }: &'b mut ReplyBuffer,
    ) -> Call<'b, 'c> {
        Call {
            node: self.node,
            state,
            access,
            now: self.now,
            args: Args { input: &[], ranges: &[] },
            large: &mut [],
            located: None,
            may_exceed_budget: true,
            counts,
            out,
            diversion: None,
        }
    }

    /// Appends and counts the error for `fault`.
    #[cold]
    pub(super) fn write_fault(
        &self,
        fault: Fault,
        request: &Request<'_>,
        state: &ConnectionState,
        out: &mut Output,
    ) {
        let latest = self.node.latest_view.get().unwrap_or_else(View::of_non_member);
        let formatter =
            FaultFormatter::of(state, self.node, self.view.unwrap_or(&latest), self.now.instant);
        formatter.count(fault);
        formatter.fault(fault, request.http().is_some_and(HttpRequest::is_head), out);
    }
}
