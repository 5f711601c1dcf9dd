//! Request routing in the control plane. Key requests go to [`LocalDispatcher`], and all others to
//! their API handler.

use std::convert::Infallible;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use ringhold_cluster::readiness::Readiness;
use ringhold_node::authorize::http::AccessError;
use ringhold_node::commands::http::too_many_connections;
use ringhold_shard::invalidation::InvalidationPolls;
use ringhold_store::hash::HashSeed;
use ringhold_types::time::{Instant, Now};
use ringhold_wire::http::encode::{ProblemDetails, problem};
use ringhold_wire::http::routes::{self, Body, Resource, decode_name};
use serde_json::Value;

use super::access::{Audit, AuditedBody, Caller};
use super::api::health::is_verbose;
use super::api::invalidations::HomePositions;
use super::api::openapi;
use super::api::operations::{Operation, Operations};
use super::backup_pace::Pacer;
use super::dashboard;
use super::idempotency::{IdempotencyKey, Presence, mark_ignored, needs_claim};
use super::local_dispatch::LocalDispatcher;
use super::query::Query;
use super::server::body::ResponseBody;
use super::server::body_budget::BodyBudget;
use super::server::long_uri;
use super::server::upload::Upload;
use crate::bodies::{self, Verbatim};
use crate::clock::Clock;
use crate::shared::{Admission, Shared};

/// State shared by all control plane requests.
#[derive(Debug)]
pub(super) struct State {
    pub(super) shared: Arc<Shared>,
    pub(super) local: Arc<LocalDispatcher>,
    clock: Mutex<Clock>,
    pub(super) body_budget: BodyBudget,
    pub(super) operations: Arc<Operations>,
    /// State of the invalidation polls of near caches.
    pub(super) invalidation_polls: InvalidationPolls,
    pub(super) home_positions: HomePositions,
    pub(super) readiness: Mutex<Readiness>,
    /// The user and the namespace of the last audited backup, and its time.
    pub(super) audited_backup: Mutex<(String, Instant)>,
    /// When this node last told all nodes that a restore is in progress.
    pub(super) refilled_at: Mutex<Option<Instant>>,
    pub(super) backup_pacer: Mutex<Pacer>,
    /// Held while an RDB file is sent: one for ordinary users, and one for privileged ones.
    pub(super) rdb_turns: [tokio::sync::Mutex<()>; 2],
}

pub(super) type Reply = Response<ResponseBody>;

/// Returns whether a request is served even at the connection limit.
fn is_probe(parts: &Parts) -> bool {
    let resource = routes::resource(long_uri::path(parts));
    matches!(resource, Some(Resource::Live | Resource::Ready | Resource::Metrics))
}

/// How long a request waits for a joining node to learn the cluster's users.
const JOIN_WAIT: std::time::Duration = std::time::Duration::from_secs(1);

/// Returns whether a request only shows how the node is doing, which must work while it joins.
fn is_status_request(parts: &Parts) -> bool {
    let resource = routes::resource(long_uri::path(parts));
    is_probe(parts)
        || matches!(
            resource,
            None | Some(
                Resource::Node | Resource::LandingPage | Resource::Report(routes::Report::Health)
            )
        )
}

/// The code of a problem response that the control plane has built.
#[derive(Clone, Debug)]
pub(super) struct ProblemCode(pub(super) String);

/// Returns whether a failure counts as an error of the cache. That of a management request does
/// not, and that of a Redis command has been counted.
fn is_counted(parts: &Parts) -> bool {
    let resource = routes::resource(long_uri::path(parts));
    matches!(resource, Some(Resource::Key { .. } | Resource::Keys { .. } | Resource::Batch))
}

