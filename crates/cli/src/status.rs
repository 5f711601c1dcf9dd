//! `ringhold status` and `ringhold completions`.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, CommandFactory};
use clap_complete::Shell;
use ringhold::bodies::{Current, Health, HealthStatus, Overview};
use ringhold_types::size::ByteSize;
use serde_json::Value;

use crate::Exit;
use crate::args::Cli;
use crate::client::{Client, ClientArgs, Effect};
use crate::format::{
    MISSING, bytes, count, duration, escaped, list, micros, no_report_from, percent, table, text,
};
use crate::operation::bytes_moved;
use crate::ring::bar;

/// Maximum number of slots in the `--load` table.
const SLOTS_SHOWN: usize = 10;

/// The flags of `status`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Show the load on each node and on the busiest slots
    #[arg(long)]
    load: bool,
    /// Print only the health of the cluster, and exit with 1 unless it is ok
    #[arg(long, conflicts_with = "load")]
    check: bool,
}

/// The flags of `completions`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate the script for
    shell: Shell,
}

/// Runs `ringhold status`.
pub(crate) fn status(args: &StatusArgs) -> anyhow::Result<Exit> {
    let client = Client::new(&args.client)?;
    if args.check {
        return check(&client, args.client.json);
    }
    if args.load {
        return load(&client, args.client.json);
    }
    let response = match client.send(Effect::Read, "GET", "/v1/node", &[], &[])? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let mut node: Value =
        serde_json::from_slice(&response.body).context("invalid JSON response")?;
    let response = match client.send(Effect::Read, "GET", "/v1/cluster?slots=false", &[], &[])? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let mut cluster: Value =
        serde_json::from_slice(&response.body).context("invalid JSON response")?;
    // An older node does not have this route.
    let overview = client.get_json("/v1/cluster/overview");
    let parsed = overview.clone().and_then(parse_overview);
    add_overview(&mut cluster, parsed.as_ref());
    mark_unresponsive(&mut cluster, &node);
    let running = running_operations(&client);
    let mut out = std::io::stdout().lock();
    if args.client.json {
        node["overview"] = overview.into();
        node["cluster"] = cluster;
        node["operations"] = running.into();
        writeln!(out, "{node}").context(crate::STDOUT)?;
        return Ok(Exit::Done);
    }
    if let Some(overview) = &parsed {
        writeln!(out, "{}", health_and_totals(overview)).context(crate::STDOUT)?;
    }
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let size = |value: &Value| ByteSize(number(value));
    let memory = &node["memory"];
    for (name, text) in [
        ("node", text(&node["node"])),
        ("version", node["version"].as_str().unwrap_or_default().to_owned()),
        ("state", node["state"].as_str().unwrap_or_default().to_owned()),
        ("quorum", quorum_text(&node).to_owned()),
        ("uptime", duration(Duration::from_secs(number(&node["uptime_s"])))),
        ("connections", number(&node["connections"]).to_string()),
        ("entries", number(&node["entries"]).to_string()),
        ("memory", format!("{} of {}", size(&memory["used_bytes"]), size(&memory["limit_bytes"]))),
    ] {
        writeln!(out, "{name:<12}{text}").context(crate::STDOUT)?;
    }
    if cluster["nodes"].as_array().is_some_and(|nodes| nodes.len() > 1) {
        write!(out, "\n{}", table_of_nodes(&cluster)).context(crate::STDOUT)?;
    }
    let moving = number(&cluster["moving"]);
    if moving > 0 {
        writeln!(out, "\n{moving} slots have a replica being synced").context(crate::STDOUT)?;
    }
    for operation in &running {
        write!(out, "{}", progress(operation)).context(crate::STDOUT)?;
    }
    Ok(Exit::Done)
}

/// Returns the overview in a response, unless it is something else.
pub(crate) fn parse_overview(response: Value) -> Option<Overview> {
    serde_json::from_value(response).ok()
}

/// Formats the lines about the whole cluster.
fn health_and_totals(Overview { health, total, unreported, .. }: &Overview) -> String {
    let totals = [
        ("requests", request_totals(total)),
        ("stored", memory_totals(total)),
        ("incomplete", no_report_from(unreported)),
    ];
    labeled(problems(health).chain(totals))
}

/// Returns the summary and the remedy of each problem, with their labels.
fn problems(health: &Health) -> impl Iterator<Item = (&'static str, String)> {
    let worst = (health.status, &health.summary, health.remedy.as_deref().unwrap_or_default());
    let others = health.problems.iter().skip(1).map(|it| (it.status, &it.summary, &*it.remedy));
    std::iter::once(worst).chain(others).flat_map(|(status, summary, remedy)| {
        [("health", escaped(&format!("{}: {summary}", status.name()))), ("remedy", escaped(remedy))]
    })
}

