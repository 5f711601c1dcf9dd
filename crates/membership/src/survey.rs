//! Surveys: a process asks the processes at some addresses who they are and which cluster they
//! belong to.
//!
//! Surveys work without a leader and between clusters. A starting process uses them to find its
//! cluster ([`super::discovery`]), and a running one to find moved peers, lost voters
//! ([`super::recovery`]) and other clusters. The I/O layer resolves the names, opens one
//! connection per address and reports all findings at once.
//!
//! A request is a hello followed by the asker's own status, so both sides learn of each other.
//! Nodes that predate surveys ignore the status and answer only the map request that may follow.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encoded_enum, encoded_struct};
use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::node::NodeName;
use ringhold_cluster::map::{ClusterId, Map};
use ringhold_cluster::meta::membership::{Membership, RaftId};
use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::time::Duration;

use crate::peers::{map_request, parse_version_mismatch};

/// Time allowed for connecting to one address, and again for its reply.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Precedes an encoded status. No control message starts with these bytes.
const STATUS_PREFIX: &[u8] = b"status";

/// What a process tells others about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    pub name: NodeName,
    /// The random number that identifies the process.
    pub nonce: u128,
    /// The process's Raft id. It is 0 while the process is starting without a metadata log.
    pub raft_id: RaftId,
    pub stage: Stage,
}

encoded_struct!(NodeStatus { name, nonce, raft_id, stage });

/// How far a process has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The process is looking for its cluster. The fields are its ballot in the election.
    Starting { rank: u128, is_candidate: bool },
    /// The process has a cluster, though it may not be a member yet.
    Running { state: Box<ClusterState> },
}

encoded_enum!(Stage, "stage" { 0 => Starting { rank, is_candidate }, 1 => Running { state } });

/// A running process's relation to its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The peer address that the process announces.
    pub address: Arc<str>,
    pub cluster: ClusterId,
    pub map_idx: MapIdx,
    /// The id of the cluster's next new node. Only a node of 0.4.0 reads it.
    pub node_next: NodeId,
    /// The member that the process is, or `None` before it has registered.
    pub member: Option<Member>,
    /// Whether a leader backed by a quorum replied to the process recently.
    pub has_leader: bool,
    /// Whether the process forbids an empty restart: it may still serve under its metadata lease,
    /// or only an operator may give up its state.
    pub forbids_reset: bool,
    /// The process's replica of the metadata log, if it has one.
    pub log: Option<LogState>,
    /// Always empty. A node of 0.4.0 decodes this field.
    pub reserved_members: Vec<Member>,
    /// A hash of the process's seeds, or `None` if it has none.
    pub seeds_hash: Option<u64>,
    /// The other clusters that the process has recently found at its seeds, or that recall it.
    pub other_clusters: Vec<ClusterId>,
    /// Always empty. A node of 0.4.0 decodes these fields.
    pub reserved_clusters: Vec<ClusterId>,
    pub reserved_cluster: Option<ClusterId>,
    /// The addresses of unregistered processes of this cluster that recently surveyed this one.
    /// Voters that have all moved find each other this way through a seed that is not a voter.
    pub callers: Vec<Arc<str>>,
}

encoded_struct!(ClusterState {
    address,
    cluster,
    map_idx,
    node_next,
    member,
    has_leader,
    forbids_reset,
    log,
    reserved_members,
    seeds_hash,
    other_clusters,
    reserved_clusters,
    reserved_cluster,
    callers,
});

/// The last applied index of a metadata log, and its voters at that index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogState {
    pub idx: MapIdx,
    pub membership: Membership,
}

encoded_struct!(LogState { idx, membership });

impl ClusterState {
    /// Returns whether the process keeps its cluster in existence. A process that has merely
    /// fetched the map does not.
    pub(super) fn is_rooted(&self) -> bool {
        self.member.is_some() || self.log.is_some()
    }
}

impl NodeStatus {
    /// Returns the process's relation to its cluster, or `None` while it is starting.
    #[must_use]
    pub fn state(&self) -> Option<&ClusterState> {
        match &self.stage {
            Stage::Starting { .. } => None,
            Stage::Running { state } => Some(state),
        }
    }

