//! Sends the requests of a backup or a restore over HTTP.

use ringhold_client::bodies::KeyPage;
use ringhold_control::persistence::Parts;
use ringhold_control::persistence::backup::{
    BackupError, Existing, NamespaceRequest, Request, Response, Transport,
};

use crate::client::{Client, encoded};

const MANIFEST: &str = "/v1/cluster/manifest";

impl Transport for Client {
    fn send(&self, request: &Request) -> Result<Response, BackupError> {
        send(self, request).map_err(|error| BackupError::Cluster(format!("{error:#}")))
    }
}

fn send(client: &Client, request: &Request) -> anyhow::Result<Response> {
    let send = |method, path: &str, body| {
        let response = client.send_with_retries(method, path, body)?;
        let cursor = response.field("ringhold-cursor").map(str::to_owned);
        anyhow::Ok((response.body, cursor))
    };
    let (path, request) = match request {
        Request::Manifest { has_users } => {
            return send("GET", &format!("{MANIFEST}?users={has_users}"), &[]);
        }
        Request::ReadCut { only, cursor } => {
            let given = [("namespace", only), ("cursor", cursor)].into_iter();
            let query = Vec::from_iter(
                given.filter_map(|(name, it)| Some(format!("{name}={}", encoded(it.as_ref()?)))),
            );
            return send("GET", &format!("/v1/cluster/backup?{}", query.join("&")), &[]);
        }
        Request::ApplyManifest(json) => return send("POST", MANIFEST, json),
        Request::Namespace(name, request) => (format!("/v1/ns/{}", encoded(name)), request),
    };
    match request {
        NamespaceRequest::Configure(json) => send("PUT", &path, json),
        NamespaceRequest::Update(json) => send("PATCH", &path, json),
        NamespaceRequest::IsEmpty => {
            let page: KeyPage =
                client.send_with_retries("GET", &format!("{path}/keys?limit=1"), &[])?.json()?;
            Ok(((page.keys.is_empty() && page.next.is_none()).to_string().into(), None))
        }
        NamespaceRequest::Write { pages, parts, is_refill, existing } => {
            let parts = parts.map(|Parts { first, is_last }| {
                format!("part={}.{}&last={is_last}", first.value, first.number)
            });
            let keeping = (*existing == Existing::Keep).then_some("keep_existing=true");
            let options = [is_refill.then_some("refill=true"), keeping, parts.as_deref()];
            let query = Vec::from_iter(options.into_iter().flatten());
            send("POST", format!("{path}/backup?{}", query.join("&")).trim_end_matches('?'), pages)
        }
    }
}
