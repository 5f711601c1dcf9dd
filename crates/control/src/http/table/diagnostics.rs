//! The routes that explain placement, misses, memory use and refusals.

use ringhold_node::auth::KeyAccess;
use ringhold_wire::resp::table::CommandId;

use super::{Body, KEY, Kind, NAMESPACE, Needs, PREFIX, Route, Scope, query, route};
use crate::http::api::{colocation, diagnostics, memory, permissions};

pub(super) const ROUTES: &[Route] = &[
    Route {
        id: "getColocation",
        description: "Reads which keys are kept together on one node, why, and their size.",
        responses: &[(200, "the rules of each namespace", Body::Json("Colocation"))],
        problems: &[503],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/colocation", colocation::colocation)
    },
    Route {
        id: "explainKey",
        description: "Reads whether a key exists, and if not, why. Does not count as an access.",
        parameters: &[KEY, query("ns", Kind::Text, "the namespace of the key (default: default)")],
        responses: &[(200, "the state of the key on its primary", Body::Json("Explanation"))],
        problems: &[404, 414, 501, 503],
        needs: Needs::Command(CommandId::Exists, ""),
        scope: Scope::Key,
        ..route!("get", "/v1/cluster/explain/{key}", diagnostics::explain)
    },
    Route {
        id: "getSizing",
        description: "Estimates each namespace's hit ratio with half, twice and four times its memory.",
        responses: &[(200, "the estimates", Body::Json("Sizing"))],
        problems: &[503],
        needs: Needs::INFO,
        ..route!("get", "/v1/cluster/sizing", diagnostics::sizing)
    },
    Route {
        id: "getMemory",
        description: "Measures the next few thousand keys on each node. The pages add up to the whole \
             namespace. Does not count as an access.",
        parameters: &[
            NAMESPACE,
            PREFIX,
            query("delimiter", Kind::Text, "the text that ends a group's prefix (default :)"),
            query("cursor", Kind::Integer, "the next field of the previous page"),
        ],
        responses: &[(200, "the memory by type, by prefix and by key", Body::Json("MemoryPage"))],
        problems: &[404, 503],
        needs: Needs::Command(CommandId::Memory, "usage"),
        scope: Scope::AllKeys(KeyAccess::Inspect),
        equivalents: &[CommandId::Memory, CommandId::Scan],
        ..route!("get", "/v1/ns/{ns}/memory", memory::memory)
    },
    Route {
        id: "getPermissions",
        description: "Reads what the sender of the request may do on this node.",
        parameters: &[
            query("ns", Kind::Text, "the namespace (default: the first that the user may use)"),
            query("key", Kind::Text, "include only the commands that may use this key"),
        ],
        responses: &[(200, "the permissions", Body::Json("Permissions"))],
        problems: &[404],
        needs: Needs::Nothing,
        ..route!("get", "/v1/permissions", permissions::permissions)
    },
];
