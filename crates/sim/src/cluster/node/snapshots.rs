//! Saves and loads the snapshots of a simulated node, as `ringhold_control::persistence` does.
//!
//! No file is ever deleted, so only the map keeps an outdated snapshot from being loaded.

use std::io::Cursor;
use std::sync::Arc;

use ringhold_membership::Input as MemberInput;
use ringhold_node::snapshot::file::SavedNamespace;
use ringhold_node::snapshot::load::Load;
use ringhold_node::snapshot::restart::{RestartStep, WarmRestart};
use ringhold_node::snapshot::save::FinalState;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Now;

use super::Node;
use crate::cluster::{combined, votes};
use crate::machine::{Output, Outputs};

/// The warm restart of one process.
#[derive(Debug)]
pub(super) struct Snapshots {
    restart: WarmRestart,
    load: Option<Load<Cursor<Vec<u8>>>>,
    spanned: Vec<NamespaceId>,
}

impl Snapshots {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self { restart: WarmRestart::new(true), load: None, spanned: Vec::new() })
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
        let ids = [NamespaceId::DEFAULT, votes::DATABASE].into_iter().chain(planned);
        let namespaces = Vec::from_iter(ids.map(|id| SavedNamespace { id, json: "{}".into() }));
        let now = self.worker.clock().at(self.system.instant);
        let state = FinalState::capture(&self.shards, self.worker.node(), view);
        state.write(&mut file, None, &namespaces, now, drop).expect("a vector accepts all bytes");
        self.conditions.snapshot_files.borrow_mut().insert(view.me, file);
    }

    /// Advances the warm restart. A load takes a tick per block, so that faults can interrupt it.
    pub(super) fn step_snapshots(&mut self, now: Now, out: &mut Outputs) {
        let is_member = self.controller().me().is_some() && !self.has_exited;
        let Some(snapshots) = self.snapshots.as_mut().filter(|_| is_member) else { return };
        if let Some(mut load) = snapshots.load.take() {
            match load.step(&self.shards, self.worker.node(), now) {
                Ok(None) => snapshots.load = Some(load),
                Ok(Some(slots)) => {
                    out.cover("snapshot.loaded");
                    snapshots.spanned.append(&mut load.spanned);
                    snapshots.restart.loaded(&slots);
                }
                Err(_) => out.cover("snapshot.damaged"),
            }
            return;
        }
        let view = Arc::clone(self.machine.controller().view());
        match snapshots.restart.poll(&view, self.worker.clock()) {
            RestartStep::Propose(command) => {
                self.step_machine(now, MemberInput::Operate { command }, out);
            }
            RestartStep::Load(request) => {
                let files = self.conditions.snapshot_files.borrow();
                if !files.contains_key(&request.saved) {
                    out.cover("snapshot.missing");
                }
                // The load itself must refuse the file of an earlier process.
                let mut own = files.range(..=request.saved).filter(|it| it.0.node == view.me.node);
                let Some((_, file)) = own.next_back() else { return };
                snapshots.load =
                    Load::begin(Cursor::new(file.clone()), &request, &view.map, &self.shards).ok();
            }
            RestartStep::Done => {
                for id in snapshots.spanned.drain(..).filter(|_| !self.shards.is_routed()) {
                    self.worker.node().layouts().note_spanned(id);
                }
            }
            RestartStep::Wait => {}
        }
    }
}
