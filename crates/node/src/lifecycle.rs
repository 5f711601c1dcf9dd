//! Takes a node's shards through the views of its cluster. The server and the simulator both run
//! it.
//!
//! ```text
//! Start::Restart ──▶ Restarting ─────────── the map lists another node ───────────┐
//!                        │ the map has returned all slots                         ▼
//! Start::Bootstrap ─▶ Standalone ── a data node joins ─▶ HeldBack ─ committed ─▶ Replicated
//! Start::Join ────────────────────────────────────────────────────────────────────▲
//! ```
//!
//! A standalone node keeps no replication log, and its workers do no routing. When the map gains a
//! second member that may hold data, every shard switches to replicated mode while no worker is in
//! a batch ([`Pause`]). Existing data is kept. `HeldBack` is skipped if the map has all layouts.
//!
//! A request may hold shards and routes for minutes, so any attempt to lock may fail ([`Locking`]).
//! The caller then repeats the step.

mod feature_level;
pub mod layout_driver;
mod refill;
pub mod resize;
mod stored_settings;
mod switches;

use std::cell::Cell;
use std::sync::Arc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_cluster::replication::Replicas;
use ringhold_cluster::testing::coverage::mark;
use ringhold_shard::ShardState;
use ringhold_shard::locks::{Pause, Shards};
use ringhold_types::id::NamespaceId;
use ringhold_types::size::ByteSize;
use ringhold_types::time::Now;

use self::feature_level::FeatureLevel;
use self::layout_driver::{LayoutDriver, Preset, Report};
use self::refill::RefillTracker;
use self::stored_settings::StoredSettings;
use crate::commands::settings::MEMORY;
use crate::namespaces::configure;
use crate::state::NodeState;

/// How a process starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// It creates a cluster, and serves at once.
    Bootstrap,
    /// Its metadata log lists no other node.
    Restart,
    /// It serves no slot until the map assigns one.
    Join,
}

/// Takes locks with a bounded wait.
pub trait Locking {
    /// Returns `None` if a batch takes too long to end.
    fn try_pause<'s>(&mut self, shards: &'s Shards) -> Option<Pause<'s>>;

    /// Calls `step` on shard `idx` under its lock, then collects the shard's outputs. Does nothing
    /// and returns false if the shard stays locked.
    fn try_step(&mut self, now: Now, idx: usize, step: &dyn Fn(&mut ShardState)) -> bool;
}

/// An action for the caller. Outputs are in order, and are due even if their step was postponed.
#[derive(Debug)]
pub enum Output {
    /// Retry the requests that wait.
    RetryWaiting,
    /// No shard and no request uses an older view any more.
    Published(Arc<View>),
    /// Tell the operator about the layout of a namespace.
    Layout { namespace: NamespaceId, report: Report },
    /// Warn that a database of the [`Preset`] is sharded in this cluster.
    PresetIgnored { namespace: NamespaceId },
    /// Warn that this node cannot apply the cluster's memory limit.
    MemoryLimitRefused { why: String },
    /// Warn that this node has followed another to a limit of this many bytes.
    MemoryLimitRaised { limit: u64 },
    /// Warn that a lone node has restarted with a value other than the stored one, which applies.
    SettingOverridden { name: &'static str, given: String, stored: String },
    /// Warn that a move or a load of slots has cost this many entries.
    Displaced { count: u64 },
}

/// The node on which a step of the [`Lifecycle`] acts.
pub struct Context<'a> {
    pub now: Now,
    pub node: &'a NodeState,
    pub shards: &'a Shards,
    pub locking: &'a mut dyn Locking,
    pub out: &'a mut Vec<Output>,
}

impl std::fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("now", &self.now).finish_non_exhaustive()
    }
}

impl<'a> Context<'a> {
    fn try_pause(&mut self) -> Option<Pause<'a>> {
        self.locking.try_pause(self.shards)
    }
}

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

