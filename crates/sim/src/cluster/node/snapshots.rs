//! Saves and loads the snapshots of a simulated node, as `ringhold_control::persistence` does.
//!
//! No file is ever deleted, so only the map keeps an outdated snapshot from being loaded.

use std::io::Cursor;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::write_logs::Finding;
use ringhold_membership::Input as MemberInput;
use ringhold_node::snapshot::file::SavedNamespace;
use ringhold_node::snapshot::load::{Load, LoadRequest, Purpose};
use ringhold_node::snapshot::restart::{RestartStep, WarmRestart};
use ringhold_node::snapshot::save::FinalState;
use ringhold_node::write_log::outline::Outline;
use ringhold_node::write_log::replay::Replay;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Now;

use super::Node;
use crate::cluster::{combined, layouts};
use crate::machine::{Output, Outputs};

/// A write log has a short block for each shard and sync.
const LOG_BLOCKS_PER_TICK: usize = 100;
/// A snapshot has a block for each slot with entries. A tick loads one at first, and one more after
/// each run of this many ticks. A small load can be interrupted, and a large one takes a second.
const TICKS_PER_SPEED: usize = 4;

/// The warm restart of one process.
#[derive(Debug)]
pub(super) struct Snapshots {
    restart: WarmRestart,
    load: Option<(Load<Cursor<Vec<u8>>>, LoadRequest)>,
    load_tick_count: usize,
    replay: Option<Replay<Cursor<Vec<u8>>>>,
    spanned: Vec<NamespaceId>,
}

impl Snapshots {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            restart: WarmRestart::new(true),
            load: None,
            load_tick_count: 0,
            replay: None,
            spanned: Vec::new(),
        })
    }
}

impl Node {
    /// Ends the process. One that has been told to stop saves its snapshot first.
    pub(super) fn exit(&mut self, out: &mut Outputs) {
        self.has_exited = true;
        out.push(Output::Exit);
        if self.snapshots.is_none() || self.leaving.is_none() {
            return;
        }
        let (view, mut file) = (self.controller().view(), Vec::new());
        let planned = self.conditions.plan.get().map(|_| combined::DATABASE);
        let ids = [NamespaceId::DEFAULT, layouts::DATABASE].into_iter().chain(planned);
        let namespaces = Vec::from_iter(ids.map(|id| SavedNamespace { id, json: "{}".into() }));
        let now = self.worker.clock().at(self.system.instant);
        let state = FinalState::capture(&self.shards, self.worker.node(), view);
        state.write(&mut file, None, &namespaces, now, drop).expect("a vector accepts all bytes");
        self.conditions.snapshot_files.borrow_mut().insert(view.me, file);
    }

    /// Advances the warm restart.
    pub(super) fn step_snapshots(&mut self, now: Now, out: &mut Outputs) {
        let is_member = self.controller().me().is_some() && !self.has_exited;
        let Some(snapshots) = self.snapshots.as_mut().filter(|_| is_member) else { return };
        let view = Arc::clone(self.machine.controller().view());
        if let Some((mut load, request)) = snapshots.load.take() {
            let step = |_| load.step(&self.shards, self.worker.node(), now).transpose();
            snapshots.load_tick_count += 1;
            match (0..=snapshots.load_tick_count / TICKS_PER_SPEED).find_map(step).transpose() {
                Ok(None) => snapshots.load = Some((load, request)),
                Ok(Some(slots)) => {
                    out.cover("snapshot.loaded");
                    snapshots.spanned.append(&mut load.spanned);
                    snapshots.restart.loaded(&slots, self.worker.node());
                }
                Err(_) => {
                    out.cover("snapshot.damaged");
                    // The second time, an operator accepts the loss.
                    if request.purpose == Purpose::Restore {
                        snapshots.restart.defer(&request, Finding::Damaged, &view.map);
                    }
                }
            }
            return;
        }
        if let Some(replay) = &mut snapshots.replay {
            let mut step = || replay.step(&self.shards, self.worker.node(), now).expect("it fits");
            if let Some(slots) = (0..LOG_BLOCKS_PER_TICK).find_map(|_| step()) {
                out.cover("log.replayed");
                snapshots.restart.loaded(&slots, self.worker.node());
                snapshots.replay = None;
            }
            return;
        }
        match snapshots.restart.poll(&view, self.worker.node()) {
            RestartStep::Propose(command) => {
                self.step_machine(now, MemberInput::Operate { command }, out);
            }
            RestartStep::Load(request) => self.begin_load(&request, &view.map, now, out),
            RestartStep::Done => {
                for id in snapshots.spanned.drain(..).filter(|_| !self.shards.is_routed()) {
                    self.worker.node().layouts().note_spanned(id);
                }
            }
            RestartStep::Wait => {}
        }
    }

    fn begin_load(&mut self, request: &LoadRequest, map: &Map, now: Now, out: &mut Outputs) {
        let Some(mut snapshots) = self.snapshots.take() else { return };
        let files = self.conditions.snapshot_files.borrow();
        let has_snapshot = files.contains_key(&request.saved);
        let log = self.log_files(request);
        if !has_snapshot {
            out.cover("snapshot.missing");
        }
        // The load itself must refuse the file of an earlier process.
        let mut own = files.range(..=request.saved).filter(|it| it.0.node == request.saved.node);
        let has_logged = !log.is_empty() || request.has_missed_writes(map);
        if !has_snapshot && has_logged && request.purpose == Purpose::Restore {
            let written_ms = |point| Outline::written_ms(log.iter().map(Vec::as_slice), point);
            if !snapshots.restart.defer_log(request, written_ms, map) {
                snapshots.replay = self.begin_replay(log, request, map, now, out);
            }
        } else if let Some((_, file)) = own.next_back() {
            snapshots.load_tick_count = 0;
            let load = Load::begin(Cursor::new(file.clone()), request, map, &self.shards);
            snapshots.load = load.ok().map(|load| (load, request.clone()));
        }
        self.snapshots = Some(snapshots);
    }
}
