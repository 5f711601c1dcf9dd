//! Checks that a removal right behind a push takes no element from a blocked reader.
//!
//! One client blocks on a list. Once it must be among the waiters, another pushes an element and
//! tries to remove it. A new map or a fault makes waiters register again, so it ends the trial.

use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};

use super::DELIVERY_TIME;
use crate::check::Anomaly;
use crate::cluster::nodes;
use crate::time::Moment;
use crate::world::World;

/// A removal that has taken this long may have stopped waiting for the reader.
const PATIENCE: Duration = Duration::from_millis(150);

#[derive(Debug, Default)]
pub(super) struct Trial {
    /// The connection of the reader, while it is blocked.
    reader: Option<String>,
    /// The map under which it has been blocked in a calm cluster, and since when.
    undisturbed: Option<(MapIdx, Moment)>,
    is_registered: bool,
    /// When the push was sent, on the pusher's clock.
    pushed_at: Option<Instant>,
    is_overtaken: bool,
}

impl Trial {
    pub(super) fn begin(&mut self, reader: &str) {
        *self = Self { reader: Some(reader.to_owned()), ..Self::default() };
    }

    /// Ends the trial if `connection` is that of its reader.
    pub(super) fn end(&mut self, connection: &str) {
        if self.reader.as_deref() == Some(connection) {
            *self = Self::default();
        }
    }

    /// Returns whether the pusher is to push at `now`.
    pub(super) fn try_push(&mut self, now: Instant) -> bool {
        let is_due = self.is_registered && self.pushed_at.is_none();
        if is_due {
            self.pushed_at = Some(now);
        }
        is_due
    }

    /// Records that the pusher has removed its element.
    pub(super) fn on_removed(&mut self, now: Instant) {
        self.is_overtaken = self.pushed_at.is_some_and(|at| now.since(at) < PATIENCE);
    }

    /// Takes the newest `map` if the cluster is calm.
    pub(super) fn check(&mut self, map: Option<MapIdx>, world: &World) -> Result<(), Anomaly> {
        let Some(reader) = &self.reader else { return Ok(()) };
        let now = world.now();
        let Some((_, since)) = self.undisturbed.filter(|(idx, _)| Some(*idx) == map) else {
            let undisturbed = map.map(|idx| (idx, now));
            *self = Self { reader: self.reader.take(), undisturbed, ..Self::default() };
            return Ok(());
        };
        self.is_registered = now.since(since) >= DELIVERY_TIME;
        // A client may not have noticed that its connection is gone.
        if self.is_overtaken && nodes(world).any(|node| node.has_client(reader)) {
            let text = format!("a removal has taken the element of {reader}");
            return Err(Anomaly { kind: "reader-overtaken", text });
        }
        Ok(())
    }
}
