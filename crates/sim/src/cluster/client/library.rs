//! The part of a simulated client that follows the client library's policy.

use ringhold_request::client_policy::{
    AttemptOutcome, Call, Effect, RetryBudget, RetryDecision, RoutingTable,
};
use ringhold_ring::owners::{NodeIdx, Owners};
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Instant;

use super::near_cache::NearCache;
use super::{Client, key_of, resp};
use crate::cluster::slot_of;
use crate::cluster::worker::Protocol;
use crate::history::{Operation, Outcome};
use crate::machine::{HostId, Output, Outputs};

/// One library client in this many has a near cache.
const CLIENTS_PER_NEAR_CACHE: u32 = 7;
/// Number of slot groups, each with its own owners, in a client's routing table.
const OWNER_GROUPS: u16 = 8;
/// One operation in this many replaces the client's routing table.
const OPERATIONS_PER_REMAP: u64 = 100;

impl Client {
    /// Makes this client route and retry like the client library. Some such clients also get a near
    /// cache for the last few of the `keys` keys.
    #[must_use]
    pub(crate) fn with_library_policy(mut self, keys: u32) -> Self {
        let count = u16::try_from(self.nodes).expect("the node count fits in a u16");
        // Half of the clients of each protocol get a routing table.
        let is_mapped = self.number / 2 % 2 == 1;
        let table = if is_mapped { self.random_table() } else { RoutingTable::unknown(count) };
        self.library = Some((table, RetryBudget::new()));
        self.near_cache = self
            .number
            .is_multiple_of(CLIENTS_PER_NEAR_CACHE)
            .then(|| NearCache::new(self.nodes, keys));
        self
    }

    /// Generates a random routing table that may never have matched the cluster. Replies must be
    /// correct however wrong the table is.
    fn random_table(&mut self) -> RoutingTable {
        let count = u16::try_from(self.nodes).expect("the node count fits in a u16");
        let mut any_node = || {
            let node = self.prng.below(count.into());
            NodeIdx(u16::try_from(node).expect("a node index fits in a u16"))
        };
        let mut owners = || {
            let mut owners = Owners::NONE;
            owners.push(any_node());
            owners.push(any_node());
            owners
        };
        let groups: Vec<Owners> = (0..OWNER_GROUPS).map(|_| owners()).collect();
        let group_of = (0..SLOTS).map(|slot| slot % OWNER_GROUPS).collect();
        RoutingTable::new(count, groups, group_of).expect("every slot has a group")
    }

    /// Routes a new operation to the node in the routing table, if the table has one for its slot.
    pub(super) fn route(&mut self, out: &mut Outputs) {
        if self.library.as_ref().is_some_and(|(table, _)| !table.owners(Slot::MIN).is_empty())
            && self.prng.chance(1, OPERATIONS_PER_REMAP)
        {
            let table = self.random_table();
            self.library.iter_mut().for_each(|library| library.0 = table.clone());
        }
        let (Some((table, _)), Some(current)) = (&self.library, &mut self.current) else { return };
        let slot = slot_of(key_of(&current.operation));
        let Some(call) = current.retry_state.as_mut().filter(|_| !table.owners(slot).is_empty())
        else {
            return;
        };
        let node = call.target(table, slot, |_| true).expect("the routing table has nodes");
        let host = HostId(u32::from(node.0));
        if self.conn.is_none() || self.host != host {
            self.next_host = Some(host);
            self.disconnect(out);
        }
    }

    /// Applies the library's retry policy to a failure. Returns false if the policy does not apply
    /// to this operation.
    pub(super) fn apply_retry_policy(
        &mut self,
        failure: AttemptOutcome,
        now: Instant,
        out: &mut Outputs,
    ) -> bool {
        let (Some((table, budget)), Some(current)) = (&self.library, &mut self.current) else {
            return false;
        };
        let Some(call) = &mut current.retry_state else { return false };
        let past = self.timeout.saturating_sub(current.deadline.since(now));
        let node = NodeIdx(u16::try_from(self.host.0).expect("a node index fits in a u16"));
        let when = || (past, self.prng.next_u64());
        let outcome = match call.decide(failure, node, table, when, budget) {
            RetryDecision::Retry { after } => {
                out.cover("cluster.retried");
                let slot = slot_of(key_of(&current.operation));
                let next = call.target(table, slot, |_| true).expect("the routing table has nodes");
                self.next_host = Some(HostId(u32::from(next.0)));
                current.is_sent = false;
                current.retry_at = Some(now.after(after));
                out.push(Output::WakeAt(now.after(after)));
                self.disconnect(out);
                return true;
            }
            RetryDecision::Unknown => Outcome::Unknown,
            RetryDecision::NotExecuted => Outcome::NotApplied,
            RetryDecision::Accept => unreachable!("only failures reach the retry policy"),
        };
        self.finish(now, outcome, out);
        true
    }

    /// Returns the retry state of a new operation, with an id if it is a write to one slot.
    pub(super) fn library_call(&self, operation: &Operation, protocol: Protocol) -> Call {
        if !operation.is_write() {
            return Call::new(Effect::Read, self.timeout);
        }
        let (call, slot) = (Call::new(Effect::Write, self.timeout), slot_of(key_of(operation)));
        let is_one_command =
            protocol != Protocol::View && !self.has_collections() && !resp::needs_select(operation);
        let known = self
            .conditions
            .known_map
            .get()
            .filter(|_| is_one_command && !self.spans_slots(operation));
        let Some(since) = known else { return call };
        let name = u128::from(self.number) << 32 | u128::from(self.calls);
        call.with_id(self.lanes.take(slot, || Some(name)).expect("there is a name"), slot, since)
    }
}
