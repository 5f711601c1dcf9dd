//! What a run tells all its nodes and clients while it goes on.
//!
//! A client has one operation at a time, so faults would lower the rate of operations. Clients therefore hurry while the run is behind
//! its rate; when it is far behind, probes join them, which only read and do not wait for long.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use ringhold_cluster::replication::message::{Body, Message};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use crate::cluster::groups;
use crate::time::SECOND;
use crate::world::World;

/// Operations a simulated second that clients aim at.
pub const RATE: u32 = 530;
/// With so many operations missing, probes help. A run of full length that ends with as many missing still counts.
const DEFICIT_MAX: u64 = 800;

/// The conditions of one run.
#[derive(Debug, Default)]
pub struct Conditions {
    /// Operations that are missing for [`RATE`].
    deficit: Cell<u64>,
    /// Whether nodes have little memory, and clients write long values.
    pub is_tight: Cell<bool>,
    /// Whether clients write long values and probes read, all the time.
    pub is_heavy: Cell<bool>,
    /// Whether messages about slots are falsified, so that a check of their receiver fails.
    pub is_garbling: Cell<bool>,
    /// To whom one was, of each slot: that copy may become void.
    garbled: RefCell<BTreeMap<Slot, Member>>,
}

impl Conditions {
    /// Gives the operation that a message names another epoch, once in a run for each slot with keys. In half of them that strikes a backup, in the others a new primary.
    pub fn garble(&self, to: Member, message: &mut Message) {
        let Some((group, slot)) = groups().find(|it| it.1 == message.slot) else { return };
        let position = match (&mut message.body, group % 2) {
            (Body::Replicate { prev, .. }, 0) => prev,
            (Body::SyncAck { last, .. }, 1) => last,
            _ => return,
        };
        self.garbled.borrow_mut().entry(slot).or_insert_with(|| {
            position.epoch = position.epoch.next();
            to
        });
    }

    /// Whether a member was sent a falsified message about a slot.
    #[must_use]
    pub fn was_garbled(&self, slot: Slot, to: Option<Member>) -> bool {
        self.garbled.borrow().get(&slot).is_some_and(|&it| Some(it) == to)
    }

    /// Compares what clients have invoked with the rate.
    pub fn measure(&self, world: &World) {
        let due = world.now().0 * u64::from(RATE) / SECOND;
        self.deficit.set(due.saturating_sub(world.history().records().len() as u64));
    }

    /// Whether clients are to hurry.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.deficit.get() > 0
    }

    /// Whether probes are to help them.
    #[must_use]
    pub fn needs_probes(&self) -> bool {
        self.deficit.get() > DEFICIT_MAX || self.is_heavy.get()
    }
}
