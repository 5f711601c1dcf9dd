//! Replays the write log of a node's earlier process, and waits for an operator if it lacks writes
//! that no other node has.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::View;
use ringhold_host::clock::boot_time;
use ringhold_node::snapshot::load::LoadRequest;
use ringhold_node::snapshot::restart::is_last_snapshot;
use ringhold_node::write_log::file::LogError;
use ringhold_node::write_log::outline::Outline;
use ringhold_node::write_log::replay::{Destination, OnLoss, Replay, ReplayError};
use ringhold_server::shared::Shared;
use ringhold_types::id::{Incarnation, Member};
use ringhold_types::size::ByteSize;
use tracing::{error, info, warn};

use super::log_files::LogFiles;
use super::{BUFFER_LEN, Progress, SnapshotDir, quoted};

/// Interval at which the node looks for an operator's decision.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// The load of some slots from one log.
pub(super) struct Recovery<'a> {
    pub(super) shared: &'a Shared,
    pub(super) files: &'a LogFiles,
    pub(super) request: &'a LoadRequest,
    pub(super) map: &'a Map,
    pub(super) is_canceled: &'a dyn Fn() -> bool,
}

/// The result of a [`Recovery`].
#[derive(Debug)]
pub(super) enum Recovered {
    /// These slots have all their logged entries.
    Whole(SlotSet),
    /// The files have entries that were not loaded.
    Part(SlotSet),
    /// The files cannot be used, or the node stops.
    Nothing,
}

/// The reason why a log has not been loaded.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("it lacks writes, because its disk was full or stalled")]
    Behind,
    #[error(transparent)]
    Replay(#[from] ReplayError),
}

impl Recovery<'_> {
    pub(super) fn run(&self) -> Recovered {
        let mut on_loss =
            if self.files.acceptance().exists() { OnLoss::Skip } else { OnLoss::Fail };
        loop {
            let paths = self.files.for_replay();
            if paths.is_empty() && on_loss == OnLoss::Skip {
                return Recovered::Nothing;
            }
            let mut path = paths.first().cloned().unwrap_or_else(|| self.files.first_path());
            let obstacle = match self.load(&paths, on_loss, &mut path) {
                Ok(recovered) => return recovered,
                Err(obstacle) => obstacle,
            };
            let map = self.shared.status.view().map(|view| std::sync::Arc::clone(&view.map));
            let is_last = is_last_snapshot(map.as_deref().unwrap_or(self.map), self.request);
            let needs_operator = match obstacle {
                _ if on_loss == OnLoss::Skip => false,
                Obstacle::Replay(ReplayError::OtherHistory) => false,
                Obstacle::Replay(ReplayError::Log(_)) => is_last,
                Obstacle::Replay(ReplayError::NoMemory { .. }) | Obstacle::Behind => true,
            };
            let path = path.display();
            if !needs_operator {
                error!("cannot load the write log {path}: {obstacle}. Other nodes' files go first");
                return Recovered::Nothing;
            }
            error!(
                "cannot load the write log {path}: {obstacle}. Its slots are unavailable until the \
                 node restarts without that cause, or you accept the loss of the rest with `touch {}`",
                quoted(&self.files.acceptance())
            );
            while !self.files.acceptance().exists() {
                if (self.is_canceled)() {
                    return Recovered::Nothing;
                }
                std::thread::park_timeout(POLL_PERIOD);
            }
            on_loss = OnLoss::Skip;
        }
    }

    /// Sets `culprit` to the file that an error concerns, if that is known.
    fn load(
        &self,
        paths: &[PathBuf],
        on_loss: OnLoss,
        culprit: &mut PathBuf,
    ) -> Result<Recovered, Obstacle> {
        let Shared { node, shards, .. } = self.shared;
        let record = self.map.write_log(self.request.saved).unwrap_or_default();
        if self.request.lacks_better_log(self.map) && on_loss == OnLoss::Fail {
            return Err(Obstacle::Behind);
        }
        let started_at = boot_time();
        let mut outline = Outline::read(open(paths)?, record.confirmed);
        let is_damaged = outline.damage.is_some();
        if let Some((idx, error)) = outline.damage.take().filter(|_| on_loss == OnLoss::Fail) {
            culprit.clone_from(&paths[idx]);
            return Err(ReplayError::Log(error).into());
        }
        let len = outline.lens.iter().sum();
        let mut progress = Progress::start("loading the write log", len);
        let now = || node.clock.at(boot_time());
        let destination = Destination { map: self.map, shards, node, now: now() };
        let mut replay = Replay::begin(open(paths)?, &outline, self.request, on_loss, destination)?;
        let slots = loop {
            match replay.step(shards, node, now())? {
                Some(slots) => break slots,
                None if (self.is_canceled)() => return Ok(Recovered::Nothing),
                None => progress.report(replay.position()),
            }
        };
        let age_ms = node.clock.wall(now()).unix().0.saturating_sub(outline.mark.wall_ms);
        info!(
            "loaded {} slots from the write log ({}) in {:.2?}; its last sync was {:.1?} ago, and \
             any later writes are lost",
            slots.len(),
            ByteSize(len),
            boot_time().since(started_at),
            Duration::from_millis(age_ms)
        );
        let dropped = replay.dropped_count();
        if dropped > 0 {
            warn!("left out {dropped} writes of the log, whose entries are damaged or do not fit");
        }
        Ok(if is_damaged || dropped > 0 { Recovered::Part(slots) } else { Recovered::Whole(slots) })
    }
}

pub(super) fn open(paths: &[PathBuf]) -> Result<Vec<BufReader<File>>, ReplayError> {
    let open =
        |path| Ok(BufReader::with_capacity(BUFFER_LEN, File::open(path).map_err(LogError::Io)?));
    paths.iter().map(open).collect()
}

/// Removes the logs of the processes after `saved` that have ended before they restored any slot.
/// Otherwise each interrupted recovery would leave one more copy of the entries.
pub(super) fn remove_interrupted(dir: &SnapshotDir, View { map, me, .. }: &View, saved: Member) {
    for incarnation in (saved.incarnation.0 + 1..me.incarnation.0).map(Incarnation) {
        let member = Member { node: me.node, incarnation };
        if !map.needs_files_of(member)
            && let Err(error) = LogFiles::new(dir, map, member).remove()
        {
            warn!("cannot remove the write log of an interrupted recovery: {error}");
        }
    }
}
