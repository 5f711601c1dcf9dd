//! Authenticates the requests of the control plane, and checks the permission for each route.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use ringhold_node::auth::{Denial, Event, KeyAccess, Permission, Target};
use ringhold_node::authorize::http::{
    AccessError, AccessFields, HttpLogin, Principal, UNKNOWN_NAMESPACE,
};
use ringhold_node::state::NodeState;
use ringhold_wire::resp::table::CommandId;

use super::key_dispatch::host_of;
use super::routes::{Call, State};
use super::server::long_uri;
use super::table::{Audited, Class, Route, Scope, route_of};
use crate::admin::problem::Problem;
use ringhold_client::bodies::{Operation, Verbatim};

/// Characters of a request's target, and of its body, that the audit log keeps.
const AUDITED_LEN_MAX: usize = 1024;

/// Interval at which a backup that goes on is added to the audit log again.
const BACKUP_AUDIT_INTERVAL: Duration = Duration::from_secs(60);

/// The client on one connection.
#[derive(Debug)]
pub(crate) struct Caller {
    login: Mutex<HttpLogin>,
    is_admin_listener: bool,
}

impl Caller {
    pub(crate) fn new(address: &str, is_admin_listener: bool) -> Self {
        Self { login: Mutex::new(HttpLogin::new(address)), is_admin_listener }
    }

    /// Returns whether the client has sent valid credentials, or needs none.
    pub(crate) fn is_authenticated(&self, node: &NodeState) -> bool {
        self.login.lock().is_authenticated(node)
    }

    pub(super) fn authenticate(
        &self,
        parts: &Parts,
        node: &NodeState,
    ) -> Result<Principal, AccessError> {
        let field = |name| parts.headers.get(name).map(HeaderValue::as_bytes);
        let (host, origin, authorization) = (host_of(parts), field(ORIGIN), field(AUTHORIZATION));
        let mut login = self.login.lock();
        let user =
            Arc::clone(login.authenticate(AccessFields { host, origin, authorization }, node)?);
        let address = Arc::clone(&login.address);
        Ok(Principal { user, address, is_on_admin_listener: self.is_admin_listener })
    }
}

/// Returns the sender of a request that has been authenticated.
pub(super) fn principal(parts: &Parts) -> &Principal {
    parts.extensions.get().expect("only public routes run without a principal")
}

impl State {
    /// Returns whether a listing may show the sender the name and figures of a namespace: if the
    /// sender has access to its keys, or has the route's permission on it.
    pub(super) fn shows_namespace(&self, name: &str, parts: &Parts) -> bool {
        let id = self.shared.node.namespaces.id_of(name).unwrap_or(UNKNOWN_NAMESPACE);
        let user = &principal(parts).user;
        let needed = || route_of(parts)?.needs.permission();
        user.may_use(id) || needed().is_some_and(|it| user.check(it, Target::Namespace(id)).is_ok())
    }

    /// Fails if the sender lacks a permission.
    pub(super) fn require(
        &self,
        permission: Permission,
        target: Target<'_>,
        parts: &Parts,
    ) -> Result<(), Problem> {
        principal(parts).user.check(permission, target).map_err(|it| self.deny(it, parts))
    }

    /// Records a denial, and returns its problem.
    pub(super) fn deny(&self, denial: Denial<'_>, parts: &Parts) -> Problem {
        let (Principal { user, address, .. }, node) = (principal(parts), &self.shared.node);
        denial.record(user, "http", address, node);
        Problem::new(403, "forbidden", &denial.message(user, node))
    }
}

/// Returns whether an operation is on no namespace, or on one that the sender may be shown.
pub(super) fn shows_operation(state: &State, operation: &Operation, parts: &Parts) -> bool {
    operation.namespace.as_deref().is_none_or(|it| state.shows_namespace(it, parts))
}

/// Removes the prefix from an operation on a namespace that the sender may not list or clear.
pub(super) fn redact_operation(
    state: &State,
    mut operation: Verbatim<Operation>,
    parts: &Parts,
) -> Verbatim<Operation> {
    let namespace = state.resolve_namespace(operation.namespace.as_deref());
    let target = Target::Namespace(namespace.map_or(UNKNOWN_NAMESPACE, |(id, _)| id));
    let allows = |id| principal(parts).user.check(Permission::of(id, b""), target).is_ok();
    if !allows(CommandId::Scan) && !allows(CommandId::FlushDb) {
        operation.body.prefix = None;
        operation.json.as_object_mut().and_then(|fields| fields.remove("prefix"));
    }
    operation
}

