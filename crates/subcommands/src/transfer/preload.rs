//! Imports a file into the node of this process, while that node holds its clients.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use ringhold::Node;
use tempfile::TempDir;

use super::dialer::Server;
use super::file::DataFile;
use super::flags::CopyArgs;
use super::importer::Importer;
use super::pacer::Pacer;
use super::target::Target;
use super::{Job, input, replay};
use crate::Exit;

const SOCKET: &str = "socket";
/// The stack of the thread that runs the commands, which include the code of Lua libraries.
const STACK_LEN: usize = 8 << 20;

/// Loads all keys of a dump, a log or a manifest of logs, and returns the report as one line.
pub(crate) fn run(path: &Path, node: &Node) -> anyhow::Result<String> {
    ensure!(path.exists(), "its manifest is missing");
    let files = input::open_path(path)?;
    // In a container, the volume with the file may be the only writable place.
    let (folder, listener) = listen(&std::env::temp_dir())
        .or_else(|error| path.parent().ok_or(error).and_then(listen))
        .context("cannot create a socket: set TMPDIR to a writable directory")?;
    let socket = folder.path().join(SOCKET);
    node.await_restore();
    std::thread::scope(|scope| {
        let serve = move || node.preload(listener.accept()?.0);
        std::thread::Builder::new()
            .name("preload".to_owned())
            .stack_size(STACK_LEN)
            .spawn_scoped(scope, serve)?;
        let target = Target::connect(&Server::open_at(format!("unix:{}", socket.display())));
        // The thread must not keep waiting for a connection.
        let target = target.inspect_err(|_| drop(UnixStream::connect(&socket)))?;
        drop(folder);
        import(&files, target)
    })
}

/// Opens a socket that only this user can reach, because it needs no password.
fn listen(parent: &Path) -> std::io::Result<(TempDir, UnixListener)> {
    let folder =
        tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?;
    UnixListener::bind(folder.path().join(SOCKET)).map(|listener| (folder, listener))
}

fn import(files: &[DataFile], target: Target) -> anyhow::Result<String> {
    let (args, mut report) = (CopyArgs::default(), Vec::new());
    let pacer = Pacer::new(&args, Arc::default());
    let mut importer = Importer::new(Job::new(args, pacer, "loaded"), target);
    let result = replay::read(files, &mut importer).and_then(|()| importer.finish());
    let exit = importer.job.conclude(result, &mut report)?;
    let report = Vec::from_iter(String::from_utf8_lossy(&report).lines().map(str::trim)).join("; ");
    ensure!(exit == Exit::Done, report);
    Ok(report)
}
