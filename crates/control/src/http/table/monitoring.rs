//! The monitoring routes of the HTTP API.

use ringhold_wire::resp::table::CommandId;

use super::{Body, Class, Kind, Needs, Route, query, route};
use crate::http::api::{clients, monitoring};

pub(super) const ROUTES: &[Route] = &[
    Route {
        id: "getHealth",
        description: "Reads the health of the cluster as this node sees it.",
        responses: &[(200, "a summary, and each problem with its remedy", Body::Json("Health"))],
        needs: Needs::INFO,
        class: Class::Status,
        ..route!("get", "/v1/cluster/health", monitoring::report_health)
    },
    Route {
        id: "getOverview",
        description: "Reads the current rates, latency and memory of each node and of the cluster.",
        responses: &[(200, "the figures of the nodes that responded", Body::Json("Overview"))],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/overview", monitoring::overview)
    },
    Route {
        id: "getHistory",
        description: "Reads the rates, latency and memory of the last hour.",
        parameters: &[query("since", Kind::Integer, "the earliest Unix time, in milliseconds")],
        responses: &[(
            200,
            "one value for each element of time_ms, or null",
            Body::Json("History"),
        )],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/history", monitoring::history)
    },
    Route {
        id: "getSlowLog",
        description: "Lists the recent slow requests of all nodes.",
        parameters: &[query("limit", Kind::Integer, "number of entries, 1 to 500 (default 128)")],
        responses: &[(200, "the entries, newest first", Body::Json("SlowLog"))],
        needs: Needs::Command(CommandId::SlowLog, "get"),
        equivalents: &[CommandId::SlowLog],
        ..route!("get", "/v1/slowlog", monitoring::slow_log)
    },
    Route {
        id: "clearSlowLog",
        description: "Clears the slow log of every node.",
        responses: &[(204, "the logs are empty", Body::None)],
        problems: &[504],
        needs: Needs::Command(CommandId::SlowLog, "reset"),
        equivalents: &[CommandId::SlowLog],
        ..route!("delete", "/v1/slowlog", monitoring::clear_slow_log)
    },
    Route {
        id: "getClients",
        description: "Lists the RESP connections of all nodes.",
        parameters: &[
            query("filter", Kind::Text, "text in the node, address, name, user or library"),
            query(
                "sort",
                Kind::Enum(&["commands", "memory", "idle", "age"]),
                "the figure that orders the list, highest first (default commands)",
            ),
            query("limit", Kind::Integer, "number of clients, 1 to 1000 (default 100)"),
        ],
        responses: &[(200, "the clients of the nodes that responded", Body::Json("Clients"))],
        needs: Needs::Command(CommandId::Client, "list"),
        equivalents: &[CommandId::Client],
        ..route!("get", "/v1/clients", clients::clients)
    },
];
