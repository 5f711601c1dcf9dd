//! `ringhold ns`: manages namespaces.

use anyhow::ensure;
use clap::{Args, Subcommand};
use ringhold_client::bodies::{Namespace, Namespaces};
use ringhold_types::limits::DATABASES;
use ringhold_types::quantity::parse_duration;
use ringhold_types::size::ByteSize;
use serde_json::{Value, json};

use crate::Exit;
use crate::client::{
    Client, ClientArgs, Effect, encoded, get_and_print, print_response, send_and_print,
};
use crate::colocation::{self, ColocationArgs};
use crate::confirm::{ConfirmArgs, Preview};
use crate::format::{duration, text_or};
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
    List(ClientArgs),
    /// Show a namespace's settings and usage
    Get(NameArgs),
    /// Show which keys are kept together on one node, why, and their size
    Colocation(ClientArgs),
    /// Create a namespace, or change the given settings and keep the others
    Set(SetArgs),
    /// Like set, for a namespace that must exist
    Update(SetArgs),
    /// Delete all keys of a namespace and keep its settings
    Flush(DeleteArgs),
    /// Delete a namespace and all its keys
    Del(DeleteArgs),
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
    /// Namespace name: lowercase letters, digits, dots, - and _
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
    /// Evict any entry when the namespace is full, even one without a TTL
    #[arg(long, conflicts_with = "no_eviction")]
    eviction: bool,
    /// Acknowledgment mode, which sets the consistency guarantee of writes and reads
    #[arg(long, value_name = "MODE", value_parser = ["strict", "relaxed", "confirm"])]
    ack: Option<String>,
    /// sharded lets the cluster place the keys. single keeps them in one slot however large they
    /// grow, and turns eviction off by default. A change moves the keys
    #[arg(long, value_name = "LAYOUT", value_parser = ["sharded", "single"])]
    layout: Option<String>,
    /// How a cluster runs transactions whose keys are in several slots. allow commits them
    /// atomically. split is cheaper, but atomic only within each slot, and refuses such scripts
    #[arg(long, value_name = "RULE", value_parser = ["allow", "split", "refuse"])]
    cross_slot_transactions: Option<String>,
    /// full makes MSET, MGET, DEL and their relatives atomic across slots, and runs a pipeline in
    /// order. slot is cheaper, and promises both only within each slot
    #[arg(long, value_name = "LEVEL", value_parser = ["slot", "full"])]
    isolation: Option<String>,
    /// zstd compresses strings in memory, with a dictionary that each node trains by itself
    #[arg(long, value_name = "METHOD", value_parser = ["off", "none", "zstd"])]
    compression: Option<String>,
    /// nearest reads from the node's own replica, or from one in its zone. Just after a failure or
    /// a slot move, such a read can be up to 275 ms old
    #[arg(long, value_name = "REPLICA", value_parser = ["primary", "nearest"])]
    reads: Option<String>,
    /// Let one GET miss a frequently read key with one of these prefixes shortly before it expires,
    /// so that only its client recomputes the value. Replaces the list, and none empties it. Not
    /// for sessions
    #[arg(long, value_name = "PREFIX", value_delimiter = ',')]
    early_refresh: Vec<String>,
    #[command(flatten)]
    colocation: ColocationArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold ns`.
pub(crate) fn run(args: &NamespacesArgs) -> anyhow::Result<Exit> {
    match &args.action {
        Action::List(client) => get_and_print(client, "/v1/ns", |all: &Namespaces| {
            all.namespaces.iter().map(|it| line(it)).collect()
        }),
        Action::Get(args) => {
            let path = format!("/v1/ns/{}", encoded(&args.name));
            get_and_print(&args.client, &path, table)
        }
        Action::Colocation(client) => {
            get_and_print(client, "/v1/cluster/colocation", colocation::listing)
        }
        Action::Set(args) => set(args, Missing::Create),
        Action::Update(args) => set(args, Missing::Refuse),
        Action::Flush(args) => flush(args),
        Action::Del(args) => delete(args),
    }
}

fn flush(DeleteArgs { name, confirm, client }: &DeleteArgs) -> anyhow::Result<Exit> {
    let path = &format!("/v1/ns/{}", encoded(name));
    let describe =
        &|it: &Namespace| Ok(format!("would delete {} in the namespace {name}\n", keys(it)));
    confirm.guard(client, &Preview { method: "GET", path, describe }, || {
        change(client, "DELETE", &format!("{path}/keys?all=true"), &[])
    })
}

fn delete(DeleteArgs { name, confirm, client }: &DeleteArgs) -> anyhow::Result<Exit> {
    let path = &format!("/v1/ns/{}", encoded(name));
    let describe = &|it: &Namespace| {
        let is_database = it.id < DATABASES;
        ensure!(!is_database, "a database cannot be deleted: empty it with `ringhold ns flush`");
        Ok(format!("would delete the namespace {name} and {} in it\n", keys(it)))
    };
    confirm.guard(client, &Preview { method: "GET", path, describe }, || {
        send_and_print(client, Effect::Write, "DELETE", path, &[], |_: &Value| String::new())
    })
}

/// Formats the number of keys in a namespace.
fn keys(namespace: &Namespace) -> String {
    let bound = if namespace.entries_partial { "at least " } else { "" };
    let plural = if namespace.entries == Some(1) { "" } else { "s" };
    format!("{bound}{} key{plural}", namespace.entries.unwrap_or(0))
}

/// What a change of settings does with a namespace that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Create,
    Refuse,
}

/// Changes the settings that the flags give, and keeps the others.
fn set(args: &SetArgs, missing: Missing) -> anyhow::Result<Exit> {
    let mut body = given_settings(args)?;
    if let Some(edit) = args.colocation.edit() {
        body["colocation_edit"] = json!(edit);
    }
    let body = body.to_string();
    let client = Client::new(&args.client)?;
    let path = format!("/v1/ns/{}", encoded(&args.name));
    let send = |method| client.send_unchecked(Effect::Write, method, &path, &[], body.as_bytes());
    let mut response = send("PATCH")?;
    if response.status == 404 && missing == Missing::Create {
        response = send("PUT")?;
    }
    print_response(&args.client, response.checked()?, table)
}

/// Returns a body with the settings that the flags give, except for colocation.
fn given_settings(args: &SetArgs) -> anyhow::Result<Value> {
    let mut body = json!({});
    for (name, value) in [("quota", &args.quota), ("default_ttl", &args.default_ttl)] {
        if let Some(value) = value {
            body[name] = json!((value != "none").then_some(value));
        }
    }
    if args.eviction || args.no_eviction {
        body["eviction"] = args.eviction.into();
    }
    for (name, value) in [
        ("ack", &args.ack),
        ("layout", &args.layout),
        ("cross_slot_transactions", &args.cross_slot_transactions),
        ("isolation", &args.isolation),
        ("compression", &args.compression),
        ("reads", &args.reads),
    ] {
        if let Some(value) = value {
            body[name] = value.as_str().into();
        }
    }

    match &args.early_refresh[..] {
        [] => {}
        [only] if only == "none" || only == "off" => body["early_refresh"] = json!([]),
        prefixes => {
            ensure!(
                !prefixes.iter().any(String::is_empty),
                "--early-refresh needs a prefix, or none"
            );
            body["early_refresh"] = json!(prefixes);
        }
    }
    Ok(body)
}

/// Formats a byte count with a binary unit, or `none`.
fn size(len: Option<u64>) -> String {
    len.map_or_else(|| "none".to_owned(), |len| ByteSize(len).to_string())
}

/// Formats the default time to live, or `none`.
fn ttl(row: &Namespace) -> String {
    let text = row.default_ttl.as_deref().unwrap_or("none");
    parse_duration(text).map_or_else(|_| text.to_owned(), duration)
}

/// Formats a namespace as one line.
fn line(row @ Namespace { name, ack, .. }: &Namespace) -> String {
    let eviction = match &row.eviction_policy {
        _ if !row.eviction => "rejects writes when full".to_owned(),
        Some(policy) => format!("evicts by {policy}"),
        None => "evicts".to_owned(),
    };
    let layout = if row.layout == "single" { ", single layout" } else { "" };
    let (quota, ttl) = (size(row.quota), ttl(row));
    format!("{name:<24} quota {quota:<14} ttl {ttl:<14} {ack:<8} {eviction}{layout}\n")
}

/// Formats a namespace with one field per line.
fn table(row: &Namespace) -> String {
    let fields = [
        ("name", row.name.clone()),
        ("quota", size(row.quota)),
        ("default_ttl", ttl(row)),
        ("eviction", row.eviction.to_string()),
        ("policy", row.eviction_policy.as_deref().unwrap_or("unknown").to_owned()),
        ("ack", row.ack.clone()),
        ("layout", text_or(&row.layout, "sharded")),
        ("cross_slot", text_or(&row.cross_slot_transactions, "allow")),
        ("isolation", row.isolation.as_deref().unwrap_or("slot").to_owned()),
        ("colocation", colocation::settings_line(&row.colocation.clone().unwrap_or_default())),
        ("compression", row.compression.as_deref().unwrap_or("off").to_owned()),
        ("reads", row.reads.as_deref().unwrap_or("primary").to_owned()),
        ("early_refresh", text_or(&row.early_refresh.join(","), "none")),
        ("entries", row.entries.map_or_else(|| "none".to_owned(), |it| it.to_string())),
        ("used_bytes", size(row.used_bytes)),
    ];
    fields.map(|(name, value)| format!("{name:<14}{value}\n")).concat()
}