/// Returns whether a request is added to the audit log.
pub(super) fn is_audited(
    route: &Route,
    &Call { state, parts, query, name, .. }: &Call<'_>,
) -> bool {
    let name = match route.audited {
        Audited::IfChange => return !parts.method.is_safe() && route.needs.permission().is_some(),
        Audited::IfFlag(flag) => return query.flag(flag) == Some(true),
        Audited::AsBackup if route.scope == Scope::Nothing => {
            query.text("namespace").unwrap_or_default()
        }
        Audited::AsBackup => name,
    };
    // A client can make up a cursor, so the first request is not the only one that counts.
    let (now, mut last) = (state.now().instant, state.audited_backup.lock());
    let reader = format!("{} {name}", principal(parts).user.name());
    let is_due = query.text("cursor").is_none()
        || last.0 != reader
        || now.since(last.1) >= BACKUP_AUDIT_INTERVAL;
    if is_due {
        *last = (reader, now);
    }
    is_due
}

/// Fails if the sender may not make the request.
pub(super) fn check_permission(route: &Route, call: &Call<'_>) -> Result<(), Problem> {
    let Some(permission) = route.needs.permission() else { return Ok(()) };
    let Call { state, parts, query, name, .. } = *call;
    let (Principal { is_on_admin_listener, .. }, node) = (principal(parts), &state.shared.node);
    let id_of = |name| state.resolve_namespace(name).map_or(UNKNOWN_NAMESPACE, |(id, _)| id);
    let key: Vec<u8>;
    let target = match route.scope {
        Scope::Nothing => Target::Nothing,
        Scope::Namespace => Target::Namespace(id_of(Some(name))),
        Scope::AllKeys(access) => Target::AllKeys(id_of(Some(name)), access),
        Scope::Key => {
            key = percent_decode_str(name).collect();
            Target::Key(id_of(query.text("ns")), &key, KeyAccess::Inspect)
        }
    };
    state.require(permission, target, parts)?;
    let has_disabled = |ids: &[CommandId]| ids.iter().any(|id| node.disabled_commands.has(*id));
    // A client could delete the keys with a prefix one by one instead.
    let has_other_way = route.class == Class::Keys
        && query.bytes("prefix").is_some_and(|it| !it.is_empty())
        && !has_disabled(&[CommandId::Scan, CommandId::Del]);
    if has_disabled(route.equivalents) && !has_other_way {
        return Err(AccessError::Disabled.into());
    }
    if let Target::AllKeys(id, KeyAccess::Write) = target
        && node.users.imports.protects(id)
    {
        return Err(AccessError::Importing.into());
    }
    let is_administrative = !parts.method.is_safe() && route.class != Class::Keys;
    if is_administrative && node.users.has_admin_listener && !is_on_admin_listener {
        let detail = "this node takes changes only on its --admin listener";
        return Err(Problem::new(403, "admin-only", detail));
    }
    Ok(())
}

/// Receives the body of an audited request when a handler reads it.
#[derive(Clone, Debug, Default)]
pub(super) struct AuditedBody(Arc<OnceLock<String>>);

impl AuditedBody {
    pub(super) fn note(parts: &Parts, body: &[u8]) {
        if let Some(Self(text)) = parts.extensions.get() {
            let start = String::from_utf8_lossy(&body[..body.len().min(AUDITED_LEN_MAX)]);
            drop(text.set(start.replace(char::is_control, " ")));
        }
    }
}

/// Adds a request to the audit log when dropped, which also happens if its client disconnects.
#[derive(Debug)]
pub(super) struct Audit<'a> {
    node: &'a NodeState,
    sender: Principal,
    request_line: String,
    body: AuditedBody,
    pub(super) status: Option<StatusCode>,
}

impl<'a> Audit<'a> {
    pub(super) fn begin(parts: &Parts, node: &'a NodeState) -> Self {
        let request_line =
            format!("{} {:.AUDITED_LEN_MAX$}", parts.method, long_uri::target(parts));
        let body = parts.extensions.get().cloned().unwrap_or_default();
        Self { node, sender: principal(parts).clone(), request_line, body, status: None }
    }
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        let outcome = match self.status.map(|status| status.as_u16()) {
            Some(202) => "accepted",
            Some(200..300) => "ok",
            Some(403) => "denied",
            None | Some(503 | 504) => "in-doubt",
            Some(_) => "failed",
        };
        let action = format!("{} {}", self.request_line, self.body.0.get().map_or("", |it| it));
        let (user, client) = (self.sender.user.name(), &*self.sender.address);
        self.node.audit(&Event { user, client, action: action.trim_end(), outcome });
    }
}
