//! The routes that keep entries and settings through a stop or a loss of the cluster.

use super::{Body, Kind, NAMESPACE, Route, query, read};

const MANIFEST: &str = "/v1/cluster/manifest";
const PATH: &str = "/v1/ns/{ns}/backup";

pub(super) const ROUTES: [Route; 7] = [
    Route {
        path: "/v1/cluster/stop",
        method: "post",
        id: "stopCluster",
        description: "Makes every node save its snapshot and exit.",
        parameters: &[query("force", Kind::Boolean, "also stop if a node cannot save its entries")],
        request_body: Body::None,
        responses: &[(202, "the nodes that are stopping", Body::Json("Stopping"))],
        problems: &[409, 503],
    },
    Route {
        problems: &[503],
        ..read(
            "/v1/cluster/settings",
            "getSettings",
            "Returns the settings that the cluster stores, and those in effect on each node.",
            &[(200, "the settings", Body::Json("Settings"))],
        )
    },
    Route {
        parameters: &[query("users", Kind::Boolean, "include the stored users")],
        problems: &[503],
        ..read(
            MANIFEST,
            "getManifest",
            "Returns what a backup records besides the entries.",
            &[(200, "the manifest", Body::Json("Manifest"))],
        )
    },
    Route {
        path: MANIFEST,
        method: "post",
        id: "restoreManifest",
        description: "Applies the settings, users and Lua libraries that a manifest has.",
        parameters: &[],
        request_body: Body::Json("Manifest"),
        responses: &[(204, "applied", Body::None)],
        problems: &[409, 413, 503],
    },
    Route {
        parameters: &[
            query("namespace", Kind::Text, "read only this namespace"),
            query("cursor", Kind::Text, "the Ringhold-Cursor header of the previous response"),
        ],
        problems: &[404, 409, 503],
        ..read(
            "/v1/cluster/backup",
            "backUpCluster",
            "Reads the next entries of one state of the cluster. The last response has no \
             Ringhold-Cursor. A cursor that starts with ~ withdraws all earlier responses.",
            &[(200, "pages in the snapshot format", Body::Value)],
        )
    },
    Route {
        parameters: &[
            NAMESPACE,
            query("cursor", Kind::Text, "the Ringhold-Cursor header of the previous response"),
        ],
        problems: &[404, 409, 503],
        ..read(
            PATH,
            "backUpEntries",
            "Reads the next entries of a namespace. The last response has no Ringhold-Cursor.",
            &[(200, "pages in the snapshot format", Body::Value)],
        )
    },
    Route {
        path: PATH,
        method: "post",
        id: "restoreEntries",
        description: "Writes pages in the snapshot format. The request is safe to repeat.",
        parameters: &[
            NAMESPACE,
            query(
                "refill",
                Kind::Boolean,
                "exceed the memory limit by up to a quarter before evicting",
            ),
            query(
                "part",
                Kind::Text,
                "ID.NUMBER, if the records are parts of one value from there on",
            ),
            query("last", Kind::Boolean, "the parts complete their value, which then appears"),
            query("keep_existing", Kind::Boolean, "leave out the keys that exist"),
        ],
        request_body: Body::Value,
        responses: &[(200, "the numbers of entries by outcome", Body::Json("Restored"))],
        problems: &[404, 409, 413, 503, 507],
    },
];
