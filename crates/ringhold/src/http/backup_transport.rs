//! Lets a thread of the node send the same requests as `ringhold backup` and `ringhold restore`.
//! The control plane carries them out.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::runtime::Handle;

use super::routes::{Reply, State, json_reply};
use crate::bodies::Problem;
use crate::persistence::backup::{BackupError, NamespaceRequest, Request, Response, Transport};

/// Interval between attempts at a request.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a request that keeps failing fails for good.
const RETRY_TIME: Duration = Duration::from_secs(60);

/// The way from a thread to its own node's cluster.
#[derive(Clone)]
pub(super) struct LocalTransport {
    pub(super) state: Arc<State>,
    pub(super) runtime: Handle,
}

impl LocalTransport {
    pub(super) fn is_stopping(&self) -> bool {
        self.state.shared.node.process.is_draining.load(Relaxed)
    }

    /// Removes all entries.
    pub(super) fn clear(&self) -> Result<(), BackupError> {
        self.state.shared.node.namespaces.all().iter().try_for_each(|namespace| {
            let id = namespace.id;
            let flush = move |state: Arc<State>| async move {
                let is_done = state.command(id, &[b"FLUSHDB"]).await == b"+OK\r\n";
                is_done.then(Reply::default).ok_or_else(|| state.not_served())
            };
            self.repeat(flush).map(drop)
        })
    }

    /// Runs the futures of `attempt` on the control plane until one succeeds or fails for good.
    pub(super) fn repeat<F>(
        &self,
        attempt: impl Fn(Arc<State>) -> F,
    ) -> Result<Response, BackupError>
    where
        F: Future<Output = Result<Reply, Reply>> + Send + 'static,
    {
        let deadline = self.state.now().instant.after(RETRY_TIME);
        while !self.is_stopping() {
            let (future, (sender, receiver)) =
                (attempt(Arc::clone(&self.state)), mpsc::sync_channel(1));
            drop(self.runtime.spawn(async move { drop(sender.send(future.await)) }));
            let Ok(Ok(reply) | Err(reply)) = receiver.recv() else { break };
            let (head, body) = reply.into_parts();
            if head.status.is_success() {
                let cursor = head.headers.get("ringhold-cursor").and_then(|it| it.to_str().ok());
                return Ok((body.into_bytes(), cursor.map(str::to_owned)));
            }
            if !matches!(head.status.as_u16(), 503 | 504) || self.state.now().instant >= deadline {
                let problem: Problem =
                    serde_json::from_slice(&body.into_bytes()).unwrap_or_default();
                return Err(BackupError::Cluster(problem.detail));
            }
            std::thread::park_timeout(RETRY_INTERVAL);
        }
        Err(BackupError::Cluster("the node is stopping".to_owned()))
    }
}

impl Transport for LocalTransport {
    fn send(&self, request: &Request) -> Result<Response, BackupError> {
        self.repeat(|state| {
            let request = request.clone();
            async move { state.execute(request).await }
        })
    }
}

impl State {
    async fn execute(&self, request: Request) -> Result<Reply, Reply> {
        let (name, request) = match request {
            Request::Manifest { .. } => return Ok(json_reply(&self.read_manifest().await?)),
            Request::ApplyManifest(json) => {
                let manifest =
                    serde_json::from_slice(&json).map_err(|it| self.bad_manifest(&it))?;
                return self.apply_manifest(manifest).await;
            }
            Request::ReadCut { only, cursor } => {
                let namespaces = self
                    .namespaces_of_cut(only.as_deref())
                    .ok_or_else(|| self.no_such_namespace())?;
                return self.read_cut(&namespaces, cursor.as_deref()).await;
            }
            Request::Namespace(name, request) => (name, request),
        };
        let id = self.shared.node.namespaces.id_of(&name).ok_or_else(|| self.no_such_namespace());
        match request {
            NamespaceRequest::Configure(json) => self.configure_namespace(&name, &json).await,
            NamespaceRequest::IsEmpty => {
                let count = self.count_keys(id?).await.ok_or_else(|| self.not_served())?;
                Ok(json_reply(&(count == 0)))
            }
            NamespaceRequest::Read(cursor) => {
                let cluster =
                    self.shared.status.view().ok_or_else(|| self.not_joined())?.map.cluster;
                self.read_pages(id?, cluster.0, cursor.as_deref()).await
            }
            NamespaceRequest::Write { pages, parts, is_refill, existing } => {
                if is_refill {
                    self.announce_refill().await;
                }
                self.write_pages(id?, &pages, parts, existing).await
            }
        }
    }
}