impl State {
    pub(super) fn new(local: Arc<LocalDispatcher>, bodies_len_max: usize) -> Self {
        let shared = Arc::clone(&local.shared);
        let clock = Mutex::new(Clock::of(&shared.node.clock));
        let operations =
            Arc::new(Operations::new(&shared.node.name, Arc::clone(&shared.node.clock)));
        let registry = Arc::clone(&operations);
        shared.node.operations.set_callback(move |cancelled, now| {
            if let Some(operation) = registry.get(cancelled) {
                operation.cancel();
            }
            registry.json(now).iter().map(|it| it.json.to_string()).collect()
        });
        let body_budget = BodyBudget::new(bodies_len_max);
        // Seed with the run id, so that poll ids differ between processes.
        let invalidation_polls =
            InvalidationPolls::new(HashSeed::new(0).hash(shared.node.run_id.as_bytes()));
        let (readiness, audited_backup, refilled_at, backup_pacer, rdb_turns) = Default::default();
        Self {
            shared,
            local,
            clock,
            body_budget,
            operations,
            invalidation_polls,
            home_positions: HomePositions::default(),
            readiness,
            audited_backup,
            refilled_at,
            backup_pacer,
            rdb_turns,
        }
    }

    pub(super) fn now(&self) -> Now {
        self.clock.lock().now()
    }

    /// Returns a clock for a task of its own.
    pub(super) fn clock(&self) -> Clock {
        self.clock.lock().clone()
    }

