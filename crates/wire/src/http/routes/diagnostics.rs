//! The routes that explain placement, misses, memory use and refusals.

use super::{Body, KEY, Kind, NAMESPACE, PREFIX, Route, query, read};

pub(super) const ROUTES: [Route; 5] = [
    Route {
        problems: &[503],
        ..read(
            "/v1/cluster/colocation",
            "getColocation",
            "Reads which keys are kept together on one node, why, and their size.",
            &[(200, "the rules of each namespace", Body::Json("Colocation"))],
        )
    },
    Route {
        parameters: &[KEY, query("ns", Kind::Text, "the namespace of the key (default: default)")],
        problems: &[404, 414, 501, 503],
        ..read(
            "/v1/cluster/explain/{key}",
            "explainKey",
            "Reads whether a key exists, and if not, why. Does not count as an access.",
            &[(200, "the state of the key on its primary", Body::Json("Explanation"))],
        )
    },
    Route {
        problems: &[503],
        ..read(
            "/v1/cluster/sizing",
            "getSizing",
            "Estimates each namespace's hit ratio with half, twice and four times its memory.",
            &[(200, "the estimates", Body::Json("Sizing"))],
        )
    },
    Route {
        parameters: &[
            NAMESPACE,
            PREFIX,
            query("delimiter", Kind::Text, "the text that ends a group's prefix (default :)"),
            query("cursor", Kind::Integer, "the next field of the previous page"),
        ],
        problems: &[404, 503],
        ..read(
            "/v1/ns/{ns}/memory",
            "getMemory",
            "Measures the next few thousand keys on each node. The pages add up to the whole \
             namespace. Does not count as an access.",
            &[(200, "the memory by type, by prefix and by key", Body::Json("MemoryPage"))],
        )
    },
    Route {
        parameters: &[
            query("ns", Kind::Text, "the namespace (default: the first that the user may use)"),
            query("key", Kind::Text, "include only the commands that may use this key"),
        ],
        problems: &[404],
        ..read(
            "/v1/permissions",
            "getPermissions",
            "Reads what the sender of the request may do on this node.",
            &[(200, "the permissions", Body::Json("Permissions"))],
        )
    },
];
