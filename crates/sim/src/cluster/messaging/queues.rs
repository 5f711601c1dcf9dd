//! Checks that every acknowledged element is delivered once or is still stored.
//!
//! The only exception is a pop whose reply never reached its client, which may have taken one
//! element. A move has no exception. A pop from several queues must also prefer the earlier ones.

use std::collections::BTreeMap;

use super::Tick;
use crate::check::Anomaly;

#[derive(Debug, Default)]
pub(super) struct Log {
    /// By the tick at which the push was sent, which is also the element's value.
    pub(super) elements: BTreeMap<Tick, Element>,
    /// The queues of the pops without a definite reply, by the tick at which they were sent.
    pub(super) open_pops: BTreeMap<Tick, Vec<u32>>,
    /// The pops that have passed over some queues.
    pub(super) skips: Vec<Skip>,
}

#[derive(Debug)]
pub(super) struct Skip {
    pub(super) queues: Vec<u32>,
    /// The pop took effect between these ticks.
    pub(super) period: [Tick; 2],
}

#[derive(Debug, Default)]
pub(super) struct Element {
    pub(super) queue: u32,
    pub(super) is_staged: bool,
    pub(super) acknowledged_at: Option<Tick>,
    /// When the pop was sent that has delivered it.
    pub(super) requested_at: Option<Tick>,
    pub(super) deliveries: Vec<Tick>,
}

impl Log {
    pub(super) fn check_delivered_once(&self) -> Result<(), Anomaly> {
        match self.elements.iter().find(|(_, it)| it.deliveries.len() > 1) {
            Some(twice) => Err(Anomaly { kind: "delivered-twice", text: format!("{twice:?}") }),
            None => Ok(()),
        }
    }

    /// Checks that no pop has passed over a queue that had an element throughout.
    pub(super) fn check_priority(&self) -> Result<(), Anomaly> {
        for skip @ Skip { queues, period: [start, end] } in &self.skips {
            let was_present = |it: &Element| {
                !it.is_staged
                    && it.acknowledged_at.is_some_and(|at| at < *start)
                    && it.requested_at.is_some_and(|at| at > *end)
                    && queues.contains(&it.queue)
            };
            if let Some(element) = self.elements.range(..*start).find(|it| was_present(it.1)) {
                return Err(Anomaly { kind: "priority", text: format!("{skip:?} {element:?}") });
            }
        }
        Ok(())
    }

    /// Checks the elements that left `queue` up to tick `until`.
    pub(super) fn check_conserved(
        &self,
        queue: u32,
        stored: &[String],
        until: Tick,
    ) -> Result<(), Anomaly> {
        let mut pops = self.open_pops.iter().filter(|(_, it)| it.contains(&queue));
        let mut missing = Vec::new();
        for (&value, element) in self.elements.iter().filter(|(_, it)| it.queue == queue) {
            let count = element.deliveries.len()
                + stored.iter().filter(|it| it.parse() == Ok(value)).count();
            if count > 1 {
                return Err(Anomaly {
                    kind: "delivered-twice",
                    text: format!("{value} is still stored: {element:?}"),
                });
            } else if count == 0 && element.acknowledged_at.is_some() {
                // It had left the queue by the time that a later element was delivered.
                let later = self.elements.range(value..).map(|(_, it)| it);
                let later =
                    later.filter(|it| (it.queue, it.is_staged) == (queue, element.is_staged));
                missing.push((
                    later.flat_map(|it| &it.deliveries).min().map_or(Tick::MAX, |it| *it),
                    value,
                ));
            }
        }
        missing.sort_unstable();
        for (gone_by, value) in missing.into_iter().filter(|it| it.0 <= until) {
            if pops.next().is_none_or(|(sent_at, _)| gone_by < *sent_at) {
                return Err(Anomaly {
                    kind: "element-lost",
                    text: format!("{value} of queue {queue}"),
                });
            }
        }
        Ok(())
    }
}
