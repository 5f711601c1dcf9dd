//! Connects the node's shards to the membership state machine.
//!
//! A standalone node keeps no replication log, and its workers do no routing. When the map gains a
//! second member that may hold data, every shard switches to replicated mode while no worker is in
//! a batch ([`Pause`]). Existing data is kept.
//!
//! Every wait for a lock is bounded, because a request may hold shards and routes for minutes.

use std::sync::Arc;

use ringhold_cluster::failover::busy::Activity;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_cluster::replication::Replicas;
use ringhold_cluster::replication::message::Message;
use ringhold_node::layout::driver::{LayoutDriver, Preset, Report};
use ringhold_shard::locks::Pause;
use ringhold_shard::member::MemberShards as _;
use ringhold_shard::{ShardState, member};
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::size::ByteSize;
use ringhold_types::time::{Duration, Now};

use super::applier::{Applier, Task};
use super::notice::Notice;
use crate::peer::connection::LONG_FRAME_LEN;
use crate::shards::{Shards, write_within};
use crate::shared::Shared;
use crate::watchdog::Overdue;

/// How long periodic work waits for a shard's lock before it skips the shard.
const LOCK_WAIT: Duration = Duration::from_millis(5);
/// How long a view waits for a lock before it is postponed.
const VIEW_WAIT: Duration = Duration::from_millis(40);

/// Whether a node's shards replicate their operations.
#[derive(Debug)]
enum Mode {
    /// The only node of a cluster has restarted from its log. It is standalone again once the map
    /// has returned its slots, and serves nothing until then.
    Restarting,
    /// The node is standalone. Holds the last view in which it was.
    Standalone(Option<Arc<View>>),
    /// The shards keep the last standalone view until other members may receive data.
    HeldBack,
    /// The shards replicate to and from other members.
    Replicated,
}

/// A member's shards, as driven by the cluster thread.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct MemberShards {
    shared: Arc<Shared>,
    mode: Mode,
    layouts: LayoutDriver,
    /// Emptied once it has been applied or compared with the map.
    preset: Preset,
    /// Whether a wait for a lock has failed since the last tick. Nothing waits again before the
    /// next one, because a transaction may hold all shards.
    has_skipped: bool,
    /// Whether a thread is in a long round.
    is_busy: bool,
    is_view_postponed: bool,
    /// `None` until it is first needed.
    applier: Option<Applier>,
}

impl Drop for MemberShards {
    fn drop(&mut self) {
        self.shared.watchdog.set_overdue(Overdue::Nothing);
    }
}

impl MemberShards {
    /// Wraps the shards of a node that bootstraps a cluster and so starts standalone.
    pub(super) fn standalone(shared: Arc<Shared>, preset: &Preset) -> Self {
        let mut layouts = LayoutDriver::default();
        layouts.start_alone(preset);
        Self::new(shared, Mode::Standalone(None), layouts, Preset::default())
    }

    /// Wraps the shards of a node whose log lists no other node.
    pub(super) fn restarting(shared: Arc<Shared>, preset: Preset) -> Self {
        // Requests can be put on hold only under a view.
        shared.node.latest_view.set(View::of_non_member());
        shared.node.users.await_map();
        Self::new(shared, Mode::Restarting, LayoutDriver::suspended(), preset)
    }

    /// Wraps the shards of a joining node. They are empty and serve no slot until the map assigns
    /// one.
    pub(super) fn joining(shared: Arc<Shared>, preset: Preset) -> Self {
        let mut pause = shared.shards.pause();
        replicate_without_slots(&shared);
        pause.route_by(View::of_non_member());
        drop(pause);
        shared.node.users.await_map();
        Self::new(shared, Mode::Replicated, LayoutDriver::default(), preset)
    }

    fn new(shared: Arc<Shared>, mode: Mode, mut layouts: LayoutDriver, preset: Preset) -> Self {
        layouts.apply(&Map::unknown(), &shared.node, &shared.shards, shared.node.started);
        Self {
            shared,
            mode,
            layouts,
            preset,
            has_skipped: false,
            is_busy: false,
            is_view_postponed: false,
            applier: None,
        }
    }

