//! `/openapi.json`: an `OpenAPI` 3.1 description of the HTTP API, generated from the route table.

use ringhold_types::limits::ZONE_LEN_MAX;
use ringhold_wire::http::routes::{self, Body, Kind, Location, Parameter, Route};
use serde_json::{Map, Value, json};

/// Renders the `OpenAPI` document.
pub(crate) fn text() -> String {
    let mut paths = Map::new();
    for route in routes::all() {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method] = operation(route);
    }
    let schemas = responses()
        .into_iter()
        .chain(super::monitoring::schemas())
        .chain(super::diagnostics::schemas())
        .chain(crate::bodies::schemas())
        .chain(operations())
        .chain(cluster())
        .chain(load())
        .chain(balancer())
        .chain(commands())
        .chain(requests());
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
            "schemas": Value::Object(schemas.collect()),
        },
    });
    format!("{description}\n")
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
        let content = json!({ "application/problem+json": { "schema": schema } });
        let response = json!({ "description": "an error, as problem details", "content": content });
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
        Kind::Text if parameter.location == Location::Path => {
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
    match body {
        Body::None => None,
        Body::Value => Some(json!({ "*/*": {} })),
        Body::Bytes => Some(json!({ "application/octet-stream": {} })),
        Body::Text => Some(json!({ "text/plain": { "schema": { "type": "string" } } })),
        Body::Metrics => {
            let text = json!({ "schema": { "type": "string" } });
            Some(json!({ "application/openmetrics-text": text, "text/plain": text }))
        }
        Body::Events => Some(json!({ "text/event-stream": { "schema": { "type": "string" } } })),
        Body::Html => Some(json!({ "text/html": { "schema": { "type": "string" } } })),
        Body::Json(name) => {
            let schema = json!({ "$ref": format!("#/components/schemas/{name}") });
            Some(json!({ "application/json": { "schema": schema } }))
        }
    }
}

fn list_of(name: &str, schema: &str) -> Value {
    let items = json!({ "$ref": format!("#/components/schemas/{schema}") });
    json!({
        "type": "object",
        "required": [name],
        "properties": { name: { "type": "array", "items": items } },
    })
}

/// Schema of the balancer settings, shared by requests and responses.
fn balancer_settings() -> Value {
    let (count, rate) =
        (json!({ "type": "integer", "minimum": 0 }), json!({ "type": "number", "minimum": 0 }));
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "enabled": { "type": "boolean" }, "threshold": rate, "goal": rate, "hold_s": count, "settle_s": count, "cooldown_s": count,
            "copies": count, "bytes_per_s": { "type": ["integer", "string"] }, "busy": rate, "cpu": count, "bytes": count, "operations": count,
            "hot_key_reads_per_s": count, "hot_key_lease_ms": count,
            "spread_from": alias(&count, "hot_key_reads_per_s"),
            "loan_ms": alias(&count, "hot_key_lease_ms"),
            "placed_slots": { "type": "integer", "readOnly": true },
        },
    })
}

