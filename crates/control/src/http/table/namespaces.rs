//! The routes that manage namespaces.

use ringhold_wire::resp::table::CommandId;

use super::{Body, NAMESPACE, Needs, Route, Scope, route};
use crate::http::api::namespaces;

pub(super) const ROUTES: &[Route] = &[
    Route {
        id: "listNamespaces",
        description: "Lists the namespaces that the user may use.",
        responses: &[(200, "the namespaces", Body::Json("Namespaces"))],
        needs: Needs::INFO,
        ..route!("get", "/v1/ns", namespaces::namespaces)
    },
    Route {
        id: "getNamespace",
        description: "Reads a namespace.",
        parameters: &[NAMESPACE],
        responses: &[(200, "the namespace's settings and usage", Body::Json("Namespace"))],
        problems: &[404],
        needs: Needs::Command(CommandId::DbSize, ""),
        scope: Scope::Namespace,
        ..route!("get", "/v1/ns/{ns}", namespaces::namespace)
    },
    Route {
        id: "putNamespace",
        description: "Creates a namespace or replaces its settings.",
        parameters: &[NAMESPACE],
        request_body: Body::Json("NamespaceSettings"),
        responses: &[
            (201, "created", Body::Json("Namespace")),
            (200, "updated", Body::Json("Namespace")),
        ],
        problems: &[409, 413, 415, 503, 507],
        needs: Needs::MANAGE,
        scope: Scope::Namespace,
        ..route!("put", "/v1/ns/{ns}", namespaces::change_namespace)
    },
    Route {
        id: "changeNamespace",
        description: "Changes the given settings of a namespace, and keeps the others.",
        parameters: &[NAMESPACE],
        request_body: Body::Json("NamespaceSettings"),
        responses: &[(200, "updated", Body::Json("Namespace"))],
        problems: &[404, 409, 413, 415, 503, 507],
        needs: Needs::MANAGE,
        scope: Scope::Namespace,
        ..route!("patch", "/v1/ns/{ns}", namespaces::change_namespace)
    },
    Route {
        id: "deleteNamespace",
        description: "Deletes a namespace and all its keys.",
        parameters: &[NAMESPACE],
        responses: &[(204, "deleted", Body::None)],
        problems: &[404, 409],
        needs: Needs::MANAGE,
        scope: Scope::Namespace,
        ..route!("delete", "/v1/ns/{ns}", namespaces::delete_namespace)
    },
];
