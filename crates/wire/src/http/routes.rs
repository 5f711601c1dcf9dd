//! The route table of the HTTP API, shared by the workers' fast path, the control plane and
//! `/openapi.json`.

mod cluster;

use alloc::borrow::{Cow, ToOwned};
use alloc::string::String;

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
    /// All running and recent operations.
    Operations,
    /// The operation with this id.
    Operation(&'p str),
    /// This node.
    Node,
    /// Recent invalidations, for near caches.
    Changes,
    /// The liveness check.
    Live,
    /// The readiness check.
    Ready,
    /// The metrics.
    Metrics,
    /// The `OpenAPI` document.
    OpenApi,
    /// The HTML landing page.
    Front,
}

/// Maps `path` to a resource, or returns `None` if no route matches. A `/` in a key must be encoded
/// as `%2F`.
#[must_use]
pub fn resource(path: &str) -> Option<Resource<'_>> {
    if let Some(key) = path.strip_prefix("/v1/keys/") {
        return (!key.contains('/')).then_some(Resource::Key { namespace: None, key });
    }
    if let Some(rest) = path.strip_prefix("/v1/ns/") {
        return match rest.split_once('/') {
            None => (!rest.is_empty()).then_some(Resource::Namespace(rest)),
            Some((name, "keys")) => Some(Resource::Keys { namespace: Some(name) }),
            Some((name, rest)) => {
                let key = rest.strip_prefix("keys/").filter(|key| !key.contains('/'))?;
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
        return (!key.is_empty() && !key.contains('/')).then_some(Resource::Locate(key));
    }
    match path {
        "/v1/keys" => Some(Resource::Keys { namespace: None }),
        "/v1/batch" => Some(Resource::Batch),
        "/v1/ns" => Some(Resource::Namespaces),
        "/v1/cluster" => Some(Resource::Cluster),
        "/v1/cluster/force-takeover" => Some(Resource::ForceTakeover),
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
        "/v1/changes" => Some(Resource::Changes),
        "/livez" => Some(Resource::Live),
        "/readyz" => Some(Resource::Ready),
        "/metrics" => Some(Resource::Metrics),
        "/openapi.json" => Some(Resource::OpenApi),
        "/" => Some(Resource::Front),
        _ => None,
    }
}

/// Percent-decodes a name in a path. Returns the segment unchanged if it does not decode to UTF-8;
/// it then matches no existing name.
#[must_use]
pub fn name_of(segment: &str) -> Cow<'_, str> {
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
    /// A duration such as `250ms`, `30s`, `5m`, `2h` or `7d`. A bare number means seconds.
    Duration,
    /// A signed 64-bit integer.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// One of the given values.
    Word(&'static [&'static str]),
    /// Any string.
    Text,
}

/// The location of a parameter in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A path segment.
    Path,
    /// The query string.
    Query,
    /// A header.
    Field,
}

/// A parameter of a route.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// The parameter's name.
    pub name: &'static str,
    /// The parameter's location in the request.
    pub place: Place,
    /// The type of the value.
    pub kind: Kind,
    /// A one-sentence description.
    pub about: &'static str,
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
    pub about: &'static str,
    /// The accepted parameters.
    pub parameters: &'static [Parameter],
    /// The request body.
    pub takes: Body,
    /// The successful responses: status, description and body.
    pub answers: &'static [(u16, &'static str, Body)],
    /// Error statuses in addition to 400, 401, 403 and 408, which apply to every route.
    pub problems: &'static [u16],
}

const fn path(name: &'static str, about: &'static str) -> Parameter {
    Parameter { name, place: Place::Path, kind: Kind::Text, about }
}

const fn query(name: &'static str, kind: Kind, about: &'static str) -> Parameter {
    Parameter { name, place: Place::Query, kind, about }
}

const fn field(name: &'static str, about: &'static str) -> Parameter {
    Parameter { name, place: Place::Field, kind: Kind::Text, about }
}

const KEY: Parameter = path("key", "the key, percent-encoded; 1 to 65535 bytes decoded");
const NAMESPACE: Parameter = path("ns", "the name of the namespace");
const TTL: Parameter = query("ttl", Kind::Duration, "the time to live");
const CONSISTENCY: Parameter = query(
    "consistency",
    Kind::Word(CONSISTENCIES),
    "eventual: any node with an up-to-date copy may answer; the same as linearizable, the default, on a node alone",
);
const IF_MATCH: Parameter =
    field("If-Match", "done only if the entry has one of these versions, * if it exists");
const IF_NONE_MATCH: Parameter =
    field("If-None-Match", "done only if the entry has none of these versions, * if it is missing");
const PREFIX: Parameter = query("prefix", Kind::Text, "only keys that begin with this");

