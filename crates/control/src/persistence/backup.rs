//! Backs up a serving cluster and restores it, for the CLI and for scheduled backups.

mod batches;
mod contents;
mod lost_slots;
mod restore;
mod write;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_cluster::codec::Malformed;
use ringhold_cluster::map::libraries::{LIBRARIES_LEN_MAX, LibraryTable};
use ringhold_node::snapshot::file::{Encoding, ReadError};
use ringhold_node::snapshot::page::Parts;
use ringhold_script::library_name;
use ringhold_types::size::ByteSize;
use ringhold_wire::rdb;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::contents::{Contents, Existing};
pub use self::lost_slots::SlotResets;
pub(crate) use self::restore::Newer;
pub use self::restore::{Restore, Restored};
pub use self::write::{Destination, write};

/// Starts a cursor that withdraws all earlier pages.
pub(crate) const RESTART_PREFIX: char = '~';
const BAD_LIBRARIES: Malformed = Malformed::OutOfRange { field: "libraries" };

/// A request to a cluster. All are safe to repeat.
#[derive(Clone, Debug)]
pub enum Request {
    /// Returns the manifest.
    Manifest {
        /// Whether to include the users.
        has_users: bool,
    },
    /// Applies the settings, users and libraries of a manifest, given as JSON.
    ApplyManifest(Vec<u8>),
    /// Returns the next pages of one state of the cluster.
    ReadCut {
        /// The one namespace to read, or `None` for all.
        only: Option<String>,
        /// That of the previous response.
        cursor: Option<String>,
    },
    /// A request about the namespace with this name.
    Namespace(String, NamespaceRequest),
}

/// A request about one namespace.
#[derive(Clone, Debug)]
pub enum NamespaceRequest {
    /// Creates the namespace or replaces its settings, given as JSON.
    Configure(Vec<u8>),
    /// Changes only the settings in this JSON.
    Update(Vec<u8>),
    /// Returns `true` or `false`.
    IsEmpty,
    /// Writes pages.
    Write {
        /// A list of pages.
        pages: Vec<u8>,
        /// Set if that is one page with parts of one value.
        parts: Option<Parts>,
        /// Whether the backup is of a cluster with at most this one's memory.
        is_refill: bool,
        /// The treatment of keys that the cluster has.
        existing: Existing,
    },
}

/// The body of a successful response, and its cursor.
pub type Response = (Vec<u8>, Option<String>);

/// A way to reach a cluster.
pub trait Transport {
    /// Sends a request, and repeats it through a failover.
    ///
    /// # Errors
    ///
    /// [`BackupError::Cluster`] if it is refused or keeps failing.
    fn send(&self, request: &Request) -> Result<Response, BackupError>;
}

/// What a backup records besides the entries.
#[derive(Clone, Debug, Default, Deserialize, Serialize, schemars::JsonSchema)]
#[serde(default)]
pub struct Manifest {
    /// The cluster's id.
    pub cluster: String,
    /// The Unix time in milliseconds.
    pub time_ms: u64,
    /// The number of data nodes.
    pub nodes: u64,
    /// Their memory limits together, divided by the number of replicas.
    pub capacity_bytes: u64,
    /// The longest value that the node accepts, in bytes, or 0 if that is unknown.
    pub value_bytes_max: u64,
    /// Whether a backup is one state of the cluster. The commands of release 0.4.0 read this.
    pub atomic: bool,
    /// The cluster's feature version. 0 before release 0.5.0.
    pub feature_version: u16,
    /// The values that the node was started with, for the settings of `CONFIG SET`. Null before
    /// release 0.5.0.
    pub flags: Option<BTreeMap<String, String>>,
    /// How often a slot has lost all replicas.
    pub resets: u64,
    /// The same for each slot. A stored file may lack it.
    pub slot_resets: Option<SlotResets>,
    /// The id of each namespace whose keys have moved to or from their home, and how often.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<[u32; 2]>")]
    pub moves: Vec<(u16, u32)>,
    /// Says in which slots such keys were when slots were last lost. It is opaque.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules_at_loss: Option<String>,
    /// The namespaces that a flush file of 0.4.0 replaces, with numbers that no longer matter.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub flushes: BTreeMap<String, u64>,
    /// The namespaces in which an import has ended, and whether it was completed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ended_imports: BTreeMap<String, bool>,
    /// Whether a node wrote the backup between two scheduled ones, so that it is deleted first.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_extra: bool,
    /// The entries that each process has evicted, by its run id.
    pub evictions: BTreeMap<String, u64>,
    /// The nodes that are missing from `evictions`.
    pub unreported: Vec<String>,
    /// The rows of `GET /v1/ns`.
    pub namespaces: Vec<Value>,
    /// For each database, the fields of its row that follow the cluster or a flag. A stored file
    /// may lack it.
    pub unset: Option<BTreeMap<String, Vec<String>>>,
    /// A body for `PATCH /v1/cluster`.
    #[schemars(extend("type" = ["object", "null"]))]
    pub settings: Option<Value>,
    /// The rules of each stored user.
    pub users: Option<BTreeMap<String, String>>,
    /// The Lua libraries, as a payload of `FUNCTION DUMP` in base64. Null if the user may not read
    /// them.
    pub libraries: Option<String>,
}

