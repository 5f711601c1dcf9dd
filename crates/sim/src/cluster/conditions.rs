//! What a run tells all its nodes and clients while it goes on.
//!
//! A client has one operation at a time, so faults would lower the rate of operations. Clients therefore hurry while the run is behind
//! its rate; when it is far behind, probes join them, which only read and do not wait for long.

use std::cell::Cell;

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
}

impl Conditions {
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
    pub fn is_far_behind(&self) -> bool {
        self.deficit.get() > DEFICIT_MAX
    }
}
