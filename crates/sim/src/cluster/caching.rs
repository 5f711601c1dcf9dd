//! The workload of `--values caching`: ordinary clients pipeline reads and writes of documents in a
//! database with nearest reads, whose compression is turned on and off.
//!
//! Each write raises the revision of its document, and every read must return a whole revision. It
//! must be the newest that any client has seen, including the earlier requests of its pipeline. If
//! the nodes disagree about the slot's replicas, it may be [`STALENESS_MAX`] older.

mod client;

use self::client::{Client, name_of};
use super::conditions::Conditions;
use super::nodes;
use super::replica_reads::STALENESS_MAX;
use super::{Cluster, Variant, newest_map};
use crate::check::Anomaly;
use crate::history::Key;
use crate::host::HostKind;
use crate::machine::{HostId, Machine, StartContext};
use crate::swarm::Mix;
use crate::time::Moment;
use crate::world::World;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::caching::Caching;
use ringhold_cluster::map::command::Command;
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::slot::Slot;
use std::collections::BTreeMap;
use std::rc::Rc;

pub(super) const DATABASE: NamespaceId = super::layouts::DATABASE;
const DOCUMENT_COUNT: u32 = 24;
/// The documents share this many hash tags.
const TAG_COUNT: u32 = 6;
/// Compression is off for the last fifth of each period of this many pipelines.
const PERIOD_COUNT: u64 = 1000;

/// A client's step, which the checker times with the global clock.
#[derive(Debug)]
enum Event {
    Sent,
    /// The documents and revisions in the replies to a pipeline, or what was wrong with one.
    Received(Result<Vec<(u32, u64)>, String>),
}

/// The slot of a tag and the version of its configuration, if all nodes agree on them.
type Agreement = Option<(Slot, MapIdx)>;

/// The observations of all clients of this workload.
#[derive(Debug, Default)]
pub(super) struct Documents {
    unchecked: Option<Event>,
    pub(super) has_clients: bool,
    pipeline_count: u64,
    /// The revision in the latest reply, on which the next write builds.
    latest: BTreeMap<u32, u64>,
    sent: BTreeMap<HostId, (Moment, Vec<Agreement>)>,
    /// For each document, in ascending order of time and revision.
    observations: BTreeMap<u32, Vec<(Moment, u64)>>,
}

impl Documents {
    /// Returns what a member with this map proposes.
    pub(super) fn command(&self, map: &Map) -> Option<Command> {
        let is_compressed = self.pipeline_count % PERIOD_COUNT < PERIOD_COUNT / 5 * 4;
        let caching = Caching { is_compressed, reads_nearest: true, ..Caching::default() };
        (self.pipeline_count > 0 && map.caching().get(&DATABASE) != Some(&caching))
            .then_some(Command::SetCaching { namespace: DATABASE, caching })
    }
}

pub(super) fn add_clients(world: &mut World, mix: &Mix, conditions: &Rc<Conditions>) {
    conditions.documents.borrow_mut().has_clients = true;
    for node in (0..mix.nodes).map(HostId) {
        let conditions = Rc::clone(conditions);
        let factory = move |birth: &StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Client::new(node, birth.seed, Rc::clone(&conditions)))
        };
        world.add_host(HostKind::Client, Box::new(factory));
    }
}

fn agreement(world: &World, tag: u32) -> Agreement {
    let name = name_of(tag);
    let mut opinions = nodes(world).filter_map(|node| {
        let slot = node.slot_of(DATABASE, name.as_bytes());
        Some((slot, node.shards().routes().as_ref()?.map.slot(slot).ver))
    });
    let (slot, ver) = opinions.next()?;
    (newest_map(world)?.slot(slot).ver == ver && opinions.all(|it| it == (slot, ver)))
        .then_some((slot, ver))
}

impl Cluster {
    /// Checks the step that `client` has just taken.
    pub(super) fn check_documents(&self, world: &World, client: HostId) -> Result<(), Anomaly> {
        let log = &mut *self.conditions.documents.borrow_mut();
        let Some(event) = log.unchecked.take() else { return Ok(()) };
        let agreements = Vec::from_iter((0..TAG_COUNT).map(|it| agreement(world, it)));
        let Event::Received(replies) = event else {
            log.sent.insert(client, (world.now(), agreements));
            return Ok(());
        };
        let (sent_at, agreements_before) = &log.sent[&client];
        let mut own = BTreeMap::new();
        for (document, revision) in replies.map_err(|text| Anomaly { kind: "wrong-value", text })? {
            log.latest.insert(document, revision);
            let tag = (document % TAG_COUNT) as usize;
            let is_steady = agreements[tag].is_some() && agreements[tag] == agreements_before[tag];
            let seen = log.observations.entry(document).or_default();
            let is_required =
                |at: Moment| *sent_at > if is_steady { at } else { at.after(STALENESS_MAX) };
            let required = seen.iter().rfind(|it| is_required(it.0)).map(|it| it.1);
            let required = required.max(own.insert(document, revision).filter(|_| is_steady));
            if Some(revision) < required && !self.may_have_lost_document(document, world) {
                let text = format!(
                    "{client:?} found {revision} of document {document} at {sent_at}, not {required:?}"
                );
                return Err(Anomaly { kind: "stale-replica", text });
            }
            if seen.last().is_none_or(|it| it.1 < revision) {
                seen.push((world.now(), revision));
            }
        }
        Ok(())
    }

    fn may_have_lost_document(&self, document: u32, world: &World) -> bool {
        let home = self.conditions.moves.borrow().as_ref().map(|_| Slot::home_of(DATABASE));
        let mut slots = home.into_iter().chain([Slot::of_key(name_of(document).as_bytes())]);
        matches!(self.variant, Variant::Relaxed | Variant::Takeover)
            || self
                .invariants
                .newest_map()
                .is_none_or(|map| slots.any(|it| map.slot(it).generation.resets() > 0))
            || world.history().unchecked_keys.contains(&Key(0))
            || world.history().evictable_from(Key(0)) <= world.now()
    }
}
