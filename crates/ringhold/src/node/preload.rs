//! Lets the `ringhold` program prepare a node that holds its clients.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use ringhold_node::dispatch::READ_LEN;
use ringhold_types::id::NamespaceId;

use super::Node;

const POLL_PERIOD: Duration = Duration::from_millis(10);

#[doc(hidden)]
impl Node {
    /// Returns the id of the cluster, as the files that are exported from it have it.
    #[must_use]
    pub fn cluster_id(&self) -> String {
        let view = self.supervisor.local.shared().status.view();
        format!("{:032x}", view.expect("a started node is a cluster member").map.cluster.0)
    }

    /// Blocks until the node has restored a backup or has gone on without one.
    pub fn await_restore(&self) {
        while self.local().shared().node.loading.awaits_restore() {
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
        let local = std::sync::Arc::clone(&self.local().dispatcher());
        let session = local.serve(local.own_session(NamespaceId::DEFAULT), [&[], &[]]);
        let mut input = vec![0; READ_LEN];
        while session.accepts_input()
            && let len @ 1.. = stream.read(&mut input)?
        {
            session.feed(&input[..len]);
            runtime.block_on(async { while session.advance().await {} });
            stream.write_all(&session.take().into_bytes(usize::MAX).unwrap_or_default())?;
        }
        if local.shared.config.restores_backup {
            local.shared.node.process.unsaved.set_preloaded(true);
            local.shared.node.process.unsaved.note_load();
        }
        Ok(())
    }

    /// Ends the wait of the clients.
    pub fn admit_clients(&self) {
        self.local().shared().node.loading.set_held(false);
    }
}
