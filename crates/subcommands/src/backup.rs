//! `ringhold backup`: writes the entries of a serving cluster to a file.

pub(crate) mod restore;
mod summary;
mod transport;

use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Arg, Args};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ringhold_client::bodies::{Namespace, Namespaces};
use ringhold_control::persistence::AtomicFile;
use ringhold_control::persistence::backup::{
    self, BackupError, Manifest, Request, Transport, name_of,
};
use ringhold_node::namespaces::unaliased;
use ringhold_types::size::ByteSize;
use serde_json::{Value, json};

use crate::bench::clock;
use crate::client::{Client, ClientArgs, encoded, offer_namespace};
use crate::{Exit, print_stderr, print_stdout};

/// The value of `--namespace` that selects all namespaces.
const ALL: &str = "*";
/// Interval between progress lines if there is no terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The file name that stands for standard input or output.
const STREAM: &str = "-";

/// Arguments of `ringhold backup`.
#[derive(Args, Debug)]
#[command(mut_arg("namespace", all_by_default))]
pub(crate) struct BackupArgs {
    /// File to write, or - for standard output; an existing file is replaced only by a complete
    /// backup
    file: PathBuf,
    /// Include the stored users, with the digests of their passwords
    #[arg(long)]
    users: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn all_by_default(namespace: Arg) -> Arg {
    offer_namespace(namespace).help("Namespace to include [default: that of the URL, or else all]")
}

/// Returns the one namespace to include, or `None` for all.
fn only_namespace(args: &ClientArgs) -> anyhow::Result<Option<String>> {
    Ok(args.given_namespace()?.filter(|name| name != ALL))
}

/// Writes a backup.
pub(crate) fn run(args: &BackupArgs) -> anyhow::Result<Exit> {
    let is_stream = args.file.as_os_str() == STREAM;
    let target =
        if is_stream { "standard output".to_owned() } else { args.file.display().to_string() };
    let written = if is_stream { write_stream(args) } else { write_file(args) };
    let (entries, bytes) = written.with_context(|| format!("no backup was written to {target}"))?;
    let json = json!({ "entries": entries, "skipped": 0, "bytes": bytes });
    let text = format!("wrote {entries} entries ({}) to {target}", ByteSize(bytes));
    match is_stream {
        true if args.client.json => print_stderr(&json.to_string()),
        true => print_stderr(&text),
        false => report(&args.client, &json, &text)?,
    }
    Ok(Exit::Done)
}

fn write_file(args: &BackupArgs) -> anyhow::Result<(u64, u64)> {
    let mut file = AtomicFile::create(&args.file).map_err(BackupError::Write)?;
    let counts = write(args, &mut file)?;
    file.commit().map_err(BackupError::Write)?;
    Ok(counts)
}

fn write_stream(args: &BackupArgs) -> anyhow::Result<(u64, u64)> {
    let out = std::io::stdout();
    ensure!(!out.is_terminal(), "it is a terminal: redirect it to a file or a pipe");
    write(args, &mut File::from(out.as_fd().try_clone_to_owned()?))
}

fn write(args: &BackupArgs, out: &mut dyn backup::Destination) -> anyhow::Result<(u64, u64)> {
    let client = connect(&args.client)?;
    let cluster: &dyn Transport = &client;
    let mut manifest: Manifest = cluster.json(&Request::Manifest { has_users: args.users })?;
    if let Some(name) = only_namespace(&args.client)? {
        let name =
            unaliased(&name, |name| manifest.namespaces.iter().any(|it| name_of(it) == name));
        manifest.namespaces.retain(|it| name_of(it) == name);
    }
    ensure!(!manifest.namespaces.is_empty(), "no such namespace: see `ringhold ns list`");
    let total = manifest.namespaces.iter().filter_map(|it| entry_count(&client, it)).sum();
    let mut progress = Progress::start("backing up", total)?;
    Ok(backup::write(cluster, &manifest, out, &mut |done| progress.set(done))?)
}

/// Fails at once for a wrong endpoint. Later requests are retried for a minute.
fn connect(args: &ClientArgs) -> anyhow::Result<Client> {
    let client = Client::new(args)?;
    client.get_json::<Namespaces>("/v1/ns").map(|_| client)
}

/// Returns the number of entries, or `None` if some slots did not answer.
fn entry_count(client: &Client, namespace: &Value) -> Option<u64> {
    let path = format!("/v1/ns/{}", encoded(name_of(namespace)));
    let usage: Namespace = client.get_json(&path).ok()?;
    usage.entries.filter(|_| !usage.entries_partial)
}

fn report(args: &ClientArgs, json: &Value, text: &str) -> anyhow::Result<()> {
    let line = if args.json { &json.to_string() } else { text };
    print_stdout(format!("{line}\n")).map(drop)
}

/// A progress bar on a terminal, and otherwise an occasional line.
struct Progress {
    bar: ProgressBar,
    printed_at: Instant,
}

impl Progress {
    fn start(action: &'static str, total: u64) -> anyhow::Result<Self> {
        let style = ProgressStyle::with_template("{msg} {bar:40} {percent}%, {eta} left")?;
        let bar = ProgressBar::new(total).with_style(style).with_message(action);
        Ok(Self { bar: bar.with_finish(ProgressFinish::AndClear), printed_at: clock::now() })
    }

    fn set(&mut self, done: u64) {
        self.bar.set_position(done);
        if self.bar.is_hidden() && clock::now() >= self.printed_at + PROGRESS_INTERVAL {
            self.printed_at = clock::now();
            let percent = done * 100 / self.bar.length().unwrap_or(0).max(done).max(1);
            print_stderr(&format!("{}: {percent}%", self.bar.message()));
        }
    }
}
