//! The ports that nodes have for Sentinel clients (docs/guide/sentinel.md).
//!
//! A node's record outlasts its process, so that the topology stays the same through a restart.

use ringhold_types::id::{Member, NodeId};

use super::Map;
use crate::codec::encoded_struct;

/// Ports at the host of a node's announced RESP address. 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SentinelPorts {
    /// The port of `--resp-sentinel`.
    pub sentinel: u16,
    /// The port of `--resp-replica`.
    pub replica: u16,
}
encoded_struct!(SentinelPorts { sentinel, replica });

impl Map {
    /// Returns the ports that `node` last announced.
    #[must_use]
    pub fn sentinel_ports(&self, node: NodeId) -> SentinelPorts {
        let ports = self.version_5.as_ref().and_then(|it| it.sentinel_ports.get(&node));
        ports.copied().unwrap_or_default()
    }

    pub(super) fn set_sentinel_ports(&mut self, by: Member, ports: SentinelPorts) {
        if self.is_alive(by)
            && let Some(state) = self.version_5_mut()
        {
            state.sentinel_ports.insert(by.node, ports);
        }
    }
}
