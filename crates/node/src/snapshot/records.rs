//! The [records of clients](ringhold_shard::client_records) in a snapshot, which keep a request
//! that is repeated after a planned restart from running again.
//!
//! A lone node enables no feature version, and must be able to return to the previous release. Each
//! record therefore has the form of a manifest with one field, which that release ignores.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_cluster::codec::{Decode, Encode, Malformed, encoded_struct};
use ringhold_request::client_request::ClientRequestId;
use ringhold_shard::locks::Shards;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::state::NodeState;

const START: &[u8] = br#"{"client_record":""#;
const END: &[u8] = br#""}"#;
/// After a longer stop, a request with a known key is taken to be new, and not a retry.
const STOP_MS_MAX: u64 = 10 * 60 * 1000;

#[derive(Debug)]
pub struct SavedRecord {
    pub(super) slot: Slot,
    /// The wall time of the snapshot.
    pub(super) wall_ms: u64,
    pub(super) id: ClientRequestId,
    pub(super) reply: Arc<[u8]>,
}

encoded_struct!(SavedRecord { slot, wall_ms, id, reply });

impl SavedRecord {
    pub(super) fn to_manifest(&self) -> Vec<u8> {
        [START, STANDARD.encode(self.to_bytes()).as_bytes(), END].concat()
    }

    /// Returns `None` for any other manifest.
    pub(super) fn from_manifest(json: &[u8]) -> Result<Option<Self>, Malformed> {
        let Some(rest) = json.strip_prefix(START) else { return Ok(None) };
        let bytes = rest.strip_suffix(END).and_then(|text| STANDARD.decode(text).ok());
        Self::from_bytes(&bytes.ok_or(Malformed::OutOfRange { field: "client record" })?).map(Some)
    }

    pub(super) fn load(&self, shards: &Shards, node: &NodeState, now: Now) {
        if node.clock.wall(now).unix().0.saturating_sub(self.wall_ms) <= STOP_MS_MAX {
            let mut shard = shards.write(shards.shard_of(self.slot));
            shard.load_client_record(self.slot, self.id, &self.reply, now);
        }
    }
}
