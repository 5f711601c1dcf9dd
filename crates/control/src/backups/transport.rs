//! Lets a thread of the node send the same requests as `ringhold backup` and `ringhold restore`.
//! The control plane carries them out.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::admin::Admin;
use crate::admin::cut::{namespaces_of_cut, read_cut};
use crate::admin::manifest::{apply_manifest, bad_manifest, read_manifest};
use crate::admin::namespace_settings::{Omitted, change};
use crate::admin::pages::{announce_refill, write_pages};
use crate::admin::problem::Problem;
use crate::persistence::backup::{BackupError, NamespaceRequest, Request, Response, Transport};

/// Interval between attempts at a request.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a request that keeps failing fails for good.
const RETRY_TIME: Duration = Duration::from_secs(60);

/// The way from a thread to its own node's cluster.
#[derive(Clone)]
pub(crate) struct LocalTransport {
    pub(crate) admin: Arc<Admin>,
    pub(crate) runtime: Handle,
}

impl LocalTransport {
    pub(super) fn is_stopping(&self) -> bool {
        self.admin.shared.node.process.is_draining.load(Relaxed)
    }

    /// Removes all entries.
    pub(super) fn clear(&self) -> Result<(), BackupError> {
        self.admin.shared.node.namespaces.all().iter().try_for_each(|namespace| {
            let id = namespace.id;
            let flush = move |admin: Arc<Admin>| async move {
                let is_done = admin.command(id, &[b"FLUSHDB"]).await == b"+OK\r\n";
                is_done.then_some(()).ok_or_else(Problem::not_served)
            };
            self.repeat(flush)
        })
    }

    /// Runs the futures of `attempt` on the control plane until one succeeds or fails for good.
    pub(super) fn repeat<T: Send + 'static, F>(
        &self,
        attempt: impl Fn(Arc<Admin>) -> F,
    ) -> Result<T, BackupError>
    where
        F: Future<Output = Result<T, Problem>> + Send + 'static,
    {
        let deadline = self.admin.now().instant.after(RETRY_TIME);
        while !self.is_stopping() {
            let (future, (sender, receiver)) =
                (attempt(Arc::clone(&self.admin)), mpsc::sync_channel(1));
            drop(self.runtime.spawn(async move { drop(sender.send(future.await)) }));
            match receiver.recv() {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(Problem { status: 503 | 504, .. }))
                    if self.admin.now().instant < deadline => {}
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
        self.repeat(|admin| {
            let request = request.clone();
            async move { execute(&admin, request).await }
        })
    }
}

async fn execute(admin: &Admin, request: Request) -> Result<Response, Problem> {
    let json = match request {
        Request::Manifest { .. } => json!(read_manifest(admin).await?),
        Request::ApplyManifest(json) => {
            let manifest = serde_json::from_slice(&json).map_err(|it| bad_manifest(&it))?;
            return apply_manifest(admin, manifest).await.map(|()| Response::default());
        }
        Request::ReadCut { only, cursor } => {
            let namespaces = namespaces_of_cut(admin, only.as_deref())?;
            return read_cut(admin, &namespaces, cursor.as_deref()).await;
        }
        Request::Namespace(name, request) => execute_in(admin, &name, request).await?,
    };
    Ok((json.to_string().into(), None))
}

async fn execute_in(
    admin: &Admin,
    name: &str,
    request: NamespaceRequest,
) -> Result<Value, Problem> {
    let id = admin.shared.node.namespaces.id_of(name).ok_or_else(Problem::no_such_namespace);
    Ok(match request {
        NamespaceRequest::Configure(json) => {
            json!(change(admin, name, &json, Omitted::Reset).await?.namespace)
        }
        NamespaceRequest::Update(json) => {
            json!(change(admin, name, &json, Omitted::Keep).await?.namespace)
        }
        NamespaceRequest::IsEmpty => {
            json!(admin.count_keys(id?).await.ok_or_else(Problem::not_served)? == 0)
        }
        NamespaceRequest::Write { pages, parts, is_refill, existing } => {
            if is_refill {
                announce_refill(admin).await;
            }
            json!(write_pages(admin, id?, &pages, parts, existing).await?)
        }
    })
}
