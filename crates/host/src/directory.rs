//! Makes the names in a directory durable.

#![expect(clippy::missing_errors_doc, reason = "every error is the file system's")]

use std::fs::File;
use std::io;

/// Makes the names in a directory durable. A file system that lacks this call, as some network and
/// FUSE ones do, offers no other way to do so, and that is no failure.
pub fn sync_directory(dir: &File) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};

    match dir.sync_all() {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        result => result,
    }
}