/// Formats one line for each value that is not empty.
fn labeled(values: impl Iterator<Item = (&'static str, String)>) -> String {
    let lines = values.filter(|(_, value)| !value.is_empty());
    lines.map(|(name, value)| format!("{name:<12}{}\n", value.trim_end())).collect()
}

/// Formats the cluster's request rate, hit ratio and latency. Omits figures that have no data.
pub(crate) fn request_totals(Current { figures, .. }: &Current) -> String {
    let figure = |label: &str, value: Option<f64>, format: fn(&Value) -> String| {
        value.map(|it| format!("{label} {}", format(&it.into())))
    };
    let parts = [
        Some(format!("{}/s", count(&figures.requests_per_s.into()))),
        figure("hits", figures.hit_ratio, percent),
        figure("p50", figures.p50_us, micros),
        figure("p99", figures.p99_us, micros),
        Some(format!("{} errors/s", count(&figures.errors_per_s.into()))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Formats the cluster's memory usage.
pub(crate) fn memory_totals(total: &Current) -> String {
    format!(
        "{} of {}, {} entries, {} evictions/s",
        bytes(&total.figures.memory_used_bytes.into()),
        ByteSize(total.memory_limit_bytes),
        count(&total.entries.into()),
        count(&total.figures.evictions_per_s.into())
    )
}

fn quorum_text(node: &Value) -> &'static str {
    match node["health"]["quorum_lost"].as_bool() {
        Some(false) => "ok",
        Some(true) => {
            "LOST: restart the missing nodes, or see `ringhold cluster force-takeover --help`"
        }
        None => "unknown",
    }
}

/// Marks the nodes that the node with the status `local` gets no response from. Without a quorum
/// the map cannot record their failure.
pub(crate) fn mark_unresponsive(cluster: &mut Value, local: &Value) {
    let names = list(&local["health"]["unresponsive_nodes"]);
    for node in cluster.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten() {
        node["unresponsive"] = names.contains(&node["name"]).into();
    }
}

/// Runs `ringhold status --check`.
fn check(client: &Client, is_json: bool) -> anyhow::Result<Exit> {
    let response = match client.send(Effect::Read, "GET", "/v1/cluster/health", &[], &[])? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let health: Health = serde_json::from_slice(&response.body).context("invalid JSON response")?;
    let text = if is_json {
        format!("{}\n", serde_json::json!(health))
    } else {
        labeled(problems(&health))
    };
    std::io::stdout().lock().write_all(text.as_bytes()).context(crate::STDOUT)?;
    Ok(if health.status == HealthStatus::Ok { Exit::Done } else { Exit::NotDone })
}

/// Runs `ringhold status --load`.
fn load(client: &Client, is_json: bool) -> anyhow::Result<Exit> {
    let response = match client.send(Effect::Read, "GET", "/v1/cluster/load?slots=10", &[], &[])? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let load: Value = serde_json::from_slice(&response.body).context("invalid JSON response")?;
    let text = if is_json { format!("{load}\n") } else { tables_of_load(&load) };
    std::io::stdout().lock().write_all(text.as_bytes()).context(crate::STDOUT)?;
    Ok(Exit::Done)
}

/// Formats the load of each node, followed by the slots that use the most CPU time.
fn tables_of_load(load: &Value) -> String {
    let head =
        ["CPU %", "READS/s", "WRITES/s", "MISSES/s", "FORWARD/s", "IN kB/s", "OUT kB/s", "MEMORY"];
    let number = |value: &Value| value.as_f64().unwrap_or(0.0);
    let cells = |row: &Value| {
        let rate =
            |name: &str, unit: f64, digits| format!("{:.*}", digits, number(&row[name]) / unit);
        [
            rate("cpu", 0.01, 2),
            rate("reads_per_s", 1.0, 0),
            rate("writes_per_s", 1.0, 0),
            rate("misses_per_s", 1.0, 0),
            rate("elsewhere_per_s", 1.0, 0),
            rate("bytes_in_per_s", 1e3, 1),
            rate("bytes_out_per_s", 1e3, 1),
            ByteSize(row["bytes"].as_u64().unwrap_or(0)).to_string(),
        ]
    };
    let rows_of = |name: &str| load[name].as_array().into_iter().flatten();
    let nodes = rows_of("nodes").map(|row| (text(&row["name"]), cells(row)));
    let slots = rows_of("slots").take(SLOTS_SHOWN);
    let slots = slots.map(|row| (format!("{} on {}", row["slot"], text(&row["node"])), cells(row)));
    let heading = |name: &str| (name.to_owned(), head.map(str::to_owned));
    let rows: Vec<(String, [String; 8])> = std::iter::once(heading("NODE"))
        .chain(nodes)
        .chain(std::iter::once(heading("SLOT")))
        .chain(slots)
        .collect();
    let name_width = rows.iter().map(|row| row.0.chars().count()).max().unwrap_or(0);
    let line = |(name, cells): (String, [String; 8])| {
        let gap = if name == "SLOT" { "\n" } else { "" };
        let cells = cells.map(|cell| format!("{cell:>11}")).concat();
        format!("{gap}{name:<name_width$}{cells}\n")
    };
    let note = load["imbalance"].as_f64().map(|imbalance| {
        format!("; the busiest node has {imbalance} times the mean load for its weight")
    });
    let note = format!("\nmeasured over the last 10 seconds{}\n", note.unwrap_or_default());
    let unreported = rows_of("untold").map(|name| format!("no load report from {}\n", text(name)));
    rows.into_iter().map(line).chain([note]).chain(unreported).collect()
}

/// Returns the cluster's running operations, regardless of which node started them.
fn running_operations(client: &Client) -> Vec<Value> {
    let mut response = client.get_json("/v1/cluster/operations").unwrap_or_default();
    let Value::Array(mut operations) = response["operations"].take() else { return Vec::new() };
    operations.retain(|operation| operation["state"] == "running");
    operations
}

/// Formats a running operation as a line with a progress bar.
fn progress(operation: &Value) -> String {
    let number = |name: &str| operation[name].as_u64().unwrap_or(0);
    let (done, total) = (number("slots_done"), number("slots_total"));
    let left = operation["remaining_ms"].as_u64().map_or_else(String::new, |millis| {
        format!(", {:.0} s left", Duration::from_millis(millis).as_secs_f64())
    });
    let name = format!("{} {}", text(&operation["kind"]), text(&operation["node"]));
    let bar = bar(done as f64 / total.max(1) as f64);
    format!("{name:<16} {bar} {done} of {total} slots{}{left}\n", bytes_moved(operation))
}

/// Copies from the overview whether each node is slow, and its version, which is null for a node
/// that did not report one.
pub(crate) fn add_overview(cluster: &mut Value, overview: Option<&Overview>) {
    for node in cluster.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten() {
        let report = overview.zip(node["name"].as_str()).and_then(|(it, name)| it.node(name));
        let is_slow =
            overview.is_some_and(|it| it.health.slow.iter().any(|it| node["name"] == *it));
        node["slow"] = is_slow.into();
        node["version"] = report.and_then(|it| it.version.as_deref()).into();
    }
}

/// Formats the cluster's nodes as an aligned table, omitting those that have left.
pub(crate) fn table_of_nodes(cluster: &Value) -> String {
    let nodes = list(&cluster["nodes"]).iter().filter(|node| !has_left(node));
    table(
        ["NODE", "STATE", "PRIMARIES", "REPLICAS", "HTTP", "PEER", "ZONE", "VERSION"],
        nodes.map(row),
    )
}

/// Returns whether a node was removed, or has stopped after handing over its slots.
pub(crate) fn has_left(node: &Value) -> bool {
    node["state"] == "removed"
        || node["state"] == "draining" && node["alive"] == false && node["copies"] == 0
}

/// Returns the table cells for one node.
fn row(node: &Value) -> [String; 8] {
    let state = match (node["alive"] == true, node["unresponsive"] == true) {
        (false, _) => "dead".to_owned(),
        (true, true) => "unresponsive".to_owned(),
        (true, false) if node["slow"] == true => "slow".to_owned(),
        (true, false) => text(&node["state"]),
    };
    let slots = |name: &str| node[name].as_u64().unwrap_or(0).to_string();
    let address = |name: &str| text(&node[name][0]);
    let optional = |name: &str| {
        Some(text(&node[name])).filter(|it| !it.is_empty()).unwrap_or_else(|| MISSING.into())
    };
    [
        text(&node["name"]),
        state,
        slots("primaries"),
        slots("copies"),
        address("http"),
        address("peer"),
        optional("zone"),
        optional("version"),
    ]
}

/// Runs `ringhold completions`.
pub(crate) fn completions(args: &CompletionsArgs) -> anyhow::Result<Exit> {
    // Generate into a buffer, because the generator panics on a broken pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "ringhold", &mut script);
    std::io::stdout().lock().write_all(&script).context(crate::STDOUT)?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn running_operation_is_shown_with_a_progress_bar() {
        let operation = json!({ "kind": "drain", "node": "n2", "slots_done": 4096, "slots_total": 16_384, "remaining_ms": 2600 });
        let expected = format!("drain n2         {} 4096 of 16384 slots, 3 s left\n", bar(0.25));
        assert_eq!(progress(&operation), expected);
        let mut operation = operation;
        for (name, bytes) in
            [("bytes_done", 1 << 20), ("bytes_total", 4 << 20), ("bytes_per_s", 512 << 10)]
        {
            operation[name] = bytes.into();
        }
        let expected = expected.replace(" slots", " slots, 1 MiB of 4 MiB, 512 KiB/s");
        assert_eq!(progress(&operation), expected);
    }
}
