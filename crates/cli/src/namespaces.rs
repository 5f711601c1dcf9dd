//! `ringhold ns`: manages namespaces.

use anyhow::ensure;
use clap::{Args, Subcommand};
use ringhold_types::limits::DATABASES;
use ringhold_types::quantity::parse_duration;
use ringhold_types::size::ByteSize;
use serde_json::Value;

use crate::Exit;
use crate::client::{Client, ClientArgs, Effect, encoded, send_and_print};
use crate::confirm::{ConfirmArgs, Preview};
use crate::format::duration;
use crate::operation::change;

/// The flags of `ns`.
#[derive(Args, Clone, Debug)]
pub(crate) struct NamespacesArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the namespaces
    List(ListArgs),
    /// Show a namespace's settings and usage
    Get(NameArgs),
    /// Create a namespace or replace all its settings
    Set(SetArgs),
    /// Change the given settings of a namespace and keep the others
    Update(SetArgs),
    /// Delete all keys of a namespace and keep its settings
    Flush(DeleteArgs),
    /// Delete a namespace and all its keys
    Del(DeleteArgs),
}

#[derive(Args, Clone, Debug)]
struct ListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct NameArgs {
    /// Namespace name
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct DeleteArgs {
    /// Namespace name
    name: String,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Clone, Debug)]
