//! The cluster routes of the HTTP API.

use super::{Body, KEY, Kind, Parameter, Route, field, path, query, read};

const NODE: Parameter = path("id", "the number of the node, or its name");
/// The responses to a cluster change.
const CHANGED: &[(u16, &str, Body)] = &[
    (200, "it is done", Body::Json("Operation")),
    (202, "it goes on: Location names the operation", Body::Json("Operation")),
];

/// The routes under `/v1/cluster`, and `/v1/hotkeys`.
pub(super) const ROUTES: [Route; 19] = [
    Route {
        parameters: &[
            query("slots", Kind::Boolean, "false: without the owners of slots"),
            query(
                "packed",
                Kind::Boolean,
                "true: the owners of slots as lists, and for each slot the number of its list (16 bits, big-endian, base64)",
            ),
            query("after", Kind::Integer, "with wait: the index of the map that is known"),
            query("wait", Kind::Duration, "waits so long, 60s at most, for a newer map than after"),
            field("If-None-Match", "answered without a body if the map is still of this index"),
        ],
        ..read(
            "/v1/cluster",
            "getCluster",
            "Reads the map of the cluster, as this node knows it.",
            &[
                (200, "the map", Body::Json("Cluster")),
                (304, "the map named by If-None-Match", Body::None),
            ],
        )
    },
    Route {
        path: "/v1/cluster",
        method: "patch",
        id: "changeCluster",
        about: "Changes settings of the cluster; those that are not named stay.",
        parameters: &[],
        takes: Body::Json("ClusterChange"),
        answers: CHANGED,
        problems: &[413, 415, 503],
    },
    Route {
        path: "/v1/cluster/force-takeover",
        method: "post",
        id: "forceTakeover",
        about: "Makes the node that is asked decide alone, when most voters of the cluster are gone for good.",
        parameters: &[query(
            "confirm",
            Kind::Text,
            "the id of the cluster; without it the answer says what is risked",
        )],
        takes: Body::None,
        answers: &[(200, "it decides; others vote again as they come", Body::Json("Cluster"))],
        problems: &[409, 503],
    },
    Route {
        path: "/v1/cluster/nodes",
        method: "post",
        id: "addNode",
        about: "Gives a running standby node its share of the slots.",
        parameters: &[],
        takes: Body::Json("NewNode"),
        answers: CHANGED,
        problems: &[404, 413, 415, 503],
    },
    Route {
        path: "/v1/cluster/nodes/{id}",
        method: "patch",
        id: "changeNode",
        about: "Changes the weight or the zone of a node, has its data leave it, after which it is a standby node, or come back.",
        parameters: &[NODE],
        takes: Body::Json("NodeChange"),
        answers: CHANGED,
        problems: &[404, 409, 413, 415, 503],
    },
    Route {
        path: "/v1/cluster/nodes/{id}",
        method: "delete",
        id: "removeNode",
        about: "Lets a node go for good.",
        parameters: &[
            NODE,
            query(
                "mode",
                Kind::Word(&["drain", "dead"]),
                "drain: others take over its data first; dead: it will not return, which is believed once it is silent",
            ),
            query(
                "force",
                Kind::Boolean,
                "true: with mode=dead, also when it has the only copy of some keys",
            ),
        ],
        takes: Body::None,
        answers: CHANGED,
        problems: &[404, 409, 503],
    },
    Route {
        parameters: &[field(
            "Last-Event-ID",
            "the id of the last event that was read: what followed it is told first",
        )],
        problems: &[503],
        ..read(
            "/v1/cluster/events",
            "watchCluster",
            "Tells what happens in the cluster, for as long as it is read.",
            &[(200, "events as they happen", Body::Events)],
        )
    },
    Route {
        path: "/v1/cluster/rebalance",
        method: "post",
        id: "rebalance",
        about: "Has slots go where placement wants them, or says which would.",
        parameters: &[query(
            "dry_run",
            Kind::Boolean,
            "true: the plan is the answer, and nothing moves",
        )],
        takes: Body::None,
        answers: &[
            (200, "it is done, or this is the plan", Body::Json("Rebalance")),
            (202, "it goes on: Location names the operation", Body::Json("Operation")),
        ],
        problems: &[503],
    },
    read(
        "/v1/cluster/balancer",
        "getBalancer",
        "Reads when load is moved between nodes, and how much at a time.",
        &[(200, "its settings", Body::Json("Balancer"))],
    ),
    Route {
        path: "/v1/cluster/balancer",
        method: "patch",
        id: "changeBalancer",
        about: "Changes when load is moved, or has it pause; settings that are not named stay.",
        parameters: &[],
        takes: Body::Json("BalancerChange"),
        answers: &[(200, "its settings", Body::Json("Balancer"))],
        problems: &[413, 415, 503],
    },
    read(
        "/v1/cluster/balancer/log",
        "listDecisions",
        "Lists what the balancer decided lately, with the figures that it had, and what came of it.",
        &[(200, "the last decisions, the newest last", Body::Json("Decisions"))],
    ),
    Route {
        problems: &[503],
        ..read(
            "/v1/cluster/balancer/plan",
            "planBalancer",
            "Reads what the balancer would do now. Nothing moves.",
            &[(200, "the load of each node, and the decision", Body::Json("BalancerPlan"))],
        )
    },
    Route {
        parameters: &[
            query("node", Kind::Text, "the name or number of a node"),
            query("slot", Kind::Integer, "the number of a slot, instead"),
        ],
        problems: &[503],
        ..read(
            "/v1/cluster/balancer/why",
            "explainBalancer",
            "Reads why a node has its load, or why a slot is where it is.",
            &[(200, "the reason, and the decisions about it", Body::Json("Reason"))],
        )
    },
    Route {
        parameters: &[query(
            "slots",
            Kind::Integer,
            "of each node so many slots are told, those that take most processor time: 20, unless it is said",
        )],
        problems: &[503],
        ..read(
            "/v1/cluster/load",
            "readLoad",
            "Reads what the requests on each node and slot cost.",
            &[(200, "rates of the last ten seconds, and of five minutes", Body::Json("Load"))],
        )
    },
    Route {
        parameters: &[query("limit", Kind::Integer, "so many keys: 20, unless it is said")],
        problems: &[503],
        ..read(
            "/v1/hotkeys",
            "readHotKeys",
            "Reads which keys are asked for most, and which have most bytes.",
            &[(200, "rates of the last ten seconds", Body::Json("HotKeys"))],
        )
    },
    Route {
        parameters: &[KEY],
        ..read(
            "/v1/cluster/locate/{key}",
            "locateKey",
            "Reads which nodes have a key.",
            &[(200, "its slot, and who has that", Body::Json("Location"))],
        )
    },
    read(
        "/v1/cluster/operations",
        "listOperations",
        "Lists operations that go on or ended lately.",
        &[(
            200,
            "those of all nodes, newest last; this node's only if one does not answer",
            Body::Json("Operations"),
        )],
    ),
    Route {
        parameters: &[path("id", "the id of the operation")],
        problems: &[404, 503],
        ..read(
            "/v1/cluster/operations/{id}",
            "getOperation",
            "Reads how far an operation is.",
            &[(200, "its progress", Body::Json("Operation"))],
        )
    },
    Route {
        path: "/v1/cluster/operations/{id}",
        method: "delete",
        id: "cancelOperation",
        about: "Cancels an operation: deleted keys stay deleted, and a change of the cluster is taken back, or 409 says why it cannot be.",
        parameters: &[path("id", "the id of the operation")],
        takes: Body::None,
        answers: &[(200, "it ends at its next step", Body::Json("Operation"))],
        problems: &[404, 409, 503],
    },
];
