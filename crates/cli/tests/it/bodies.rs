//! The types of the HTTP bodies match the text that the server writes and that releases have sent.

use ringhold_client::bodies::{Cluster, Location, Namespaces, Node, RebalancePlan, Verbatim};
use ringhold_testkit::server::Server;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::released::recorded;

/// Returns whether `value` has the types and the required fields of `schema`, and no other fields.
fn conforms(value: &Value, schema: &Value, document: &Value) -> bool {
    if let Some(path) = schema["$ref"].as_str() {
        return conforms(value, document.pointer(&path[1..]).expect(path), document);
    }
    if let Some(choices) = schema["anyOf"].as_array() {
        return choices.iter().any(|it| conforms(value, it, document));
    }
    let allows = |name| schema["type"].to_string().contains(name);
    match value {
        Value::Null => allows("null"),
        Value::Bool(_) => allows("boolean"),
        Value::Number(number) => allows("number") || allows("integer") && !number.is_f64(),
        Value::String(_) => allows("string"),
        Value::Array(items) => {
            allows("array") && items.iter().all(|it| conforms(it, &schema["items"], document))
        }
        Value::Object(fields) => {
            let mut required = schema["required"].as_array().into_iter().flatten();
            required.all(|name| fields.contains_key(name.as_str().unwrap()))
                && fields
                    .iter()
                    .all(|(name, it)| conforms(it, &schema["properties"][name], document))
        }
    }
}

#[test]
fn bodies_that_are_written_as_text_match_their_schemas() {
    let node = Server::start("a", &[]);
    node.put("k", "v");
    for line in ["HSET hash f v", "ZADD zset 1.5 a inf b", "RPUSH list a", "XADD stream * f v"] {
        node.command(line);
    }
    let batch = r#"{"operations":[{"op":"put","key":"b","value_b64":"/w=="},
        {"op":"get","key":"b"},{"op":"get","key":"k"},{"op":"get","key":"missing"}]}"#;
    let transaction = r#"{"transaction":[["ECHO","long"],["GET","none"],["STRLEN","k"]]}"#;
    let document = node.json("/openapi.json");
    for (name, line, body) in [
        ("Problem", "GET /v1/keys/missing", ""),
        ("Problem", "GET /v1/ns/missing", ""),
        ("BatchResults", "POST /v1/batch", batch),
        ("CommandResult", "POST /v1/commands?truncate=2", transaction),
        ("Published", "POST /v1/channels/news", "text"),
        ("CollectionPage", "GET /v1/keys/hash", ""),
        ("CollectionPage", "GET /v1/keys/zset", ""),
        ("CollectionPage", "GET /v1/keys/list", ""),
        ("CollectionPage", "GET /v1/keys/stream", ""),
    ] {
        let value = node.try_request(line, body).unwrap().1.parse().unwrap();
        let schema = &document["components"]["schemas"][name];
        assert!(conforms(&value, schema, &document), "{line}: {value}");
    }
}

/// Builds a body with the fields that a release's `surface` lists for `source`.
fn released_body(surface: &str, source: &str) -> Value {
    let (mut body, prefix) = (Value::Null, format!("json {source} ."));
    for (path, kind) in surface.lines().filter_map(|it| it.strip_prefix(&prefix)?.split_once(": "))
    {
        let field = path.split('.').fold(&mut body, |parent, name| {
            let Some(name) = name.strip_suffix("[]") else { return &mut parent[name] };
            parent[name].as_array_mut().unwrap().resize(1, Value::Null);
            &mut parent[name][0]
        });
        *field = match kind {
            "array" => json!([]),
            "boolean" => json!(true),
            "number" => json!(1),
            _ => json!("text"),
        };
    }
    body
}

#[test]
fn bodies_of_other_releases_are_read_and_passed_on_unchanged() {
    fn check<T: DeserializeOwned>(source: &str) {
        for path in recorded("surface.txt") {
            let mut body = released_body(&std::fs::read_to_string(path).unwrap(), source);
            body.as_object_mut().expect(source).insert("of_a_later_release".into(), json!(1));
            let parsed: Verbatim<T> = serde_json::from_value(body.clone()).expect(source);
            assert_eq!(json!(parsed), body);
        }
    }
    check::<Node>("/v1/node");
    check::<Cluster>("/v1/cluster");
    check::<Location>("/v1/cluster/locate/k");
    check::<Namespaces>("/v1/ns");
    check::<RebalancePlan>("ringhold rebalance --dry-run");
}
