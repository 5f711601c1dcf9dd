//! Opens what a user names as a file to import: one file, a pipe, or the files of an append-only
//! directory. Pipes and gzip files are copied to a temporary file, because they are read
//! repeatedly.

use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use flate2::read::MultiGzDecoder;
use ringhold_wire::rdb::aof::manifest_files;

use super::connection::shown;
use super::file::DataFile;

/// Maximum number of times that a directory is opened while a rewrite replaces its files.
const ATTEMPTS_MAX: usize = 3;
const GZIP: &[u8] = b"\x1f\x8b";
/// The first bytes of other archives, with the commands that unpack them.
const ARCHIVES: [(&[u8], &str); 5] = [
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    (b"\xfd7zXZ", "xz -dc"),
    (b"BZh", "bzip2 -dc"),
    (b"PK\x03\x04", "unzip -p"),
    (b"\x04\x22\x4d\x18", "lz4 -dc"),
];

/// Returns a temporary file that is deleted when it is closed.
pub(super) fn temporary_file() -> anyhow::Result<File> {
    tempfile::tempfile()
        .context("cannot create a temporary file: set TMPDIR to a writable directory")
}

/// Opens the files of `source`, in the order in which a server would load them.
pub(super) fn open(source: &str) -> anyhow::Result<Vec<DataFile>> {
    if source == "-" {
        return Ok(vec![DataFile::new(
            "standard input".to_owned(),
            unpacked(io::stdin().lock())?,
        )?]);
    }
    open_path(Path::new(source))
}

/// Like [`open`], for a file or a directory.
pub(super) fn open_path(path: &Path) -> anyhow::Result<Vec<DataFile>> {
    let metadata = path.metadata().context("the source must be a file or redis://HOST:PORT")?;
    let manifest = match metadata.is_dir() {
        true => Some(manifest_in(path)?),
        false if is_manifest(path) => Some(path.to_owned()),
        false => manifest_beside(path)?,
    };
    let Some(manifest) = manifest else { return Ok(vec![open_file(path)?]) };
    let open_all = || listed_files(&manifest)?.iter().map(|path| open_file(path)).collect();
    (1..ATTEMPTS_MAX).find_map(|_| Result::ok(open_all())).map_or_else(open_all, Ok)
}

fn name_of(path: &Path) -> String {
    shown(path.as_os_str().as_bytes())
}

fn open_file(path: &Path) -> anyhow::Result<DataFile> {
    let mut file = File::open(path).with_context(|| format!("cannot open {}", name_of(path)))?;
    let mut start = Vec::new();
    if file.metadata()?.is_file() {
        (&file).take(GZIP.len() as u64).read_to_end(&mut start)?;
        file.rewind()?;
        if start != GZIP {
            return DataFile::new(name_of(path), file);
        }
    }
    DataFile::new(name_of(path), unpacked(file)?)
}

/// Copies a stream to a temporary file, and decompresses it if it is gzip.
fn unpacked(mut stream: impl Read) -> anyhow::Result<File> {
    let (mut start, mut file) = (Vec::new(), temporary_file()?);
    stream.by_ref().take(GZIP.len() as u64).read_to_end(&mut start)?;
    let mut all = start.as_slice().chain(stream);
    let copied = match start == GZIP {
        true => io::copy(&mut MultiGzDecoder::new(all), &mut file),
        false => io::copy(&mut all, &mut file),
    };
    match copied {
        Err(error) if start == GZIP && error.raw_os_error().is_none() => {
            bail!("the gzip data is truncated or corrupt ({error}): copy it again")
        }
        copied => copied.map(|_| file).context("cannot copy it to a temporary file in TMPDIR"),
    }
}

/// Explains a file that is neither an RDB file nor a log, given its first bytes.
pub(super) fn describe_unknown(start: &[u8]) -> String {
    match ARCHIVES.iter().find(|(magic, _)| start.starts_with(magic)) {
        Some((_, tool)) => format!("it is compressed: use `{tool} FILE | ringhold import -`"),
        None if start.get(257..262) == Some(b"ustar") => {
            "it is a tar archive: unpack it with `tar -xf FILE`".to_owned()
        }
        None => {
            "not an RDB file or an append-only file: create one with `redis-cli --rdb FILE`. Use \
             `ringhold restore` for a Ringhold backup, and `redis-cli --pipe` for plain commands"
                .to_owned()
        }
    }
}

fn is_manifest(path: &Path) -> bool {
    let is_temporary = path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"temp-"));
    path.extension().is_some_and(|it| it == "manifest") && !is_temporary
}

fn manifests(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = directory.read_dir()?.map(|entry| entry.map(|it| it.path()));
    paths.filter(|path| path.as_ref().map_or(true, |it| is_manifest(it))).collect()
}

/// Returns the manifest of an append-only directory, or of the one in a server's directory.
fn manifest_in(directory: &Path) -> anyhow::Result<PathBuf> {
    let mut found = manifests(directory)?;
    if found.is_empty() {
        found = manifests(&directory.join("appendonlydir")).unwrap_or_default();
    }
    ensure!(found.len() < 2, "the directory has several manifests: name the one to import");
    found.pop().context(
        "the directory has no manifest of append-only files: name an RDB file, such as its dump.rdb",
    )
}

/// Returns the manifest that lists a file. One file of a directory alone has outdated data.
fn manifest_beside(path: &Path) -> anyhow::Result<Option<PathBuf>> {
    let directory =
        path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    let name = path.file_name().unwrap_or_default();
    let lists = |manifest: &PathBuf| {
        listed_files(manifest).is_ok_and(|all| all.iter().any(|it| it.file_name() == Some(name)))
    };
    let manifest = manifests(directory).unwrap_or_default().into_iter().find(lists);
    let name = name.to_string_lossy();
    let is_part = [".base.rdb", ".base.aof", ".incr.aof"].iter().any(|it| name.contains(it));
    match &manifest {
        Some(it) => crate::print_stderr(&format!("reading all files that {} lists", name_of(it))),
        None => ensure!(
            !is_part,
            "it is one file of an append-only directory, and the others have the later writes: \
             import that directory, or rename the file to import it alone"
        ),
    }
    Ok(manifest)
}

fn listed_files(manifest: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let names = manifest_files(&ringhold_host::text::read_text(manifest)?)
        .with_context(|| format!("cannot read {}: copy it again", name_of(manifest)))?;
    Ok(names.iter().map(|it| manifest.with_file_name(std::ffi::OsStr::from_bytes(it))).collect())
}