    /// Records the end of a tick, and makes long requests yield to the work that it left.
    pub(super) fn end_tick(&mut self, activity: Activity) {
        self.is_busy = activity != Activity::Responsive;
        self.shared.watchdog.set_overdue(match std::mem::take(&mut self.has_skipped) {
            _ if self.is_view_postponed => Overdue::View,
            true => Overdue::Tick,
            false => Overdue::Nothing,
        });
    }

    /// Queues a task for the applier. It is dropped if the node is standalone or the thread cannot
    /// be started, and is then repeated like a lost message.
    pub(super) fn defer(&mut self, task: Task) {
        if self.applier.is_none() && !self.is_standalone() {
            self.applier = Applier::start(Arc::clone(&self.shared)).ok();
        }
        if let Some(applier) = &mut self.applier {
            applier.push(task);
        }
    }

    /// Starts the deferred tasks.
    pub(super) fn submit(&mut self) {
        self.applier.iter_mut().for_each(Applier::submit);
    }

    /// Calls `lock` with the time that it may wait, which is at most `wait_max`.
    fn try_lock<T>(
        &mut self,
        wait_max: Duration,
        lock: impl Fn(Duration) -> Option<T>,
    ) -> Option<T> {
        // A long request yields its locks afterward, and on a loaded machine even the shortest wait
        // for them would delay heartbeats.
        let may_wait = || !self.has_skipped && !self.shared.watchdog.may_hold_locks_long();
        let guard = lock(Duration::ZERO).or_else(|| may_wait().then_some(wait_max).and_then(&lock));
        self.has_skipped |= guard.is_none();
        guard
    }