/// Schemas of request bodies.
fn requests() -> Map<String, Value> {
    let text = json!({ "type": "string" });
    let base64 = json!({ "type": "string", "contentEncoding": "base64" });
    let duration = json!({ "type": ["string", "number", "null"], "examples": ["5m"] });
    let size = json!({ "type": ["integer", "string"], "examples": ["64MiB"] });
    let version = json!({ "type": ["string", "integer"] });
    let read_only = json!({ "type": ["integer", "null"], "description": "read-only, and ignored" });
    let number = json!({ "type": "number", "minimum": 0.01, "maximum": 100 });
    let (flag, count) = (json!({ "type": "boolean" }), json!({ "type": "integer", "minimum": 0 }));
    let ack = json!({ "enum": ["strict", "relaxed", "confirm"] });
    let zone = json!({ "type": "string", "maxLength": ZONE_LEN_MAX });
    let schemas = json!({
        "ClusterChange": {
            "type": "object",
            "additionalProperties": false,
            "properties": {
                "replicas": count, "min_insync": count, "voters": { "enum": [0, 1, 3, 5] }, "transfer_rate": size,
                "memory": size, "auto_reset": flag, "ack": ack, "feature_version": count,
                "config": { "type": "object", "additionalProperties": { "type": ["string", "null"] } },
            },
        },
        "BalancerChange": balancer_settings(),
        "NewNode": {
            "type": "object",
            "required": ["peer"],
            "additionalProperties": false,
            "properties": { "peer": text, "weight": number, "zone": zone },
        },
        "NodeChange": {
            "type": "object",
            "additionalProperties": false,
            "properties": { "weight": number, "zone": zone, "drain": flag },
        },
        "NamespaceSettings": {
            "type": "object",
            "additionalProperties": false,
            "properties": {
                "quota": { "type": ["integer", "string", "null"], "examples": ["64MiB"] },
                "default_ttl": duration,
                "eviction": { "type": "boolean", "description": "by default, true if sharded and false if single" },
                "layout": { "enum": ["sharded", "single"], "description": "unchanged if omitted" },
                "cross_slot_transactions": { "enum": ["allow", "split", "refuse"], "description": "unchanged if omitted" },
                "ack": ack,
                "name": { "type": "string", "description": "must equal the name in the path" },
                "id": read_only, "entries": read_only, "entries_partial": read_only,
                "used_bytes": read_only,
            },
        },
        "Batch": list_of("operations", "BatchOperation"),
        "BatchOperation": {
            "type": "object",
            "required": ["op"],
            "additionalProperties": false,
            "properties": {
                "op": { "enum": ["get", "put", "delete", "incr", "touch", "append", "prepend"] },
                "ns": text, "key": text, "key_b64": base64, "value": text, "value_b64": base64,
                "content_type": text, "content_encoding": text, "ttl": duration, "stale_for": duration,
                "by": { "type": "integer" }, "initial": { "type": "integer" }, "strict": { "type": "boolean" },
                "if_match": version, "if_none_match": version,
            },
        },
    });
    schemas.as_object().cloned().unwrap_or_default()
}

/// Schemas of Redis commands, their replies, and pages of collections.
fn commands() -> Map<String, Value> {
    let of = |name: &str| json!({ "$ref": format!("#/components/schemas/{name}") });
    let only = |name: &str, schema: Value| json!({ "type": "object", "required": [name], "additionalProperties": false, "properties": { name: schema } });
    let schemas = json!({
        "Command": {
            "type": "array", "minItems": 1, "examples": [["HSET", "user:1", "visits", 1]],
            "items": { "anyOf": [of("ByteString"), { "type": "number" }] },
        },
        "CommandRequest": { "oneOf": [
            only("command", of("Command")),
            only("transaction", json!({ "type": "array", "maxItems": 1000, "items": of("Command") })),
        ] },
        "CollectionPage": {
            "type": "object",
            "required": ["type", "length", "elements", "next"],
            "properties": {
                "type": { "enum": ["hash", "set", "zset", "list", "stream"] },
                "length": { "type": "integer", "description": "elements in the whole collection" },
                "elements": { "type": "array", "items": { "anyOf": [of("ByteString"), of("HashField"), of("ScoredMember"), of("StreamEntry")] } },
                "next": { "type": ["string", "null"] },
            },
        },
        "HashField": {
            "type": "object", "required": ["field", "value"],
            "properties": { "field": of("ByteString"), "value": of("ByteString") },
        },
        "ScoredMember": {
            "type": "object", "required": ["member", "score"],
            "properties": { "member": of("ByteString"), "score": { "anyOf": [{ "type": "number" }, { "enum": ["inf", "-inf"] }] } },
        },
        "StreamEntry": {
            "type": "object", "required": ["id", "fields"],
            "properties": { "id": { "type": "string" }, "fields": { "type": "array", "items": of("HashField") } },
        },
        "Restored": { "type": "object", "additionalProperties": { "type": "integer" } },
        "Manifest": { "type": "object", "properties": {
            "namespaces": { "type": "array" }, "settings": { "type": ["object", "null"] },
            "users": { "type": ["object", "null"], "additionalProperties": { "type": "string" } },
            "libraries": { "type": ["string", "null"], "description": "a payload of FUNCTION DUMP in base64" },
        } },
        "Settings": { "type": "object", "required": ["settings", "nodes", "differences", "unreported"] },
        "Stopping": { "type": "object", "required": ["nodes", "warnings"] },
        "Published": only("receivers", json!({ "type": "integer" })),
        "CommandResult": only("result", of("CommandReply")),
        "CommandReply": { "anyOf": [
            of("ByteString"),
            of("TruncatedString"),
            { "type": ["integer", "null"] },
            { "type": "array", "items": of("CommandReply") },
            only("error", json!({ "type": "string" })),
        ] },
    });
    schemas.as_object().cloned().unwrap_or_default()
}

