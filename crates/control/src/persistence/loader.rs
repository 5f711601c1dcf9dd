//! The thread that drives a [`WarmRestart`]. It ends once the files of the node's earlier
//! processes are obsolete.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::write_logs::Finding;
use ringhold_node::namespaces::configure;
use ringhold_node::snapshot::file::ReadError;
use ringhold_node::snapshot::load::{Load, LoadCounts, LoadError, LoadRequest, Purpose};
use ringhold_node::snapshot::restart::{RestartStep, WarmRestart, is_last_snapshot};
use ringhold_node::write_log::outline::Outline;
use ringhold_types::id::NamespaceId;
use tracing::{error, info, warn};

use super::recovery::{Recovered, Recovery, open, remove_interrupted};
use super::{BUFFER_LEN, LogFiles, Progress, SnapshotDir, skip_command};
use ringhold_host::clock::boot_time;
use ringhold_server::shared::Shared;
use ringhold_server::status::MembershipEnd;

/// Interval between polls of the map, and between repetitions of a proposal.
const POLL_PERIOD: Duration = Duration::from_millis(20);
/// How long a start waits for the cluster to enable snapshots, so that a prompt stop is warm too.
const ENABLE_TIMEOUT: Duration = Duration::from_secs(2);

/// A failure that an operator must decide on. The snapshot stays valid for another attempt.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot load the snapshot {}: {why}, or accept the loss of its entries with {}",
    .path.display(),
    skip_command(.path)
)]
struct LoadFailure {
    path: PathBuf,
    why: String,
}

/// A handle to the thread. Dropping it cancels a load and stops the thread.
#[derive(Debug)]
pub struct Loader {
    thread: Option<JoinHandle<()>>,
    is_canceled: Arc<AtomicBool>,
}

impl Loader {
    /// Starts the thread of a new member, if it or its predecessor uses snapshots.
    ///
    /// # Errors
    ///
    /// The thread cannot be started.
    pub fn start(shared: &Arc<Shared>, dir: Option<SnapshotDir>) -> io::Result<Option<Self>> {
        let is_enabled =
            || shared.status.view().is_some_and(|it| it.map.saves_snapshots(it.me.node));
        let is_saving = dir.is_some();
        if !is_saving && !is_enabled() {
            return Ok(None);
        }
        let is_canceled = Arc::new(AtomicBool::new(false));
        let task = Task {
            shared: Arc::clone(shared),
            restart: WarmRestart::new(is_saving),
            dir,
            incomplete: Vec::new(),
            spanned: Vec::new(),
            is_canceled: Arc::clone(&is_canceled),
        };
        let thread =
            std::thread::Builder::new().name("snapshot".to_owned()).spawn(|| task.run())?;
        let deadline = boot_time().after(ENABLE_TIMEOUT);
        while is_saving && !is_enabled() && boot_time() < deadline {
            std::thread::park_timeout(POLL_PERIOD / 10);
        }
        Ok(Some(Self { thread: Some(thread), is_canceled }))
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        self.is_canceled.store(true, Ordering::Relaxed);
        let is_clean_exit = self.thread.take().is_none_or(|thread| thread.join().is_ok());
        assert!(is_clean_exit || std::thread::panicking(), "the snapshot thread panicked");
    }
}

struct Task {
    shared: Arc<Shared>,
    restart: WarmRestart,
    dir: Option<SnapshotDir>,
    /// The snapshots of which an entry could not be loaded.
    incomplete: Vec<PathBuf>,
    spanned: Vec<NamespaceId>,
    is_canceled: Arc<AtomicBool>,
}