macro_rules! key_routes {
    ($path:literal, $suffix:literal, $($ns:expr)?) => {
        [
            Route {
                path: $path,
                method: "get",
                id: concat!("getKey", $suffix),
                about: "Reads the value of a key.",
                parameters: &[$($ns,)? KEY, CONSISTENCY, IF_MATCH, IF_NONE_MATCH],
                takes: Body::None,
                answers: &[(200, "the value", Body::Value), (304, "the version named by If-None-Match", Body::None)],
                problems: &[404, 412],
            },
            Route {
                path: $path,
                method: "head",
                id: concat!("headKey", $suffix),
                about: "Reads what is known of a value, without the value.",
                parameters: &[$($ns,)? KEY, CONSISTENCY, IF_MATCH, IF_NONE_MATCH],
                takes: Body::None,
                answers: &[(200, "the entry exists", Body::None), (304, "the version named by If-None-Match", Body::None)],
                problems: &[404, 412],
            },
            Route {
                path: $path,
                method: "put",
                id: concat!("putKey", $suffix),
                about: "Sets a key: value, content type and time to live are replaced.",
                parameters: &[
                    $($ns,)? KEY, TTL,
                    query("stale_for", Kind::Duration, "how long the entry can be read as stale after its ttl"),
                    field("Ringhold-TTL", "the time to live, if the query has none"),
                    field("Ringhold-Fill-Lease", "the lease under which this value was made"),
                    IF_MATCH, IF_NONE_MATCH,
                ],
                takes: Body::Value,
                answers: &[(201, "created", Body::None), (204, "replaced", Body::None)],
                problems: &[404, 412, 413, 503, 507],
            },
            Route {
                path: $path,
                method: "delete",
                id: concat!("deleteKey", $suffix),
                about: "Deletes a key, whether or not it exists.",
                parameters: &[
                    $($ns,)? KEY,
                    query("strict", Kind::Boolean, "whether a missing key is a 404"),
                    IF_MATCH, IF_NONE_MATCH,
                ],
                takes: Body::None,
                answers: &[(204, "the key does not exist now", Body::None)],
                problems: &[404, 412],
            },
            Route {
                path: concat!($path, ":incr"),
                method: "post",
                id: concat!("incrKey", $suffix),
                about: "Adds to a signed 64-bit counter.",
                parameters: &[
                    $($ns,)? KEY,
                    query("by", Kind::Integer, "what is added, 1 if nothing is said"),
                    query("initial", Kind::Integer, "what a missing counter begins at, 0 if nothing is said"),
                    query("ttl", Kind::Duration, "the time to live, if this creates the counter"),
                    IF_MATCH, IF_NONE_MATCH,
                ],
                takes: Body::None,
                answers: &[(200, "the new value", Body::Text)],
                problems: &[404, 409, 412, 503, 507],
            },
            Route {
                path: concat!($path, ":touch"),
                method: "post",
                id: concat!("touchKey", $suffix),
                about: "Gives an entry a new time to live; value and version stay.",
                parameters: &[$($ns,)? KEY, TTL, IF_MATCH, IF_NONE_MATCH],
                takes: Body::None,
                answers: &[(204, "done", Body::None)],
                problems: &[404, 412, 503, 507],
            },
            Route {
                path: concat!($path, ":append"),
                method: "post",
                id: concat!("appendKey", $suffix),
                about: "Adds the body at the end of the value; a missing key begins as an empty value.",
                parameters: &[$($ns,)? KEY, IF_MATCH, IF_NONE_MATCH],
                takes: Body::Value,
                answers: &[(204, "done", Body::None)],
                problems: &[404, 412, 413, 503, 507],
            },
            Route {
                path: concat!($path, ":prepend"),
                method: "post",
                id: concat!("prependKey", $suffix),
                about: "Adds the body at the beginning of the value; a missing key begins as an empty value.",
                parameters: &[$($ns,)? KEY, IF_MATCH, IF_NONE_MATCH],
                takes: Body::Value,
                answers: &[(204, "done", Body::None)],
                problems: &[404, 412, 413, 503, 507],
            },
            Route {
                path: concat!($path, ":fill-lease"),
                method: "post",
                id: concat!("leaseKey", $suffix),
                about: "Reads the value of a key, or makes one caller at a time the one who fills it.",
                parameters: &[
                    $($ns,)? KEY,
                    query("ttl", Kind::Duration, "the time to live of the fill, if its PUT says none"),
                    query("fill_within", Kind::Duration, "how long the lease holds, 5s if nothing is said, 5m at most"),
                    query("early", Kind::Duration, "a value whose time to live ends within this is to be renewed: who asks may get the lease although it is fresh"),
                    field("Prefer", "wait=5 waits so many seconds for another caller's fill, 60 at most"),
                    field("Ringhold-Fill-Lease", "gives the lease of this number back: another caller may fill at once"),
                ],
                takes: Body::None,
                answers: &[
                    (200, "the value, fresh or stale", Body::Value),
                    (201, "this caller fills: PUT with the Ringhold-Fill-Lease of this answer", Body::None),
                    (202, "another caller is filling", Body::None),
                    (204, "the lease that was given back has ended", Body::None),
                ],
                problems: &[404, 503],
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
                about: "Lists keys, a page a call; a key that stays is listed at least once.",
                parameters: &[
                    $($ns,)? PREFIX,
                    query("cursor", Kind::Integer, "the next of the page before"),
                    query("limit", Kind::Integer, "the most keys of a page, 1 to 1000"),
                ],
                takes: Body::None,
                answers: &[(200, "a page", Body::Json("KeyPage"))],
                problems: &[404],
            },
            Route {
                path: $path,
                method: "delete",
                id: concat!("clearKeys", $suffix),
                about: "Deletes all keys, or those with a prefix.",
                parameters: &[
                    $($ns,)? PREFIX,
                    query("all", Kind::Boolean, "whether all keys are meant"),
                ],
                takes: Body::None,
                answers: &[
                    (200, "done", Body::Json("Operation")),
                    (202, "going on, see Location", Body::Json("Operation")),
                ],
                problems: &[404],
            },
        ]
    };
}

