//! Node records in the cluster map.

use std::fmt;
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_types::id::{Incarnation, Member, NodeId};
use ringhold_types::limits::{NODE_NAME_LEN_MAX, ZONE_LEN_MAX};
use ringhold_types::node::Weight;

use crate::codec::{Decode, Encode, Malformed, Reader, encoded_enum, encoded_struct};

/// Maximum number of addresses that a node registers per protocol.
pub const ADDRESSES_MAX: usize = 4;
/// Maximum length of an address, in bytes.
pub const ADDRESS_LEN_MAX: usize = 256;
/// The name of a node: 1 to [`NODE_NAME_LEN_MAX`] letters, digits, `.`, `_`, `:` and `-`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

/// Error for a string that is not a valid node name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a node name must be 1 to {NODE_NAME_LEN_MAX} characters: letters, digits, '.', '_', ':' or \
     '-'"
)]
pub struct InvalidName;

impl NodeName {
    /// Validates `text` as a node name.
    ///
    /// # Errors
    ///
    /// [`InvalidName`] if it is empty, too long, or contains other characters.
    pub fn new(text: &str) -> Result<Self, InvalidName> {
        let is_valid = (1..=NODE_NAME_LEN_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:-".contains(&byte));
        if is_valid { Ok(Self(text.into())) } else { Err(InvalidName) }
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl Encode for NodeName {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
}

impl Decode for NodeName {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::new(&Arc::<str>::decode(reader)?)
            .map_err(|InvalidName| Malformed::OutOfRange { field: "node name" })
    }
}

/// The advertised addresses of one listener, in order of preference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses(pub ArrayVec<Arc<str>, ADDRESSES_MAX>);

impl Encode for Addresses {
    fn encode(&self, out: &mut Vec<u8>) {
        crate::codec::encode_list(self.0.iter(), out);
    }
}

impl Decode for Addresses {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut addresses = ArrayVec::new();
        for _ in 0..reader.count()? {
            let address = Arc::<str>::decode(reader)?;
            let is_valid = (1..=ADDRESS_LEN_MAX).contains(&address.len());
            if !is_valid || addresses.try_push(address).is_err() {
                return Err(Malformed::OutOfRange { field: "address" });
            }
        }
        Ok(Self(addresses))
    }
}

/// The attributes that a process registers. Only the weight and the zone can
/// change while it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// Random value chosen at startup that distinguishes this process from others with the same
    /// name.
    pub nonce: u128,
    /// Addresses for node-to-node traffic.
    pub peer: Addresses,
    /// Addresses for HTTP clients.
    pub http: Addresses,
    /// Addresses for RESP clients that see a standalone server.
    pub resp: Addresses,
    /// Addresses for RESP clients that see a cluster.
    pub resp_cluster: Addresses,
    /// The node's share of the slots relative to other nodes.
    pub weight: Weight,
    /// The node's failure domain. Empty if unknown.
    pub zone: Arc<str>,
    /// Memory limit for entries, in bytes.
    pub memory: u64,
    /// Supported feature versions. Unlike the peer protocol version, they may differ in a cluster.
    pub versions: Versions,
    /// Whether the node is a witness, which votes but holds no data.
    pub is_witness: bool,
    /// Whether the node holds no data until it is explicitly added.
    pub is_standby: bool,
    /// The node's Raft id, which is never reused. 0 if the node may not become a voter.
    pub raft_id: u64,
}

encoded_struct!(Registration {
    nonce,
    peer,
    http,
    resp,
    resp_cluster,
    weight,
    zone,
    memory,
    versions,
    is_witness,
    is_standby,
    raft_id,
});

/// An inclusive range of feature versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub min: u16,
    pub max: u16,
}

encoded_struct!(Versions { min, max });

impl Registration {
    /// Creates a minimal registration with the given nonce, Raft id and peer address: weight 1, no
    /// zone, no client listeners and no memory limit.
    #[must_use]
    pub fn of(nonce: u128, raft_id: u64, peer: &str) -> Self {
        Self {
            nonce,
            peer: Addresses(std::iter::once(Arc::from(peer)).collect()),
            http: Addresses::default(),
            resp: Addresses::default(),
            resp_cluster: Addresses::default(),
            weight: Weight::ONE,
            zone: Arc::from(""),
            memory: 0,
            versions: Versions { min: 1, max: super::features::VERSION },
            is_witness: false,
            is_standby: false,
            raft_id,
        }
    }

    /// Returns whether all fields are within their limits. The leader proposes only valid
    /// registrations.
    #[must_use]
    pub(crate) fn is_valid(&self) -> bool {
        self.zone.len() <= ZONE_LEN_MAX
            && !self.peer.0.is_empty()
            && self.versions.min <= self.versions.max
    }
}

/// The administrative state of a live node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// Waiting to be added. The node holds no data.
    Standby,
    /// Holding its share of the slots.
    Active,
    /// Migrating its data to other nodes.
    Draining,
    /// Draining, after which the process exits.
    Leaving,
}

encoded_enum!(NodeState, "node state" { 0 => Standby, 1 => Active, 2 => Draining, 3 => Leaving });

impl NodeState {
    /// Returns whether the node's data must migrate to other nodes.
    #[must_use]
    pub fn is_draining(self) -> bool {
        matches!(self, Self::Draining | Self::Leaving)
    }
}

/// A node's entry in the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// Unique name.
    pub name: NodeName,
    /// The latest process that registered under this name.
    pub incarnation: Incarnation,
    /// False once this incarnation has been declared dead, which is permanent.
    pub is_alive: bool,
    pub state: NodeState,
    /// The attributes that this incarnation registered.
    pub announced: Registration,
}

encoded_struct!(NodeRecord { name, incarnation, is_alive, state, announced });

impl NodeRecord {
    /// Returns whether the node is a live data node, to which placement may assign slots.
    #[must_use]
    pub fn is_live_data_node(&self) -> bool {
        self.is_alive && self.is_data_node()
    }

    /// Returns whether the node is configured to hold slots, regardless of whether it is alive.
    #[must_use]
    pub(crate) fn is_data_node(&self) -> bool {
        self.state == NodeState::Active && !self.announced.is_witness
    }

    /// Returns the current incarnation as a member with id `node`.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Member {
        Member { node, incarnation: self.incarnation }
    }
}
