//! The route table of the HTTP API.
//!
//! A route is one row and one function. The row decides the matching, the checks of the query, the
//! permission, the audit entry and the text of `/openapi.json`.

mod backup;
mod channels;
mod cluster;
mod diagnostics;
mod keys;
mod monitoring;
mod namespaces;
mod node;
mod upstash;

use std::pin::Pin;

use hyper::Method;
use hyper::http::request::Parts;
use ringhold_node::auth::{KeyAccess, Permission};
use ringhold_wire::http::path::KeyPath;
use ringhold_wire::resp::table::CommandId;

use super::routes::{Call, Reply};
use crate::admin::problem::Problem;

/// The function that serves a route. Its future is boxed, so that no caller contains a copy of it.
pub(super) type Handler =
    for<'a> fn(Call<'a>) -> Pin<Box<dyn Future<Output = Result<Reply, Problem>> + Send + 'a>>;

/// The kind of value that a parameter takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A duration such as `250ms`, `30s`, `1h30m` or `7d`. A bare number means seconds.
    Duration,
    /// A signed 64-bit integer.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// One of the given values.
    Enum(&'static [&'static str]),
    /// Any string.
    Text,
}

/// The location of a parameter in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// A path segment.
    Path,
    /// The query string.
    Query,
    /// A header.
    Header,
}

/// A parameter of a route.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parameter {
    /// The parameter's name.
    pub(super) name: &'static str,
    /// The parameter's location in the request.
    pub(super) location: Location,
    /// The type of the value.
    pub(super) kind: Kind,
    /// A one-sentence description.
    pub(super) description: &'static str,
}

/// The type of a request or response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// No body.
    None,
    /// A cached value, with any content type.
    Value,
    /// Binary data in a route-specific format.
    Bytes,
    /// Plain text.
    Text,
    /// An HTML page.
    Html,
    /// `OpenMetrics` text.
    Metrics,
    /// A stream of server-sent events.
    Events,
    /// JSON, with the name of its schema.
    Json(&'static str),
}

/// An API operation: one method on one path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    /// The path template, with parameter names in braces.
    pub(super) path: &'static str,
    /// The HTTP method, in lowercase.
    pub(super) method: &'static str,
    /// The operation id, used by generated clients.
    pub(super) id: &'static str,
    /// A one-sentence summary.
    pub(super) description: &'static str,
    /// The accepted parameters.
    pub(super) parameters: &'static [Parameter],
    /// The request body.
    pub(super) request_body: Body,
    /// The successful responses: status, description and body. `/openapi.json` omits a route that
    /// has none.
    pub(super) responses: &'static [(u16, &'static str, Body)],
    /// Error statuses in addition to 400, 401, 403, 408 and 429, which apply to every route.
    pub(super) problems: &'static [u16],
    pub(super) handler: Handler,
    pub(super) needs: Needs,
    pub(super) scope: Scope,
    /// The commands that the route stands for, each of which disables it. A route that only borrows
    /// a command's permission, as `/metrics` does that of `INFO`, has none.
    pub(super) equivalents: &'static [CommandId],
    pub(super) audited: Audited,
    pub(super) class: Class,
}

/// The permission for a route. Its handler may check further ones.
#[derive(Clone, Copy, Debug)]
pub(super) enum Needs {
    /// Every user may send the request, or each of its operations is checked when it runs.
    Nothing,
    /// The permission for a command, with its subcommand if it has one.
    Command(CommandId, &'static str),
    Other(Permission),
}

/// The entries to which the permission of a route must apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Nothing,
    /// The namespace in the path.
    Namespace,
    /// All keys of the namespace in the path.
    AllKeys(KeyAccess),
    /// The key in the path, in the namespace of the parameter `ns`.
    Key,
}

/// The requests of a route that are added to the audit log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Audited {
    /// All, if the route is not a read and needs a permission.
    IfChange,
    /// Those that set this parameter to true.
    IfFlag(&'static str),
    /// The first request of a backup, and later ones at intervals.
    AsBackup,
}

/// The treatment of a request before it reaches its handler. All routes of a path have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// A request for one key, which runs as it would on a worker.
    Key,
    /// A listing or deletion of keys. It needs no `--admin` listener.
    Keys,
    Batch,
    Commands,
    /// Commands in the Upstash protocol, which has its own query and its own form of errors.
    Upstash,
    /// A health check, which needs no password.
    Health,
    Metrics,
    /// A report that must work while the node joins.
    Status,
    /// A change that acts when no slot may be able to record an idempotency key. Repeating it has
    /// no effect.
    Emergency,
    Management,
}

