//! Replaces the `protobuf-build` crate in the build script of `raft-proto`.
//!
//! The original runs `protoc` 3, and has no bundled copy for some hosts, such as Apple silicon.
//! This one has only the methods that `raft-proto` calls, and parses its schema in Rust.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use protobuf_codegen_pure::{Codegen, Customize};

/// The only schema of `raft-proto`, without its extension.
const SCHEMA: &str = "eraftpb";

/// The inputs of the code generator.
#[derive(Debug, Default)]
pub struct Builder {
    directory: PathBuf,
}

impl Builder {
    /// Creates a builder without inputs.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the directory that has the schema.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Self {
        self.directory = directory.into();
        self
    }

    /// Does nothing, because the generator has the files that the schema imports.
    pub fn includes(&mut self, _directories: &[String]) -> &mut Self {
        self
    }

    /// Does nothing, like [`Self::includes`].
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes the module `protos` to `OUT_DIR`.
    ///
    /// # Panics
    ///
    /// If the schema is missing or invalid, or the caller is not a build script.
    pub fn generate(&self) {
        let out_dir = env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR for build scripts");
        self.write(&Path::new(&out_dir).join("protos")).expect("the schema of raft-proto is valid");
    }

    fn write(&self, module: &Path) -> io::Result<()> {
        fs::create_dir_all(module)?;
        Codegen::new()
            .out_dir(module)
            .include(&self.directory)
            .input(self.directory.join(SCHEMA).with_extension("proto"))
            .customize(Customize { carllerche_bytes_for_bytes: Some(true), ..Customize::default() })
            .run()?;
        fs::write(module.join("mod.rs"), format!("pub mod {SCHEMA};\n"))
    }
}
