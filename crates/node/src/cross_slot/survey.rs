//! `CLUSTER SURVEY step queries`: the commands on all keys that a program makes.
//!
//! Every primary raises a fence and runs the command on its slots. It skips those that the program
//! has written, which get the command as an ordinary call so that it sees their drafts.

use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_cluster::map::colocation::Phase;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_cluster::{encoded_enum, encoded_struct};
use ringhold_request::args::Args;
use ringhold_shard::intents::{AttemptId, FenceScope, FenceToken, NamespaceSet};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::message::decode_reply;
use crate::encoding::{Parsed, encode_args};
use crate::snapshot::cut::is_cut;
use crate::state::NodeState;

/// Stands for the reply of a member that is not a primary.
pub(crate) const NO_SLOTS: &[u8] = b"$-1\r\n";

/// The usual reply to a step is [`Findings`], or `YIELD` if the attempt has no fence.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// Waits for the attempt's [turn](crate::fence_queue), and for the end of the pause after the
    /// last fence. If [`Self::Read`] did that, the fences of the other primaries would be up
    /// meanwhile, and would earn as long a pause in turn.
    Await { id: AttemptId, since_us: u64, is_alone: bool },
    /// Raises the fence if necessary, and runs the queries.
    Read {
        id: AttemptId,
        since_us: u64,
        /// Whether the attempt has no intents, so that it may wait for an older one.
        is_alone: bool,
    },
    /// Lowers the fence, after checking that the member still serves all its slots.
    Finish { id: AttemptId },
    /// Lowers the fence of an attempt that will not commit.
    Cancel { id: AttemptId },
    /// Pauses the member's [split writes](crate::split_writes), and waits for the running ones. The
    /// reply is their number so far, or `YIELD` if one is running.
    Pause { id: AttemptId, age_ms: u16 },
    /// Ends that pause, with the same reply.
    Resume { id: AttemptId },
}

encoded_enum!(Step, "survey step" {
    1 => Read { id, since_us, is_alone },
    2 => Finish { id },
    3 => Cancel { id },
    4 => Await { id, since_us, is_alone },
    5 => Pause { id, age_ms },
    6 => Resume { id },
});

impl Step {
    pub(crate) fn request(self, queries: &[Query]) -> Vec<u8> {
        encode_args(&[b"CLUSTER", b"SURVEY", &self.to_bytes(), &queries.to_vec().to_bytes()])
    }

    #[inline]
    pub(crate) fn of(id: CommandId, args: Args<'_>) -> Option<Self> {
        (id == CommandId::Cluster && args.is(1, "survey"))
            .then(|| Self::from_bytes(args.get(2)).ok())?
    }
}

/// A command on all keys. The reply to `FLUSHDB` is the encoded list of slots that it would change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Query {
    pub(crate) namespace: NamespaceId,
    pub(crate) command: Arc<[u8]>,
    /// In ascending order.
    pub(crate) skipped: Vec<Slot>,
    /// Distinguishes the calls of `RANDOMKEY`, which must not share a reply.
    pub(crate) nonce: u64,
}

encoded_struct!(Query { namespace, command, skipped, nonce });

impl Query {
    /// Returns whether the query could find an entry in the wrong slot.
    pub(crate) fn meets_move(&self, node: &NodeState) -> bool {
        node.layouts().round_is(|it| {
            it.phase != Phase::Drain && self.namespaces().intersects(NamespaceSet::of(it.namespace))
        }) && !without(Rule::HoldAllKeys)
    }

    /// Returns the keys that must be fenced. The pages of a `SCAN` also depend on the keys that do
    /// not match.
    pub(crate) fn scope(&self) -> FenceScope {
        let keys = Parsed::of(&self.command).ok().filter(|it| it.id == CommandId::Keys);
        let pattern = keys.as_ref().map_or(&[][..], |it| it.args().get(1));
        let prefix = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
        FenceScope::new(self.namespaces(), prefix)
    }

    fn namespaces(&self) -> NamespaceSet {
        match Parsed::of(&self.command).is_ok_and(|it| is_cut(it.id, it.args())) {
            true => NamespaceSet::ALL,
            false => NamespaceSet::of(self.namespace),
        }
    }
}

/// One member's reply to each query.
#[derive(Debug)]
pub(crate) struct Findings {
    pub(crate) token: FenceToken,
    pub(crate) replies: Vec<Arc<[u8]>>,
}

encoded_struct!(Findings { token, replies });

impl Findings {
    /// Returns `None` unless every primary has its fence.
    pub(crate) fn of_all(replies: &[Vec<u8>]) -> Option<Vec<Self>> {
        let all: Option<Vec<_>> =
            replies.iter().filter(|it| *it != NO_SLOTS).map(|it| decode_reply(it)).collect();
        all.filter(|it| !it.is_empty())
    }
}