impl Needs {
    const INFO: Self = Self::Command(CommandId::Info, "");
    const MANAGE: Self = Self::Other(Permission::Manage);

    pub(super) fn permission(self) -> Option<Permission> {
        match self {
            Self::Nothing => None,
            Self::Command(id, subcommand) => Some(Permission::of(id, subcommand.as_bytes())),
            Self::Other(permission) => Some(permission),
        }
    }
}

impl Class {
    /// Returns whether a request is served at the connection limit, and while the node joins.
    pub(super) fn is_probe(self) -> bool {
        matches!(self, Self::Health | Self::Metrics)
    }

    /// Returns whether a failure counts as an error of the cache. That of a management request does
    /// not, and that of a Redis command has been counted.
    pub(super) fn is_counted(self) -> bool {
        matches!(self, Self::Key | Self::Keys | Self::Batch)
    }
}

impl Route {
    /// Returns the defaults of a row, which admit only administrators.
    const fn new(method: &'static str, path: &'static str, handler: Handler) -> Self {
        Self {
            path,
            method,
            id: "",
            description: "",
            parameters: &[],
            request_body: Body::None,
            responses: &[],
            problems: &[],
            handler,
            needs: Needs::MANAGE,
            scope: Scope::Nothing,
            equivalents: &[],
            audited: Audited::IfChange,
            class: Class::Management,
        }
    }

    pub(super) fn accepts(&self, method: &Method) -> bool {
        let given = if method == Method::HEAD { "GET" } else { method.as_str() };
        self.method.bytes().map(|it| it.to_ascii_uppercase()).eq(given.bytes())
    }

    /// Returns the [`Call::name`] in `path`, or `None` if the path does not match. Only the routes
    /// of a key have two variables, and [`KeyPath`] matches those.
    pub(super) fn name_in<'p>(&self, path: &'p str) -> Option<&'p str> {
        let Some((prefix, rest)) = self.path.split_once('{') else {
            return (path == self.path).then_some("default");
        };
        let (variable, suffix) = rest.split_once('}')?;
        let name = path.strip_prefix(prefix)?.strip_suffix(suffix)?;
        // A key, a channel or a command is the rest of the path.
        let is_whole = matches!(variable, "key" | "channel" | "command") || !name.contains('/');
        (is_whole && path != prefix).then_some(name)
    }
}

/// Calls [`Route::new`] with an `async fn` as the handler.
macro_rules! route {
    ($method:expr, $path:expr, $handler:path) => {
        Route::new($method, $path, |call| Box::pin($handler(call)))
    };
}
use route;

const fn path(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, location: Location::Path, kind: Kind::Text, description }
}

const fn query(name: &'static str, kind: Kind, description: &'static str) -> Parameter {
    Parameter { name, location: Location::Query, kind, description }
}

const fn field(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, location: Location::Header, kind: Kind::Text, description }
}

const KEY: Parameter = path("key", "the percent-encoded key, 1 to 65535 bytes after decoding");
const NAMESPACE: Parameter = path("ns", "the namespace name");
const PREFIX: Parameter = query("prefix", Kind::Text, "include only keys with this prefix");

pub(super) fn all() -> impl Iterator<Item = &'static Route> {
    let others = [
        backup::ROUTES,
        channels::ROUTES,
        diagnostics::ROUTES,
        cluster::ROUTES,
        namespaces::ROUTES,
        node::ROUTES,
        monitoring::ROUTES,
        upstash::ROUTES,
    ];
    keys::ROUTES.into_iter().chain(others).flatten()
}

/// Returns the routes of a path that is not a key, one per method.
pub(super) fn matching(path: &str) -> impl Iterator<Item = &'static Route> {
    all().filter(move |route| route.class != Class::Key && route.name_in(path).is_some())
}

/// Returns the route of a request, or else one with another method on the same path.
pub(super) fn find(method: &Method, path: &str) -> Option<&'static Route> {
    if KeyPath::parse(path).is_some() {
        // These rows differ only in their descriptions.
        return all().find(|route| route.class == Class::Key);
    }
    matching(path).find(|route| route.accepts(method)).or_else(|| matching(path).next())
}

/// Returns the result of [`find`], which a request keeps in its extensions.
pub(super) fn route_of(parts: &Parts) -> Option<&'static Route> {
    parts.extensions.get().copied()
}

/// Returns the class of a request. One without a route may be for a file of the dashboard.
pub(super) fn class_of(parts: &Parts) -> Class {
    route_of(parts).map_or(Class::Status, |route| route.class)
}