    /// Handles any request and adds the node and map headers to the response.
    pub(super) async fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        admission: Admission,
        caller: &Caller,
    ) -> Result<Reply, Infallible> {
        let (mut parts, body) = Upload::from_request(request);
        let mut reply = if admission == Admission::ProbeOnly && !is_probe(&parts) {
            let refusal = too_many_connections();
            self.problem(refusal.status, refusal.code, refusal.detail)
        } else {
            self.authenticate_and_route(&mut parts, body, caller).await
        };
        if let Some(ProblemCode(code)) = reply.extensions().get().filter(|_| is_counted(&parts)) {
            self.shared.node.telemetry.count_http_error(reply.status().as_u16(), code);
        }
        let headers = reply.headers_mut();
        let is_new = !headers.contains_key("ringhold-node");
        if is_new && let Ok(name) = HeaderValue::from_str(&self.shared.node.name) {
            headers.insert(HeaderName::from_static("ringhold-node"), name);
            let map = HeaderValue::from(self.shared.node.latest_view.idx());
            headers.insert(HeaderName::from_static("ringhold-map"), map);
        }
        if self.shared.node.users.is_enforced() {
            make_private(headers);
        }
        Ok(reply)
    }

    async fn authenticate_and_route(
        self: &Arc<Self>,
        parts: &mut Parts,
        body: Upload,
        caller: &Caller,
    ) -> Reply {
        let node = &self.shared.node;
        if node.users.is_awaiting_map() && !is_status_request(parts) {
            let joined = self.shared.status.await_map(|_| true);
            if tokio::time::timeout(JOIN_WAIT, joined).await.is_err() {
                return self.not_joined();
            }
        }
        let sender = caller.authenticate(parts, node);
        // The dashboard's files and plain health checks hold no data. They need no password, and
        // accept host names that the node cannot know, such as an orchestrator's.
        let is_foreign = matches!(sender, Err(AccessError::ForeignHost));
        let is_cross_origin = matches!(sender, Err(AccessError::ForeignOrigin));
        if !is_cross_origin
            && (!is_foreign || node.users.is_login_required())
            && let Some(file) = dashboard::file(parts)
        {
            return file;
        }
        let resource = routes::resource(long_uri::path(parts));
        let is_health = matches!(resource, Some(Resource::Live | Resource::Ready));
        match sender {
            Ok(sender) => drop(parts.extensions.insert(sender)),
            Err(_) if is_health && !is_cross_origin && !(is_foreign && is_verbose(parts)) => {}
            Err(error) => return self.access_problem(error),
        }
        if !parts.method.is_safe() {
            parts.extensions.insert(AuditedBody::default());
        }
        let is_ignored = match self.accept_idempotency_key(parts) {
            Ok(is_ignored) => is_ignored,
            Err(detail) => return self.problem(400, "bad-request-id", detail),
        };
        if parts.extensions.get::<IdempotencyKey>().is_some() {
            return self.route_detached(parts.clone(), body).await;
        }
        let reply = self.route(parts, body).await;
        if is_ignored { mark_ignored(reply) } else { reply }
    }

    /// Routes a request in a task that outlives its connection, so that a retry finds its response.
    async fn route_detached(self: &Arc<Self>, mut parts: Parts, body: Upload) -> Reply {
        let (state, (_waiting, receiver)) = (Arc::clone(self), tokio::sync::watch::channel(()));
        parts.extensions.insert(Presence(receiver));
        let task = tokio::spawn(async move { state.route(&parts, body).await });
        task.await.unwrap_or_else(|_| self.problem(504, "in-doubt", "the node is shutting down"))
    }

    async fn route(self: &Arc<Self>, parts: &Parts, mut body: Upload) -> Reply {
        let resource = match routes::resource(long_uri::path(parts)) {
            Some(Resource::Key { .. }) if needs_claim(parts) => {
                return self.handle_once(parts, body, |body| self.key(parts, body)).await;
            }
            Some(Resource::Key { .. }) => return self.key(parts, body).await,
            Some(resource) => resource,
            None => return self.problem(404, "no-such-route", "no route matches this path"),
        };
        let query = match self.check_input(resource, parts, &mut body).await {
            Ok(query) => query,
            Err(refusal) => return refusal,
        };
        let audit = self
            .is_audited(resource, parts, &query)
            .then(|| Audit::begin(parts, &self.shared.node));
        let query = &query;
        let handler = |body| async move {
            self.dispatch(resource, parts, query, body).await.unwrap_or_else(|refusal| refusal)
        };
        let reply = match self.check_permission(resource, parts, query) {
            Some(refusal) => refusal,
            None if needs_claim(parts) => self.handle_once(parts, body, handler).await,
            None => handler(body).await,
        };
        if let Some(mut audit) = audit {
            audit.status = Some(reply.status());
        }
        reply
    }

    /// Returns the request's query, or an error if the request has a parameter or a body that its
    /// route would ignore.
    async fn check_input(
        &self,
        resource: Resource<'_>,
        parts: &Parts,
        body: &mut Upload,
    ) -> Result<Query, Reply> {
        let path = long_uri::path(parts);
        let method = if parts.method == Method::HEAD { "GET" } else { parts.method.as_str() };
        let route = routes::matching(path).find(|it| it.method.to_ascii_uppercase() == method);
        let (parameters, request_body) = match route {
            Some(route) => (route.parameters, route.request_body),
            None if resource == Resource::OpenApi && method == "GET" => (&[][..], Body::None),
            None => return Err(self.not_allowed(path)),
        };
        if request_body == Body::None {
            self.reject_body(body).await?;
        }
        // Monitors, links and cache busters add parameters of their own. A read that has none to
        // mistype loses nothing by ignoring them.
        let has_query = parameters.iter().any(|it| it.location == routes::Location::Query);
        if is_probe(parts) || method == "GET" && !has_query {
            return Ok(Query::default());
        }
        Query::parse(long_uri::query(parts), parameters)
            .map_err(|detail| self.problem(400, "bad-parameter", &detail))
    }

    async fn dispatch(
        self: &Arc<Self>,
        resource: Resource<'_>,
        parts: &Parts,
        query: &Query,
        body: Upload,
    ) -> Result<Reply, Reply> {
        let is_read = matches!(parts.method, Method::GET | Method::HEAD);
        let is_post = parts.method == Method::POST;
        let is_delete = parts.method == Method::DELETE;
        Ok(match resource {
            Resource::Live if is_read => text_reply("text/plain", "ok\n".to_owned()),
            Resource::Ready if is_read => self.ready(parts),
            Resource::SafeToStop if is_read => self.safe_to_stop(),
            Resource::Metrics if is_read => self.metrics(parts),
            Resource::Report(report) => self.report(report, parts, query).await,
            Resource::OpenApi if is_read => text_reply("application/json", openapi::text()),
            Resource::Node if is_read => json_reply(&self.node()),
            Resource::Invalidations if is_read => self.poll_invalidations(parts, query).await,
            Resource::Keys { namespace } => self.keys_of(namespace, parts, query).await,
            Resource::Namespaces if is_read => self.namespaces(parts),
            Resource::Namespace(name) if is_read => self.namespace(&decode_name(name)).await,
            Resource::Namespace(name) if parts.method == Method::PUT => {
                self.put_namespace(&decode_name(name), parts, body).await?
            }
            Resource::Namespace(name) if is_delete => {
                self.delete_namespace(&decode_name(name)).await?
            }
            Resource::Cluster if is_read => self.cluster(parts, query).await,
            Resource::Cluster | Resource::ClusterNodes | Resource::ClusterNode(_) => {
                self.administer(resource, parts, query, body).await?
            }
            Resource::ForceTakeover if is_post => self.force_takeover(query).await,
            Resource::Stop => self.stop_cluster(query).await,
            Resource::Settings => self.settings().await,
            Resource::ClusterBackup => self.cluster_backup(parts, query).await,
            Resource::Manifest => self.manifest(parts, query, body).await?,
            Resource::Events if is_read => self.events(parts),
            Resource::Rebalance if is_post => self.rebalance(query).await,
            Resource::Balancer(part) => self.balancer(part, parts, query, body).await?,
            Resource::Load { is_by_key } if is_read => self.load(is_by_key, parts, query).await,
            Resource::Locate(key) if is_read => self.locate(key, query),
            Resource::Explain(key) if is_read => self.explain(key, query).await,
            Resource::Colocation => self.colocation(parts).await,
            Resource::Sizing if is_read => self.sizing(parts).await,
            Resource::Memory(name) => self.memory(name, parts, query).await,
            Resource::Permissions => self.permissions(parts, query),
            Resource::Backup(name) => self.backup(name, parts, query, body).await,
            Resource::Batch if is_post => self.batch(parts, body).await?,
            Resource::Commands { namespace: ns } => self.run_command(ns, parts, query, body).await,
            Resource::Channel(name) => self.channel(name, parts, query, body).await,
            Resource::Operations if is_read => self.all_operations(parts).await,
            Resource::Operation(id) if is_read || is_delete => self.operation(id, parts).await,
            Resource::Key { .. }
            | Resource::Batch
            | Resource::Namespaces
            | Resource::Namespace(_)
            | Resource::Events
            | Resource::Rebalance
            | Resource::Load { .. }
            | Resource::Locate(_)
            | Resource::Explain(_)
            | Resource::Sizing
            | Resource::ForceTakeover
            | Resource::Operations
            | Resource::Operation(_)
            | Resource::Node
            | Resource::Invalidations
            | Resource::Live
            | Resource::Ready
            | Resource::SafeToStop
            | Resource::Metrics
            | Resource::OpenApi
            | Resource::LandingPage => self.not_allowed(long_uri::path(parts)),
        })
    }

    /// Lists or deletes the keys of a namespace.
    async fn keys_of(
        self: &Arc<Self>,
        namespace: Option<&str>,
        parts: &Parts,
        query: &Query,
    ) -> Reply {
        match (self.resolve_namespace(namespace), &parts.method) {
            (None, _) => self.no_such_namespace(),
            (Some((id, _)), &Method::GET | &Method::HEAD) => self.list(id, query).await,
            (Some((id, name)), &Method::DELETE) => self.clear(id, name, parts, query).await,
            (Some(_), _) => self.not_allowed(long_uri::path(parts)),
        }
    }

    /// Returns an operation of any node, or cancels it on `DELETE`.
    async fn operation(&self, id: &str, parts: &Parts) -> Reply {
        if let Some(response) = self.remote_operation(id, parts).await {
            return response;
        }
        let is_cancel = parts.method == Method::DELETE;
        let is_shown = |it: &Arc<Operation>| self.shows_operation(&it.json(self.now()), parts);
        let Some(operation) = self.operations.get(id).filter(is_shown) else {
            return self.problem(
                404,
                "no-such-operation",
                "operation not found: it never existed, ended long ago, or its node has stopped",
            );
        };
        if !is_cancel {
            return json_reply(&self.redact_operation(operation.json(self.now()), parts));
        }
        if !operation.cancel() {
            return self.nothing_to_cancel();
        }
        self.cancelled(&self.redact_operation(operation.json(self.now()), parts))
    }

    /// Builds the response to a cancellation, given the operation's state afterwards.
    pub(super) fn cancelled(&self, operation: &Verbatim<bodies::Operation>) -> Reply {
        match operation.migration.as_ref().and_then(|it| it.cannot_cancel.as_ref()) {
            Some(why) => self.problem(409, "cannot-cancel", why),
            None => json_reply(operation),
        }
    }

    pub(super) fn nothing_to_cancel(&self) -> Reply {
        self.problem(409, "operation-ended", "the operation has already ended")
    }

    pub(super) fn problem_text(&self, status: u16, code: &str, detail: &str) -> String {
        let node = &self.shared.node;
        // The detail may quote the client's input.
        let quoted = Value::from(detail).to_string();
        let details = ProblemDetails { status, code, detail: &quoted[1..quoted.len() - 1] };
        problem(details, &node.name, node.latest_view.idx(), None)
    }

    pub(super) fn problem(&self, status: u16, code: &str, detail: &str) -> Reply {
        let text = self.problem_text(status, code, detail);
        let mut reply = text_reply("application/problem+json", text);
        *reply.status_mut() =
            StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        reply.extensions_mut().insert(ProblemCode(code.to_owned()));
        if matches!(status, 429 | 503) {
            reply.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        reply
    }

    pub(super) fn not_allowed(&self, path: &str) -> Reply {
        let mut reply = self.problem(
            405,
            "method-not-allowed",
            "this path does not support the method: see the Allow header",
        );
        if let Ok(allow) = HeaderValue::from_str(&allowed_methods(path)) {
            reply.headers_mut().insert(ALLOW, allow);
        }
        reply
    }
}

