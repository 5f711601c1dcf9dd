//! Decides what a restarted node does about its snapshots and write logs.
//!
//! ```text
//! lost slot ──this node's turn──▶ Load ──loaded──▶ Restore
//!                                   ├──missing───▶ Forfeit ──▶ another node's turn, or a reset
//!                                   └─only a log,
//!                                     or damage──▶ Defer ────▶ the others' turn, then this one's
//! retained slot ──no lost slot waits──▶ Load ──loaded or failed──▶ AdoptRetained ──▶ resync
//! ```
//!
//! The caller polls again after a failed load of the [last snapshot](is_last_snapshot) only once an
//! operator has removed the file.

use std::collections::BTreeMap;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::reserves::Cause;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::snapshots::SnapshotChange;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::write_logs::{Finding, LogChange};
use ringhold_types::clock::NodeClock;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;

use super::load::{LoadRequest, Purpose};
use crate::state::NodeState;

/// The next action for the caller of [`WarmRestart::poll`].
#[derive(Debug)]
pub enum RestartStep {
    /// Propose the command, and poll again after a pause. It may be lost.
    Propose(Command),
    /// Load the slots, and call [`WarmRestart::loaded`] if that succeeds. Do not poll meanwhile.
    Load(Box<LoadRequest>),
    /// Poll again after a pause.
    Wait,
    /// No slot lists an earlier process of this node any more, so its snapshots are obsolete.
    Done,
}

/// Returns whether no other node may have saved some slot of `request`. Only an operator may then
/// give up the snapshot.
#[must_use]
pub fn is_last_snapshot(map: &Map, request: &LoadRequest) -> bool {
    let may_have_saved = |member: &Member| {
        *member != request.saved && (map.has_returned(*member) || map.may_return(member.node))
    };
    request.purpose == Purpose::Restore
        && request.slots.iter().any(|slot| !map.slot(slot).isr.iter().any(may_have_saved))
}

/// The loads from the files of one predecessor.
#[derive(Debug, Default)]
struct Attempts {
    tried: SlotSet,
    /// Those of them whose entries are in memory.
    loaded: SlotSet,
}

impl Attempts {
    fn forget(&mut self, slot: Slot) {
        self.tried.remove(slot);
        self.loaded.remove(slot);
    }
}

/// The progress of one process.
#[derive(Debug)]
pub struct WarmRestart {
    is_saving: bool,
    /// Several predecessors may have files of a slot, if some of them are reserves.
    attempts: BTreeMap<Member, Attempts>,
    /// The predecessor whose lost slots are being loaded.
    restoring: Option<Member>,
    /// The last map that has been polled.
    polled_at: MapIdx,
    /// The predecessor whose files must wait for those of other nodes, and why.
    deferred: Option<(Member, Finding)>,
    /// The Unix time at which a replay of its log would end.
    written_ms: u64,
    has_tried_retained: bool,
}

impl WarmRestart {
    /// Starts for a process that does or does not have a directory for snapshots.
    #[must_use]
    pub fn new(is_saving: bool) -> Self {
        Self {
            is_saving,
            attempts: BTreeMap::new(),
            restoring: None,
            polled_at: MapIdx::default(),
            deferred: None,
            written_ms: 0,
            has_tried_retained: false,
        }
    }

    /// Records the result of the last load.
    pub fn loaded(&mut self, slots: &SlotSet, node: &NodeState) {
        if let Some(saved) = self.restoring.take() {
            self.attempts.entry(saved).or_default().loaded.extend(slots);
        }
        node.write_log.request_base();
    }

    /// Lets other nodes go before the files of `request`, of which `finding` is true. The request
    /// then comes again unless another node has better files. Returns false if the others have had
    /// that chance, or the cluster cannot record it.
    pub fn defer(&mut self, request: &LoadRequest, finding: Finding, map: &Map) -> bool {
        if map.finding(request.saved) >= finding || !map.has_version_6() {
            return false;
        }
        self.deferred = Some((request.saved, finding));
        let tried = &mut self.attempts.entry(request.saved).or_default().tried;
        request.slots.iter().for_each(|slot| tried.remove(slot));
        true
    }