/// The reason why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The cluster refused a request or did not answer.
    #[error("{0}")]
    Cluster(String),
    /// The file could not be written.
    #[error("cannot write the file (check the path and the free space): {0}")]
    Write(io::Error),
    /// The file is unreadable or damaged.
    #[error(transparent)]
    Read(ReadError),
    /// Slots lost all their replicas meanwhile.
    #[error("some slots lost all their replicas meanwhile: see `ringhold status`")]
    SlotsLost,
    /// No attempt could read one state to its end.
    #[error(
        "nodes kept failing, or the entries changed faster than they were read: see `ringhold \
         status`, write to a faster disk, or leave more memory outside --memory"
    )]
    Spoiled,
    /// The namespace with this name has entries.
    #[error(
        "namespace {0:?} already has entries: pass --overwrite to replace the keys that are in \
         the file, or --keep-existing to add only the missing ones"
    )]
    NotEmpty(String),
    /// The cluster has another version of the library with this name.
    #[error(
        "the cluster has other code for the library {0:?}: pass --overwrite to replace it with \
         that in the file"
    )]
    OtherLibrary(String),
    /// The file has a value that the cluster would refuse.
    #[error(
        "the backup has a value of {}, but the limit is {}: raise --max-value on all nodes",
        ByteSize(*.len),
        ByteSize(*.max)
    )]
    TooLong {
        /// Its length in bytes.
        len: u64,
        /// The cluster's limit.
        max: u64,
    },
    /// The entries did not fit, and this many were evicted.
    #[error(
        "the nodes evicted {0} entries meanwhile: add memory or raise the quota, and restore \
         again with --keep-existing or --overwrite"
    )]
    Evicted(u64),
    /// Parts of large values found their start gone.
    #[error(
        "some large values kept being interrupted before they were complete: see `ringhold \
         status`, and restore again with --keep-existing or --overwrite"
    )]
    Orphaned,
}

impl From<ReadError> for BackupError {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

impl From<Malformed> for BackupError {
    fn from(why: Malformed) -> Self {
        Self::Read(why.into())
    }
}

impl dyn Transport + '_ {
    /// Sends a request and parses its JSON response.
    ///
    /// # Errors
    ///
    /// [`BackupError::Cluster`] if the request fails.
    pub fn json<T: serde::de::DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<T, BackupError> {
        serde_json::from_slice(&self.send(request)?.0)
            .map_err(|error| BackupError::Cluster(format!("invalid JSON response: {error}")))
    }

    pub(crate) fn manifest(&self) -> Result<Manifest, BackupError> {
        self.json(&Request::Manifest { has_users: false })
    }

    pub(crate) fn is_empty(&self, namespace: &Value) -> Result<bool, BackupError> {
        self.json(&NamespaceRequest::IsEmpty.about(namespace))
    }
}

impl NamespaceRequest {
    fn about(self, namespace: &Value) -> Request {
        Request::Namespace(name_of(namespace).to_owned(), self)
    }
}

impl Manifest {
    /// Returns the encoding of a backup of the cluster.
    fn encoding(&self) -> Encoding {
        Encoding::of(self.feature_version)
    }

    /// Returns the number of entries that the reporting nodes have evicted since `before`.
    #[must_use]
    pub fn evictions_since(&self, before: &Self) -> u64 {
        let earlier = |id| before.evictions.get(id).copied().unwrap_or(0);
        self.evictions.iter().map(|(id, count)| count.saturating_sub(earlier(id))).sum()
    }

    /// Encodes the value of [`Self::libraries`].
    pub(crate) fn encode_libraries(table: &LibraryTable) -> String {
        STANDARD.encode(rdb::libraries::encode(table.libraries.values().map(|it| &*it.source)))
    }

    /// Returns the payload in [`Self::libraries`].
    pub(crate) fn library_payload(&self) -> Result<Option<Vec<u8>>, Malformed> {
        self.libraries.as_ref().map(|it| STANDARD.decode(it).map_err(|_| BAD_LIBRARIES)).transpose()
    }

    /// Returns the source of each library, by name.
    fn library_sources(&self) -> Result<BTreeMap<String, Vec<u8>>, Malformed> {
        let Some(payload) = self.library_payload()? else { return Ok(BTreeMap::new()) };
        let limits =
            rdb::Limits { expanded_len_max: LIBRARIES_LEN_MAX, items_max: LIBRARIES_LEN_MAX };
        let sources = rdb::libraries::decode(&payload, limits).map_err(|_| BAD_LIBRARIES)?;
        let named = |it: Cow<'_, [u8]>| Some((library_name(&it).ok()?, it.into_owned()));
        sources.into_iter().map(named).collect::<Option<_>>().ok_or(BAD_LIBRARIES)
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a manifest has only text keys")
    }
}

/// Returns the name in a row of [`Manifest::namespaces`].
pub fn name_of(namespace: &Value) -> &str {
    namespace["name"].as_str().unwrap_or_default()
}
