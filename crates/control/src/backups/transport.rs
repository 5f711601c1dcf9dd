//! Lets a thread of the node send the same requests as `ringhold backup` and `ringhold restore`.
//! The control plane carries them out.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::http::api::backup::{announce_refill, write_pages};
use crate::http::api::cut::{namespaces_of_cut, read_cut};
use crate::http::api::manifest::{apply_manifest, bad_manifest, read_manifest};
use crate::http::api::namespace_settings;
use crate::http::api::namespace_settings::Omitted;
use crate::http::problem::Problem;
use crate::http::routes::{Reply, State, json_reply};
use crate::persistence::backup::{BackupError, NamespaceRequest, Request, Response, Transport};

/// Interval between attempts at a request.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a request that keeps failing fails for good.
const RETRY_TIME: Duration = Duration::from_secs(60);

/// The way from a thread to its own node's cluster.
#[derive(Clone)]
pub(crate) struct LocalTransport {
    pub(crate) state: Arc<State>,
    pub(crate) runtime: Handle,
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
                is_done.then(Reply::default).ok_or_else(Problem::not_served)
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
        F: Future<Output = Result<Reply, Problem>> + Send + 'static,
    {
        let deadline = self.state.now().instant.after(RETRY_TIME);
        while !self.is_stopping() {
            let (future, (sender, receiver)) =
                (attempt(Arc::clone(&self.state)), mpsc::sync_channel(1));
            drop(self.runtime.spawn(async move { drop(sender.send(future.await)) }));
            match receiver.recv() {
                Ok(Ok(reply)) => {
                    let (head, body) = reply.into_parts();
                    let cursor =
                        head.headers.get("ringhold-cursor").and_then(|it| it.to_str().ok());
                    return Ok((body.into_bytes(), cursor.map(str::to_owned)));
                }
                Ok(Err(Problem { status: 503 | 504, .. }))
                    if self.state.now().instant < deadline => {}
                Ok(Err(problem)) => return Err(BackupError::Cluster(problem.detail)),
                Err(_) => break,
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
            async move { execute(&state, request).await }
        })
    }
}

async fn execute(state: &State, request: Request) -> Result<Reply, Problem> {
    let (name, request) = match request {
        Request::Manifest { .. } => return Ok(json_reply(&read_manifest(state).await?)),
        Request::ApplyManifest(json) => {
            let manifest = serde_json::from_slice(&json).map_err(|it| bad_manifest(&it))?;
            return apply_manifest(state, manifest).await;
        }
        Request::ReadCut { only, cursor } => {
            let namespaces = namespaces_of_cut(state, only.as_deref())?;
            return read_cut(state, &namespaces, cursor.as_deref()).await;
        }
        Request::Namespace(name, request) => (name, request),
    };
    let id = state.shared.node.namespaces.id_of(&name).ok_or_else(Problem::no_such_namespace);
    match request {
        NamespaceRequest::Configure(json) => {
            namespace_settings::change(state, &name, &json, Omitted::Reset).await
        }
        NamespaceRequest::Update(json) => {
            namespace_settings::change(state, &name, &json, Omitted::Keep).await
        }
        NamespaceRequest::IsEmpty => {
            let count = state.count_keys(id?).await.ok_or_else(Problem::not_served)?;
            Ok(json_reply(&(count == 0)))
        }
        NamespaceRequest::Write { pages, parts, is_refill, existing } => {
            if is_refill {
                announce_refill(state).await;
            }
            write_pages(state, id?, &pages, parts, existing).await
        }
    }
}
