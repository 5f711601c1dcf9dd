//! Authenticates the requests of the control plane, and checks the permission for each route.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{AUTHORIZATION, HeaderValue, ORIGIN, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use ringhold_node::auth::Event;
use ringhold_node::auth::{Denial, KeyAccess, Permission, Target};
use ringhold_node::authorize::http::{
    AccessError, AccessFields, HttpLogin, Principal, UNKNOWN_NAMESPACE,
};
use ringhold_node::state::NodeState;
use ringhold_wire::http::routes::{Report, Resource, resource};
use ringhold_wire::resp::table::CommandId;

use super::local_dispatch::host_of;
use super::query::Query;
use super::routes::{Reply, State};
use super::server::long_uri;
use crate::bodies::{Operation, Verbatim};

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

/// Returns the permission for a route, or `None` if every user may use it.
fn permission_for(resource: Resource<'_>, method: &Method) -> Option<Permission> {
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    let command = |id| Permission::of(id, b"");
    Some(match resource {
        Resource::Live | Resource::Ready | Resource::LandingPage | Resource::Permissions => {
            return None;
        }
        // Each operation is checked when it is executed.
        Resource::Key { .. }
        | Resource::Batch
        | Resource::Commands { .. }
        | Resource::Channel(_) => return None,
        Resource::Keys { .. } if is_read => command(CommandId::Scan),
        Resource::Keys { .. } => command(CommandId::FlushDb),
        Resource::Report(Report::SlowLog) => {
            Permission::of(CommandId::SlowLog, if is_read { b"get" } else { b"reset" })
        }
        Resource::Report(Report::Clients) => Permission::of(CommandId::Client, b"list"),
        // It also needs `scan`.
        Resource::Memory(_) => Permission::of(CommandId::Memory, b"usage"),
        // The route checks the namespaces.
        Resource::ClusterBackup => Permission::Backup,
        Resource::Backup(_) if is_read => Permission::Backup,
        Resource::Backup(_) => Permission::Restore,
        // Each part of it needs a further permission.
        Resource::Manifest if !is_read => Permission::Restore,
        _ if !is_read => Permission::Manage,
        Resource::Stop
        | Resource::ForceTakeover
        | Resource::ClusterNodes
        | Resource::ClusterNode(_)
        | Resource::Rebalance => Permission::Manage,
        // Clients need the map and the invalidations, which name no key.
        Resource::Cluster | Resource::Invalidations | Resource::OpenApi => return None,
        Resource::Namespace(_) => command(CommandId::DbSize),
        Resource::Settings => Permission::of(CommandId::Config, b"get"),
        Resource::Locate(_) | Resource::Explain(_) => command(CommandId::Exists),
        Resource::Load { is_by_key: true } | Resource::Balancer("why") => {
            Permission::of(CommandId::HotKeys, b"get")
        }
        Resource::Namespaces
        | Resource::Events
        | Resource::Manifest
        | Resource::Balancer(_)
        | Resource::Load { is_by_key: false }
        | Resource::Sizing
        | Resource::Colocation
        | Resource::Operations
        | Resource::Operation(_)
        | Resource::Node
        | Resource::SafeToStop
        | Resource::Report(Report::Health | Report::Overview | Report::History)
        | Resource::Metrics => command(CommandId::Info),
    })
}