/// The state of a member's shards as a whole.
#[derive(Debug)]
pub struct Lifecycle {
    mode: Mode,
    layouts: LayoutDriver,
    level: FeatureLevel,
    refill: RefillTracker,
    settings: StoredSettings,
    isolation: switches::Isolation,
    ports: switches::PortRecord,
    /// Emptied once it has been applied or compared with the map.
    preset: Preset,
    memory: Option<u64>,
    /// The last view that was applied completely.
    view: Option<Arc<View>>,
    is_view_postponed: bool,
}

impl Lifecycle {
    /// Prepares empty shards. Call this before serving clients.
    ///
    /// `memory` is the limit in bytes while the cluster sets none, or `None` if the cluster's
    /// setting does not apply to this node.
    #[must_use]
    pub fn new(
        start: Start,
        mut preset: Preset,
        memory: Option<u64>,
        node: &NodeState,
        shards: &Shards,
    ) -> Self {
        let (mode, mut layouts) = match start {
            Start::Bootstrap => {
                mark("lifecycle.standalone");
                let mut layouts = LayoutDriver::default();
                layouts.start_alone(&std::mem::take(&mut preset));
                (Mode::Standalone(None), layouts)
            }
            Start::Restart => {
                mark("lifecycle.restarting");
                // Requests can wait for their slots only under a view.
                node.latest_view.set(View::of_non_member());
                node.users.await_map();
                (Mode::Restarting, LayoutDriver::suspended())
            }
            Start::Join => {
                mark("lifecycle.replicated");
                replicate_without_slots(node, shards, &mut shards.pause());
                node.users.await_map();
                (Mode::Replicated, LayoutDriver::default())
            }
        };
        layouts.apply(&Map::unknown(), node, shards, node.started);
        for namespace in node.namespaces.all() {
            configure(shards, &namespace, node.started).expect("only a quota needs memory");
        }
        let (refill, settings) = (RefillTracker::default(), StoredSettings::new(node));
        Self {
            mode,
            layouts,
            level: FeatureLevel::default(),
            refill,
            settings,
            isolation: switches::Isolation::default(),
            ports: switches::PortRecord::default(),
            preset,
            memory,
            view: None,
            is_view_postponed: false,
        }
    }

