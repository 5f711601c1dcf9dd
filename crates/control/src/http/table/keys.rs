//! The routes that read and write entries.

use ringhold_node::auth::KeyAccess;
use ringhold_wire::http::path::CONSISTENCIES;
use ringhold_wire::resp::table::CommandId;

use super::{
    Body, Class, KEY, Kind, NAMESPACE, Needs, PREFIX, Parameter, Route, Scope, field, query, route,
};
use crate::http::api::{batch, commands, keys};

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
pub(super) const IDEMPOTENCY: Parameter = field(
    "Idempotency-Key",
    "a unique text: for 60 s, a repeated write has no effect and gets the first response",
);
const CURSOR: Parameter =
    query("cursor", Kind::Text, "for a collection, the next field of the previous page");
const LIMIT: Parameter =
    query("limit", Kind::Integer, "for a collection, the elements per page, 1 to 1000");

const fn key_route(method: &'static str, path: &'static str) -> Route {
    Route { needs: Needs::Nothing, class: Class::Key, ..route!(method, path, keys::key) }
}

macro_rules! key_routes {
    ($path:literal, $suffix:literal, $($ns:expr)?) => {
        [
            Route {
                id: concat!("getKey", $suffix),
                description: "Reads the value of a key, or a page of a hash, set, sorted set or list.",
                parameters: &[$($ns,)? KEY, CONSISTENCY, CURSOR, LIMIT, IF_MATCH, IF_NONE_MATCH],
                responses: &[(200, "the value, or a CollectionPage if the response has a Ringhold-Type header", Body::Value), (304, "not modified: the version matches If-None-Match", Body::None)],
                problems: &[404, 412],
                ..key_route("get", $path)
            },
            Route {
                id: concat!("headKey", $suffix),
                description: "Reads the metadata of a key without its value.",
                parameters: &[$($ns,)? KEY, CONSISTENCY, CURSOR, LIMIT, IF_MATCH, IF_NONE_MATCH],
                responses: &[(200, "the entry exists", Body::None), (304, "not modified: the version matches If-None-Match", Body::None)],
                problems: &[404, 412],
                ..key_route("head", $path)
            },
            Route {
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
                ..key_route("put", $path)
            },
            Route {
                id: concat!("deleteKey", $suffix),
                description: "Deletes a key. By default, succeeds even if the key does not exist.",
                parameters: &[
                    $($ns,)? KEY,
                    query("strict", Kind::Boolean, "respond with 404 if the key does not exist"),
                    IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY,
                ],
                responses: &[(204, "the key was deleted or did not exist", Body::None)],
                problems: &[404, 412, 422],
                ..key_route("delete", $path)
            },
            Route {
                id: concat!("incrKey", $suffix),
                description: "Adds to a signed 64-bit counter.",
                parameters: &[
                    $($ns,)? KEY,
                    query("by", Kind::Integer, "amount to add (default 1)"),
                    query("initial", Kind::Integer, "initial value of a missing counter (default 0)"),
                    query("ttl", Kind::Duration, "the time to live, if this request creates the counter"),
                    IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY,
                ],
                responses: &[(200, "the new value", Body::Text)],
                problems: &[404, 409, 412, 422, 503, 507],
                ..key_route("post", concat!($path, ":incr"))
            },
            Route {
                id: concat!("touchKey", $suffix),
                description: "Sets a new time to live without changing the value or version.",
                parameters: &[$($ns,)? KEY, TTL, IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY],
                responses: &[(204, "done", Body::None)],
                problems: &[404, 412, 422, 503, 507],
                ..key_route("post", concat!($path, ":touch"))
            },
            Route {
                id: concat!("appendKey", $suffix),
                description: "Appends the body to the value. A missing key is treated as empty.",
                parameters: &[$($ns,)? KEY, IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY],
                request_body: Body::Value,
                responses: &[(204, "done", Body::None)],
                problems: &[404, 409, 412, 413, 422, 503, 507],
                ..key_route("post", concat!($path, ":append"))
            },
            Route {
                id: concat!("prependKey", $suffix),
                description: "Prepends the body to the value. A missing key is treated as empty.",
                parameters: &[$($ns,)? KEY, IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY],
                request_body: Body::Value,
                responses: &[(204, "done", Body::None)],
                problems: &[404, 409, 412, 413, 422, 503, 507],
                ..key_route("post", concat!($path, ":prepend"))
            },
            Route {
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
                responses: &[
                    (200, "the value, fresh or stale", Body::Value),
                    (201, "lease granted: PUT the value with the Ringhold-Fill-Lease header of this \
                         response", Body::None),
                    (202, "another caller holds the lease", Body::None),
                    (204, "the lease was released", Body::None),
                ],
                problems: &[404, 409, 503],
                ..key_route("post", concat!($path, ":fill-lease"))
            },
        ]
    };
}

