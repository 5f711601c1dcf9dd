//! Records which slots with keys a node serves and how their logs grow, as input for
//! [`crate::check::relaxed`].

use ringhold_cluster::replication::{Phase, Replicas, Role};

use crate::check::relaxed::Serving;
use crate::cluster::{GROUPS, groups};
use crate::machine::{Output, Outputs};

/// The serving state of one node, with the changes not yet reported.
#[derive(Debug, Default)]
pub struct Journal {
    last: [Option<Serving>; GROUPS as usize],
    unreported: Vec<Output>,
}

impl Journal {
    /// Records the changes made by one step of a shard.
    pub(crate) fn record(&mut self, replicas: &Replicas) {
        for (group, slot) in groups().filter(|&(_, slot)| replicas.has(slot)) {
            let config = replicas.view().map.slot(slot);
            let is_serving =
                matches!(replicas.role(slot), Role::Primary(Phase::Serving | Phase::Quiesce(_)));
            let serving = is_serving.then(|| Serving {
                generation: config.generation.0,
                epoch: config.epoch.0,
                is_clean: config.is_clean,
                seq: replicas.last(slot).0,
            });
            if std::mem::replace(&mut self.last[group as usize], serving) != serving {
                self.unreported.push(Output::Serves { group, serving });
            }
        }
    }

    /// Reports the recorded changes to the history.
    pub(crate) fn report(&mut self, out: &mut Outputs) {
        self.unreported.drain(..).for_each(|output| out.push(output));
    }
}
