//! The routes about the node that receives the request.

use super::{Body, Class, Kind, Needs, Route, query, route};
use crate::http::api::{health, invalidations, metrics, node, openapi};
use crate::http::dashboard;

pub(super) const ROUTES: &[Route] = &[
    Route {
        id: "getNode",
        description: "Reads this node's identity, configuration and health.",
        responses: &[(200, "the node's status", Body::Json("Node"))],
        needs: Needs::INFO,
        class: Class::Status,
        ..route!("get", "/v1/node", node::node)
    },
    Route {
        id: "readChanges",
        description: "Reads which keys on this node may have changed since a previous response, for \
             clients with a near cache.",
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
        responses: &[(200, "the invalidations: see docs/protocol/changes.md", Body::Bytes)],
        problems: &[503],
        needs: Needs::Nothing,
        ..route!("get", "/v1/changes", invalidations::poll_invalidations)
    },
    Route {
        id: "checkSafeToStop",
        description: "Checks whether this node can stop now without losing data, blocking writes or losing \
             the quorum. A 409 lists the reasons why not.",
        responses: &[(200, "the node is safe to stop", Body::Json("SafeToStop"))],
        problems: &[409, 503],
        needs: Needs::INFO,
        ..route!("get", "/v1/node/safe-to-stop", health::safe_to_stop)
    },
    Route {
        id: "live",
        description: "Checks whether the process is alive.",
        responses: &[(200, "the process is alive", Body::Text)],
        needs: Needs::Nothing,
        class: Class::Health,
        ..route!("get", "/livez", health::live)
    },
    Route {
        id: "ready",
        description: "Checks whether the node is ready to serve requests.",
        parameters: &[
            query("verbose", Kind::Text, "include details"),
            query(
                "primary",
                Kind::Text,
                "also fail if another node is the primary of this namespace's home",
            ),
        ],
        responses: &[(200, "the node is ready", Body::Text)],
        problems: &[503],
        needs: Needs::Nothing,
        class: Class::Health,
        ..route!("get", "/readyz", health::ready)
    },
    Route {
        id: "metrics",
        description: "Reads the metrics in OpenMetrics format, or as Prometheus text with Accept: text/plain.",
        responses: &[(200, "the metrics", Body::Metrics)],
        needs: Needs::INFO,
        class: Class::Metrics,
        ..route!("get", "/metrics", metrics::metrics)
    },
    Route {
        id: "front",
        description: "Shows the dashboard.",
        responses: &[(200, "the page", Body::Html)],
        needs: Needs::Nothing,
        class: Class::Status,
        ..route!("get", "/", dashboard::page)
    },
    Route { needs: Needs::Nothing, ..route!("get", "/openapi.json", openapi::document) },
];