    /// Returns whether the shards have no replication state.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        matches!(self.mode, Mode::Standalone(_) | Mode::Restarting)
    }

    /// Returns whether the node is standalone and waits for no change of the map.
    #[must_use]
    pub fn is_settled_alone(&self, map: &Map) -> bool {
        matches!(self.mode, Mode::Standalone(_))
            && !self.layouts.holds_back()
            && !map.needs_upgrade()
    }

    /// Returns whether the last [`Self::try_publish`] has to be repeated.
    #[must_use]
    pub fn is_view_postponed(&self) -> bool {
        self.is_view_postponed
    }

    /// Applies as much of `view` as the locks allow. Returns whether that is all of it.
    pub fn try_publish(&mut self, view: &Arc<View>, ctx: &mut Context<'_>) -> bool {
        self.is_view_postponed = self.publish(view, ctx).is_none();
        !self.is_view_postponed
    }

    /// Does the periodic work, and returns the commands to propose.
    pub fn tick(&mut self, ctx: &mut Context<'_>) -> Vec<Command> {
        let (node, now) = (ctx.node, ctx.now.instant);
        ctx.out.extend(self.refill.tick(node, now).map(|count| Output::Displaced { count }));
        self.view.iter().for_each(|view| self.isolation.tick(view, node, now));
        let mut commands = self.step_layouts(ctx).unwrap_or_default();
        commands.extend(self.view.as_ref().and_then(|view| self.settings.store(view, node, now)));
        commands.extend(self.view.as_ref().and_then(|view| self.level.poll(&view.map, now)));
        commands.extend(self.view.as_ref().and_then(|view| self.ports.poll(view, node, now)));
        let review = |view| node.write_log.review(view, node.budget.limit(), now);
        commands.extend(self.view.as_deref().and_then(review));
        commands
    }

    /// Advances layout changes. Returns `None` if the shards are not ready for that.
    fn step_layouts(&mut self, ctx: &mut Context<'_>) -> Option<Vec<Command>> {
        let view = self.view.clone().filter(|_| !self.is_view_postponed)?;
        self.apply_layouts(&view.map, ctx)?;
        self.convert_empty(&view, ctx)?;
        let stepped = self.layouts.step(&view, ctx.node, ctx.now);
        let reports = stepped.reports.into_iter();
        ctx.out.extend(reports.map(|(namespace, report)| Output::Layout { namespace, report }));
        self.apply_layouts(&view.map, ctx)?;
        if matches!(self.mode, Mode::HeldBack) && !self.layouts.holds_back() {
            // All shards get the view or none does, because the member machine counts it as
            // applied.
            let mut pause = ctx.try_pause()?;
            ctx.shards.write_each().for_each(|mut it| it.set_view(ctx.now, Arc::clone(&view)));
            pause.route_by(view);
            self.mode = Mode::Replicated;
            ctx.out.push(Output::RetryWaiting);
        }
        Some(stepped.commands)
    }

    /// Gives the empty namespaces of a standalone node their `single` layout.
    fn convert_empty(&mut self, view: &View, ctx: &mut Context<'_>) -> Option<()> {
        let mut due = self.layouts.unconverted(view);
        if due.is_empty()
            || !matches!(self.mode, Mode::Standalone(_))
            || ctx.node.loading.is_active()
        {
            return Some(());
        }
        // The keys of the others move when a second node joins.
        let is_empty = |shard: &ShardState, id: NamespaceId| shard.store().entry_count(id) == 0;
        due.retain(|&id| {
            let seen = Cell::new(true);
            let check = |shard: &mut ShardState| seen.set(seen.get() && is_empty(shard, id));
            (0..ctx.shards.count())
                .all(|idx| ctx.locking.try_step(ctx.now, idx, &check) && seen.get())
        });
        for id in due {
            let _pause = ctx.try_pause()?;
            if ctx.shards.read_each().all(|shard| is_empty(&shard, id)) {
                self.layouts.convert(id);
                self.layouts.apply(&view.map, ctx.node, ctx.shards, ctx.now);
            }
        }
        Some(())
    }

    /// Stops serving all slots if this node is standalone and no client has written to it. Returns
    /// whether it did, or `None` if a long request is running.
    pub fn stop_serving_if_unused(&mut self, ctx: &mut Context<'_>) -> Option<bool> {
        if !self.is_standalone() {
            return Some(false);
        }
        let mut pause = ctx.try_pause()?;
        let is_empty = ctx.shards.read_each().all(|shard| shard.store().stats().entries == 0);
        let is_unused =
            is_empty && ctx.node.write_count() == 0 && ctx.node.tunables.unstored().is_empty();
        if is_unused {
            replicate_without_slots(ctx.node, ctx.shards, &mut pause);
            self.mode = Mode::Replicated;
        }
        Some(is_unused)
    }

    fn publish(&mut self, view: &Arc<View>, ctx: &mut Context<'_>) -> Option<()> {
        ctx.node.write_log.announce(view);
        self.refill.follow(view, ctx.node, ctx.now.instant);
        if matches!(self.mode, Mode::Restarting) {
            self.finish_restart(view, ctx)?;
        }
        // This comes first, because a node that has its users serves clients.
        if !ctx.node.functions.is_current(&view.map) {
            let _pause = ctx.try_pause()?;
            ctx.node.functions.follow(&view.map);
        }
        self.apply_layouts(&view.map, ctx)?;
        apply_namespaces(ctx.node, &view.map);
        self.settings.apply(view, ctx)?;
        if let Mode::Standalone(last) = &mut self.mode {
            if view.is_standalone() {
                *last = Some(Arc::clone(view));
            } else {
                let last = Arc::clone(last.as_ref().unwrap_or(view));
                self.leave_standalone(last, &view.map, ctx)?;
            }
        }
        if matches!(self.mode, Mode::Replicated) {
            set_view(view, ctx)?;
            self.compare_preset(view, ctx.out);
        }
        self.follow_backups(&view.map, ctx)?;
        ctx.node.loading.follow(view);
        ctx.node.latest_view.set(Arc::clone(view));
        ctx.node.write_log.follow(&view.map);
        switches::follow_role(view, ctx.node);
        self.apply_memory_limit(&view.map, ctx);
        if let Some(limit) = view.map.assigned_memory(view.me.node).filter(|_| self.view.is_none())
        {
            let refusal = ctx.node.budget.set_limit(limit).err();
            ctx.out.extend(refusal.map(|it| Output::MemoryLimitRefused { why: it.to_string() }));
        }
        if let Some(before) = self.view.replace(Arc::clone(view)) {
            switches::announce(&before, view, ctx.node);
            ctx.out.extend(stored_settings::follow_raise(&before.map, &view.map, ctx.node));
        }
        ctx.out.push(Output::Published(Arc::clone(view)));
        Some(())
    }

    fn follow_backups(&self, map: &Map, ctx: &mut Context<'_>) -> Option<()> {
        let jobs = |map: &Map| (map.backups().begun_count, map.backups().saved_number);
        let follow = |shard: &mut ShardState| shard.follow_backups(map.backups());
        let is_done = self.view.as_ref().map_or((0, 0), |it| jobs(&it.map)) == jobs(map)
            || (0..ctx.shards.count()).all(|idx| ctx.locking.try_step(ctx.now, idx, &follow));
        is_done.then_some(())
    }

    /// Applies changed layouts and the map's namespaces. A request never sees one without the
    /// other.
    fn apply_layouts(&mut self, map: &Map, ctx: &mut Context<'_>) -> Option<()> {
        if !self.layouts.is_current(map) {
            let _pause = ctx.try_pause()?;
            apply_namespaces(ctx.node, map);
            self.layouts.apply(map, ctx.node, ctx.shards, ctx.now);
        }
        Some(())
    }

    /// Leaves [`Mode::Restarting`] if `view` shows how the node continues.
    fn finish_restart(&mut self, view: &View, ctx: &mut Context<'_>) -> Option<()> {
        let (map, shards, mut pause) = (&view.map, ctx.shards, ctx.try_pause()?);
        if map.nodes().count() > 1
            || map.settings.insync_min > 1
            || map.colocations().round.is_some()
        {
            mark("lifecycle.restarted-in-cluster");
            replicate_without_slots(ctx.node, shards, &mut pause);
            self.layouts.start_in_cluster(map, ctx.node);
            self.mode = Mode::Replicated;
        } else if map.configs().all(|(config, _)| config.primary == Some(view.me)) {
            mark("lifecycle.restarted-alone");
            ctx.out.extend(self.settings.overrides(view, ctx.node));
            shards.write_each().for_each(|mut shard| shard.settle_loads(view));
            // Only an empty database can take on another layout.
            let is_empty = |id: &mut NamespaceId| shards.read_each().all(|it| it.entries(*id) == 0);
            let databases = self.preset.databases.extract_if(.., is_empty).collect();
            self.layouts.start_alone(&Preset { databases, is_per_slot: false, ..self.preset });
            self.compare_preset(view, ctx.out);
            self.mode = Mode::Standalone(None);
        }
        Some(())
    }

    /// Switches the shards to replicated mode under `last`, the last standalone view.
    fn leave_standalone(
        &mut self,
        last: Arc<View>,
        map: &Map,
        ctx: &mut Context<'_>,
    ) -> Option<()> {
        let (node, shards, mut pause) = (ctx.node, ctx.shards, ctx.try_pause()?);
        enable_replication(node, shards, |idx| {
            Replicas::standalone(Arc::clone(&last), idx, shards.count())
        });
        self.layouts.start_in_cluster(map, node);
        self.layouts.apply(map, node, shards, ctx.now);
        pause.route_by(last);
        self.mode = if self.layouts.holds_back() {
            mark("lifecycle.held-back");
            Mode::HeldBack
        } else {
            Mode::Replicated
        };
        Some(())
    }

    /// Reports the configured databases that are sharded in the cluster. The first node may still
    /// be applying its own preset until another node holds data.
    fn compare_preset(&mut self, view: &View, out: &mut Vec<Output>) {
        let is_mine = |(config, _): (&SlotConfig, u16)| config.isr.contains(&view.me);
        if self.preset.databases.is_empty() || !view.map.configs().any(is_mine) {
            return;
        }
        let sharded = self.preset.databases.drain(..).filter(|&id| !view.map.is_single(id));
        out.extend(sharded.map(|namespace| Output::PresetIgnored { namespace }));
    }

    /// Applies the cluster's memory limit if it has changed since the previous map.
    fn apply_memory_limit(&self, map: &Map, ctx: &mut Context<'_>) {
        let before = self.view.as_ref().map_or(0, |view| view.map.memory);
        let Some(own) = self.memory else {
            // The change has cleared the limits of all nodes, but does not apply to this one.
            let assigned = self.view.as_ref().and_then(|it| it.map.assigned_memory(it.me.node));
            if let Some(limit) = assigned.filter(|_| map.memory != before) {
                ctx.node.tunables.unstored().insert(MEMORY.into(), Some(limit.to_string().into()));
            }
            return;
        };
        let limit = match map.memory {
            configured if configured == before => return,
            0 => own,
            configured => configured,
        };
        let refusal = if limit > 2 * own {
            Some(format!("{} exceeds the memory available on this machine", ByteSize(limit)))
        } else {
            ctx.node.budget.set_limit(limit).err().map(|error| error.to_string())
        };
        ctx.out.extend(refusal.map(|why| Output::MemoryLimitRefused { why }));
    }
}