struct SetArgs {
    /// Namespace name: lowercase letters, digits, -, _ and .
    name: String,
    /// Memory limit for the namespace on each node, such as 64MiB or 10%, or none
    #[arg(long, value_name = "AMOUNT")]
    quota: Option<String>,
    /// Time to live of entries written without one, such as 5m, or none
    #[arg(long, value_name = "DURATION")]
    default_ttl: Option<String>,
    /// Reject writes when the namespace is full instead of evicting entries
    #[arg(long)]
    no_eviction: bool,
    /// Evict entries when the namespace is full, as a new sharded namespace does
    #[arg(long, conflicts_with = "no_eviction")]
    eviction: bool,
    /// Acknowledgment mode, which sets the consistency guarantee of writes and reads
    #[arg(long, value_name = "MODE", value_parser = ["strict", "relaxed", "confirm"])]
    ack: Option<String>,
    /// sharded spreads the keys over all nodes. single keeps them in one slot, like one Redis, and
    /// turns eviction off by default. Only an empty namespace can change its layout
    #[arg(long, value_name = "LAYOUT", value_parser = ["sharded", "single"])]
    layout: Option<String>,
    /// How a cluster runs transactions whose keys are in several slots. allow commits them
    /// atomically. split is cheaper, but atomic only within each slot, and refuses such scripts
    #[arg(long, value_name = "RULE", value_parser = ["allow", "split", "refuse"])]
    cross_slot_transactions: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold ns`.
pub(crate) fn run(args: &NamespacesArgs) -> anyhow::Result<Exit> {
    match &args.action {
        Action::List(args) => {
            send_and_print(&args.client, Effect::Read, "GET", "/v1/ns", &[], |all| {
                let rows = all["namespaces"].as_array().map_or(&[][..], Vec::as_slice);
                rows.iter().map(line).collect()
            })
        }
        Action::Get(args) => {
            let path = format!("/v1/ns/{}", encoded(&args.name));
            send_and_print(&args.client, Effect::Read, "GET", &path, &[], table)
        }
        Action::Set(args) => put(args, &Value::Null),
        Action::Update(args) => {
            let path = format!("/v1/ns/{}", encoded(&args.name));
            match Client::new(&args.client)?.send(Effect::Read, "GET", &path, &[], &[])? {
                Ok(response) => put(args, &serde_json::from_slice(&response.body)?),
                Err(exit) => Ok(exit),
            }
        }
        Action::Flush(args) => flush(args),
        Action::Del(args) => delete(args),
    }
}

fn flush(DeleteArgs { name, confirm, client }: &DeleteArgs) -> anyhow::Result<Exit> {
    let path = &format!("/v1/ns/{}", encoded(name));
    let describe = &|it: &Value| Ok(format!("would delete {} in the namespace {name}\n", keys(it)));
    confirm.guard(client, &Preview { method: "GET", path, describe }, || {
        change(client, "DELETE", &format!("{path}/keys?all=true"), &[])
    })
}

fn delete(DeleteArgs { name, confirm, client }: &DeleteArgs) -> anyhow::Result<Exit> {
    let path = &format!("/v1/ns/{}", encoded(name));
    let describe = &|it: &Value| {
        let is_database = name == "default" || (1..DATABASES).any(|it| *name == format!("db{it}"));
        ensure!(!is_database, "a database cannot be deleted: empty it with `ringhold ns flush`");
        Ok(format!("would delete the namespace {name} and {} in it\n", keys(it)))
    };
    confirm.guard(client, &Preview { method: "GET", path, describe }, || {
        send_and_print(client, Effect::Write, "DELETE", path, &[], |_| String::new())
    })
}

/// Formats the number of keys in a namespace.
fn keys(namespace: &Value) -> String {
    let bound = if namespace["entries_partial"] == true { "at least " } else { "" };
    let plural = if namespace["entries"] == 1 { "" } else { "s" };
    format!("{bound}{} key{plural}", namespace["entries"])
}

/// Replaces the namespace's settings with the given flags, taking the others from `current`.
fn put(args: &SetArgs, current: &Value) -> anyhow::Result<Exit> {
    let value = |text: &str| if text == "none" { Value::Null } else { text.into() };
    let given = [
        ("quota", args.quota.as_deref().map(value)),
        ("default_ttl", args.default_ttl.as_deref().map(value)),
        ("ack", args.ack.as_deref().map(value)),
        ("eviction", (args.eviction || args.no_eviction).then(|| args.eviction.into())),
    ];
    let merged = |(name, value): (&str, Option<Value>)| {
        (name.to_owned(), value.unwrap_or_else(|| current[name].clone()))
    };
    let mut body = Value::Object(given.into_iter().map(merged).collect());
    // These keep their values if omitted, and nodes of an older release reject them.
    for (name, value) in
        [("layout", &args.layout), ("cross_slot_transactions", &args.cross_slot_transactions)]
    {
        if let Some(value) = value {
            body[name] = value.as_str().into();
        }
    }
    if body["layout"] == "single" && current["layout"] != "single" {
        body["eviction"] = args.eviction.into();
    }
    let body = body.to_string();
    let path = format!("/v1/ns/{}", encoded(&args.name));
    send_and_print(&args.client, Effect::Write, "PUT", &path, body.as_bytes(), table)
}

/// Formats a JSON value as plain text, using `none` for null.
fn plain_text(value: &Value, none: &str) -> String {
    match value {
        Value::Null => none.to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Formats a byte count with a binary unit, or `none` for null.
fn size(value: &Value) -> String {
    value.as_u64().map_or_else(|| "none".to_owned(), |len| ByteSize(len).to_string())
}

/// Formats a time to live, or `none` for null.
fn ttl(value: &Value) -> String {
    let parsed = value.as_str().and_then(|text| parse_duration(text).ok());
    parsed.map_or_else(|| plain_text(value, "none"), duration)
}

/// Formats a namespace as one line.
fn line(row: &Value) -> String {
    let eviction = if row["eviction"].as_bool().unwrap_or(true) {
        "evicts"
    } else {
        "rejects writes when full"
    };
    let layout = if row["layout"] == "single" { ", single layout" } else { "" };
    format!(
        "{:<24} quota {:<14} ttl {:<14} {:<8} {eviction}{layout}\n",
        plain_text(&row["name"], ""),
        size(&row["quota"]),
        ttl(&row["default_ttl"]),
        plain_text(&row["ack"], ""),
    )
}

/// Formats a namespace with one field per line.
fn table(row: &Value) -> String {
    [
        "name",
        "quota",
        "default_ttl",
        "eviction",
        "ack",
        "layout",
        "cross_slot",
        "entries",
        "used_bytes",
    ]
    .iter()
    .map(|name| match *name {
        "quota" | "used_bytes" => format!("{name:<14}{}\n", size(&row[*name])),
        "default_ttl" => format!("{name:<14}{}\n", ttl(&row[*name])),
        "layout" => format!("{name:<14}{}\n", plain_text(&row[*name], "sharded")),
        "cross_slot" => {
            format!("{name:<14}{}\n", plain_text(&row["cross_slot_transactions"], "allow"))
        }
        _ => format!("{name:<14}{}\n", plain_text(&row[*name], "none")),
    })
    .collect()
}