/// Schemas of general responses: problems, keys, namespaces, batches and the node.
fn responses() -> Map<String, Value> {
    let text = json!({ "type": "string" });
    let base64 = json!({ "type": "string", "contentEncoding": "base64" });
    let count = json!({ "type": "integer", "minimum": 0 });
    let duration = json!({ "type": ["string", "null"], "examples": ["5m"] });
    let schemas = json!({
        "SafeToStop": {
            "type": "object",
            "required": ["node", "safe"],
            "properties": { "node": { "type": "string" }, "safe": { "const": true } },
        },
        "Problem": {
            "type": "object",
            "required": ["type", "title", "status", "detail", "code", "node", "retryable", "outcome"],
            "properties": {
                "type": text, "title": text, "status": count, "detail": text, "code": text, "node": text,
                "map": count, "slot": count,
                "retryable": { "type": "boolean" },
                "outcome": { "enum": ["not_applied", "unknown"] },
            },
        },
        "KeyPage": {
            "type": "object",
            "required": ["keys", "next"],
            "properties": {
                "keys": {
                    "type": "array",
                    "items": { "type": "object", "properties": { "key": text, "key_b64": base64 } },
                },
                "next": { "type": ["string", "null"] },
            },
        },
        "Namespaces": list_of("namespaces", "Namespace"),
        "Namespace": {
            "type": "object",
            "required": ["name", "id", "quota", "default_ttl", "eviction", "ack"],
            "properties": {
                "name": text, "id": count, "quota": { "type": ["integer", "null"] }, "default_ttl": duration,
                "eviction": { "type": "boolean" }, "ack": text, "layout": text, "cross_slot_transactions": text,
                "entries": { "type": "integer", "description": "keys in the whole cluster" },
                "entries_partial": { "type": "boolean", "description": "present if a node did not respond, so that entries counts only the keys of this node" },
                "used_bytes": { "type": "integer", "description": "memory used on this node, including all replicas" },
            },
        },
        "BatchResults": list_of("results", "BatchResult"),
        "BatchResult": {
            "type": "object",
            "required": ["status"],
            "properties": {
                "status": count, "version": text, "value": text, "value_b64": base64,
                "content_type": text, "content_encoding": text,
                "problem": { "$ref": "#/components/schemas/Problem" },
            },
        },
        "Node": {
            "type": "object",
            "required": ["node", "version", "uptime_s", "memory"],
            "properties": {
                "node": text, "version": text, "run_id": text, "role": { "enum": ["leader", "voter", "observer", null] },
                "state": { "enum": ["joining", "standby", "active", "draining", "witness", "removed"] },
                "uptime_s": count, "workers": count, "connections": count, "entries": count,
                "memory": { "type": "object" }, "engine": { "type": "object" }, "value_len_max": count,
                "listeners": { "type": ["object", "null"] }, "health": { "type": ["object", "null"] },
            },
        },
    });
    schemas.as_object().cloned().unwrap_or_default()
}

/// Schemas of responses about operations.
fn operations() -> Map<String, Value> {
    let text = json!({ "type": "string" });
    let base64 = json!({ "type": "string", "contentEncoding": "base64" });
    let bytes = json!({ "type": "object", "properties": { "value": text, "value_b64": base64 } });
    let count = json!({ "type": "integer", "minimum": 0 });
    let known = json!({ "type": ["integer", "null"], "minimum": 0 });
    let schemas = json!({
        "Operations": list_of("operations", "Operation"),
        "Operation": {
            "type": "object",
            "required": ["id", "kind", "state", "slots_done", "slots_total"],
            "properties": {
                "id": text, "kind": { "enum": ["clear", "add", "drain", "remove", "weight", "zone", "settings", "rebalance"] },
                "namespace": text, "prefix": bytes, "node": { "type": ["string", "null"] }, "slots_lost": count,
                "state": { "enum": ["running", "done", "cancelled"] },
                "warnings": {
                    "type": "array", "items": text,
                    "description": "risks of the change: slots end up with fewer replicas than configured, \
                         or a node removed as dead keeps serving while auto_reset is off",
                },
                "cannot_cancel": { "type": ["string", "null"], "description": "the reason why the operation can no longer be canceled" },
                "slots_done": count, "slots_total": count, "deleted": count,
                "started_ms": count, "elapsed_ms": count,
                "remaining_ms": known, "bytes_done": known, "bytes_total": known, "bytes_per_s": known,
                "phase": { "enum": ["deciding", "copying", "handing_over", "ending", null] },
            },
        },
    });
    schemas.as_object().cloned().unwrap_or_default()
}

