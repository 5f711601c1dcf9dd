//! The recall message, which a cluster sends to a process that has started at the address of a
//! missing node.
//!
//! A process started without seeds cannot know whether its predecessor belonged to a cluster. The
//! other members know the predecessor's address. They keep connecting to it while the node is
//! missing, and identify their cluster in the first frame.

use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, Reader, encoded_struct};
use ringhold_cluster::map::node::NodeName;
use ringhold_cluster::map::{ClusterId, Map};
use ringhold_types::id::NodeId;

use super::hello::{Hello, Lane};
use crate::survey::NodeStatus;

/// Maximum number of addresses in a recall. Any one of them is enough to find the cluster.
const ADDRESSES_MAX: usize = 16;

/// The reply that accepts a recall. It also confirms that the process has no metadata log of any
/// cluster, on which a node of 0.4.0 relies.
pub const RECALL_ACCEPTED: &[u8] = &[1];

/// A cluster's request that one of its nodes rejoin it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recall {
    /// Id of the recalling cluster.
    pub cluster: ClusterId,
    /// Name of the recalled node.
    pub name: NodeName,
    /// Peer addresses of other nodes in the cluster.
    pub peers: Vec<Arc<str>>,
}

encoded_struct!(Recall { cluster, name, peers });

impl Recall {
    /// Builds the recall for `node`. Returns `None` if the node is unknown or no other node is
    /// alive.
    pub(super) fn for_node(node: NodeId, map: &Map) -> Option<Self> {
        let name = map.node(node)?.name.clone();
        let others = map.nodes().filter(|(id, record)| *id != node && record.is_alive);
        let addresses = others.filter_map(|(_, record)| record.announced.peer.0.first().cloned());
        let peers: Vec<Arc<str>> = addresses.take(ADDRESSES_MAX).collect();
        (!peers.is_empty()).then_some(Self { cluster: map.cluster, name, peers })
    }

    /// Returns the first frame of a recall connection: the hello followed by the encoded recall.
    pub(super) fn frame(hello: &Hello, recall: &[u8]) -> Vec<u8> {
        [&hello.to_bytes(), recall].concat()
    }

    /// Decodes the recall that follows `hello` in a connection's first frame, if there is a valid
    /// one.
    pub(super) fn decode_after(hello: &Hello, mut reader: Reader<'_>) -> Option<Self> {
        let recall = (hello.lane == Lane::Recall).then(|| Self::decode(&mut reader).ok())??;
        (reader.is_empty() && !recall.peers.is_empty()).then_some(recall)
    }
}

/// The purpose of a connection to a process that is not a node yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InboundPurpose {
    /// A cluster is recalling the process.
    Recall(Recall),
    /// A peer is trying to reach the member that used to be at this address, and will find it gone.
    ForPredecessor,
    /// The process with this status surveys this one.
    Survey(Box<NodeStatus>),
    /// A request that only a running node can handle.
    Other,
}

impl InboundPurpose {
    /// Classifies a connection by its first frame.
    #[must_use]
    pub fn of_frame(frame: &[u8]) -> Self {
        let mut reader = Reader::new(frame);
        let hello = Hello::decode(&mut reader).ok().filter(Hello::is_current_version);
        let Some(hello) = hello else { return Self::Other };
        if hello.lane == Lane::Control
            && let Some(caller) = NodeStatus::decode_request(reader.clone())
        {
            return Self::Survey(Box::new(caller));
        }
        match Recall::decode_after(&hello, reader) {
            Some(recall) => Self::Recall(recall),
            None if hello.to.is_some() => Self::ForPredecessor,
            None => Self::Other,
        }
    }
}