impl Task {
    fn run(mut self) {
        let _span = tracing::error_span!("node", name = %self.shared.node.name).entered();
        while let Some(view) = self.shared.status.view().filter(|_| !self.is_canceled()) {
            match (self.restart.poll(&view, &self.shared.node), &self.dir) {
                (RestartStep::Propose(command), _) => {
                    self.shared.shards.outbox.send_command(command);
                }
                (RestartStep::Load(request), Some(dir)) => {
                    let path = dir.path_of(&view.map, request.saved);
                    let log = LogFiles::new(dir, &view.map, request.saved);
                    self.apply_policies();
                    remove_interrupted(dir, &view, request.saved);
                    if request.purpose == Purpose::Restore
                        && !path.exists()
                        && (!log.for_replay().is_empty() || request.has_missed_writes(&view.map))
                    {
                        self.replay(&log, &request, &view.map);
                        continue;
                    }
                    let loaded = self.load(&path, &request, &view.map);
                    match loaded.or_else(|error| self.handle_error(path, &request, error)) {
                        Ok(()) => continue,
                        Err(why) => {
                            return self.shared.status.end(Arc::new(MembershipEnd::Disk(why)));
                        }
                    }
                }
                (RestartStep::Done, Some(dir)) => {
                    for id in self.spanned.iter().filter(|_| !self.shared.shards.is_routed()) {
                        self.shared.node.layouts().note_spanned(*id);
                    }
                    let (view, has_lost_slots) = self.await_other_copies(view);
                    if self.is_canceled() {
                        return;
                    } else if has_lost_slots {
                        self.incomplete.extend(dir.saved_files());
                    }
                    if let Err(error) = dir.remove_obsolete(&view, &self.incomplete) {
                        warn!("cannot remove an obsolete file from --snapshot-dir: {error}");
                    }
                    return dir.check_space(self.shared.node.budget.limit(), &self.shared.config);
                }
                (RestartStep::Wait, _) => {}
                (RestartStep::Load(_) | RestartStep::Done, None) => return,
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
    }

    /// Waits until the old files cannot be the last copy of a slot: the node's resync has ended,
    /// and every slot has a current log. Returns the view, and whether one without it was lost.
    fn await_other_copies(&self, mut view: Arc<View>) -> (Arc<View>, bool) {
        let mut has_lost_slots = false;
        while !self.is_canceled() {
            let map = &view.map;
            let configs = map.configs().map(|(config, _)| config);
            let unlogged = Vec::from_iter(configs.filter(|config| map.is_unlogged(config)));
            has_lost_slots |= unlogged.iter().any(|config| map.is_lost(config));
            if unlogged.is_empty() && !map.retentions().contains_key(&view.me.node) {
                break;
            }
            std::thread::park_timeout(POLL_PERIOD);
            view = self.shared.status.view().unwrap_or(view);
        }
        (view, has_lost_slots)
    }

    fn is_canceled(&self) -> bool {
        self.is_canceled.load(Ordering::Relaxed)
    }

    /// Tells the shards which entries may be evicted, which decides those that are logged.
    fn apply_policies(&self) {
        let Shared { node, shards, .. } = &*self.shared;
        for namespace in node.namespaces.all() {
            // Without memory for a namespace, the load of its entries fails too.
            _ = configure(shards, &namespace, node.clock.at(boot_time()));
        }
    }

    fn replay(&mut self, files: &LogFiles, request: &LoadRequest, map: &Map) {
        // The replay reports a file that cannot be opened.
        let written_ms =
            |point| Outline::written_ms(open(&files.for_replay()).unwrap_or_default(), point);
        if self.restart.defer_log(request, written_ms, map) {
            return;
        }
        let is_canceled = &|| self.is_canceled();
        let recovered = Recovery { shared: &self.shared, files, request, map, is_canceled }.run();
        if !matches!(recovered, Recovered::Whole(_)) {
            self.incomplete.extend(files.for_replay());
        }
        match recovered {
            Recovered::Whole(slots) | Recovered::Part(slots) => {
                self.restart.loaded(&slots, &self.shared.node);
            }
            Recovered::Nothing => _ = self.restart.defer(request, Finding::Damaged, map),
        }
    }

    fn load(&mut self, path: &Path, request: &LoadRequest, map: &Map) -> Result<(), LoadError> {
        let Shared { node, shards, .. } = &*self.shared;
        let file = File::open(path).map_err(ReadError::Io)?;
        let mut progress =
            Progress::start("loading the snapshot", file.metadata().map_err(ReadError::Io)?.len());
        let mut load =
            Load::begin(BufReader::with_capacity(BUFFER_LEN, file), request, map, shards)?;
        let slots = loop {
            match load.step(shards, node, node.clock.at(boot_time()))? {
                Some(slots) => break slots,
                None if self.is_canceled() => return Ok(()),
                None => progress.report(load.position()),
            }
            // Only these entries pass through the write log, and any part of them is of use.
            if request.purpose == Purpose::Resync && !self.await_backlog() {
                return Ok(());
            }
        };
        if request.purpose == Purpose::Resync {
            let (entries, took) = (load.counts.tally.written, progress.elapsed());
            info!(
                entries,
                "loaded {entries} entries from the snapshot in {took:.2?}; the other nodes send what has changed"
            );
            return Ok(());
        }
        self.restart.loaded(&slots, node);
        self.spanned.append(&mut load.spanned);
        let LoadCounts { tally, dropped, relocated, .. } = load.counts;
        let (entries, expired, took) = (tally.written, tally.expired, progress.elapsed());
        info!(
            entries,
            "loaded {entries} entries of {} slots from the snapshot in {took:.2?}; {expired} had expired",
            slots.len()
        );
        if dropped > 0 {
            warn!(
                "left out {dropped} entries of the snapshot: they do not fit --memory or --max-value"
            );
            self.incomplete.push(path.to_owned());
        }
        if relocated > 0 {
            warn!(
                "the node stopped while it converted a namespace to the single layout: all entries \
                 are kept, but the namespace stays sharded"
            );
        }
        Ok(())
    }

    /// Waits until the write log has caught up with a load. Returns false if its disk has stalled.
    fn await_backlog(&self) -> bool {
        let log = &self.shared.node.write_log;
        while log.state.backlog_len() > log.state.backlog_len_max() && !self.is_canceled() {
            if log.summary().is_stalled {
                return false;
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
        true
    }

    /// Logs why a snapshot is given up. Fails instead if that is for an operator to decide.
    fn handle_error(
        &mut self,
        path: PathBuf,
        request: &LoadRequest,
        error: LoadError,
    ) -> io::Result<()> {
        let name = path.display();
        let purpose = request.purpose;
        let Some(view) = self.shared.status.view() else { return Ok(()) };
        let is_last = is_last_snapshot(&view.map, request);
        let is_own = !matches!(error, LoadError::OtherHistory);
        let consequence = match purpose {
            Purpose::Restore => "its slots restart empty unless another node has saved them",
            Purpose::Resync => "the other nodes send the missing entries",
        };
        let (why, needs_operator) = match error {
            LoadError::File(ReadError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
                warn!(
                    "there is no snapshot {name} and no write log, as after the crash of a cache: {consequence}"
                );
                return Ok(());
            }
            LoadError::File(ReadError::Io(error)) => (format!("{error}: make it readable"), true),
            LoadError::File(error @ ReadError::UnknownVersion(_)) => (error.to_string(), true),
            LoadError::NoMemory { cause, .. } if purpose == Purpose::Resync => {
                (cause.to_string(), true)
            }
            LoadError::NoMemory { namespace, cause } => {
                let why = format!(
                    "an entry of namespace {namespace}, which may not be evicted, does not fit \
                     ({cause}): raise --memory or --max-value"
                );
                (why, true)
            }
            LoadError::File(error) if is_last => {
                (format!("no other node has its slots, and {error}"), true)
            }
            LoadError::File(error) => (error.to_string(), false),
            LoadError::OtherHistory => {
                ("it is from another process, or from before a takeover".to_owned(), false)
            }
        };
        if purpose == Purpose::Resync {
            warn!("cannot load all of the snapshot {name} ({why}): {consequence}");
            return Ok(());
        }
        // Ending the node would lose the slots that it has already restored.
        let is_needed = view.map.configs().any(|(config, _)| config.isr[..] == [view.me]);
        if needs_operator && !is_needed {
            return Err(io::Error::other(LoadFailure { path, why }));
        }
        if needs_operator && is_last {
            self.await_removal(&LoadFailure { path, why });
            return Ok(());
        }
        if is_own && self.restart.defer(request, Finding::Damaged, &view.map) {
            error!("cannot load the snapshot {name} ({why}): the files of other nodes go first");
        } else {
            error!("cannot load the snapshot {name} ({why}): {consequence}");
        }
        self.incomplete.push(path);
        Ok(())
    }

    /// Keeps the slots of a snapshot unavailable until its file is gone, or the node stops.
    fn await_removal(&self, failure: &LoadFailure) {
        error!("{failure}; its slots are unavailable until then, or until the node restarts");
        while failure.path.exists() && !self.is_canceled() {
            std::thread::park_timeout(POLL_PERIOD);
        }
    }
}
