//! `ringhold restore`: loads a backup into a serving cluster.
//!
//! The file is read twice, so that a damaged one changes nothing. A stream is saved to a temporary
//! file for that, and so are the entries of a write log.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Args;
use ringhold_control::persistence::backup::{Contents, Restore, Restored, Transport};
use ringhold_control::persistence::{FileReader, convert_log};
use ringhold_node::snapshot::file::ReadError;
use ringhold_node::write_log::replay::OnLoss;
use serde_json::json;

use super::{Progress, STREAM, all_by_default, connect, only_namespace, report, summary};
use crate::client::ClientArgs;
use crate::{Exit, print_stderr};

/// The bytes at the start of a backup that identify its format.
const HEADER_LEN: u64 = 16;

/// Arguments of `ringhold restore`.
#[derive(Args, Debug)]
#[command(mut_arg("namespace", all_by_default))]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct RestoreArgs {
    /// File from `ringhold backup` or a node's snapshot or write log, or - for standard input
    file: PathBuf,
    /// Also restore into namespaces that have entries, and replace the keys that are in the file
    #[arg(long)]
    overwrite: bool,
    /// Also restore into namespaces that have entries, but add only the missing keys and libraries
    #[arg(long, conflicts_with = "overwrite")]
    keep_existing: bool,
    /// Restore only the slots that the cluster has lost since the backup; keys that were written
    /// since then stay, unless --overwrite is given
    #[arg(long)]
    lost_slots: bool,
    /// Also restore the cluster settings
    #[arg(long)]
    settings: bool,
    /// Also restore the users of a backup that has them; other users stay
    #[arg(long)]
    users: bool,
    /// Restore a damaged write log up to its damage
    #[arg(long)]
    accept_loss: bool,
    /// Only check that the file is intact, and describe it; needs no running node
    #[arg(long, conflicts_with_all = ["overwrite", "keep_existing", "lost_slots"])]
    check: bool,
    /// Directory for a copy of a stream or of a write log's entries [default: that of the system]
    #[arg(long, value_name = "DIRECTORY")]
    temp_dir: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