    /// Like [`Self::defer`], for a predecessor that has left only a write log. `written_ms` reads
    /// the Unix time at which a replay ends, given the confirmed point.
    pub fn defer_log(
        &mut self,
        request: &LoadRequest,
        written_ms: impl FnOnce(u64) -> u64,
        map: &Map,
    ) -> bool {
        let is_deferred = self.defer(request, Finding::OnlyLog, map);
        // A lone node has no other log to compare it with, and saves the time.
        if is_deferred && map.nodes().count() > 1 {
            let confirmed = map.write_log(request.saved).unwrap_or_default().confirmed;
            self.written_ms = written_ms(confirmed);
        }
        is_deferred
    }

    /// Returns the next step, given the view that the shards have applied. A load waits until the
    /// node's clock is confirmed, because one that is ahead would expire entries.
    pub fn poll(&mut self, view: &View, node: &NodeState) -> RestartStep {
        let (View { map, me, .. }, clock) = (view, &*node.clock);
        let propose = |change| RestartStep::Propose(Command::Snapshot { by: *me, change });
        // The snapshot must stay valid for the previous release, in case this process has to exit.
        if map.needs_upgrade() {
            return RestartStep::Wait;
        }
        if map.saves_snapshots(me.node) != self.is_saving {
            return propose(SnapshotChange::Set { is_saving: self.is_saving });
        }
        if let Some((saved, finding)) = self.deferred
            && map.finding(saved) < finding
            && !map.holds_no_slots(saved)
        {
            let change = LogChange::Defer { saved, finding, written_ms: self.written_ms };
            return RestartStep::Propose(Command::WriteLog { by: *me, change });
        }
        self.forget_restored(map);
        let is_predecessor = |member: &Member| member.node == me.node && member != me;
        let configs = || map.configs().map(|(config, _)| config);
        let Some(saved) = configs().filter_map(|it| map.next_snapshot_of(it)).find(is_predecessor)
        else {
            let is_listed = configs().any(|config| config.isr.iter().any(is_predecessor));
            let is_reserve = map.reserves().iter().any(|it| is_predecessor(&it.member));
            if is_listed || is_reserve && map.retention_to_load(*me).is_none() {
                return RestartStep::Wait;
            }
            return self.poll_retained(map, *me, clock);
        };
        let due = map.slots_where(|config| map.next_snapshot_of(config) == Some(saved));
        let attempts = self.attempts.entry(saved).or_default();
        let loaded: SlotSet = due.iter().filter(|slot| attempts.loaded.contains(*slot)).collect();
        if !loaded.is_empty() {
            if !node.write_log.may_restore(view) {
                return RestartStep::Wait;
            }
            return propose(SnapshotChange::Restore {
                batch: Batch { slots: loaded, as_of: map.idx },
                saved,
            });
        }
        let slots: SlotSet = due.iter().filter(|slot| !attempts.tried.contains(*slot)).collect();
        if slots.is_empty() {
            return propose(SnapshotChange::Forfeit {
                batch: Batch { slots: due, as_of: map.idx },
                saved,
            });
        }
        if !clock.is_confirmed() {
            return RestartStep::Wait;
        }
        attempts.tried.extend(&slots);
        self.restoring = Some(saved);
        // This load replaces the entries of an earlier one, whose turn may come again.
        for attempts in self.attempts.values_mut() {
            for slot in slots.iter() {
                if attempts.loaded.contains(slot) {
                    attempts.forget(slot);
                }
            }
        }
        RestartStep::Load(Box::new(LoadRequest { saved, slots, purpose: Purpose::Restore }))
    }

    /// Lets a slot be loaded again if it has been restored with a reserve, and is lost once more.
    fn forget_restored(&mut self, map: &Map) {
        let polled_at = std::mem::replace(&mut self.polled_at, map.idx);
        let new =
            map.reserves().iter().filter(|it| it.cause == Cause::Restore && it.since > polled_at);
        for slot in new.flat_map(|reserve| reserve.slots.iter()) {
            self.attempts.values_mut().for_each(|attempts| attempts.forget(slot));
        }
    }

    fn poll_retained(&mut self, map: &Map, me: Member, clock: &NodeClock) -> RestartStep {
        let Some(retention) = map.retention_to_load(me) else { return RestartStep::Done };
        if !clock.is_confirmed() {
            return RestartStep::Wait;
        }
        if std::mem::replace(&mut self.has_tried_retained, true) {
            return RestartStep::Propose(Command::AdoptRetained { by: me });
        }
        self.restoring = None;
        let (saved, slots) = (retention.holder, retention.slots.clone());
        RestartStep::Load(Box::new(LoadRequest { saved, slots, purpose: Purpose::Resync }))
    }
}
