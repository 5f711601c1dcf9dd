//! Authenticates a request of the control plane, checks it against its row in the [`table`], and
//! calls the row's handler.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE,
};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode};
use parking_lot::Mutex;
use ringhold_cluster::readiness::{PeerReadiness, Readiness};
use ringhold_node::authorize::http::AccessError;
use ringhold_node::commands::http::too_many_connections;
use ringhold_node::state::NodeState;
use ringhold_shard::invalidation::InvalidationPolls;
use ringhold_store::hash::HashSeed;
use ringhold_types::time::Instant;

use super::access::{Audit, AuditedBody, Caller, check_permission, is_audited};
use super::api::health::is_verbose;
use super::api::invalidations::HomePositions;
use super::api::operations::Operations;
use super::api::upstash;
use super::dashboard;
use super::idempotency::claim::handle_once;
use super::idempotency::{
    IdempotencyKey, Presence, accept_idempotency_key, mark_ignored, needs_claim,
};
use super::query::Query;
use super::server::body::ResponseBody;
use super::server::body_budget::BodyBudget;
use super::server::long_uri;
use super::server::upload::Upload;
use super::table::{self, Body, Class, Location, Route, class_of};
use crate::admin::Admin;
use crate::admin::problem::Problem;
use ringhold_server::shared::Admission;

/// State shared by all HTTP requests of the control plane.
#[derive(Debug)]
pub(crate) struct State {
    pub(super) admin: Arc<Admin>,
    pub(super) body_budget: BodyBudget,
    pub(super) operations: Arc<Operations>,
    /// State of the invalidation polls of near caches.
    pub(super) invalidation_polls: InvalidationPolls,
    pub(super) home_positions: HomePositions,
    pub(super) readiness: Mutex<Readiness>,
    pub(super) peer_readiness: Mutex<PeerReadiness>,
    /// The user and the namespace of the last audited backup, and its time.
    pub(super) audited_backup: Mutex<(String, Instant)>,
    /// Held while an RDB file is sent: one for ordinary users, and one for privileged ones.
    pub(super) rdb_turns: [tokio::sync::Mutex<()>; 2],
}

pub(crate) type Reply = Response<ResponseBody>;

/// How long a request waits for a joining node to learn the cluster's users.
const JOIN_WAIT: std::time::Duration = std::time::Duration::from_secs(1);

/// A request that has passed the checks of its [`Route`].
pub(crate) struct Call<'a> {
    pub(super) state: &'a Arc<State>,
    pub(super) parts: &'a Parts,
    pub(super) query: &'a Query,
    /// The variable of the path, percent-encoded. A path without one names the namespace `default`.
    pub(super) name: &'a str,
    pub(super) body: Upload,
}

impl std::ops::Deref for State {
    type Target = Admin;

    fn deref(&self) -> &Admin {
        &self.admin
    }
}

impl State {
    pub(crate) fn new(admin: Arc<Admin>, bodies_len_max: usize) -> Self {
        let shared = &admin.shared;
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
        let (readiness, audited_backup, rdb_turns) = Default::default();
        Self {
            admin,
            body_budget,
            operations,
            invalidation_polls,
            home_positions: HomePositions::default(),
            readiness,
            peer_readiness: Mutex::default(),
            audited_backup,
            rdb_turns,
        }
    }

    /// Handles any request and adds the node and map headers to the response.
    pub(super) async fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        admission: Admission,
        caller: &Caller,
    ) -> Reply {
        let (mut parts, body) = Upload::from_request(request);
        if let Some(route) = table::find(&parts.method, long_uri::path(&parts)) {
            parts.extensions.insert(route);
        }
        let class = class_of(&parts);
        let mut reply = self.render(if admission == Admission::ProbeOnly && !class.is_probe() {
            Err(too_many_connections().into())
        } else {
            authenticate_and_route(self, &mut parts, body, caller).await
        });
        if let Some(problem) = reply.extensions().get::<Problem>().filter(|_| class.is_counted()) {
            self.shared.node.telemetry.count_http_error(problem.status, problem.code);
        }
        if class == Class::Upstash {
            upstash::restate_problem(&mut reply);
        }
        let headers = reply.headers_mut();
        let is_new = !headers.contains_key("ringhold-node");
        if is_new && let Ok(name) = HeaderValue::from_str(&self.shared.node.name) {
            headers.insert(HeaderName::from_static("ringhold-node"), name);
            let map = HeaderValue::from(self.shared.node.latest_view.idx());
            headers.insert(HeaderName::from_static("ringhold-map"), map);
        }
        // Without this, a proxy chooses a lifetime of its own (RFC 9111, 4.2.2).
        headers.entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
        reply
    }

    /// Returns the response for the outcome of a handler.
    pub(super) fn render(&self, outcome: Result<Reply, Problem>) -> Reply {
        outcome.unwrap_or_else(|problem| problem.reply(&self.shared.node))
    }
}

impl Problem {
    pub(crate) fn reply(self, node: &NodeState) -> Reply {
        let mut reply = text_reply("application/problem+json", self.json(node));
        *reply.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        reply.headers_mut().extend(match self.status {
            401 => Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
            429 | 503 => Some((RETRY_AFTER, HeaderValue::from_static("1"))),
            _ => None,
        });
        reply.extensions_mut().insert(self);
        reply
    }
}