/// Schemas of responses about the cluster.
fn cluster() -> Map<String, Value> {
    let text = json!({ "type": "string" });
    let count = json!({ "type": "integer", "minimum": 0 });
    let texts = json!({ "type": "array", "items": text });
    let schemas = json!({
        "Cluster": {
            "type": "object",
            "required": ["index", "settings", "nodes"],
            "properties": {
                "index": count, "id": text, "settings": { "type": "object" },
                "served": count, "replicated": count, "degraded": count, "moving": count,
                "feature_version": count,
                "home_slots": { "type": "object", "additionalProperties": count, "description": "the slot of each single namespace, by name" },
                "nodes": { "type": "array", "items": { "$ref": "#/components/schemas/ClusterNode" } },
                "slots": { "type": "array", "items": { "$ref": "#/components/schemas/SlotRange" } },
                "packed": {
                    "type": "object", "required": ["owners", "slots"],
                    "properties": {
                        "owners": { "type": "array", "items": { "type": "array", "items": { "type": ["integer", "null"] } } },
                        "slots": { "type": "string", "contentEncoding": "base64" },
                    },
                },
            },
        },
        "ClusterNode": {
            "type": "object",
            "required": ["id", "name", "alive", "state"],
            "properties": {
                "id": count, "name": text, "incarnation": count, "alive": { "type": "boolean" },
                "state": { "enum": ["standby", "active", "draining", "witness", "removed"] }, "weight": { "type": "number" }, "zone": text,
                "memory_bytes": { "type": "integer", "minimum": 0, "description": "the node's memory limit for entries at startup" }, "peer": texts, "http": texts, "resp": texts, "resp_cluster": texts, "primaries": count, "copies": count,
            },
        },
        "SlotRange": {
            "type": "object",
            "required": ["first", "last", "primary", "replicas"],
            "properties": {
                "first": count, "last": count, "primary": { "type": ["integer", "null"] },
                "replicas": { "type": "array", "items": count }, "syncing": { "type": "array", "items": count },
                "filling": alias(&json!({ "type": "array", "items": count }), "syncing"),
            },
        },
        "Rebalance": { "anyOf": [
            { "$ref": "#/components/schemas/Operation" },
            { "$ref": "#/components/schemas/RebalancePlan" },
        ] },
        "RebalancePlan": {
            "type": "object",
            "required": ["index", "slots", "bytes", "hand_overs", "moves"],
            "properties": {
                "index": count, "slots": count, "bytes": count, "hand_overs": count,
                "slots_lost": count, "warnings": texts,
                "imbalance_before": { "type": "number" }, "imbalance_after": { "type": "number" },
                "moves": { "type": "array", "items": { "type": "object", "properties": {
                    "from": { "type": ["string", "null"] }, "to": text, "slots": count, "bytes": count,
                } } },
            },
        },
        "Location": {
            "type": "object",
            "required": ["slot", "index", "primary", "replicas"],
            "properties": {
                "slot": count, "index": count, "natural": texts, "why": text,
                "primary": { "anyOf": [{ "$ref": "#/components/schemas/ClusterNode" }, { "type": "null" }] },
                "replicas": { "type": "array", "items": { "$ref": "#/components/schemas/ClusterNode" } },
            },
        },
    });
    schemas.as_object().cloned().unwrap_or_default()
}