/// Returns the commands that a route stands for, each of which disables it. Routes that only borrow
/// a command's permission, as `/metrics` does that of `INFO`, have none.
#[expect(clippy::wildcard_enum_match_arm, reason = "most routes have no equivalent")]
fn equivalents(resource: Resource<'_>, method: &Method) -> &'static [CommandId] {
    match resource {
        Resource::Keys { .. } if method.is_safe() => &[CommandId::Scan],
        Resource::Keys { .. } => &[CommandId::FlushDb],
        Resource::Report(Report::SlowLog) => &[CommandId::SlowLog],
        Resource::Report(Report::Clients) => &[CommandId::Client],
        Resource::Memory(_) => &[CommandId::Memory, CommandId::Scan],
        Resource::Load { is_by_key: true } => &[CommandId::HotKeys],
        _ => &[],
    }
}

impl State {
    pub(super) fn access_problem(&self, error: AccessError) -> Reply {
        let refusal = error.refusal();
        let mut reply = self.problem(refusal.status, refusal.code, refusal.detail);
        if error == AccessError::Unauthorized {
            reply.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        reply
    }

    /// Returns whether a listing may show the sender the name and figures of a namespace: if the
    /// sender has access to its keys, or has the route's permission on it.
    pub(super) fn shows_namespace(&self, name: &str, parts: &Parts) -> bool {
        let id = self.shared.node.namespaces.id_of(name).unwrap_or(UNKNOWN_NAMESPACE);
        let user = &principal(parts).user;
        let needed = || permission_for(resource(long_uri::path(parts))?, &parts.method);
        user.may_use(id) || needed().is_some_and(|it| user.check(it, Target::Namespace(id)).is_ok())
    }

    /// Returns whether an operation is on no namespace, or on one that the sender may be shown.
    pub(super) fn shows_operation(&self, operation: &Operation, parts: &Parts) -> bool {
        operation.namespace.as_deref().is_none_or(|it| self.shows_namespace(it, parts))
    }

    /// Removes the prefix from an operation on a namespace that the sender may not list or clear.
    pub(super) fn redact_operation(
        &self,
        mut operation: Verbatim<Operation>,
        parts: &Parts,
    ) -> Verbatim<Operation> {
        let namespace = self.resolve_namespace(operation.namespace.as_deref());
        let target = Target::Namespace(namespace.map_or(UNKNOWN_NAMESPACE, |(id, _)| id));
        let allows = |id| principal(parts).user.check(Permission::of(id, b""), target).is_ok();
        if !allows(CommandId::Scan) && !allows(CommandId::FlushDb) {
            operation.body.prefix = None;
            operation.json.as_object_mut().and_then(|fields| fields.remove("prefix"));
        }
        operation
    }

    /// Returns the response to a request whose sender lacks a further permission.
    pub(super) fn refuse_without(&self, permission: Permission, parts: &Parts) -> Option<Reply> {
        self.refuse_unless_permitted(permission, Target::Nothing, parts)
    }

    pub(super) fn refuse_unless_permitted(
        &self,
        permission: Permission,
        target: Target<'_>,
        parts: &Parts,
    ) -> Option<Reply> {
        principal(parts).user.check(permission, target).err().map(|it| self.deny(it, parts))
    }

    /// Records a denial, and returns its response.
    pub(super) fn deny(&self, denial: Denial<'_>, parts: &Parts) -> Reply {
        let (Principal { user, address, .. }, node) = (principal(parts), &self.shared.node);
        denial.record(user, "http", address, node);
        self.problem(403, "forbidden", &denial.message(user, node))
    }

    /// Returns whether a request changes the cluster, deletes many keys, or reads all keys or
    /// users.
    pub(super) fn is_audited(&self, resource: Resource<'_>, parts: &Parts, query: &Query) -> bool {
        if !parts.method.is_safe() {
            return permission_for(resource, &parts.method).is_some();
        }
        let name = if let Resource::Backup(name) = resource {
            name
        } else if resource == Resource::ClusterBackup {
            query.text("namespace").unwrap_or_default()
        } else {
            return resource == Resource::Manifest && query.flag("users") == Some(true);
        };
        // A client can make up a cursor, so the first request is not the only one that counts.
        let (now, mut last) = (self.now().instant, self.audited_backup.lock());
        let reader = format!("{} {name}", principal(parts).user.name());
        let is_due = query.text("cursor").is_none()
            || last.0 != reader
            || now.since(last.1) >= BACKUP_AUDIT_INTERVAL;
        if is_due {
            *last = (reader, now);
        }
        is_due
    }

    /// Returns the response to a request that its sender may not make.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other routes use no entries")]
    pub(super) fn check_permission(
        &self,
        resource: Resource<'_>,
        parts: &Parts,
        query: &Query,
    ) -> Option<Reply> {
        let permission = permission_for(resource, &parts.method)?;
        let (Principal { is_on_admin_listener, .. }, node) = (principal(parts), &self.shared.node);
        let id_of = |name| self.resolve_namespace(name).map_or(UNKNOWN_NAMESPACE, |(id, _)| id);
        let key: Vec<u8>;
        let target = match resource {
            Resource::Keys { namespace } if parts.method == Method::DELETE => {
                Target::AllKeys(id_of(namespace), KeyAccess::Write)
            }
            Resource::Keys { namespace } => Target::Namespace(id_of(namespace)),
            Resource::Backup(name) => {
                let access =
                    if parts.method.is_safe() { KeyAccess::Read } else { KeyAccess::Write };
                Target::AllKeys(id_of(Some(name)), access)
            }
            Resource::Memory(name) => Target::AllKeys(id_of(Some(name)), KeyAccess::Inspect),
            Resource::Namespace(name) => Target::Namespace(id_of(Some(name))),
            Resource::Locate(encoded) | Resource::Explain(encoded) => {
                key = percent_decode_str(encoded).collect();
                Target::Key(id_of(query.text("ns")), &key, KeyAccess::Inspect)
            }
            _ => Target::Nothing,
        };
        if let Some(refusal) = self.refuse_unless_permitted(permission, target, parts) {
            return Some(refusal);
        }
        let has_disabled = |ids: &[CommandId]| ids.iter().any(|id| node.disabled_commands.has(*id));
        // A client could delete the keys with a prefix one by one instead.
        let has_other_way = matches!(resource, Resource::Keys { .. })
            && query.bytes("prefix").is_some_and(|it| !it.is_empty())
            && !has_disabled(&[CommandId::Scan, CommandId::Del]);
        if has_disabled(equivalents(resource, &parts.method)) && !has_other_way {
            return Some(self.access_problem(AccessError::Disabled));
        }
        if let Target::AllKeys(id, KeyAccess::Write) = target
            && node.users.imports.protects(id)
        {
            return Some(self.access_problem(AccessError::Importing));
        }
        let is_administrative =
            !parts.method.is_safe() && !matches!(resource, Resource::Keys { .. });
        (is_administrative && node.users.has_admin_listener && !is_on_admin_listener).then(|| {
            self.problem(403, "admin-only", "this node takes changes only on its --admin listener")
        })
    }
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