    /// Runs `act` while no batch is in progress. Returns `None` if a batch takes too long.
    fn paused<T>(&mut self, act: impl FnOnce(&mut Self, &mut Pause<'_>) -> T) -> Option<T> {
        let shared = Arc::clone(&self.shared);
        let mut pause =
            self.try_lock(VIEW_WAIT, |wait| shared.shards.try_pause(|it| write_within(it, wait)))?;
        Some(act(self, &mut pause))
    }

    fn step_within(
        &mut self,
        now: Now,
        idx: usize,
        wait_max: Duration,
        step: impl FnOnce(&mut ShardState),
    ) -> bool {
        let shared = Arc::clone(&self.shared);
        let lock = |wait| write_within(shared.shards.lock_of(idx), wait);
        let Some(mut shard) = self.try_lock(wait_max, lock) else { return false };
        step(&mut shard);
        shard.flush(now);
        let Some(outbox) = shard.outbox() else { return true };
        if outbox.messages.iter().any(|(_, it)| it.body.effects_len() >= LONG_FRAME_LEN) {
            self.defer(Task::Flush { idx });
        } else {
            shared.shards.outbox.take_from(outbox);
        }
        true
    }

    /// Returns whether [`Self::step_layouts`] should run again at once.
    pub(super) fn is_converting(&self) -> bool {
        self.layouts.is_moving() && !self.is_busy && !self.is_view_postponed
    }

    /// Returns whether the node is standalone and waits for no change of the map.
    pub(super) fn is_settled_alone(&self, map: &Map) -> bool {
        matches!(self.mode, Mode::Standalone(_)) && !self.layouts.holds_back(map)
    }

    /// Advances layout changes, and returns the commands to propose. Returns `None` if the shards
    /// are not ready for that.
    pub(super) fn step_layouts(&mut self, now: Now) -> Option<Vec<Command>> {
        let view = self.shared.status.view().filter(|_| !self.is_view_postponed)?;
        self.apply_layouts(now, &view.map)?;
        let step = |it: &mut Self| it.layouts.step(&view, &it.shared.node, &it.shared.shards, now);
        let out = match self.layouts.needs_shards(&view.map) {
            true => self.paused(|it, _| step(it))?,
            false => step(self),
        };
        let namespaces = &self.shared.node.namespaces;
        out.reports.iter().for_each(|(id, report)| log(&namespaces.name_of(*id), report));
        self.apply_layouts(now, &view.map)?;
        if matches!(self.mode, Mode::HeldBack) && !self.layouts.holds_back(&view.map) {
            // All shards get the view or none does, because the member machine counts it as
            // applied.
            self.paused(|it, pause| {
                let shards = &it.shared.shards;
                (0..shards.count())
                    .for_each(|idx| shards.write(idx).set_view(now, Arc::clone(&view)));
                pause.route_by(Arc::clone(&view));
            })?;
            self.mode = Mode::Replicated;
            self.shared.shards.outbox.retry_held();
        }
        Some(out.commands)
    }

    fn apply_namespaces(&self, map: &Map) {
        let node = &self.shared.node;
        node.namespaces.apply_map(map);
        node.users.follow(map, &node.namespaces);
    }

    /// Applies changed layouts and the map's namespaces. A request never sees one without the
    /// other.
    fn apply_layouts(&mut self, now: Now, map: &Map) -> Option<()> {
        if self.layouts.is_current(map) {
            return Some(());
        }
        self.paused(|it, _| {
            it.apply_namespaces(map);
            it.layouts.apply(map, &it.shared.node, &it.shared.shards, now);
        })
    }

    /// Leaves [`Mode::Restarting`] if `view` shows how the node continues.
    fn finish_restart(&mut self, view: &View, pause: &mut Pause<'_>) {
        let (map, shards) = (&view.map, &self.shared.shards);
        if map.nodes().count() > 1 || map.settings.insync_min > 1 {
            replicate_without_slots(&self.shared);
            pause.route_by(View::of_non_member());
            self.layouts.start_in_cluster(map, &self.shared.node);
            self.mode = Mode::Replicated;
        } else if map.configs().all(|(config, _)| config.primary == Some(view.me)) {
            (0..shards.count()).for_each(|idx| shards.write(idx).settle_loads(view));
            // Only an empty database can take on another layout.
            let is_empty = |id: &mut NamespaceId| {
                (0..shards.count()).all(|idx| shards.read(idx).entries(*id) == 0)
            };
            let databases = self.preset.databases.extract_if(.., is_empty).collect();
            self.layouts.start_alone(&Preset { databases, ..self.preset });
            self.compare_preset(view);
            self.mode = Mode::Standalone(None);
        }
    }

    /// Switches the shards to replicated mode under `last`, the last standalone view.
    fn leave_standalone(&mut self, now: Now, last: &Arc<View>, map: &Map, pause: &mut Pause<'_>) {
        let Shared { node, shards, .. } = &*self.shared;
        convert_shards(&self.shared, |idx, count| {
            Replicas::standalone(Arc::clone(last), idx, count)
        });
        self.layouts.start_in_cluster(map, node);
        self.layouts.apply(map, node, shards, now);
        pause.route_by(Arc::clone(last));
        self.mode = if self.layouts.holds_back(map) { Mode::HeldBack } else { Mode::Replicated };
    }

    /// Applies as much of `view` as the locks allow. Returns `None` unless that is all of it.
    fn publish(&mut self, now: Now, view: &Arc<View>) -> Option<()> {
        if matches!(self.mode, Mode::Restarting) {
            self.paused(|it, pause| it.finish_restart(view, pause))?;
        }
        self.apply_layouts(now, &view.map)?;
        self.apply_namespaces(&view.map);
        if let Mode::Standalone(last) = &mut self.mode {
            if view.is_standalone() {
                *last = Some(Arc::clone(view));
            } else {
                let last = Arc::clone(last.as_ref().unwrap_or(view));
                self.paused(|it, pause| it.leave_standalone(now, &last, &view.map, pause))?;
            }
        }
        if matches!(self.mode, Mode::Replicated) {
            self.set_view(now, view)?;
            self.compare_preset(view);
        } else {
            self.shared.node.latest_view.set(Arc::clone(view));
        }
        self.apply_memory_limit(now, &view.map);
        self.shared.status.publish(view);
        Some(())
    }

    fn set_view(&mut self, now: Now, view: &Arc<View>) -> Option<()> {
        let set = |shard: &mut ShardState| {
            if shard.replicas().is_some_and(|it| !Arc::ptr_eq(it.view(), view)) {
                shard.set_view(now, Arc::clone(view));
            }
        };
        if (0..self.count()).filter(|&idx| !self.step_within(now, idx, VIEW_WAIT, set)).count() > 0
        {
            return None;
        }
        self.paused(|_, pause| pause.route_by(Arc::clone(view)))?;
        self.shared.node.latest_view.set(Arc::clone(view));
        self.shared.shards.outbox.retry_held();
        Some(())
    }

    /// Warns about the configured databases that are sharded in the cluster. The first node may
    /// still be applying its own preset until another node holds data.
    fn compare_preset(&mut self, view: &View) {
        let is_mine = |(config, _): (&SlotConfig, u16)| config.isr.contains(&view.me);
        if self.preset.databases.is_empty() || !view.map.configs().any(is_mine) {
            return;
        }
        for id in self.preset.databases.drain(..).filter(|&id| view.map.home(id).is_none()) {
            let name = self.shared.node.namespaces.name_of(id);
            tracing::warn!(
                "--single-layout lists {name}, but it is sharded in this cluster: empty it and run \
                 `ringhold ns update {name} --layout single`"
            );
        }
    }

    /// Stops serving all slots if this node is standalone and holds no entries. Returns whether it
    /// did, in which case no acknowledged write is lost, or `None` if a long request is running.
    pub(super) fn stop_serving_if_empty(&mut self) -> Option<bool> {
        if !self.is_standalone() {
            return Some(false);
        }
        self.paused(|it, pause| {
            let shards = &it.shared.shards;
            let is_empty =
                (0..shards.count()).all(|idx| shards.read(idx).store().stats().entries == 0);
            if is_empty {
                replicate_without_slots(&it.shared);
                pause.route_by(View::of_non_member());
                it.mode = Mode::Replicated;
            }
            is_empty
        })
    }

    /// Returns whether this node is standalone.
    pub(super) fn is_standalone(&self) -> bool {
        matches!(self.mode, Mode::Standalone(_) | Mode::Restarting)
    }

    /// Applies the cluster's memory limit if it has changed since the previous map.
    fn apply_memory_limit(&self, now: Now, map: &Map) {
        let Some(own) = self.shared.memory else { return };
        let before = self.shared.status.view().map_or(0, |view| view.map.memory);
        let limit = match map.memory {
            configured if configured == before => return,
            0 => own,
            configured => configured,
        };
        let refusal = if limit > 2 * own {
            Some(format!("{} exceeds the memory available on this machine", ByteSize(limit)))
        } else {
            self.shared.node.budget.set_limit(limit).err().map(|error| error.to_string())
        };
        if let Some(why) = refusal {
            self.shared.status.note(now.instant, Notice::MemoryStays { why });
        }
    }
}

fn log(name: &str, report: &Report) {
    match report {
        Report::WillConvert => tracing::info!(
            "namespace {name} ran a script or a move across slots, so it will get the single \
             layout when a second node joins: see docs/guide/namespaces.md"
        ),
        Report::Converted => tracing::warn!(
            "namespace {name} now has the single layout, because it ran a script or a move across \
             slots: it is replicated, but limited to the memory of one node"
        ),
        Report::NotConverted { reason } => tracing::error!(
            "namespace {name} stays sharded, so its scripts and moves across slots will fail: \
             empty it and run `ringhold ns update {name} --layout single` (moving an entry failed \
             with: {reason})"
        ),
    }
}

/// Switches the empty shards to replicated mode, in which they serve no slot yet.
fn replicate_without_slots(shared: &Shared) {
    let view = View::of_non_member();
    convert_shards(shared, |idx, count| Replicas::new(Arc::clone(&view), idx, count));
}

/// Switches every shard to replicated mode. No worker may be in a batch.
fn convert_shards(shared: &Shared, replicas: impl Fn(usize, usize) -> Replicas) {
    let shards: &Shards = &shared.shards;
    let log_excess = shards.read(0).new_log_excess();
    for idx in 0..shards.count() {
        let content_types = Arc::clone(&shared.node.content_types);
        let replicas = replicas(idx, shards.count());
        shards.write(idx).enable_replication(replicas, content_types, Arc::clone(&log_excess));
    }
}

impl member::MemberShards for MemberShards {
    fn count(&self) -> usize {
        if self.is_standalone() { 0 } else { self.shared.shards.count() }
    }

    fn try_step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) -> bool {
        self.step_within(now, idx, LOCK_WAIT, step)
    }

    fn try_publish(&mut self, now: Now, view: &Arc<View>) -> bool {
        self.is_view_postponed = self.publish(now, view).is_none();
        !self.is_view_postponed
    }

    fn receive(&mut self, _: Now, from: Member, messages: Vec<Message>) {
        self.defer(Task::Messages { from, messages });
    }
}