    /// Returns the frames that ask another process for its status. A starting process adds a map
    /// request, to recognize nodes that predate surveys.
    pub(super) fn request(&self) -> Vec<Vec<u8>> {
        let [mut hello, map_request] = map_request();
        hello.extend_from_slice(STATUS_PREFIX);
        self.encode(&mut hello);
        std::iter::once(hello).chain(self.state().is_none().then_some(map_request)).collect()
    }

    /// Decodes the asker's status from the rest of a hello frame, if it has one.
    pub(super) fn decode_request(mut rest: Reader<'_>) -> Option<Self> {
        rest.take(STATUS_PREFIX.len()).ok().filter(|prefix| *prefix == STATUS_PREFIX)?;
        Self::decode(&mut rest).ok()
    }

    /// Returns the frame that answers a request.
    pub(super) fn reply(&self, map: Option<&Arc<Map>>) -> Vec<u8> {
        let mut frame = STATUS_PREFIX.to_vec();
        self.encode(&mut frame);
        map.cloned().encode(&mut frame);
        frame
    }
}

/// An order to query addresses.
#[derive(Clone, Debug)]
pub struct Survey {
    /// Addresses or names. Every address of a name is queried.
    pub targets: Vec<Arc<str>>,
    /// Addresses to leave out, even if a name resolves to them.
    pub skipped: Vec<Arc<str>>,
    /// The frames to send on each connection. The first frame received is the reply.
    pub request: Vec<Vec<u8>>,
    /// Whether the survey may end as soon as a reply [is conclusive](Reply::is_conclusive).
    pub may_end_early: bool,
}

/// The result of querying one address.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The address or name as given in [`Survey::targets`].
    pub target: Arc<str>,
    /// The address that was queried. It equals `target` if that did not resolve.
    pub address: Arc<str>,
    pub reply: Reply,
}

/// What came back from one address.
#[derive(Clone, Debug)]
pub enum Reply {
    /// The name has no address.
    Unresolved,
    /// No process listens at the address, or a firewall rejects the connection.
    Refused,
    /// There is no route to the address.
    Unreachable,
    /// There was no usable reply in time.
    Unresponsive,
    /// The process has another protocol version.
    OtherVersion { version: u8 },
    /// The process's status, with its map if the asker needs it.
    Status { status: NodeStatus, map: Option<Arc<Map>> },
    /// The process predates surveys, and is thus too old for this release.
    Outdated,
}

impl Reply {
    /// Decodes the first frame received on a survey connection.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the frame is not a reply to a survey.
    pub fn from_frame(frame: &[u8]) -> Result<Self, Malformed> {
        if let Some(version) = parse_version_mismatch(frame) {
            return Ok(Self::OtherVersion { version });
        }
        if let Some(rest) = frame.strip_prefix(STATUS_PREFIX) {
            let mut reader = Reader::new(rest);
            let status = NodeStatus::decode(&mut reader)?;
            let map = Option::<Arc<Map>>::decode(&mut reader)?.filter(|map| map.idx > MapIdx(0));
            return Ok(Self::Status { status, map });
        }
        if let Control::Starting { .. } | Control::MapSnapshot { .. } = Control::from_bytes(frame)?
        {
            return Ok(Self::Outdated);
        }
        Err(Malformed::OutOfRange { field: "reply to a survey" })
    }

    /// Returns the status in the reply, if there is one.
    #[must_use]
    pub fn status(&self) -> Option<&NodeStatus> {
        if let Self::Status { status, .. } = self { Some(status) } else { None }
    }

    /// Returns the map in the reply, if there is one.
    #[must_use]
    pub fn map(&self) -> Option<&Arc<Map>> {
        if let Self::Status { map, .. } = self { map.as_ref() } else { None }
    }

    /// Returns whether the reply offers a working cluster to join.
    #[must_use]
    pub fn is_conclusive(&self) -> bool {
        let is_leaderless = |status: &NodeStatus| status.state().is_none_or(|it| !it.has_leader);
        self.map().is_some() && !self.status().is_some_and(is_leaderless)
    }
}
