//! Joins the signals, `SHUTDOWN` and the end of the node's membership into one queue.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::Builder;
use std::time::Duration;

use anyhow::Context as _;
use ringhold::settings::Settings;
use ringhold::{Membership, MembershipEnd, Notice};
use ringhold_node::state::{Shutdown, ShutdownHook};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The number of events that can wait. A worker must not wait, so it drops a further `SHUTDOWN`.
const EVENTS_MAX: usize = 16;

/// Like a signal handler, the hook for `SHUTDOWN` belongs to the process.
static SENDER: OnceLock<SyncSender<Event>> = OnceLock::new();

pub(super) enum Event {
    /// `SIGHUP`
    Reload,
    /// `SIGTERM` or `SIGINT`
    Stop,
    Shutdown(Shutdown),
    /// The membership is over. There is no reason if the cluster has released the node.
    Ended(Option<Arc<MembershipEnd>>),
}

pub(super) struct Events(Receiver<Event>);

impl Events {
    /// Handles the signals from now on, and `SHUTDOWN` for the node that gets `settings`.
    pub(super) fn install(settings: &mut Settings) -> anyhow::Result<Self> {
        let (sender, receiver) = sync_channel(EVENTS_MAX);
        SENDER.set(sender).expect("a process serves once");
        settings.redis.on_shutdown = Some(ShutdownHook {
            request: |shutdown| {
                drop(SENDER.get().map(|sender| sender.try_send(Event::Shutdown(shutdown))));
            },
            saves: settings.snapshot_dir.is_some(),
        });
        let mut signals =
            Signals::new([SIGTERM, SIGINT, SIGHUP]).context("cannot install signal handlers")?;
        Builder::new().name("signals".to_owned()).spawn(move || {
            for signal in signals.forever() {
                send(if signal == SIGHUP { Event::Reload } else { Event::Stop });
            }
        })?;
        Ok(Self(receiver))
    }

    pub(super) fn next(&self) -> Event {
        self.0.recv().expect("the sender is never dropped")
    }

    pub(super) fn next_within(&self, timeout: Duration) -> Option<Event> {
        self.0.recv_timeout(timeout).ok()
    }

    /// Returns whether a stop signal is waiting, and removes it.
    pub(super) fn take_pending_stop(&self) -> bool {
        self.0.try_iter().any(|event| matches!(event, Event::Stop))
    }
}

/// Reports the end of `membership` as an event.
pub(super) fn watch(membership: Membership) -> std::io::Result<()> {
    let wait = move || {
        while let Some(notice) = membership.next() {
            if let Notice::Ended(why) = notice {
                return send(Event::Ended(Some(why)));
            } else if matches!(notice, Notice::Removed) {
                return send(Event::Ended(None));
            }
        }
    };
    Builder::new().name("membership".to_owned()).spawn(wait).map(drop)
}

fn send(event: Event) {
    // The receiver is gone once the process is about to exit.
    drop(SENDER.get().map(|sender| sender.send(event)));
}
