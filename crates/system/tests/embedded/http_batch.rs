//! Tests `POST /v1/batch`, whose operations run as a pipeline.

use ringhold::Node;
use ringhold_testkit::{Client, Cluster, send};
use serde_json::{Value, json};

use crate::routing::http;
use crate::start;

#[track_caller]
fn batch(client: &mut Client, operations: &[Value]) -> Vec<Value> {
    let body = json!({ "operations": operations }).to_string();
    let (status, _, body) = send(client, "POST /v1/batch", "", &body);
    assert_eq!(status, 200, "{body}");
    let results = body.parse::<Value>().expect("JSON")["results"].take();
    serde_json::from_value(results).expect("a list")
}

fn statuses(results: &[Value]) -> Vec<u64> {
    results.iter().filter_map(|result| result["status"].as_u64()).collect()
}

#[test]
fn operations_on_a_key_keep_their_order_in_a_cluster() {
    let nodes = Cluster::of_three().embedded();
    let padding = "x".repeat(2000);
    let mut operations = Vec::new();
    for number in 0..200 {
        let key = format!("k {}", number % 50);
        operations.extend([
            json!({ "op": "put", "key": key, "value": padding }),
            json!({ "op": "append", "key": key, "value": number.to_string() }),
            json!({ "op": "get", "key": key }),
            json!({ "op": "get" }),
            json!({ "op": "incr", "key": "counter" }),
        ]);
    }
    let results = batch(&mut http(&nodes[0]), &operations);
    assert_eq!(results.len(), 1000);
    for (number, results) in results.chunks(5).enumerate() {
        assert_eq!(statuses(results), [if number < 50 { 201 } else { 204 }, 204, 200, 400, 200]);
        assert_eq!(results[2]["value"], format!("{padding}{number}"));
        assert_eq!(results[4]["value"], (number + 1).to_string());
    }
    let reads: Vec<_> =
        (0..1000).map(|n| json!({ "op": "get", "key": format!("k {n}") })).collect();
    let expected: Vec<_> = (0..1000).map(|number| if number < 50 { 200 } else { 404 }).collect();
    assert_eq!(statuses(&batch(&mut http(&nodes[1]), &reads)), expected);
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn large_values_fail_only_their_own_operations() {
    let nodes = Cluster::of_three().embedded();
    let client = &mut http(&nodes[0]);
    let (_, _, node) = send(client, "GET /v1/node", "", "");
    let len_max = node.parse::<Value>().expect("JSON")["value_len_max"].as_u64().expect("a limit");
    let too_long = "x".repeat(usize::try_from(len_max).expect("a length") + 1);
    let mebibyte = "y".repeat(1 << 20);
    let count = json!({ "op": "incr", "key": "counter" });
    let mut operations = vec![count.clone(), json!({ "op": "put", "key": "k", "value": too_long })];
    operations.extend([json!({ "op": "get", "key": "/".repeat(70_000) }), count.clone()]);
    operations
        .extend((0..5).map(|n| json!({ "op": "put", "key": n.to_string(), "value": mebibyte })));
    operations.extend((0..40).map(|n| json!({ "op": "get", "key": (n % 5).to_string() })));
    operations.push(count);
    let results = batch(client, &operations);
    let expected = [&[200, 413, 414, 200][..], &[201; 5], &[200; 16], &[413; 24], &[200]].concat();
    assert_eq!(statuses(&results), expected);
    assert!(results[9..25].iter().all(|result| result["value"] == mebibyte));
    assert_eq!(results[49]["value"], "3", "each operation runs once");
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn version_of_a_result_is_a_valid_precondition() {
    let node = start();
    let client = &mut http(&node);
    let put =
        |version: Value| json!({ "op": "put", "key": "k", "value": "v", "if_match": version });
    let first = batch(client, &[put(Value::Null)])[0]["version"].take();
    let mut results = batch(client, &[put(first.clone()), put(first)]);
    assert_eq!(statuses(&results), [204, 412]);
    let number: u64 = results[0]["version"].as_str().expect("text").parse().expect("a number");
    results = batch(client, &[put(number.into())]);
    let field = format!("If-Match: {}\r\n", results[0]["version"].as_str().expect("text"));
    assert_eq!(send(client, "DELETE /v1/keys/k?strict=true", &field, "").0, 204);
    node.stop();
}