fn apply_namespaces(node: &NodeState, map: &Map) {
    node.namespaces.apply_map(map);
    node.users.follow(map, &node.namespaces);
}

/// Gives `view` to each shard that is not locked, and routes by it once all have it.
fn set_view(view: &Arc<View>, ctx: &mut Context<'_>) -> Option<()> {
    let now = ctx.now;
    let set = |shard: &mut ShardState| {
        if shard.replicas().is_some_and(|it| !Arc::ptr_eq(it.view(), view)) {
            shard.set_view(now, Arc::clone(view));
        }
    };
    if (0..ctx.shards.count()).filter(|&idx| !ctx.locking.try_step(now, idx, &set)).count() > 0 {
        return None;
    }
    ctx.try_pause()?.route_by(Arc::clone(view));
    ctx.out.push(Output::RetryWaiting);
    Some(())
}

/// Switches the empty shards to replicated mode, in which they serve no slot yet.
fn replicate_without_slots(node: &NodeState, shards: &Shards, pause: &mut Pause<'_>) {
    let view = View::of_non_member();
    enable_replication(node, shards, |idx| Replicas::new(Arc::clone(&view), idx, shards.count()));
    pause.route_by(view);
}

/// Switches every shard to replicated mode. No worker may be in a batch.
fn enable_replication(node: &NodeState, shards: &Shards, replicas: impl Fn(usize) -> Replicas) {
    let log_excess = shards.read(0).new_log_excess();
    for (idx, mut shard) in shards.write_each().enumerate() {
        let content_types = Arc::clone(&node.content_types);
        shard.enable_replication(replicas(idx), content_types, Arc::clone(&log_excess));
    }
}