/// Forbids shared caches to store a response, which they would serve to clients without the
/// password (RFC 9111, 5.2.2.7).
fn make_private(headers: &mut HeaderMap) {
    let value = match headers.get(CACHE_CONTROL).and_then(|value| value.to_str().ok()) {
        Some(directives) if directives.contains("private") => return,
        Some(directives) => HeaderValue::from_str(&format!("{directives}, private")).ok(),
        None => None,
    };
    headers.insert(CACHE_CONTROL, value.unwrap_or(const { HeaderValue::from_static("private") }));
}

/// Returns the `Allow` header value for a 405 response. A path that supports GET also supports
/// HEAD.
fn allowed_methods(path: &str) -> String {
    let mut methods: Vec<&str> = routes::matching(path).map(|route| route.method).collect();
    if methods.contains(&"get") {
        methods.push("head");
    }
    methods.join(", ").to_ascii_uppercase()
}

pub(super) fn text_reply(content_type: &'static str, text: String) -> Reply {
    let mut reply = Response::new(ResponseBody::from(text));
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(
        HeaderName::from_static("x-content-type-options"),
        HeaderValue::from_static("nosniff"),
    );
    reply
}

pub(super) fn json_reply(body: &impl serde::Serialize) -> Reply {
    // A `Value` sorts the fields by name.
    text_reply("application/json", format!("{}\n", serde_json::json!(body)))
}
