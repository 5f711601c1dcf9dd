//! Writes and replays the write log of a simulated node, as `ringhold_control::persistence` does.

use std::io::Cursor;

use ringhold_cluster::map::Map;
use ringhold_node::snapshot::load::LoadRequest;
use ringhold_node::write_log::outline::Outline;
use ringhold_node::write_log::replay::{Destination, OnLoss, Replay};
use ringhold_node::write_log::writer::{LogWriter, WriterStep};
use ringhold_types::time::{Instant, Now};

use super::Node;
use crate::cluster::log_disk::Ending;
use crate::machine::Outputs;

/// Files are compacted early, so that power cuts meet compactions.
const COMPACTION_LEN_MIN: u64 = 32 << 10;
/// The steps of the writer in one tick. They are few, so that writes meet its scans.
const STEPS_PER_TICK: usize = 12;

/// The writer of one process, and its job in progress.
#[derive(Debug)]
pub(super) struct Logging {
    writer: LogWriter,
    job: Option<(Instant, Ending)>,
}

impl Logging {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self { writer: LogWriter::new(COMPACTION_LEN_MIN), job: None })
    }
}

impl Node {
    pub(super) fn step_write_log(&mut self, now: Now) {
        let (Some(me), Some(logging)) = (self.controller().me(), &mut self.logging) else { return };
        let mut disks = self.conditions.log_disks.borrow_mut();
        let disk = disks.entry(self.host).or_default();
        let node = self.worker.node();
        if let Some((_, ending)) = logging.job.take_if(|(end, _)| *end <= now.instant) {
            logging.writer.finish(disk.end(me, ending), node, now.instant);
        }
        for _ in 0..STEPS_PER_TICK {
            if logging.job.is_some() {
                break;
            }
            match logging.writer.poll(&self.shards, node, now) {
                WriterStep::Run(job) => {
                    let (time, ending) = disk.begin(me, job);
                    logging.job = Some((now.instant.after(time), ending));
                }
                WriterStep::Again => {}
                WriterStep::Wait(_) => break,
            }
        }
    }

    /// Returns the files from which `request` could be replayed.
    pub(super) fn log_files(&self, request: &LoadRequest) -> Vec<Vec<u8>> {
        let disks = self.conditions.log_disks.borrow();
        disks.get(&self.host).map(|disk| disk.for_replay(request.saved)).unwrap_or_default()
    }

    /// Starts a replay. An operator accepts a log that is behind, but expects to lose writes only
    /// in the slots that have no better one.
    pub(super) fn begin_replay(
        &self,
        files: Vec<Vec<u8>>,
        request: &LoadRequest,
        map: &Map,
        now: Now,
        out: &mut Outputs,
    ) -> Option<Replay<Cursor<Vec<u8>>>> {
        let record = map.write_log(request.saved).unwrap_or_default();
        let outline = Outline::read(files.iter().map(Vec::as_slice), record.confirmed);
        if let Some((_, error)) = &outline.damage {
            out.note(|| format!("cannot load its write log: {error}"));
            return None;
        }
        out.note(|| format!("replays {} slots up to {:?}", request.slots.len(), outline.mark));
        if request.lacks_better_log(map) {
            out.cover("log.accepted");
            let is_better =
                |member: &_| map.write_log(*member).is_some_and(|it| it.grade() < record.grade());
            let lost = request.slots.iter().filter(|it| !map.slot(*it).isr.iter().any(is_better));
            lost.for_each(|slot| self.conditions.accepted_losses.borrow_mut().insert(slot));
        }
        if files.is_empty() {
            return None;
        } else if outline.lens.len() > 1 {
            out.cover("log.several-files");
        }
        let destination = Destination { map, shards: &self.shards, node: self.worker.node(), now };
        let files = files.into_iter().map(Cursor::new).collect();
        let replay = Replay::begin(files, &outline, request, OnLoss::Fail, destination);
        Some(replay.expect("the log is that of the member"))
    }
}
