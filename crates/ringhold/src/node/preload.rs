//! Lets the `ringhold` program prepare a node that holds its clients.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_node::dispatch::READ_LEN;
use ringhold_server::shared::Shared;
use ringhold_types::id::NamespaceId;

use super::Node;

const POLL_PERIOD: Duration = Duration::from_millis(10);

#[doc(hidden)]
impl Node {
    /// Calls `action` once the node has next written a snapshot, or a backup that it would restore.
    pub fn after_next_save(&self, action: impl FnOnce() + Send + 'static) {
        self.supervisor.local.shared().after_save.set(Box::new(action));
    }

    /// Blocks until the node has restored a backup or has gone on without one, and until the slots
    /// that a restart has lost are reset.
    pub fn await_restore(&self) {
        let node = &self.supervisor.local.shared().node;
        let has_all_slots = |map: &Map| {
            map.configs().all(|(config, _)| config.primary.is_some_and(|it| map.is_alive(it)))
        };
        while node.loading.awaits_restore()
            || !node.latest_view.get().is_some_and(|view| has_all_slots(&view.map))
        {
            std::thread::park_timeout(POLL_PERIOD);
        }
    }

    /// Runs the RESP commands of `stream` as the node's own, until it is closed. They need no login
    /// and are not held. A backup of their result follows once the clients are admitted.
    ///
    /// # Errors
    ///
    /// Fails if the stream does.
    pub fn preload(&self, mut stream: UnixStream) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let local = std::sync::Arc::clone(&self.supervisor.local.dispatcher());
        let session = local.serve(local.own_session(NamespaceId::DEFAULT), [&[], &[]]);
        let mut input = vec![0; READ_LEN];
        while session.accepts_input()
            && let len @ 1.. = stream.read(&mut input)?
        {
            session.feed(&input[..len]);
            runtime.block_on(async { while session.advance().await {} });
            stream.write_all(&session.take().into_bytes(usize::MAX).unwrap_or_default())?;
        }
        local.shared.node.process.is_backup_due.store(true, Relaxed);
        Ok(())
    }

    /// Ends the wait of the clients, once the write log has what was preloaded.
    pub fn admit_clients(&self) {
        let Shared { node, config, .. } = &*self.supervisor.local.shared();
        if config.is_preloading && config.snapshot_dir.is_some() {
            node.write_log.turn_on(config.write_log);
            // While the disk fails, clients may read.
            while node.latest_view.get().is_some_and(|view| !node.write_log.is_safe(&view))
                && !node.write_log.summary().is_stalled
            {
                std::thread::park_timeout(POLL_PERIOD);
            }
        }
        node.loading.set_held(false);
    }
}
