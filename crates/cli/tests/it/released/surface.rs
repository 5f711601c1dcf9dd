//! Lists the names that a `ringhold` binary offers to programs, one fact per line.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use ringhold_testkit::server::Server;
use ringhold_testkit::{Client, eventually};
use serde_json::Value;

type Facts = BTreeSet<String>;

/// Routes whose actual responses are recorded, in addition to their `OpenAPI` schemas. Load and hot
/// keys are sampled, so the fields of their responses vary between runs.
const JSON_ROUTES: [&str; 10] = [
    "/v1/node",
    "/v1/ns",
    "/v1/ns/default",
    "/v1/ns/missing",
    "/v1/keys",
    "/v1/cluster",
    "/v1/cluster/balancer",
    "/v1/cluster/balancer/log",
    "/v1/cluster/locate/k",
    "/v1/cluster/operations",
];

/// Subcommands whose `--json` output is recorded.
const JSON_COMMANDS: [&str; 6] =
    ["status", "node list", "ring show", "ring locate k", "ns list", "rebalance --dry-run"];

pub(super) fn collect(exe: &Path) -> Facts {
    let mut facts = Facts::new();
    command_line(exe, &[], &mut facts);

    let first = Server::try_start(exe, "a", &[]).unwrap();
    let _second = Server::try_start(exe, "b", &["--join", &first.peer]).unwrap();
    first.await_cluster(|cluster| cluster["replicated"] == 16384 && cluster["moving"] == 0);
    first.put("k", "v");

    openapi(&first.json("/openapi.json"), &mut facts);
    for route in JSON_ROUTES {
        json_fields(&format!("json {route} "), &first.json(route), &mut facts);
    }
    let endpoint = format!("http://{}", first.http);
    for command in JSON_COMMANDS {
        let args: Vec<_> = command.split(' ').chain(["--json", "--endpoint", &endpoint]).collect();
        let output = stdout(exe, &args).parse().expect(command);
        json_fields(&format!("json ringhold {command} "), &output, &mut facts);
    }
    // Latency is sampled, and a namespace has series only on the primaries of its keys.
    let mut keys = 0..;
    let text = first.request_until("GET /metrics", "", |_, text| {
        first.put(&format!("k{}", keys.next().unwrap()), "v");
        text.contains(r#"{protocol="http",family="string",access="write"}"#)
            && text.contains("namespace_entries{")
    });
    // The overview has latencies only while its last interval has sampled requests.
    let status = eventually("the status has latencies", || {
        (0..32).for_each(|number| first.put(&format!("k{number}"), "v"));
        let status: Value =
            stdout(exe, &["status", "--json", "--endpoint", &endpoint]).parse().unwrap();
        let overview = &status["overview"];
        (overview.is_null() || overview["total"]["p99_us"].is_number()).then_some(status)
    });
    json_fields("json ringhold status ", &status, &mut facts);
    metrics(&text, &mut facts);
    resp(&first, &mut facts);
    facts
}

/// Returns whether `fact` is a flag or subcommand that `--help` omits but the binary accepts.
pub(super) fn is_hidden_alias(exe: &Path, fact: &str) -> bool {
    let Some(args) = fact.strip_prefix("cli ") else { return false };
    let output = Command::new(exe).args(args.split(' ')).arg("--help").output().unwrap();
    output.status.success() || String::from_utf8_lossy(&output.stderr).contains("value is required")
}

fn stdout(exe: &Path, args: &[&str]) -> String {
    let output = Command::new(exe).args(args).env_clear().output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Adds the subcommands, flags and environment variables below the subcommand `path`.
fn command_line(exe: &Path, path: &[&str], facts: &mut Facts) {
    let help = stdout(exe, &[path, &["--help"]].concat());
    let fact = |kind, name| [&[kind], path, &[name]].concat().join(" ");
    let mut section = "";
    for line in help.lines().filter(|line| !line.is_empty()) {
        let indent = line.len() - line.trim_start().len();
        let mut words = line.split_whitespace();
        if indent == 0 {
            section = line;
        } else if section == "Commands:" && indent == 2 {
            let name = words.next().unwrap();
            if name != "help" {
                facts.insert(fact("cli", name));
                command_line(exe, &[path, &[name]].concat(), facts);
            }
        } else if indent <= 6 {
            let flags = words.take_while(|word| word.starts_with('-'));
            facts.extend(flags.map(|flag| fact("cli", flag.split([',', '[']).next().unwrap())));
        }
    }
    let variables = help.split_whitespace().filter(|word| word.starts_with("RINGHOLD_"));
    // The help shows `[env: NAME=]`, or `[env: NAME]` if the value may contain a password.
    facts.extend(variables.filter_map(|word| Some(fact("env", word.split_once(['=', ']'])?.0))));
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn openapi(document: &Value, facts: &mut Facts) {
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            let route = format!("route {method} {path}");
            for parameter in elements(&operation["parameters"]) {
                facts.insert(format!("{route} takes {}", parameter["name"].as_str().unwrap()));
            }
            let statuses = members(&operation["responses"]).map(|(status, _)| status);
            let successes = statuses.filter(|status| status.starts_with('2'));
            facts.extend(successes.map(|status| format!("{route} returns {status}")));
        }
    }
    for (name, schema) in members(&document["components"]["schemas"]) {
        schema_fields(&format!("schema {name}"), schema, facts);
    }
}

fn schema_fields(path: &str, schema: &Value, facts: &mut Facts) {
    facts.insert(path.to_owned());
    facts.extend(elements(&schema["enum"]).map(|value| format!("{path} = {value}")));
    for (name, field) in members(&schema["properties"]) {
        schema_fields(&format!("{path}.{name}"), field, facts);
    }
    if let Some(items) = schema.get("items") {
        schema_fields(&format!("{path}[]"), items, facts);
    }
}

/// Adds the path and type of each value. Null stands for a value that is not set, so it has none.
fn json_fields(path: &str, value: &Value, facts: &mut Facts) {
    let kind = match value {
        Value::Object(fields) => {
            let add = |(name, field)| json_fields(&format!("{path}.{name}"), field, facts);
            return fields.iter().for_each(add);
        }
        Value::Array(items) => {
            items.iter().for_each(|item| json_fields(&format!("{path}[]"), item, facts));
            ": array"
        }
        Value::Null => "",
        Value::Bool(_) => ": boolean",
        Value::Number(_) => ": number",
        Value::String(_) => ": string",
    };
    // A field that was null when a release was recorded may be set now.
    facts.extend([path.to_owned(), format!("{path}{kind}")]);
}

fn metrics(text: &str, facts: &mut Facts) {
    for line in text.lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            facts.insert(format!("metric {family}"));
        } else if !line.starts_with('#') {
            let series = line.rsplit_once(' ').unwrap().0;
            // The value of this label changes with each release.
            facts.insert(format!("series {}", series.split_inclusive("version=").next().unwrap()));
        }
    }
}

fn resp(server: &Server, facts: &mut Facts) {
    let strings = |line| serde_json::from_value::<Vec<String>>(server.command(line)).unwrap();
    facts.extend(strings("COMMAND LIST").iter().map(|name| format!("command {name}")));
    let info = Client::connect(&server.resp).info();
    let fields = info.lines().filter_map(|line| Some(line.split_once(':')?.0));
    // These depend on the traffic so far and on the node that holds the key.
    let fields = fields.filter(|name| !name.starts_with("errorstat_") && *name != "db0");
    facts.extend(fields.map(|name| format!("info {name}")));
    let parameters = strings("CONFIG GET *");
    facts.extend(parameters.iter().step_by(2).map(|name| format!("parameter {name}")));
}
