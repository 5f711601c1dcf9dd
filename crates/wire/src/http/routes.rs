//! The route table of the HTTP API, shared by the workers' fast path, the control plane and
//! `/openapi.json`.

mod backup;
mod channels;
mod cluster;
mod diagnostics;
mod monitoring;

use alloc::borrow::{Cow, ToOwned};
use alloc::string::String;

pub use monitoring::Report;

use super::target::CONSISTENCIES;

/// The resource that a path identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'p> {
    /// A single key.
    Key {
        /// The namespace name, or `None` for `default`.
        namespace: Option<&'p str>,
        /// The percent-encoded key. For `POST`, it is followed by a colon and a verb.
        key: &'p str,
    },
    /// The keys of a namespace.
    Keys {
        /// The namespace name, or `None` for `default`.
        namespace: Option<&'p str>,
    },
    /// The entries of the named namespace, in the snapshot format.
    Backup(&'p str),
    /// The Redis commands of a namespace.
    Commands {
        /// The namespace name, or `None` for `default`.
        namespace: Option<&'p str>,
    },
    /// The memory of the named namespace, by prefix and by key.
    Memory(&'p str),
    /// The permissions of the request's sender.
    Permissions,
    /// A batch of operations.
    Batch,
    /// All namespaces.
    Namespaces,
    /// The namespace with this name.
    Namespace(&'p str),
    /// This node's view of the cluster.
    Cluster,
    /// Forced takeover after the loss of a quorum.
    ForceTakeover,
    /// `/v1/cluster/stop`
    Stop,
    /// `/v1/cluster/backup`
    ClusterBackup,
    /// `/v1/cluster/manifest`
    Manifest,
    /// `/v1/cluster/settings`
    Settings,
    /// The nodes of the cluster.
    ClusterNodes,
    /// The node with this id or name.
    ClusterNode(&'p str),
    /// The cluster event stream.
    Events,
    /// The slot migration plan.
    Rebalance,
    /// The load balancer, with the last path segment: `log`, `plan`, `why` or empty.
    Balancer(&'p str),
    /// Load statistics.
    Load {
        /// Whether to report hot keys instead of slots.
        is_by_key: bool,
    },
    /// The location of a percent-encoded key.
    Locate(&'p str),
    /// The reason why a percent-encoded key is missing.
    Explain(&'p str),
    /// A pub/sub channel, percent-encoded.
    Channel(&'p str),
    /// The keys that are kept together.
    Colocation,
    /// Hit-ratio estimates for other memory sizes.
    Sizing,
    /// All running and recent operations.
    Operations,
    /// The operation with this id.
    Operation(&'p str),
    /// This node.
    Node,
    /// Recent invalidations, for near caches.
    Invalidations,
    /// The liveness check.
    Live,
    /// The readiness check.
    Ready,
    /// The check whether this node can stop without harm.
    SafeToStop,
    /// A monitoring report.
    Report(Report),
    /// The metrics.
    Metrics,
    /// The `OpenAPI` document.
    OpenApi,
    /// The dashboard's page.
    LandingPage,
}

/// Maps `path` to a resource, or returns `None` if no route matches. A key is the rest of the path,
/// so it may contain `/`.
#[must_use]
pub fn resource(path: &str) -> Option<Resource<'_>> {
    if let Some(key) = path.strip_prefix("/v1/keys/") {
        return Some(Resource::Key { namespace: None, key });
    }
    if let Some(rest) = path.strip_prefix("/v1/ns/") {
        return match rest.split_once('/') {
            None => (!rest.is_empty()).then_some(Resource::Namespace(rest)),
            Some((name, "keys")) => Some(Resource::Keys { namespace: Some(name) }),
            Some((name, "backup")) => Some(Resource::Backup(name)),
            Some((name, "memory")) => Some(Resource::Memory(name)),
            Some((name, "commands")) => Some(Resource::Commands { namespace: Some(name) }),
            Some((name, rest)) => {
                let key = rest.strip_prefix("keys/")?;
                Some(Resource::Key { namespace: Some(name), key })
            }
        };
    }
    if let Some(id) = path.strip_prefix("/v1/cluster/operations/") {
        return (!id.is_empty() && !id.contains('/')).then_some(Resource::Operation(id));
    }
    if let Some(id) = path.strip_prefix("/v1/cluster/nodes/") {
        return (!id.is_empty() && !id.contains('/')).then_some(Resource::ClusterNode(id));
    }
    if let Some(key) = path.strip_prefix("/v1/cluster/locate/") {
        return (!key.is_empty()).then_some(Resource::Locate(key));
    }
    if let Some(key) = path.strip_prefix("/v1/cluster/explain/") {
        return (!key.is_empty()).then_some(Resource::Explain(key));
    }
    if let Some(channel) = path.strip_prefix("/v1/channels/") {
        return (!channel.is_empty()).then_some(Resource::Channel(channel));
    }
    match path {
        "/v1/keys" => Some(Resource::Keys { namespace: None }),
        "/v1/commands" => Some(Resource::Commands { namespace: None }),
        "/v1/batch" => Some(Resource::Batch),
        "/v1/permissions" => Some(Resource::Permissions),
        "/v1/ns" => Some(Resource::Namespaces),
        "/v1/cluster" => Some(Resource::Cluster),
        "/v1/cluster/force-takeover" => Some(Resource::ForceTakeover),
        "/v1/cluster/stop" => Some(Resource::Stop),
        "/v1/cluster/backup" => Some(Resource::ClusterBackup),
        "/v1/cluster/manifest" => Some(Resource::Manifest),
        "/v1/cluster/settings" => Some(Resource::Settings),
        "/v1/cluster/colocation" => Some(Resource::Colocation),
        "/v1/cluster/sizing" => Some(Resource::Sizing),
        "/v1/cluster/nodes" => Some(Resource::ClusterNodes),
        "/v1/cluster/events" => Some(Resource::Events),
        "/v1/cluster/rebalance" => Some(Resource::Rebalance),
        "/v1/cluster/balancer" => Some(Resource::Balancer("")),
        "/v1/cluster/balancer/log" => Some(Resource::Balancer("log")),
        "/v1/cluster/balancer/plan" => Some(Resource::Balancer("plan")),
        "/v1/cluster/balancer/why" => Some(Resource::Balancer("why")),
        "/v1/cluster/load" => Some(Resource::Load { is_by_key: false }),
        "/v1/hotkeys" => Some(Resource::Load { is_by_key: true }),
        "/v1/cluster/operations" => Some(Resource::Operations),
        "/v1/node" => Some(Resource::Node),
        "/v1/node/safe-to-stop" => Some(Resource::SafeToStop),
        "/v1/changes" => Some(Resource::Invalidations),
        "/livez" => Some(Resource::Live),
        "/readyz" => Some(Resource::Ready),
        "/metrics" => Some(Resource::Metrics),
        "/openapi.json" => Some(Resource::OpenApi),
        "/" => Some(Resource::LandingPage),
        _ => Report::at(path).map(Resource::Report),
    }
}

/// Percent-decodes a name in a path. Returns the segment unchanged if it does not decode to UTF-8;
/// it then matches no existing name.
#[must_use]
pub fn decode_name(segment: &str) -> Cow<'_, str> {
    match super::target::percent_decoded(segment.as_bytes()) {
        None | Some(Cow::Borrowed(_)) => Cow::Borrowed(segment),
        Some(Cow::Owned(bytes)) => {
            Cow::Owned(String::from_utf8(bytes).unwrap_or_else(|_| segment.to_owned()))
        }
    }
}

/// The kind of value that a parameter takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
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
pub enum Location {
    /// A path segment.
    Path,
    /// The query string.
    Query,
    /// A header.
    Header,
}

/// A parameter of a route.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// The parameter's name.
    pub name: &'static str,
    /// The parameter's location in the request.
    pub location: Location,
    /// The type of the value.
    pub kind: Kind,
    /// A one-sentence description.
    pub description: &'static str,
}

/// The type of a request or response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body {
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
pub struct Route {
    /// The path template, with parameter names in braces.
    pub path: &'static str,
    /// The HTTP method, in lowercase.
    pub method: &'static str,
    /// The operation id, used by generated clients.
    pub id: &'static str,
    /// A one-sentence summary.
    pub description: &'static str,
    /// The accepted parameters.
    pub parameters: &'static [Parameter],
    /// The request body.
    pub request_body: Body,
    /// The successful responses: status, description and body.
    pub responses: &'static [(u16, &'static str, Body)],
    /// Error statuses in addition to 400, 401, 403, 408 and 429, which apply to every route.
    pub problems: &'static [u16],
}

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
const TTL: Parameter = query("ttl", Kind::Duration, "the time to live");
const CONSISTENCY: Parameter = query(
    "consistency",
    Kind::Enum(CONSISTENCIES),
    "linearizable (default), or eventual: a node that holds a replica of the key responds from it, \
     without asking the primary",
);
const IF_MATCH: Parameter = field(
    "If-Match",
    "proceed only if the entry has one of these versions, or with * if it exists",
);
const IF_NONE_MATCH: Parameter = field(
    "If-None-Match",
    "proceed only if the entry has none of these versions, or with * if it is missing",
);
const IDEMPOTENCY: Parameter = field(
    "Idempotency-Key",
    "a unique text: for 60 s, a repeated write has no effect and gets the first response",
);
const CURSOR: Parameter =
    query("cursor", Kind::Text, "for a collection, the next field of the previous page");
const LIMIT: Parameter =
    query("limit", Kind::Integer, "for a collection, the elements per page, 1 to 1000");
const PREFIX: Parameter = query("prefix", Kind::Text, "include only keys with this prefix");

macro_rules! key_routes {
    ($path:literal, $suffix:literal, $($ns:expr)?) => {
        [
            Route {
                path: $path,
                method: "get",
                id: concat!("getKey", $suffix),
                description: "Reads the value of a key, or a page of a hash, set, sorted set or list.",
                parameters: &[$($ns,)? KEY, CONSISTENCY, CURSOR, LIMIT, IF_MATCH, IF_NONE_MATCH],
                request_body: Body::None,
                responses: &[(200, "the value, or a CollectionPage if the response has a Ringhold-Type header", Body::Value), (304, "not modified: the version matches If-None-Match", Body::None)],
                problems: &[404, 412],
            },
            Route {
                path: $path,
                method: "head",
                id: concat!("headKey", $suffix),
                description: "Reads the metadata of a key without its value.",
                parameters: &[$($ns,)? KEY, CONSISTENCY, CURSOR, LIMIT, IF_MATCH, IF_NONE_MATCH],
                request_body: Body::None,
                responses: &[(200, "the entry exists", Body::None), (304, "not modified: the version matches If-None-Match", Body::None)],
                problems: &[404, 412],
            },
            Route {
                path: $path,
                method: "put",
                id: concat!("putKey", $suffix),
                description: "Sets a key, replacing its value, content type and time to live.",
                parameters: &[
                    $($ns,)? KEY, TTL,
                    query("stale_for", Kind::Duration, "how long the entry remains readable as stale after its ttl"),
                    field("Ringhold-TTL", "the time to live, if the query specifies none"),
                    field("Ringhold-Fill-Lease", "the fill lease under which this value was computed"),
                    IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY,
                ],
                request_body: Body::Value,
                responses: &[(201, "created", Body::None), (204, "replaced", Body::None)],
                problems: &[404, 412, 413, 422, 503, 507],
            },
            Route {
                path: $path,
                method: "delete",
                id: concat!("deleteKey", $suffix),
                description: "Deletes a key. By default, succeeds even if the key does not exist.",
                parameters: &[
                    $($ns,)? KEY,
                    query("strict", Kind::Boolean, "respond with 404 if the key does not exist"),
                    IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY,
                ],
                request_body: Body::None,
                responses: &[(204, "the key was deleted or did not exist", Body::None)],
                problems: &[404, 412, 422],
            },
            Route {
                path: concat!($path, ":incr"),
                method: "post",
                id: concat!("incrKey", $suffix),
                description: "Adds to a signed 64-bit counter.",
                parameters: &[
                    $($ns,)? KEY,
                    query("by", Kind::Integer, "amount to add (default 1)"),
                    query("initial", Kind::Integer, "initial value of a missing counter (default 0)"),
                    query("ttl", Kind::Duration, "the time to live, if this request creates the counter"),
                    IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY,
                ],
                request_body: Body::None,
                responses: &[(200, "the new value", Body::Text)],
                problems: &[404, 409, 412, 422, 503, 507],
            },
            Route {
                path: concat!($path, ":touch"),
                method: "post",
                id: concat!("touchKey", $suffix),
                description: "Sets a new time to live without changing the value or version.",
                parameters: &[$($ns,)? KEY, TTL, IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY],
                request_body: Body::None,
                responses: &[(204, "done", Body::None)],
                problems: &[404, 412, 422, 503, 507],
            },
            Route {
                path: concat!($path, ":append"),
                method: "post",
                id: concat!("appendKey", $suffix),
                description: "Appends the body to the value. A missing key is treated as empty.",
                parameters: &[$($ns,)? KEY, IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY],
                request_body: Body::Value,
                responses: &[(204, "done", Body::None)],
                problems: &[404, 409, 412, 413, 422, 503, 507],
            },
            Route {
                path: concat!($path, ":prepend"),
                method: "post",
                id: concat!("prependKey", $suffix),
                description: "Prepends the body to the value. A missing key is treated as empty.",
                parameters: &[$($ns,)? KEY, IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY],
                request_body: Body::Value,
                responses: &[(204, "done", Body::None)],
                problems: &[404, 409, 412, 413, 422, 503, 507],
            },
            Route {
                path: concat!($path, ":fill-lease"),
                method: "post",
                id: concat!("leaseKey", $suffix),
                description: "Reads the value of a key, or grants one caller at a time the lease to fill \
                     it.",
                parameters: &[
                    $($ns,)? KEY,
                    query("ttl", Kind::Duration, "the time to live of the filled value, if its PUT specifies none"),
                    query("fill_within", Kind::Duration, "lease duration (default 5s, maximum 5m)"),
                    query("early", Kind::Duration, "refresh a value that expires within this time: the caller may get the \
                         lease while the value is still fresh"),
                    field("Prefer", "wait=N waits up to N seconds (maximum 60) for another caller's fill"),
                    field("Ringhold-Fill-Lease", "releases the lease with this number, so that another caller can fill \
                         immediately"),
                ],
                request_body: Body::None,
                responses: &[
                    (200, "the value, fresh or stale", Body::Value),
                    (201, "lease granted: PUT the value with the Ringhold-Fill-Lease header of this \
                         response", Body::None),
                    (202, "another caller holds the lease", Body::None),
                    (204, "the lease was released", Body::None),
                ],
                problems: &[404, 409, 503],
            },
        ]
    };
}

macro_rules! keys_routes {
    ($path:literal, $suffix:literal, $($ns:expr)?) => {
        [
            Route {
                path: $path,
                method: "get",
                id: concat!("listKeys", $suffix),
                description: "Lists keys one page at a time. A key that exists throughout is listed at \
                     least once.",
                parameters: &[
                    $($ns,)? PREFIX,
                    query("cursor", Kind::Integer, "the next field of the previous page"),
                    query("limit", Kind::Integer, "maximum number of keys per page, 1 to 1000"),
                ],
                request_body: Body::None,
                responses: &[(200, "a page of keys", Body::Json("KeyPage"))],
                problems: &[404],
            },
            Route {
                path: $path,
                method: "delete",
                id: concat!("clearKeys", $suffix),
                description: "Deletes all keys, or those with a prefix.",
                parameters: &[
                    $($ns,)? PREFIX,
                    query("all", Kind::Boolean, "set to true to delete all keys"),
                ],
                request_body: Body::None,
                responses: &[
                    (200, "done", Body::Json("Operation")),
                    (202, "in progress: Location points to the operation", Body::Json("Operation")),
                ],
                problems: &[404],
            },
        ]
    };
}

const fn read(
    path: &'static str,
    id: &'static str,
    description: &'static str,
    responses: &'static [(u16, &'static str, Body)],
) -> Route {
    Route {
        path,
        method: "get",
        id,
        description,
        parameters: &[],
        request_body: Body::None,
        responses,
        problems: &[],
    }
}

const TRUNCATE: Parameter = query(
    "truncate",
    Kind::Integer,
    "replace each string of the reply that has more bytes than this with a TruncatedString",
);

const COMMANDS: Route = Route {
    path: "/v1/commands",
    method: "post",
    id: "runCommand",
    description: "Executes a Redis command, or a transaction of several.",
    parameters: &[TRUNCATE, IDEMPOTENCY],
    request_body: Body::Json("CommandRequest"),
    responses: &[(200, "the reply", Body::Json("CommandResult"))],
    problems: &[404, 409, 412, 413, 415, 422, 500, 503, 504, 507],
};

const OTHER_ROUTES: [Route; 14] = [
    COMMANDS,
    Route {
        path: "/v1/ns/{ns}/commands",
        id: "runCommandOf",
        parameters: &[NAMESPACE, TRUNCATE, IDEMPOTENCY],
        ..COMMANDS
    },
    Route {
        path: "/v1/batch",
        method: "post",
        id: "batch",
        description: "Executes up to 1000 operations, preserving their order per key.",
        parameters: &[IDEMPOTENCY],
        request_body: Body::Json("Batch"),
        responses: &[(200, "the result of each operation", Body::Json("BatchResults"))],
        problems: &[413, 415, 422],
    },
    read(
        "/v1/ns",
        "listNamespaces",
        "Lists the namespaces that the user may use.",
        &[(200, "the namespaces", Body::Json("Namespaces"))],
    ),
    Route {
        parameters: &[NAMESPACE],
        problems: &[404],
        ..read(
            "/v1/ns/{ns}",
            "getNamespace",
            "Reads a namespace.",
            &[(200, "the namespace's settings and usage", Body::Json("Namespace"))],
        )
    },
    Route {
        path: "/v1/ns/{ns}",
        method: "put",
        id: "putNamespace",
        description: "Creates a namespace or replaces its settings.",
        parameters: &[NAMESPACE],
        request_body: Body::Json("NamespaceSettings"),
        responses: &[
            (201, "created", Body::Json("Namespace")),
            (200, "updated", Body::Json("Namespace")),
        ],
        problems: &[409, 413, 415, 503, 507],
    },
    Route {
        path: "/v1/ns/{ns}",
        method: "delete",
        id: "deleteNamespace",
        description: "Deletes a namespace and all its keys.",
        parameters: &[NAMESPACE],
        request_body: Body::None,
        responses: &[(204, "deleted", Body::None)],
        problems: &[404, 409],
    },
    read(
        "/v1/node",
        "getNode",
        "Reads this node's identity, configuration and health.",
        &[(200, "the node's status", Body::Json("Node"))],
    ),
    Route {
        parameters: &[
            query(
                "since",
                Kind::Text,
                "the id of the previous response, as P-N: process and sequence number in hexadecimal",
            ),
            query(
                "home_slots",
                Kind::Text,
                "the home slots of the single namespaces that the client knows, separated by commas",
            ),
            query("rules", Kind::Integer, "the version of the routing rules that the client knows"),
        ],
        problems: &[503],
        ..read(
            "/v1/changes",
            "readChanges",
            "Reads which keys on this node may have changed since a previous response, for \
             clients with a near cache.",
            &[(200, "the invalidations: see docs/protocol/changes.md", Body::Bytes)],
        )
    },
    Route {
        problems: &[409, 503],
        ..read(
            "/v1/node/safe-to-stop",
            "checkSafeToStop",
            "Checks whether this node can stop now without losing data, blocking writes or losing \
             the quorum. A 409 lists the reasons why not.",
            &[(200, "the node is safe to stop", Body::Json("SafeToStop"))],
        )
    },
    read(
        "/livez",
        "live",
        "Checks whether the process is alive.",
        &[(200, "the process is alive", Body::Text)],
    ),
    Route {
        parameters: &[query("verbose", Kind::Text, "include details")],
        problems: &[503],
        ..read(
            "/readyz",
            "ready",
            "Checks whether the node is ready to serve requests.",
            &[(200, "the node is ready", Body::Text)],
        )
    },
    read(
        "/metrics",
        "metrics",
        "Reads the metrics in OpenMetrics format, or as Prometheus text with Accept: text/plain.",
        &[(200, "the metrics", Body::Metrics)],
    ),
    read("/", "front", "Shows the dashboard.", &[(200, "the page", Body::Html)]),
];

const KEY_ROUTES: [Route; 9] = key_routes!("/v1/keys/{key}", "",);
const KEYS_ROUTES: [Route; 2] = keys_routes!("/v1/keys", "",);
const NAMESPACE_KEY_ROUTES: [Route; 9] = key_routes!("/v1/ns/{ns}/keys/{key}", "Of", NAMESPACE);
const NAMESPACE_KEYS_ROUTES: [Route; 2] = keys_routes!("/v1/ns/{ns}/keys", "Of", NAMESPACE);

/// Returns the routes that match `path`, one per method. For a key, only routes without a verb are
/// returned.
pub fn matching(path: &str) -> impl Iterator<Item = &'static Route> {
    let is_match = |template: &str| {
        // A key or a channel is the rest of the path.
        let count = if template.ends_with("{key}") || template.ends_with("{channel}") {
            template.split('/').count()
        } else {
            usize::MAX
        };
        let mut given = path.splitn(count, '/');
        let all_match = template.split('/').all(|named| {
            let is_variable = named.starts_with('{') && named.ends_with('}');
            given.next().is_some_and(|given| is_variable || named == given)
        });
        all_match && given.next().is_none()
    };
    all().filter(move |route| is_match(route.path))
}

/// Returns all routes except `/openapi.json`.
pub fn all() -> impl Iterator<Item = &'static Route> {
    KEY_ROUTES
        .iter()
        .chain(&KEYS_ROUTES)
        .chain(&NAMESPACE_KEY_ROUTES)
        .chain(&NAMESPACE_KEYS_ROUTES)
        .chain(&backup::ROUTES)
        .chain(&channels::ROUTES)
        .chain(&diagnostics::ROUTES)
        .chain(&cluster::ROUTES)
        .chain(&OTHER_ROUTES)
        .chain(&monitoring::ROUTES)
}
