//! Reads the markers with which releases 0.3.0 and 0.4.0 recognize a dump that they leave in place.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use super::found::Found;

/// The marker with the cluster's id, and the fingerprint of the dump that the node last found.
const KNOWN: &str = "rdb.known";
/// The marker with the length and the modification time of that dump. Release 0.3.0 has only this.
const SEEN: &str = "rdb.seen";

pub(super) struct Markers {
    known: Option<(String, String)>,
    seen: Option<String>,
}

impl Markers {
    pub(super) fn read(directory: &Path) -> Self {
        let read = |name| fs::read_to_string(directory.join(name)).ok();
        let known = read(KNOWN).and_then(|text| {
            let (cluster, fingerprint) = text.split_once(' ')?;
            Some((cluster.to_owned(), fingerprint.to_owned()))
        });
        Self { known, seen: read(SEEN) }
    }

    pub(super) fn remove(directory: &Path) {
        for name in [KNOWN, SEEN] {
            drop(fs::remove_file(directory.join(name)));
        }
    }

    /// Returns whether the node belonged to `cluster`.
    pub(super) fn name(&self, cluster: &str) -> bool {
        self.known.as_ref().is_some_and(|(own, _)| own == cluster)
    }

    /// Returns whether the node has found `file` before it saved at `saved_at`.
    pub(super) fn list(&self, file: &Found, saved_at: SystemTime) -> bool {
        let Some(dump) = &file.dump else {
            // Those releases have served beside a log, with a warning at each start.
            return self.seen.is_some() && file.modified <= saved_at;
        };
        if let Some((_, fingerprint)) = &self.known {
            return *fingerprint == file.fingerprint;
        }
        let seen = self.seen.as_ref().and_then(|it| it.strip_prefix(&format!("{} ", file.len)));
        let Some(seen_secs) = seen.and_then(|secs| secs.parse::<u64>().ok()) else { return false };
        let modified_secs = file.modified.duration_since(UNIX_EPOCH).map_or(0, |it| it.as_secs());
        modified_secs == seen_secs && file.modified <= saved_at
            || dump.created_secs.is_some_and(|created_secs| created_secs <= seen_secs)
    }
}