const fn read(
    path: &'static str,
    id: &'static str,
    about: &'static str,
    answers: &'static [(u16, &'static str, Body)],
) -> Route {
    Route {
        path,
        method: "get",
        id,
        about,
        parameters: &[],
        takes: Body::None,
        answers,
        problems: &[],
    }
}

const OTHERS: [Route; 11] = [
    Route {
        path: "/v1/batch",
        method: "post",
        id: "batch",
        about: "Executes up to 1000 operations, in order for each key.",
        parameters: &[],
        takes: Body::Json("Batch"),
        answers: &[(200, "what became of each", Body::Json("BatchResults"))],
        problems: &[413, 415],
    },
    read(
        "/v1/ns",
        "listNamespaces",
        "Lists the namespaces.",
        &[(200, "all of them", Body::Json("Namespaces"))],
    ),
    Route {
        parameters: &[NAMESPACE],
        problems: &[404],
        ..read(
            "/v1/ns/{ns}",
            "getNamespace",
            "Reads a namespace.",
            &[(200, "its settings and use", Body::Json("Namespace"))],
        )
    },
    Route {
        path: "/v1/ns/{ns}",
        method: "put",
        id: "putNamespace",
        about: "Makes a namespace, or replaces its settings.",
        parameters: &[NAMESPACE],
        takes: Body::Json("NamespaceSettings"),
        answers: &[
            (201, "made", Body::Json("Namespace")),
            (200, "changed", Body::Json("Namespace")),
        ],
        problems: &[409, 413, 415, 503, 507],
    },
    Route {
        path: "/v1/ns/{ns}",
        method: "delete",
        id: "deleteNamespace",
        about: "Deletes a namespace with all its keys.",
        parameters: &[NAMESPACE],
        takes: Body::None,
        answers: &[(204, "gone", Body::None)],
        problems: &[404, 409],
    },
    read(
        "/v1/node",
        "getNode",
        "Reads what this node is and how it is.",
        &[(200, "this node", Body::Json("Node"))],
    ),
    Route {
        parameters: &[query(
            "since",
            Kind::Text,
            "the name of the answer before, as P-N: its process and number in hexadecimal",
        )],
        problems: &[503],
        ..read(
            "/v1/changes",
            "readChanges",
            "Reads which keys of this node may have been changed since an answer before, for clients that keep values.",
            &[(200, "what was changed: see docs/protocol/changes.md", Body::Bytes)],
        )
    },
    read("/livez", "live", "Whether the process lives.", &[(200, "it does", Body::Text)]),
    Route {
        parameters: &[query("verbose", Kind::Text, "whether to say more")],
        problems: &[503],
        ..read("/readyz", "ready", "Whether the node serves.", &[(200, "it does", Body::Text)])
    },
    read(
        "/metrics",
        "metrics",
        "The metrics, as OpenMetrics.",
        &[(200, "the metrics", Body::Metrics)],
    ),
    read("/", "front", "A page for people.", &[(200, "the page", Body::Html)]),
];

const KEY_ROUTES: [Route; 9] = key_routes!("/v1/keys/{key}", "",);
const KEYS_ROUTES: [Route; 2] = keys_routes!("/v1/keys", "",);
const NAMESPACE_KEY_ROUTES: [Route; 9] = key_routes!("/v1/ns/{ns}/keys/{key}", "Of", NAMESPACE);
const NAMESPACE_KEYS_ROUTES: [Route; 2] = keys_routes!("/v1/ns/{ns}/keys", "Of", NAMESPACE);

/// Returns the routes that match `path`, one per method. For a key, only routes without a verb are
/// returned.
pub fn of(path: &str) -> impl Iterator<Item = &'static Route> {
    let is_of = |template: &str| {
        let (mut named, mut given) = (template.split('/'), path.split('/'));
        let all_match = named.by_ref().zip(given.by_ref()).all(|(named, given)| {
            (named.starts_with('{') && named.ends_with('}')) || named == given
        });
        all_match && template.matches('/').count() == path.matches('/').count()
    };
    all().filter(move |route| is_of(route.path))
}

/// Returns all routes except `/openapi.json`.
pub fn all() -> impl Iterator<Item = &'static Route> {
    KEY_ROUTES
        .iter()
        .chain(&KEYS_ROUTES)
        .chain(&NAMESPACE_KEY_ROUTES)
        .chain(&NAMESPACE_KEYS_ROUTES)
        .chain(&cluster::ROUTES)
        .chain(&OTHERS)
}
