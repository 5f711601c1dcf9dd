//! `/openapi.json`: an `OpenAPI` 3.1 description of the HTTP API, generated from the route table
//! and the types of the bodies.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, text_reply};
use crate::http::table;
use crate::http::table::{Body, Class, Kind, Location, Parameter, Route};
use crate::persistence::backup::Manifest;
use ringhold_client::bodies;

/// Renders the `OpenAPI` document.
pub(crate) async fn document(_: Call<'_>) -> Result<Reply, Problem> {
    let mut paths = Map::new();
    for route in table::all().filter(|it| !it.responses.is_empty()) {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method] = operation(route);
    }
    let description = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Ringhold",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0 OR MIT", "identifier": "Apache-2.0 OR MIT" },
            "description": "A distributed in-memory cache. Any node can serve any key.",
        },
        "servers": [{ "url": "/" }],
        "security": [{}, { "password": [] }, { "user": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "password": { "type": "http", "scheme": "bearer" },
                "user": { "type": "http", "scheme": "basic" },
            },
            "schemas": Map::from_iter(request_schemas().into_iter().chain(response_schemas())),
        },
    });
    Ok(text_reply("application/json", format!("{description}\n")))
}

fn operation(route: &Route) -> Value {
    let mut responses = Map::new();
    for (status, about, body) in route.responses {
        let mut response = json!({ "description": about });
        if let Some(content) = content(*body) {
            response["content"] = content;
        }
        responses.insert(status.to_string(), response);
    }
    for status in [400, 401, 403, 408, 429].iter().chain(route.problems) {
        let schema = json!({ "$ref": "#/components/schemas/Problem" });
        let response = match route.class == Class::Upstash {
            true => {
                json!({ "description": "an error", "content": content(Body::Json("UpstashResult")) })
            }
            false => json!({
                "description": "an error, as problem details",
                "content": { "application/problem+json": { "schema": schema } },
            }),
        };
        responses.entry(status.to_string()).or_insert(response);
    }
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.description,
        "parameters": route.parameters.iter().map(parameter).collect::<Vec<_>>(),
        "responses": responses,
    });
    if let Some(content) = content(route.request_body) {
        operation["requestBody"] = json!({ "required": true, "content": content });
    }
    operation
}

fn parameter(parameter: &Parameter) -> Value {
    let place = match parameter.location {
        Location::Path => "path",
        Location::Query => "query",
        Location::Header => "header",
    };
    let schema = match parameter.kind {
        Kind::Duration => {
            json!({ "type": "string", "examples": ["5s", "1h30m"] })
        }
        Kind::Integer => json!({ "type": "integer", "format": "int64" }),
        Kind::Boolean => json!({ "type": "boolean" }),
        Kind::Enum(values) => json!({ "enum": values }),
        Kind::Text
            if parameter.location == Location::Path || parameter.name == "Idempotency-Key" =>
        {
            json!({ "type": "string", "minLength": 1 })
        }
        Kind::Text => json!({ "type": "string" }),
    };
    json!({
        "name": parameter.name,
        "in": place,
        "required": parameter.location == Location::Path,
        "description": parameter.description,
        "schema": schema,
    })
}

fn content(body: Body) -> Option<Value> {
    let text = json!({ "schema": { "type": "string" } });
    match body {
        Body::None => None,
        Body::Value => Some(json!({ "*/*": {} })),
        Body::Bytes => Some(json!({ "application/octet-stream": {} })),
        Body::Text => Some(json!({ "text/plain": text })),
        Body::Metrics => Some(json!({ "application/openmetrics-text": text, "text/plain": text })),
        Body::Events => Some(json!({ "text/event-stream": text })),
        Body::Html => Some(json!({ "text/html": text })),
        Body::Json(name) => {
            let schema = json!({ "$ref": format!("#/components/schemas/{name}") });
            Some(json!({ "application/json": { "schema": schema } }))
        }
    }
}

fn request_schemas() -> Map<String, Value> {
    let mut generator = generator(SchemaSettings::draft2020_12().for_deserialize());
    generator.subschema_for::<bodies::NewNode>();
    generator.subschema_for::<bodies::NodeChange>();
    generator.subschema_for::<super::balancer::BalancerChange>();
    generator.subschema_for::<super::batch::Batch>();
    generator.subschema_for::<super::commands::Body>();
    generator.subschema_for::<super::commands::encoded::CommandList>();
    generator.subschema_for::<crate::admin::namespace_settings::SettingsBody>();
    generator.subschema_for::<crate::admin::settings::ClusterChange>();
    generator.subschema_for::<Manifest>();
    generator.take_definitions(true)
}

/// Returns the schemas of these responses and of the types that they contain, by name.
fn response_schemas() -> Map<String, Value> {
    let mut generator = generator(SchemaSettings::draft2020_12().for_serialize());
    generator.subschema_for::<bodies::Balancer>();
    generator.subschema_for::<bodies::BalancerPlan>();
    generator.subschema_for::<bodies::BatchResults>();
    generator.subschema_for::<bodies::Clients>();
    generator.subschema_for::<bodies::Cluster>();
    generator.subschema_for::<bodies::Colocation>();
    generator.subschema_for::<bodies::CollectionPage>();
    generator.subschema_for::<bodies::CommandResult>();
    generator.subschema_for::<bodies::Decisions>();
    generator.subschema_for::<bodies::Explanation>();
    generator.subschema_for::<bodies::History>();
    generator.subschema_for::<bodies::HotKeys>();
    generator.subschema_for::<bodies::KeyPage>();
    generator.subschema_for::<bodies::Load>();
    generator.subschema_for::<bodies::Location>();
    generator.subschema_for::<bodies::MemoryPage>();
    generator.subschema_for::<bodies::Namespaces>();
    generator.subschema_for::<bodies::Node>();
    generator.subschema_for::<bodies::Operations>();
    generator.subschema_for::<bodies::Overview>();
    generator.subschema_for::<bodies::Permissions>();
    generator.subschema_for::<bodies::Published>();
    generator.subschema_for::<bodies::Reason>();
    generator.subschema_for::<bodies::Rebalance>();
    generator.subschema_for::<bodies::Restored>();
    generator.subschema_for::<bodies::SafeToStop>();
    generator.subschema_for::<bodies::Settings>();
    generator.subschema_for::<bodies::Sizing>();
    generator.subschema_for::<bodies::SlowLog>();
    generator.subschema_for::<bodies::Stopping>();
    generator.subschema_for::<super::upstash::Outcomes>();
    generator.take_definitions(true)
}

fn generator(mut settings: SchemaSettings) -> SchemaGenerator {
    settings.definitions_path = "/components/schemas".into();
    // The defaults only stand in for fields that the previous release lacks.
    let without_default = |schema: &mut Schema| drop(schema.remove("default"));
    settings.with_transform(RecursiveTransform(without_default)).into_generator()
}
