//! The monitoring routes of the HTTP API.

use super::{Body, Kind, Route, query, read};

/// A report on the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// Problems and their remedies.
    Health,
    /// The current figures.
    Overview,
    /// The figures of the last hour.
    History,
    /// The recent slow requests.
    SlowLog,
    /// The connections of Redis clients.
    Clients,
}

impl Report {
    pub(super) fn at(path: &str) -> Option<Self> {
        match path {
            "/v1/cluster/health" => Some(Self::Health),
            "/v1/cluster/overview" => Some(Self::Overview),
            "/v1/cluster/history" => Some(Self::History),
            "/v1/slowlog" => Some(Self::SlowLog),
            "/v1/clients" => Some(Self::Clients),
            _ => None,
        }
    }
}

pub(super) const ROUTES: [Route; 6] = [
    read(
        "/v1/cluster/health",
        "getHealth",
        "Reads the health of the cluster as this node sees it.",
        &[(200, "a summary, and each problem with its remedy", Body::Json("Health"))],
    ),
    read(
        "/v1/cluster/overview",
        "getOverview",
        "Reads the current rates, latency and memory of each node and of the cluster.",
        &[(200, "the figures of the nodes that responded", Body::Json("Overview"))],
    ),
    Route {
        parameters: &[query("since", Kind::Integer, "the earliest Unix time, in milliseconds")],
        ..read(
            "/v1/cluster/history",
            "getHistory",
            "Reads the rates, latency and memory of the last hour.",
            &[(200, "one value for each element of time_ms, or null", Body::Json("History"))],
        )
    },
    Route {
        parameters: &[query("limit", Kind::Integer, "number of entries, 1 to 500 (default 128)")],
        ..read(
            "/v1/slowlog",
            "getSlowLog",
            "Lists the recent slow requests of all nodes.",
            &[(200, "the entries, newest first", Body::Json("SlowLog"))],
        )
    },
    Route {
        method: "delete",
        problems: &[504],
        ..read(
            "/v1/slowlog",
            "clearSlowLog",
            "Clears the slow log of every node.",
            &[(204, "the logs are empty", Body::None)],
        )
    },
    Route {
        parameters: &[
            query("filter", Kind::Text, "text in the node, address, name, user or library"),
            query(
                "sort",
                Kind::Enum(&["commands", "memory", "idle", "age"]),
                "the figure that orders the list, highest first (default commands)",
            ),
            query("limit", Kind::Integer, "number of clients, 1 to 1000 (default 100)"),
        ],
        ..read(
            "/v1/clients",
            "getClients",
            "Lists the RESP connections of all nodes.",
            &[(200, "the clients of the nodes that responded", Body::Json("Clients"))],
        )
    },
];
