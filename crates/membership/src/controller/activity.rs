//! Reacts to busy and stuck workers (docs/design/replication.md, section 8.5).
//!
//! A busy member sends notices, so that the others wait for it. A stuck member answers no peer's
//! heartbeat, so that its slots fail over, and reports no failure, so that it gains no slot.

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::busy::{self, Activity};
use ringhold_cluster::timing::HEARTBEAT_PERIOD;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::{Controller, Destination, Output, send};

/// Interval between notices to the members that are not heartbeat peers. They only forward
/// requests, and in a large cluster they are many.
const BROADCAST_PERIOD: Duration = Duration::from_millis(500);

/// The controller's knowledge of this node's workers.
#[derive(Debug, Default)]
pub(super) struct Workers {
    activity: Activity,
    /// Whether a long request keeps the shards from applying the published view.
    pub(super) is_view_postponed: bool,
    notified_at: Instant,
    broadcast_at: Instant,
}

impl Workers {
    pub(super) fn is_stuck(&self) -> bool {
        self.activity == Activity::Stuck
    }
}

impl Controller {
    pub(super) fn on_activity(&mut self, now: Instant, activity: Activity, out: &mut Vec<Output>) {
        self.workers.activity = activity;
        let (Activity::Busy { since }, Some(me)) = (activity, self.me) else { return };
        self.pace.busy_at = now;
        self.view.busy().record(me, now.since(since), now);
        if now.since(self.workers.notified_at) < HEARTBEAT_PERIOD {
            return;
        }
        self.workers.notified_at = now;
        let recipients = if now.since(self.workers.broadcast_at.max(since)) >= BROADCAST_PERIOD {
            self.workers.broadcast_at = now;
            self.map.members().filter(|member| *member != me).collect()
        } else {
            self.peers()
        };
        let beat = busy::notice(now.since(since));
        for member in recipients {
            send(Destination::Member(member), Control::Beat { beat }, out);
        }
    }

    pub(super) fn kill_scripts(&self, out: &mut Vec<Output>) {
        for member in self.map.members().filter(|member| self.me.is_some_and(|me| me != *member)) {
            send(Destination::Member(member), Control::Beat { beat: busy::KILL_SCRIPTS }, out);
        }
    }

    /// Keeps a stuck member alive while it has a replica that no other member has taken over. The
    /// worker may only be slow, and a declaration of death would reset the slot.
    pub(super) fn tick_stuck(&mut self, now: Instant, me: Member, out: &mut Vec<Output>) {
        let has_replica = self.map.configs().any(|(config, _)| config.isr.contains(&me));
        if has_replica || self.leader() == Some(me) {
            self.send_meta_heartbeat(now, me, out);
        }
    }
}