/// Schemas of responses about load.
fn load() -> Map<String, Value> {
    let text = json!({ "type": "string" });
    let count = json!({ "type": "integer", "minimum": 0 });
    let rate = json!({ "type": "number", "minimum": 0 });
    let schemas = json!({
        "Load": {
            "type": "object",
            "required": ["windows_s", "imbalance", "nodes", "slots"],
            "properties": {
                "windows_s": { "type": "array", "items": count }, "imbalance": { "type": ["number", "null"] },
                "unreported": { "type": "array", "items": text },
                "untold": alias(&json!({ "type": "array", "items": text }), "unreported"),
                "nodes": { "type": "array", "items": { "$ref": "#/components/schemas/LoadRates" } },
                "slots": { "type": "array", "items": { "$ref": "#/components/schemas/LoadRates" } },
            },
        },
        "HotKeys": {
            "type": "object",
            "required": ["requests", "bytes"],
            "properties": {
                "requests": { "type": "array", "items": { "$ref": "#/components/schemas/HotKey" } },
                "bytes": { "type": "array", "items": { "$ref": "#/components/schemas/HotKey" } },
            },
        },
        "HotKey": {
            "type": "object",
            "required": ["namespace", "node", "per_s", "error_per_s"],
            "properties": {
                "key": text, "key_b64": { "type": "string", "contentEncoding": "base64" }, "namespace": text, "node": text,
                "per_s": rate, "error_per_s": rate,
            },
        },
        "LoadRates": {
            "type": "object",
            "required": ["reads_per_s", "writes_per_s", "cpu"],
            "properties": {
                "name": text, "weight": rate, "slot": count, "node": text, "entries": count, "bytes": count,
                "reads_per_s": rate, "writes_per_s": rate, "misses_per_s": rate, "forwarded_per_s": rate,
                "elsewhere_per_s": alias(&rate, "forwarded_per_s"),
                "bytes_in_per_s": rate, "bytes_out_per_s": rate, "cpu": rate,
                "long": { "$ref": "#/components/schemas/LoadRates" },
            },
        },
    });
    schemas.as_object().cloned().unwrap_or_default()
}

/// Schemas of responses about the balancer.
fn balancer() -> Map<String, Value> {
    let text = json!({ "type": "string" });
    let count = json!({ "type": "integer", "minimum": 0 });
    let rate = json!({ "type": "number", "minimum": 0 });
    let means = json!({ "enum": ["nothing", "hand-overs", "copies"] });
    let alternative =
        json!({ "type": "object", "properties": { "means": means, "most": rate, "bytes": count } });
    let schemas = json!({
        "Balancer": balancer_settings(),
        "Decisions": list_of("decisions", "Decision"),
        "Decision": {
            "type": "object",
            "required": ["number", "at_ms", "cause", "before", "chosen", "refused", "nodes", "moves", "measured", "text"],
            "properties": {
                "number": count, "at_ms": count, "cause": { "enum": ["load", "memory"] }, "before": rate, "text": text,
                "chosen": alternative, "refused": { "type": "array", "items": alternative },
                "nodes": { "type": "array", "items": { "type": "object" } }, "moves": { "type": "array", "items": { "type": "object" } },
                "heaviest_slot": { "type": ["integer", "null"] }, "measured": { "type": ["number", "null"] }, "disturbed": { "type": "boolean" }, "given_up": { "type": "boolean" }, "cancelled": { "type": "boolean" },
            },
        },
        "BalancerPlan": {
            "type": "object",
            "required": ["enabled", "due", "imbalance", "nodes", "decision", "why"],
            "properties": {
                "enabled": { "type": "boolean" }, "due": { "type": "boolean" }, "imbalance": rate, "why": text,
                "nodes": { "type": "array", "items": { "type": "object", "properties": { "node": text, "load": rate } } },
                "decision": { "$ref": "#/components/schemas/Decision" },
            },
        },
        "Reason": {
            "type": "object",
            "required": ["load", "why", "decisions"],
            "properties": {
                "node": { "type": ["string", "null"] }, "slot": count, "load": { "type": ["number", "null"] }, "why": text,
                "decisions": { "type": "array", "items": { "$ref": "#/components/schemas/Decision" } },
            },
        },
    });
    schemas.as_object().cloned().unwrap_or_default()
}

/// Returns `schema` marked as the deprecated alias of the field `name`.
fn alias(schema: &Value, name: &str) -> Value {
    let mut schema = schema.clone();
    schema["deprecated"] = true.into();
    schema["description"] = format!("alias of {name}").into();
    schema
}
