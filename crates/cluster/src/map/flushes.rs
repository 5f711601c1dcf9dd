//! The record that nodes of 0.4.0 keep of their flushes, and of the backup directories that have
//! them. A later node only applies their commands, so that all have the same map.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use ringhold_types::id::{Member, NamespaceId, NodeId};
use ringhold_types::limits::{DATABASES, NAMESPACES_MAX};

use super::Map;
use super::history::ChangeId;
use crate::codec::{encoded_enum, encoded_struct};

/// Maximum number of names. Beyond it, the oldest one is forgotten.
const NAMES_MAX: usize = 4 * NAMESPACES_MAX;

/// The flushes of a cluster, which are numbered from 1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flushes {
    pub count: u64,
    /// The last flush of each namespace, including deleted ones.
    pub by_name: BTreeMap<Arc<str>, u64>,
    pub linked: Links,
    /// The last growth of that set, which counts as a flush without namespaces.
    pub linked_at: u64,
    /// The last request of each node.
    requests: BTreeMap<NodeId, ChangeId>,
    progress: BTreeMap<NodeId, FlushProgress>,
}
encoded_struct!(Flushes { count, by_name, linked, linked_at, requests, progress });

/// The namespaces that have exchanged keys. Saving only one of them could lose a key that was
/// moved, so they are saved together until a backup has the move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Links {
    /// One bit for each database, and one for all other namespaces.
    bits: u32,
    /// The number of the first backup that is sure to have all moves.
    pub until: u64,
}
encoded_struct!(Links { bits, until });

impl Links {
    /// Returns the links for a move under `map`. The next backup may have begun already.
    fn new(ids: impl IntoIterator<Item = NamespaceId>, map: &Map) -> Self {
        let bits = ids.into_iter().fold(0, |bits, id| bits | bit_of(id));
        Self { bits, until: map.backups().begun_count.saturating_add(2) }
    }

    /// Returns these links, or none if they have ended under `map`.
    fn in_effect(self, map: &Map) -> Self {
        if self.until > map.backups().saved_number { self } else { Self::default() }
    }

    /// Returns the links that cover what is in effect of both.
    fn union(self, other: Self, map: &Map) -> Self {
        let [one, other] = [self, other].map(|it| it.in_effect(map));
        Self { bits: one.bits | other.bits, until: one.until.max(other.until) }
    }
}

fn bit_of(id: NamespaceId) -> u32 {
    1 << id.0.min(DATABASES)
}

/// The last flush that a node has saved, and the last that it has failed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushProgress {
    pub saved: u64,
    pub failed: u64,
}
encoded_struct!(FlushProgress { saved, failed });

/// A member's report about flushes. A delayed copy has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlushChange {
    /// Records the namespaces of all the member's requests up to `number` as one flush.
    Record { number: u64, names: Vec<Arc<str>> },
    /// Raises the member's progress.
    Advance { progress: FlushProgress },
    /// Adds to [`Flushes::linked`].
    Link { links: Links },
}
encoded_enum!(FlushChange, "flush change" {
    1 => Record { number, names },
    2 => Advance { progress },
    3 => Link { links },
});

impl Flushes {
    /// Returns the number of the last request of `member` that is recorded, or 0.
    fn last_request(&self, member: Member) -> u64 {
        self.requests.get(&member.node).filter(|it| it.by == member).map_or(0, |it| it.number)
    }

    #[must_use]
    pub fn progress_of(&self, node: NodeId) -> FlushProgress {
        self.progress.get(&node).copied().unwrap_or_default()
    }

    fn record(&mut self, id: ChangeId, names: &[Arc<str>]) {
        self.requests.insert(id.by.node, id);
        self.count = self.count.saturating_add(1);
        for name in names {
            self.by_name.insert(Arc::clone(name), self.count);
            if self.by_name.len() > NAMES_MAX
                && let Some((oldest, _)) = self.by_name.iter().min_by_key(|it| it.1)
            {
                self.by_name.remove(&Arc::clone(oldest));
            }
        }
    }
}

impl Map {
    /// Returns the flushes since feature version 5.
    #[must_use]
    pub fn flushes(&self) -> &Flushes {
        static DISABLED: LazyLock<Flushes> = LazyLock::new(Flushes::default);
        self.version_5.as_ref().map_or_else(|| &*DISABLED, |it| &it.flushes)
    }

    /// Returns the members whose file a restore could choose: those with the newest backup, and the
    /// one that writes the next. They may be dead.
    fn restore_sources(&self) -> impl Iterator<Item = Member> {
        let backups = self.backups();
        let restoring = backups.directories.iter().filter(|(_, it)| it.is_restoring);
        let newest_ms = restoring.clone().map(|(_, it)| it.newest_ms).max().filter(|it| *it > 0);
        let writer = backups.job.map(|job| job.by.node);
        restoring
            .filter(move |(by, it)| Some(it.newest_ms) == newest_ms || Some(by.node) == writer)
            .map(|(by, _)| *by)
    }

    /// Returns the flushes with which feature version 5 begins. An earlier release has recorded no
    /// links, so any key may have moved since the last backup.
    pub(super) fn initial_flushes(&self) -> Flushes {
        let is_unknown = !self.has_always_supported(5) && self.restore_sources().next().is_some();
        let all = Links::new((0..=DATABASES).map(NamespaceId), self);
        Flushes { linked: if is_unknown { all } else { Links::default() }, ..Flushes::default() }
    }

    pub(super) fn change_flushes(&mut self, by: Member, change: &FlushChange) {
        let (is_alive, nodes) = (self.is_alive(by), Arc::clone(&self.nodes));
        let before = self.flushes().linked.in_effect(self);
        let linked = if let FlushChange::Link { links } = change {
            before.union(*links, self)
        } else {
            before
        };
        let Some(state) = self.version_5_mut().filter(|_| is_alive) else { return };
        let flushes = &mut state.flushes;
        match *change {
            FlushChange::Record { number, ref names } if number > flushes.last_request(by) => {
                flushes.record(ChangeId { by, number }, names);
                flushes.requests.retain(|id, _| nodes.contains_key(id));
                flushes.progress.retain(|id, _| nodes.contains_key(id));
            }
            // After a takeover, the log may lack flushes that the member has seen.
            FlushChange::Advance { progress: FlushProgress { saved, failed } }
                if saved.max(failed) <= flushes.count =>
            {
                let own = flushes.progress.entry(by.node).or_default();
                *own =
                    FlushProgress { saved: own.saved.max(saved), failed: own.failed.max(failed) };
            }
            FlushChange::Link { .. } => {
                flushes.linked = linked;
                if linked.bits != before.bits {
                    flushes.count = flushes.count.saturating_add(1);
                    flushes.linked_at = flushes.count;
                }
            }
            FlushChange::Record { .. } | FlushChange::Advance { .. } => {}
        }
    }
}