macro_rules! keys_routes {
    ($path:literal, $suffix:literal, $($ns:expr)?) => {
        [
            Route {
                id: concat!("listKeys", $suffix),
                description: "Lists keys one page at a time. A key that exists throughout is listed at \
                     least once.",
                parameters: &[
                    $($ns,)? PREFIX,
                    query("cursor", Kind::Integer, "the next field of the previous page"),
                    query("limit", Kind::Integer, "maximum number of keys per page, 1 to 1000"),
                ],
                responses: &[(200, "a page of keys", Body::Json("KeyPage"))],
                problems: &[404],
                needs: Needs::Command(CommandId::Scan, ""),
                scope: Scope::Namespace,
                equivalents: &[CommandId::Scan],
                class: Class::Keys,
                ..route!("get", $path, keys::list)
            },
            Route {
                id: concat!("clearKeys", $suffix),
                description: "Deletes all keys, or those with a prefix.",
                parameters: &[
                    $($ns,)? PREFIX,
                    query("all", Kind::Boolean, "set to true to delete all keys"),
                ],
                responses: &[
                    (200, "done", Body::Json("Operation")),
                    (202, "in progress: Location points to the operation", Body::Json("Operation")),
                ],
                problems: &[404],
                needs: Needs::Command(CommandId::FlushDb, ""),
                scope: Scope::AllKeys(KeyAccess::Write),
                equivalents: &[CommandId::FlushDb],
                class: Class::Keys,
                ..route!("delete", $path, keys::clear)
            },
        ]
    };
}

const TRUNCATE: Parameter = query(
    "truncate",
    Kind::Integer,
    "replace each string of the reply that has more bytes than this with a TruncatedString",
);

const COMMANDS: Route = Route {
    id: "runCommand",
    description: "Executes a Redis command, or a transaction of several.",
    parameters: &[TRUNCATE, IDEMPOTENCY],
    request_body: Body::Json("CommandRequest"),
    responses: &[(200, "the reply", Body::Json("CommandResult"))],
    problems: &[404, 409, 412, 413, 415, 422, 500, 503, 504, 507],
    needs: Needs::Nothing,
    class: Class::Commands,
    ..route!("post", "/v1/commands", commands::run_command)
};

const COMMAND_ROUTES: &[Route] = &[
    COMMANDS,
    Route {
        path: "/v1/ns/{ns}/commands",
        id: "runCommandOf",
        parameters: &[NAMESPACE, TRUNCATE, IDEMPOTENCY],
        ..COMMANDS
    },
    Route {
        id: "batch",
        description: "Executes up to 1000 operations, preserving their order per key.",
        parameters: &[IDEMPOTENCY],
        request_body: Body::Json("Batch"),
        responses: &[(200, "the result of each operation", Body::Json("BatchResults"))],
        problems: &[413, 415, 422],
        needs: Needs::Nothing,
        class: Class::Batch,
        ..route!("post", "/v1/batch", batch::batch)
    },
];

pub(super) const ROUTES: [&[Route]; 5] = [
    &key_routes!("/v1/keys/{key}", "",),
    &keys_routes!("/v1/keys", "",),
    &key_routes!("/v1/ns/{ns}/keys/{key}", "Of", NAMESPACE),
    &keys_routes!("/v1/ns/{ns}/keys", "Of", NAMESPACE),
    COMMAND_ROUTES,
];
