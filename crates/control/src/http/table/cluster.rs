//! The cluster routes of the HTTP API.

use ringhold_wire::resp::table::CommandId;

use super::{Body, Class, KEY, Kind, Needs, Parameter, Route, Scope, field, path, query, route};
use crate::http::api::{balancer, cluster, events, fan_out, load, nodes, rebalance};

const NODE: Parameter = path("id", "the node's id or name");
const DRY_RUN: Parameter =
    query("dry_run", Kind::Boolean, "true returns the plan without changing anything");
/// The responses to a change that accepts [`DRY_RUN`].
const PLAN_RESPONSES: &[(u16, &str, Body)] = &[
    (200, "the completed operation, or the plan for a dry run", Body::Json("Rebalance")),
    (202, "in progress: Location points to the operation", Body::Json("Operation")),
];
/// The responses to a cluster change.
const CHANGE_RESPONSES: &[(u16, &str, Body)] = &[
    (200, "the change is complete", Body::Json("Operation")),
    (202, "in progress: Location points to the operation", Body::Json("Operation")),
];

/// The routes under `/v1/cluster`, and `/v1/hotkeys`.
pub(super) const ROUTES: &[Route] = &[
    Route {
        id: "getCluster",
        description: "Reads this node's view of the cluster map.",
        parameters: &[
            query("slots", Kind::Boolean, "false omits the slot owners"),
            query(
                "packed",
                Kind::Boolean,
                "true returns the distinct owner lists and each slot's index into them (16 bits, \
                 big-endian, base64)",
            ),
            query(
                "after",
                Kind::Integer,
                "with wait: the index of the map that the client already has",
            ),
            query(
                "wait",
                Kind::Duration,
                "how long to wait for a map newer than after (maximum 60s)",
            ),
            field("If-None-Match", "respond with 304 if the map still has this index"),
        ],
        responses: &[
            (200, "the map", Body::Json("Cluster")),
            (304, "not modified: the map index matches If-None-Match", Body::None),
        ],
        needs: Needs::Nothing,
        ..route!("get", "/v1/cluster", cluster::cluster)
    },
    Route {
        id: "changeCluster",
        description: "Changes cluster settings. Omitted settings keep their values.",
        request_body: Body::Json("ClusterChange"),
        responses: CHANGE_RESPONSES,
        problems: &[413, 415, 503],
        needs: Needs::MANAGE,
        ..route!("patch", "/v1/cluster", cluster::change_cluster)
    },
    Route {
        id: "forceTakeover",
        description: "Makes the receiving node the sole voter, to recover from the permanent loss of a \
             quorum.",
        parameters: &[query(
            "confirm",
            Kind::Text,
            "the cluster id; if it is omitted, the response explains the risks",
        )],
        responses: &[(
            200,
            "the node is the sole voter; other nodes become voters as they join",
            Body::Json("Cluster"),
        )],
        problems: &[409, 503],
        needs: Needs::MANAGE,
        class: Class::Emergency,
        ..route!("post", "/v1/cluster/force-takeover", cluster::force_takeover)
    },
    Route {
        id: "addNode",
        description: "Activates a running standby node and gives it a share of the slots.",
        parameters: &[DRY_RUN],
        request_body: Body::Json("NewNode"),
        responses: PLAN_RESPONSES,
        problems: &[404, 413, 415, 503],
        needs: Needs::MANAGE,
        ..route!("post", "/v1/cluster/nodes", nodes::add_node)
    },
    Route {
        id: "changeNode",
        description: "Changes a node's weight or zone, drains it to standby, or reactivates it.",
        parameters: &[NODE, DRY_RUN],
        request_body: Body::Json("NodeChange"),
        responses: PLAN_RESPONSES,
        problems: &[404, 409, 413, 415, 503],
        needs: Needs::MANAGE,
        ..route!("patch", "/v1/cluster/nodes/{id}", nodes::change_node)
    },
    Route {
        id: "removeNode",
        description: "Removes a node permanently.",
        parameters: &[
            NODE,
            DRY_RUN,
            query(
                "mode",
                Kind::Enum(&["drain", "dead"]),
                "drain: move its data to other nodes first; dead: the node will not return, which \
                 takes effect once it is unresponsive",
            ),
            query(
                "force",
                Kind::Boolean,
                "with mode=dead, true removes the node even if it holds the only replica of some \
                 keys",
            ),
        ],
        responses: PLAN_RESPONSES,
        problems: &[404, 409, 503],
        needs: Needs::MANAGE,
        ..route!("delete", "/v1/cluster/nodes/{id}", nodes::remove_node)
    },
    Route {
        id: "watchCluster",
        description: "Streams cluster events until the client disconnects.",
        parameters: &[field(
            "Last-Event-ID",
            "the id of the last event received: the stream resumes after it",
        )],
        responses: &[(200, "a stream of server-sent events", Body::Events)],
        problems: &[503],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/events", events::events)
    },
    Route {
        id: "rebalance",
        description: "Moves slots to their target nodes, or returns the plan.",
        parameters: &[DRY_RUN],
        responses: PLAN_RESPONSES,
        problems: &[503],
        needs: Needs::MANAGE,
        ..route!("post", "/v1/cluster/rebalance", rebalance::rebalance)
    },
    Route {
        id: "getBalancer",
        description: "Reads the balancer's settings: when it moves load between nodes, and how much at a time.",
        responses: &[(200, "the balancer's settings", Body::Json("Balancer"))],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/balancer", balancer::balancer)
    },
    Route {
        id: "changeBalancer",
        description: "Changes the balancer's settings or pauses it. Omitted settings keep their values.",
        request_body: Body::Json("BalancerChange"),
        responses: &[(200, "the balancer's settings", Body::Json("Balancer"))],
        problems: &[413, 415, 503],
        needs: Needs::MANAGE,
        ..route!("patch", "/v1/cluster/balancer", balancer::update_balancer)
    },
    Route {
        id: "listDecisions",
        description: "Lists the balancer's recent decisions with their inputs and outcomes.",
        responses: &[(200, "recent decisions, oldest first", Body::Json("Decisions"))],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/balancer/log", balancer::decisions)
    },
    Route {
        id: "planBalancer",
        description: "Reads what the balancer would do now, without moving anything.",
        responses: &[(200, "the load of each node, and the decision", Body::Json("BalancerPlan"))],
        problems: &[503],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/balancer/plan", balancer::balancer_plan)
    },
    Route {
        id: "explainBalancer",
        description: "Explains the load of a node or the placement of a slot.",
        parameters: &[
            query("node", Kind::Text, "the name or id of a node"),
            query("slot", Kind::Integer, "a slot number, instead of node"),
        ],
        responses: &[(200, "the explanation and the related decisions", Body::Json("Reason"))],
        problems: &[503],
        needs: Needs::Command(CommandId::HotKeys, "get"),
        ..route!("get", "/v1/cluster/balancer/why", balancer::why)
    },
    Route {
        id: "readLoad",
        description: "Reads the request load of each node and slot.",
        parameters: &[query(
            "slots",
            Kind::Integer,
            "number of slots to report per node, by highest CPU time (default 20)",
        )],
        responses: &[(
            200,
            "rates over the last ten seconds and the last five minutes",
            Body::Json("Load"),
        )],
        problems: &[503],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/load", load::load)
    },
    Route {
        id: "readHotKeys",
        description: "Reads the hottest keys by requests and by bytes.",
        parameters: &[query("limit", Kind::Integer, "number of keys to report (default 20)")],
        responses: &[(200, "rates over the last ten seconds", Body::Json("HotKeys"))],
        problems: &[503],
        needs: Needs::Command(CommandId::HotKeys, "get"),
        equivalents: &[CommandId::HotKeys],
        ..route!("get", "/v1/hotkeys", load::hot_keys)
    },
    Route {
        id: "locateKey",
        description: "Reads which nodes hold a key.",
        parameters: &[KEY, query("ns", Kind::Text, "the namespace of the key (default: default)")],
        responses: &[(200, "the key's slot and its owners", Body::Json("Location"))],
        problems: &[404],
        needs: Needs::Command(CommandId::Exists, ""),
        scope: Scope::Key,
        ..route!("get", "/v1/cluster/locate/{key}", cluster::locate)
    },
    Route {
        id: "listOperations",
        description: "Lists running and recent operations.",
        responses: &[(
            200,
            "the operations of all nodes, oldest first; only this node's if any node does not \
             respond",
            Body::Json("Operations"),
        )],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/operations", fan_out::all_operations)
    },
    Route {
        id: "getOperation",
        description: "Reads the progress of an operation.",
        parameters: &[path("id", "the operation id")],
        responses: &[(200, "the operation's state and progress", Body::Json("Operation"))],
        problems: &[404, 503],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/operations/{id}", fan_out::read_operation)
    },
    Route {
        id: "cancelOperation",
        description: "Cancels an operation. Deleted keys stay deleted. A cluster change is undone, or a \
             409 explains why it cannot be.",
        parameters: &[path("id", "the operation id")],
        responses: &[(200, "the operation will stop at its next step", Body::Json("Operation"))],
        problems: &[404, 409, 503],
        needs: Needs::MANAGE,
        ..route!("delete", "/v1/cluster/operations/{id}", fan_out::cancel_operation)
    },
];
