//! The [records of clients](ringhold_shard::client_records) in a snapshot, which keep a request
//! that is repeated after a planned restart from running again.
//!
//! Each record has the form of a manifest with one field, which a reader of entries ignores.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_cluster::codec::{Decode, Encode, Malformed, encoded_struct};
use ringhold_request::client_request::ClientRequestId;
use ringhold_shard::client_records::{ClientRecord, RecordKey};
use ringhold_shard::locks::Shards;
use ringhold_types::id::NamespaceId;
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
    reply: Arc<[u8]>,
    namespace: Option<NamespaceId>,
    key: Arc<[u8]>,
}
encoded_struct!(SavedRecord { slot, wall_ms, id, reply, namespace, key });

impl SavedRecord {
    pub(super) fn new(
        slot: Slot,
        wall_ms: u64,
        id: ClientRequestId,
        record: ClientRecord<'_>,
    ) -> Self {
        let (namespace, key) = record.key.map(|it| (it.namespace, it.bytes.into())).unzip();
        Self {
            slot,
            wall_ms,
            id,
            reply: record.reply.into(),
            namespace,
            key: key.unwrap_or_default(),
        }
    }

    /// Returns the record in the form of a manifest.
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
            let key = self.namespace.map(|namespace| RecordKey { namespace, bytes: &self.key });
            shard.load_client_record(
                self.slot,
                self.id,
                ClientRecord { reply: &self.reply, key },
                now,
            );
        }
    }
}
