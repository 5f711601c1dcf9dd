//! `ringhold explain` and `ringhold sizing`: why a key is missing, and whether more memory would
//! help.

use clap::Args;
use serde_json::Value;

use crate::Exit;
use crate::client::{ClientArgs, Effect, encoded, offer_namespace, send_and_print};
use crate::format::{bytes, count, list, percent, table, text, unreported};
use crate::key::Key;

/// The flags of `explain`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct ExplainArgs {
    /// Key, literal or as base64:…
    key: Key,
    #[command(flatten)]
    client: ClientArgs,
}

/// The flags of `sizing`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SizingArgs {
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold explain`.
pub(crate) fn explain(ExplainArgs { key, client }: &ExplainArgs) -> anyhow::Result<Exit> {
    anyhow::ensure!(!key.as_ref().is_empty(), "the key is empty");
    let namespace = client.selected_namespace()?;
    let path = format!("/v1/cluster/explain/{}?ns={}", encoded(key), encoded(&namespace));
    send_and_print(client, Effect::Read, "GET", &path, &[], explanation)
}

/// Runs `ringhold sizing`.
pub(crate) fn sizing(args: &SizingArgs) -> anyhow::Result<Exit> {
    send_and_print(&args.client, Effect::Read, "GET", "/v1/cluster/sizing", &[], estimates)
}

fn explanation(json: &Value) -> String {
    let lines = [
        ("state", text(&json["state"])),
        ("summary", text(&json["summary"])),
        ("advice", text(&json["advice"])),
        ("slot", format!("{} on {}", json["slot"], text(&json["node"]))),
    ];
    let lines = lines.iter().filter(|(_, value)| !value.is_empty());
    lines.map(|(name, value)| format!("{name:<9}{value}\n")).collect()
}

fn estimates(json: &Value) -> String {
    let namespaces = list(&json["namespaces"]);
    let row = |namespace: &Value| {
        let estimate = |idx: usize| percent(&namespace["estimates"][idx]["hit_ratio"]);
        [
            text(&namespace["name"]),
            bytes(&namespace["memory_bytes"]),
            percent(&namespace["hit_ratio"]),
            estimate(0),
            estimate(2),
            estimate(3),
            count(&namespace["sampled_keys"]),
        ]
    };
    let head = ["NAMESPACE", "MEMORY", "HIT RATIO", "AT HALF", "AT 2x", "AT 4x", "SAMPLED KEYS"];
    let is_incomplete =
        namespaces.is_empty() || namespaces.iter().any(|it| list(&it["estimates"]).is_empty());
    let note = if is_incomplete {
        "\nan estimate needs about 13,000 recent reads and 500 keys\n"
    } else {
        ""
    };
    format!("{}{note}{}", table(head, namespaces.iter().map(row)), unreported(json))
}
