//! The `/metrics` endpoint.

use crate::cluster::poll_until;
use crate::{Client, send, start};

/// Splits a metric sample into its name and the label text between the braces.
fn name_and_labels(sample: &str) -> (&str, &str) {
    match sample.split_once('{') {
        Some((name, labels)) => (name, labels.strip_suffix('}').expect("braces are closed")),
        None => (sample, ""),
    }
}

#[test]
fn metrics_conform_to_openmetrics() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    // The voters are published shortly after the node has started.
    poll_until(&mut client, "GET /metrics", |text| {
        text.contains("\nringhold_cluster_missing_voters ")
    });
    let (_, head, text) = send(&mut client, "GET /metrics", "", "");
    let media = "content-type: application/openmetrics-text; version=1.0.0; charset=utf-8\r\n";
    assert!(head.contains(media), "{head}");
    let lines = text.strip_suffix("# EOF\n").expect("the text ends with # EOF");
    let is_name = |name: &str| {
        !name.is_empty()
            && !name.starts_with(|first: char| first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':'))
    };
    let mut families = std::collections::BTreeMap::new();
    let mut samples = std::collections::BTreeSet::new();
    let mut family = ("", "");
    for line in lines.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            family = rest.split_once(' ').expect("a name and a type");
            assert!(is_name(family.0) && matches!(family.1, "counter" | "gauge"), "{line}");
            assert_eq!(families.insert(family.0, 0), None, "families are not interleaved");
        } else if let Some(rest) = line.strip_prefix("# HELP ") {
            assert_eq!(rest.split_once(' ').expect("a name and a text").0, family.0, "{line}");
        } else {
            let (sample, value) = line.rsplit_once(' ').expect("a sample has a value");
            let (name, labels) = name_and_labels(sample);
            let suffix = if family.1 == "counter" { "_total" } else { "" };
            assert_eq!(name, format!("{}{suffix}", family.0));
            for label in labels.split(',').filter(|label| !label.is_empty()) {
                let (label, text) = label.split_once('=').expect("a label has a value");
                assert!(is_name(label) && text.starts_with('"') && text.ends_with('"'), "{line}");
            }
            assert!(value.parse::<f64>().is_ok_and(|value| value >= 0.0), "{line}");
            assert!(samples.insert(sample), "duplicate sample: {line}");
            *families.get_mut(family.0).expect("a sample follows its type") += 1;
        }
    }
    assert!(families.len() > 10 && families.values().all(|count| *count > 0), "{families:?}");
    node.stop();
}
