//! Temporary directories.

use std::ops::Deref;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// A new directory, which is removed with its contents on drop.
#[derive(Debug)]
pub struct Folder(TempDir);

impl Default for Folder {
    fn default() -> Self {
        Self(TempDir::with_prefix("ringhold-").expect("the temporary directory is writable"))
    }
}

impl Deref for Folder {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.0.path()
    }
}

impl Folder {
    /// Returns the path of the entry `name` as a command-line argument.
    #[must_use]
    pub fn arg(&self, name: &str) -> String {
        self.join(name).display().to_string()
    }

    /// Writes the file `name` and returns its path.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.join(name);
        std::fs::write(&path, contents).expect("the directory is writable");
        path
    }
}
