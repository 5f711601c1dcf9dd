//! Keeps an automatic restore from undoing a flush, at the cost of only the flushed namespaces.
//!
//! The client's node [records the flush](ringhold_cluster::map::flushes) in the map. Each node that
//! restores backups then writes a *flush file*: a backup of those namespaces, which replaces them
//! in all its earlier backups. The reply waits for the nodes whose backup a restore would choose.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::failover::neighbors::silent_peers;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::flushes::{FlushChange, FlushProgress, Flushes, Links};
use ringhold_cluster::map::view::View;
use ringhold_types::limits::DATABASES;
use ringhold_types::time::Instant;

use super::schedule::SILENCE_TIME;
use crate::namespaces::database_name;
use crate::state::NodeState;
use crate::state::unsaved::Unsaved;

/// A proposal is lost if the metadata leader fails.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// How long a reply waits for the metadata log.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay of a file that no reply waits for, per backup directory of the cluster. Each file
/// pauses writes briefly, so their rate must not grow with the number of nodes.
const DELAY_PER_DIRECTORY: Duration = Duration::from_millis(250);
/// The same delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Whether a flush would survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    Saved,
    Pending,
    /// No flush file will save it in time, so only a whole backup can.
    NeedsBackup,
}

/// The wait of one reply.
#[derive(Debug)]
pub struct FlushWait {
    /// The number of the request on this node.
    request: u64,
    /// A flush in the map that covers the request.
    recorded: Option<u64>,
    since: Instant,
    resend_at: Instant,
}

impl FlushWait {
    /// Starts the wait for namespaces that have been flushed.
    #[must_use]
    pub fn new(names: Vec<String>, node: &NodeState, now: Instant) -> Self {
        let request = node.process.unsaved.request(names);
        Self { request, recorded: None, since: now, resend_at: now }
    }

    /// Returns the state of the flush, and calls `propose` if the map still lacks it.
    pub fn poll(
        &mut self,
        node: &NodeState,
        now: Instant,
        mut propose: impl FnMut(Command),
    ) -> Durability {
        let unsaved = &node.process.unsaved;
        let Some(view) = node.latest_view.get().filter(|_| !unsaved.is_preloaded()) else {
            return Durability::NeedsBackup;
        };
        let (flushes, by) = (view.map.flushes(), view.me);
        if flushes.last_request(by) >= self.request {
            self.recorded.get_or_insert(flushes.count);
        } else if now >= self.resend_at {
            self.resend_at = now.after(RESEND_INTERVAL);
            unreported_links(&view, node).into_iter().for_each(&mut propose);
            propose(Command::Flush {
                by,
                change: unsaved.requests_after(flushes.last_request(by)),
            });
        }
        let is_stuck = node.process.is_draining.load(Relaxed)
            || view.busy().has_passed(COMMIT_TIMEOUT, self.since, now)
                && (self.recorded.is_none()
                    || !view.has_quorum(now)
                    || has_silent_source(&view, now));
        match self.recorded.map_or(Durability::Pending, |it| durability(it, &view.map)) {
            Durability::Pending if is_stuck => Durability::NeedsBackup,
            state @ (Durability::Saved | Durability::Pending | Durability::NeedsBackup) => state,
        }
    }
}

/// Reports the databases that have exchanged keys through this node.
#[derive(Debug, Default)]
pub(crate) struct LinkReport {
    resend_at: Instant,
}

impl LinkReport {
    pub(crate) fn poll(&mut self, view: &View, node: &NodeState, now: Instant) -> Option<Command> {
        let command = unreported_links(view, node).filter(|_| now >= self.resend_at)?;
        self.resend_at = now.after(RESEND_INTERVAL);
        Some(command)
    }
}

fn unreported_links(View { map, me, .. }: &View, node: &NodeState) -> Option<Command> {
    let links = node.process.unsaved.unreported_links(map)?;
    node.must_save_flush()
        .then_some(Command::Flush { by: *me, change: FlushChange::Link { links } })
}