async fn authenticate_and_route(
    state: &Arc<State>,
    parts: &mut Parts,
    body: Upload,
    caller: &Caller,
) -> Result<Reply, Problem> {
    let (node, class) = (&state.shared.node, class_of(parts));
    if node.users.is_awaiting_map() && !class.is_probe() && class != Class::Status {
        let joined = state.shared.status.await_map(|_| true);
        tokio::time::timeout(JOIN_WAIT, joined).await.map_err(|_| Problem::not_joined())?;
    }
    if class == Class::Upstash {
        upstash::check_query(parts)?;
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
        return Ok(file);
    }
    let is_health = class == Class::Health;
    match sender {
        Ok(sender) => drop(parts.extensions.insert(sender)),
        Err(_) if is_health && !is_cross_origin && !(is_foreign && is_verbose(parts)) => {}
        Err(error) => return Err(error.into()),
    }
    if !parts.method.is_safe() {
        parts.extensions.insert(AuditedBody::default());
    }
    let is_ignored = accept_idempotency_key(parts)
        .map_err(|detail| Problem::new(400, "bad-request-id", detail))?;
    if parts.extensions.get::<IdempotencyKey>().is_some() {
        return route_detached(state, parts.clone(), body).await;
    }
    let reply = state.render(route(state, parts, body).await);
    Ok(if is_ignored { mark_ignored(reply) } else { reply })
}

/// Routes a request in a task that outlives its connection, so that a retry finds its response.
async fn route_detached(
    state: &Arc<State>,
    mut parts: Parts,
    body: Upload,
) -> Result<Reply, Problem> {
    let (state, (_waiting, receiver)) = (Arc::clone(state), tokio::sync::watch::channel(()));
    parts.extensions.insert(Presence(receiver));
    let task = tokio::spawn(async move { route(&state, &parts, body).await });
    task.await.map_err(|_| Problem::new(504, "in-doubt", "the node is shutting down"))?
}

async fn route(state: &Arc<State>, parts: &Parts, mut body: Upload) -> Result<Reply, Problem> {
    let path = long_uri::path(parts);
    let route = table::route_of(parts)
        .ok_or_else(|| Problem::new(404, "no-such-route", "no route matches this path"))?;
    let query = &if route.class == Class::Key {
        // The decoder of the workers checks the method and the query.
        Query::default()
    } else if route.accepts(&parts.method) {
        check_input(state, route, parts, &mut body).await?
    } else {
        return Ok(not_allowed(state, path));
    };
    let name = route.name_in(path).unwrap_or_default();
    let call = Call { state, parts, query, name, body };
    let audit = is_audited(route, &call).then(|| Audit::begin(parts, &state.shared.node));
    let reply = state.render(match check_permission(route, &call) {
        Err(problem) => Err(problem),
        Ok(()) if needs_claim(parts) => handle_once(route.handler, call).await,
        Ok(()) => (route.handler)(call).await,
    });
    if let Some(mut audit) = audit {
        audit.status = Some(reply.status());
    }
    Ok(reply)
}

fn not_allowed(state: &State, path: &str) -> Reply {
    let detail = "this path does not support the method: see the Allow header";
    let mut reply = Problem::new(405, "method-not-allowed", detail).reply(&state.shared.node);
    if let Ok(allow) = HeaderValue::from_str(&allowed_methods(path)) {
        reply.headers_mut().insert(ALLOW, allow);
    }
    reply
}

/// Returns the request's query, or an error if the request has a parameter, a precondition or a
/// body that its route would ignore.
async fn check_input(
    state: &State,
    route: &Route,
    parts: &Parts,
    body: &mut Upload,
) -> Result<Query, Problem> {
    check_preconditions(route, parts)?;
    if route.request_body == Body::None {
        state.reject_body(body).await?;
    }
    // Monitors, links and cache busters add parameters of their own. A read that has none to
    // mistype loses nothing by ignoring them.
    let has_query = route.parameters.iter().any(|it| it.location == Location::Query);
    if route.class.is_probe()
        || route.class == Class::Upstash
        || route.method == "get" && !has_query
    {
        return Ok(Query::default());
    }
    Query::parse(long_uri::query(parts), route.parameters)
        .map_err(|detail| Problem::bad_parameter(&detail))
}

/// Refuses a precondition that the route does not evaluate, because the request would run although
/// it is false (RFC 9110, 13.1). Such a route has no entity tags, so the `If-None-Match` with which
/// a cache revalidates a read is true.
fn check_preconditions(route: &Route, parts: &Parts) -> Result<(), Problem> {
    for name in ["If-Match", "If-None-Match"] {
        let is_true =
            |tags: &HeaderValue| name == "If-None-Match" && parts.method.is_safe() && tags != "*";
        let is_evaluated = route.parameters.iter().any(|it| it.name == name);
        if !is_evaluated && !parts.headers.get_all(name).iter().all(is_true) {
            let detail = format!("this route takes no {name}: remove the header");
            return Err(Problem::new(400, "unsupported-precondition", &detail));
        }
    }
    Ok(())
}

/// Returns the `Allow` header value for a 405 response. A path that supports GET also supports
/// HEAD.
fn allowed_methods(path: &str) -> String {
    let mut methods: Vec<&str> = table::matching(path).map(|route| route.method).collect();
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

pub(crate) fn json_reply(body: &impl serde::Serialize) -> Reply {
    // A `Value` sorts the fields by name.
    text_reply("application/json", format!("{}\n", serde_json::json!(body)))
}

pub(super) fn no_content() -> Reply {
    let mut reply = Reply::default();
    *reply.status_mut() = StatusCode::NO_CONTENT;
    reply
}
