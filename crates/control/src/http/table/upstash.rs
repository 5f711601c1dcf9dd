//! The routes of the Upstash REST protocol.

use super::keys::IDEMPOTENCY;
use super::{Body, Class, Needs, Parameter, Route, field, path, route};
use crate::http::api::upstash;

const ENCODING: Parameter =
    field("Upstash-Encoding", "base64 encodes every string of a result, except the status OK");
const COMMAND: Parameter =
    path("command", "the name and the percent-encoded arguments, separated by slashes");

const ONE: Route = Route {
    id: "upstashCommand",
    description: "Executes a Redis command for an Upstash client.",
    parameters: &[ENCODING, IDEMPOTENCY],
    request_body: Body::Json("Command"),
    responses: &[(200, "the reply", Body::Json("UpstashResult"))],
    problems: &[404, 409, 412, 413, 422, 500, 503, 504, 507],
    needs: Needs::Nothing,
    class: Class::Upstash,
    ..route!("post", "/v1/upstash", upstash::serve)
};

const SEVERAL: Route = Route {
    request_body: Body::Json("CommandList"),
    responses: &[(200, "the reply or the error of each command", Body::Json("UpstashResults"))],
    ..ONE
};

const IN_PATH: Route = Route {
    path: "/v1/upstash/{command}",
    id: "upstashWrite",
    description: "Executes the command in the path. A body is its next argument, and the names and \
         values of a query follow that.",
    parameters: &[COMMAND, ENCODING, IDEMPOTENCY],
    request_body: Body::Value,
    ..ONE
};

pub(super) const ROUTES: &[Route] = &[
    ONE,
    Route { path: "/v1/upstash/", responses: &[], ..ONE },
    Route {
        path: "/v1/upstash/pipeline",
        id: "upstashPipeline",
        description: "Executes Redis commands in order, and not atomically.",
        ..SEVERAL
    },
    Route {
        path: "/v1/upstash/multi-exec",
        id: "upstashTransaction",
        description: "Executes up to 1000 Redis commands as a transaction.",
        ..SEVERAL
    },
    IN_PATH,
    Route { method: "put", id: "upstashPut", ..IN_PATH },
    Route {
        method: "get",
        id: "upstashRead",
        description: "Executes the command in the path, which must change nothing.",
        parameters: &[COMMAND, ENCODING],
        request_body: Body::None,
        problems: &[404, 405, 409, 413, 500, 503, 504],
        ..IN_PATH
    },
];