/// Returns whether a node that must write the file is silent. The map may never declare it dead.
fn has_silent_source(view: &View, now: Instant) -> bool {
    let silent = silent_peers(view, now, SILENCE_TIME);
    view.map.restore_sources().any(|it| silent.contains(&it))
}

fn durability(flush: u64, map: &Map) -> Durability {
    let states = map.restore_sources().map(|source| match map.flushes().progress_of(source.node) {
        FlushProgress { saved, .. } if saved >= flush => Durability::Saved,
        FlushProgress { failed, .. } if failed < flush && map.is_alive(source) => {
            Durability::Pending
        }
        FlushProgress { .. } => Durability::NeedsBackup,
    });
    states.max().unwrap_or(Durability::Saved)
}

/// The next action for the caller of [`FlushSchedule::poll`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlushStep {
    /// Poll again after a pause or a change of the map.
    Wait,
    /// Propose the command, and then wait. It may be lost.
    Propose(Command),
    /// Write a flush file for these namespaces, and report the result to the schedule.
    Write(BTreeSet<Arc<str>>),
}

/// Decides when a node that restores backups writes a flush file.
#[derive(Debug, Default)]
pub struct FlushSchedule {
    /// The namespaces that no file has yet, and the last flush in the map that they cover.
    names: BTreeSet<Arc<str>>,
    count: u64,
    /// When a file is due even if no reply waits for it.
    due_at: Option<Instant>,
    /// The result of the last file, until the map has it.
    unreported: Option<FlushProgress>,
}

impl FlushSchedule {
    /// Returns the next step.
    pub fn poll(
        &mut self,
        View { map, me, .. }: &View,
        unsaved: &Unsaved,
        now: Instant,
    ) -> FlushStep {
        if let Some(progress) = self.unreported {
            let report = Command::Flush { by: *me, change: FlushChange::Advance { progress } };
            if map.is_changed_by(0, &report) {
                return FlushStep::Propose(report);
            }
            self.unreported = None;
        }
        let (flushes, own) = (map.flushes(), map.flushes().progress_of(me.node));
        let recorded = flushes.by_name.iter().filter(|(_, number)| **number > own.saved);
        self.names.extend(recorded.map(|(name, _)| Arc::clone(name)).chain(unsaved.take_flushed()));
        self.count = flushes.count;
        self.add_linked(unsaved.linked(map), map, own);
        if self.names.is_empty() && own.saved < self.count {
            self.saved();
        }
        // A file from before a restore would hide the entries to restore.
        if self.names.is_empty() || map.backups().is_all_lost() {
            return FlushStep::Wait;
        }
        let directory_count = map.backup_directories().map(|_| 1).sum::<u32>();
        let delay = DELAY_PER_DIRECTORY * directory_count;
        let is_due = now >= *self.due_at.get_or_insert_with(|| now.after(delay));
        let is_awaited =
            self.count > own.saved.max(own.failed) && map.restore_sources().any(|it| it == *me);
        if is_awaited || is_due { FlushStep::Write(self.names.clone()) } else { FlushStep::Wait }
    }

    /// Adds the `linked` namespaces if one of them is due. So it does after a new link, which the
    /// flush of a client on another node may have overtaken.
    fn add_linked(&mut self, linked: Links, map: &Map, own: FlushProgress) {
        let Flushes { by_name, linked_at, .. } = map.flushes();
        let overtaking = by_name.keys().filter(|_| *linked_at > own.saved);
        if self.names.iter().chain(overtaking).any(|name| linked.contains_name(name)) {
            let databases = (0..DATABASES).map(|number| database_name(number).into());
            let all = databases.chain(map.namespaces().map(|(_, it)| Arc::clone(&it.name)));
            self.names.extend(all.filter(|name| linked.contains_name(name)));
        }
    }

    /// Records that the file is durable.
    pub fn saved(&mut self) {
        let unreported = Some(FlushProgress { saved: self.count, failed: 0 });
        *self = Self { unreported, ..Self::default() };
    }

    /// Records that the file could not be written.
    pub fn failed(&mut self, now: Instant) {
        self.unreported = Some(FlushProgress { saved: 0, failed: self.count });
        self.due_at = Some(now.after(RETRY_DELAY));
    }
}
