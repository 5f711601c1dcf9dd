//! The routes that keep entries and settings through a stop or a loss of the cluster.

use ringhold_node::auth::{KeyAccess, Permission};
use ringhold_wire::resp::table::CommandId;

use super::{Audited, Body, Class, Kind, NAMESPACE, Needs, Route, Scope, query, route};
use crate::http::api::{backup, cluster, stop};

const MANIFEST: &str = "/v1/cluster/manifest";
const PATH: &str = "/v1/ns/{ns}/backup";

pub(super) const ROUTES: &[Route] = &[
    Route {
        id: "stopCluster",
        description: "Makes every node save its snapshot and exit.",
        parameters: &[query("force", Kind::Boolean, "also stop if a node cannot save its entries")],
        responses: &[(202, "the nodes that are stopping", Body::Json("Stopping"))],
        problems: &[409, 503],
        needs: Needs::MANAGE,
        class: Class::Emergency,
        ..route!("post", "/v1/cluster/stop", stop::stop_cluster)
    },
    Route {
        id: "getSettings",
        description: "Returns the settings that the cluster stores, and those in effect on each node.",
        responses: &[(200, "the settings", Body::Json("Settings"))],
        problems: &[503],
        needs: Needs::Command(CommandId::Config, "get"),
        ..route!("get", "/v1/cluster/settings", cluster::settings)
    },
    Route {
        id: "getManifest",
        description: "Returns what a backup records besides the entries.",
        parameters: &[query("users", Kind::Boolean, "include the stored users")],
        responses: &[(200, "the manifest", Body::Json("Manifest"))],
        problems: &[503],
        needs: Needs::INFO,
        audited: Audited::IfFlag("users"),
        ..route!("get", MANIFEST, backup::manifest)
    },
    Route {
        id: "restoreManifest",
        description: "Applies the settings, users and Lua libraries that a manifest has.",
        request_body: Body::Json("Manifest"),
        responses: &[(204, "applied", Body::None)],
        problems: &[409, 413, 503],
        needs: Needs::Other(Permission::Restore),
        ..route!("post", MANIFEST, backup::restore_manifest)
    },
    Route {
        id: "backUpCluster",
        description: "Reads the next entries of one state of the cluster. The last response has no \
             Ringhold-Cursor. A cursor that starts with ~ withdraws all earlier responses.",
        parameters: &[
            query("namespace", Kind::Text, "read only this namespace"),
            query("cursor", Kind::Text, "the Ringhold-Cursor header of the previous response"),
        ],
        responses: &[(200, "pages in the snapshot format", Body::Value)],
        problems: &[404, 409, 503],
        needs: Needs::Other(Permission::Backup),
        audited: Audited::AsBackup,
        ..route!("get", "/v1/cluster/backup", backup::cluster_backup)
    },
    Route {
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
        needs: Needs::Other(Permission::Restore),
        scope: Scope::AllKeys(KeyAccess::Write),
        ..route!("post", PATH, backup::receive_pages)
    },
];