impl RestoreArgs {
    fn temp_dir(&self) -> PathBuf {
        self.temp_dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    fn keeps_existing(&self) -> bool {
        self.keep_existing || self.lost_slots && !self.overwrite
    }
}

/// Checks a backup and restores it.
pub(crate) fn run(args: &RestoreArgs) -> anyhow::Result<Exit> {
    let name = if args.file.as_os_str() == STREAM {
        "standard input".to_owned()
    } else {
        args.file.display().to_string()
    };
    let (file, mut contents) = verify(args).with_context(|| format!("cannot use {name}"))?;
    if args.check {
        let (json, text) = summary::describe(&name, &contents);
        report(&args.client, &json, &text)?;
        return Ok(Exit::Done);
    }
    let cluster = &connect(&args.client)?;
    let slot_count =
        narrow(&mut contents, &file, cluster, args).context("no entry was restored")?;
    let restore = Restore { cluster, file: &file, contents: &contents };
    prepare(restore, args).context("no entry was restored")?;
    let mut progress = Progress::start("restoring", file.metadata()?.len())?;
    let flag = if args.keeps_existing() { "" } else { " with --overwrite" };
    let restored = restore
        .entries(&mut |done| progress.set(done))
        .with_context(|| format!("the restore is incomplete (repeat it{flag})"))?;
    drop(progress);
    report_restored(&restored, slot_count, &args.client)?;
    if args.users {
        restore.users().context("cannot restore the users")?;
    }
    restored.check().context("the restore is incomplete")?;
    Ok(Exit::Done)
}

fn verify(args: &RestoreArgs) -> anyhow::Result<(File, Contents)> {
    let file = if args.file.as_os_str() == STREAM {
        ensure!(!std::io::stdin().is_terminal(), "it is a terminal: redirect a backup to it");
        spool(&mut std::io::stdin().lock(), args)?
    } else {
        let mut file = File::open(&args.file)?;
        if !file.metadata()?.is_file() {
            spool(&mut file, args)?
        } else if let Err(ReadError::WriteLog) = FileReader::new(&file) {
            convert(file.metadata()?.len(), args)?
        } else {
            file
        }
    };
    let mut progress = Progress::start("checking", file.metadata()?.len())?;
    let mut contents = Contents::of(&file, &mut |done| progress.set(done))?;
    ensure!(
        only_namespace(&args.client)?.is_none_or(|name| contents.select(&name)),
        "it has no such namespace: omit --namespace to restore all"
    );
    ensure!(
        !args.users || contents.manifest.users.is_some(),
        "it has no users: omit --users, or take the backup with it"
    );
    ensure!(
        !args.settings || contents.manifest.settings.is_some(),
        "it has no cluster settings: omit --settings"
    );
    if let Some(key) = contents.unstable_key() {
        print_stderr(&format!(
            "warning: the backup lacks keys that kept changing, such as \"{}\"",
            key.escape_ascii()
        ));
    }
    Ok((file, contents))
}

/// Copies a stream to a file without a name.
fn spool(input: &mut dyn Read, args: &RestoreArgs) -> anyhow::Result<File> {
    // A wrong stream may have no end.
    let mut header = Vec::new();
    input.take(HEADER_LEN).read_to_end(&mut header)?;
    FileReader::new(&header[..])?;
    let dir = args.temp_dir();
    let copy = |mut file| std::io::copy(&mut header.chain(input), &mut file).map(|_| file);
    tempfile::tempfile_in(&dir)
        .and_then(copy)
        .with_context(|| format!("cannot copy it to {} (see --temp-dir)", dir.display()))
}

/// Saves the entries of a write log of `len` bytes to a file without a name.
fn convert(len: u64, args: &RestoreArgs) -> anyhow::Result<File> {
    let dir = args.temp_dir();
    let file = tempfile::tempfile_in(&dir)
        .with_context(|| format!("cannot write to {} (see --temp-dir)", dir.display()))?;
    let mut progress = Progress::start("replaying", len)?;
    let on_damage = if args.accept_loss { OnLoss::Skip } else { OnLoss::Fail };
    convert_log(&args.file, on_damage, &file, &mut |done| progress.set(done.min(len)))?;
    Ok(file)
}

/// Leaves out what the cluster still has. Returns the number of lost slots if only those remain.
fn narrow(
    contents: &mut Contents,
    file: &File,
    cluster: &dyn Transport,
    args: &RestoreArgs,
) -> anyhow::Result<Option<usize>> {
    let slot_count = args.lost_slots.then(|| contents.select_lost(file, cluster)).transpose()?;
    if args.keeps_existing() {
        contents.keep_existing(cluster)?;
    }
    Ok(slot_count)
}

fn prepare(restore: Restore<'_>, args: &RestoreArgs) -> anyhow::Result<()> {
    restore.check_values()?;
    if !args.overwrite && !args.keeps_existing() {
        restore.check_empty()?;
    }
    if args.settings {
        restore.settings()?;
    }
    restore.namespaces()?.iter().for_each(|it| print_stderr(&format!("warning: {it}")));
    Ok(())
}

fn report_restored(
    restored: &Restored,
    slot_count: Option<usize>,
    args: &ClientArgs,
) -> anyhow::Result<()> {
    let Restored { entries, kept, expired, orphaned, evicted, unreported } = restored;
    if !unreported.is_empty() {
        print_stderr(&format!(
            "warning: the evictions of these nodes are unknown: {}",
            unreported.join(", ")
        ));
    }
    let json = json!({
        "entries": entries, "expired": expired, "orphaned_parts": orphaned, "evicted": evicted,
        "kept": kept, "lost_slots": slot_count,
    });
    let verb = if restored.check().is_ok() { "restored" } else { "wrote" };
    let slots = slot_count.map(|it| format!(" of {it} lost slots")).unwrap_or_default();
    let kept = if *kept > 0 { &format!("; {kept} existing keys were kept") } else { "" };
    report(args, &json, &format!("{verb} {entries} entries{slots}; {expired} had expired{kept}"))
}
