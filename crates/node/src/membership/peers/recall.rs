//! Calling a node back: what a cluster tells the process that has come up at the address of one of its nodes that is gone.
//!
//! A process that is started without being told whom to join does not know whether its predecessor had others. They know
//! where that one listened, dial the address while nothing answers there, and say in the first frame who they are.

use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, Reader, encoded_struct};
use ringhold_cluster::map::node::NodeName;
use ringhold_cluster::map::{ClusterId, Map};
use ringhold_types::id::NodeId;

use super::hello::{Hello, Lane};

/// The most addresses in a call: with any of them a process finds its cluster.
const ADDRESSES_MAX: usize = 16;

/// The answer of a process that follows a call: it has no log of any cluster.
pub const FOLLOWS: &[u8] = &[1];

/// The call of a cluster for one of its nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// Which cluster.
    pub cluster: ClusterId,
    /// The name of the node.
    pub name: NodeName,
    /// Where other nodes of it are reached.
    pub peers: Vec<Arc<str>>,
}

encoded_struct!(Call { cluster, name, peers });

impl Call {
    /// The call for `node`; `None`: the map does not know it, or nobody else lives.
    pub(super) fn for_node(node: NodeId, map: &Map) -> Option<Self> {
        let name = map.node(node)?.name.clone();
        let others = map.nodes().filter(|(id, record)| *id != node && record.is_alive);
        let addresses = others.filter_map(|(_, record)| record.announced.peer.0.first().cloned());
        let peers: Vec<Arc<str>> = addresses.take(ADDRESSES_MAX).collect();
        (!peers.is_empty()).then_some(Self { cluster: map.cluster, name, peers })
    }

    /// The first frame of the connection that it is said on.
    pub(super) fn frame(hello: &Hello, call: &[u8]) -> Vec<u8> {
        [&hello.to_bytes(), call].concat()
    }

    /// The call that follows `hello` in a connection's first frame; `None`: there is none.
    pub(super) fn after(hello: &Hello, mut reader: Reader<'_>) -> Option<Self> {
        let call = (hello.lane == Lane::Call).then(|| Self::decode(&mut reader).ok())??;
        (reader.is_empty() && !call.peers.is_empty()).then_some(call)
    }
}

/// What somebody wants who has dialled a process that is no node yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dialler {
    /// To call it back.
    Caller(Call),
    /// To talk to a member that was at this address, and will find that it is gone.
    Bereaved,
    /// Something that only a node can answer.
    Other,
}

impl Dialler {
    /// Who sends this first frame.
    #[must_use]
    pub fn of_frame(frame: &[u8]) -> Self {
        let mut reader = Reader::new(frame);
        let hello = Hello::decode(&mut reader).ok().filter(Hello::is_of_this_version);
        let Some(hello) = hello else { return Self::Other };
        match Call::after(&hello, reader) {
            Some(call) => Self::Caller(call),
            None if hello.to.is_some() => Self::Bereaved,
            None => Self::Other,
        }
    }
}
