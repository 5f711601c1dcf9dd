//! `ringhold memory`: each namespace's memory by prefix and by type, and its largest keys.
//!
//! The nodes measure a few thousand keys for each request. This command adds up the pages, and
//! keeps only the largest groups and keys.

use std::cmp::Reverse;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ringhold_client::bodies::{
    ByteString, KeyMemory, MemoryPage, MemoryReport, Permissions, Usage,
};
use ringhold_types::size::ByteSize;
use serde_json::json;

use crate::client::{Client, ClientArgs, encoded, offer_namespace};
use crate::format::{escaped, percent, table};
use crate::key::{Key, line, line_of_base64};
use crate::{Exit, print_stdout};

/// The flags of `memory`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct MemoryArgs {
    /// Measure only keys with this prefix, literal or as base64:…, and group them by what follows
    #[arg(long)]
    prefix: Option<Key>,
    /// Text that ends the prefix of a group
    #[arg(long, default_value = ":")]
    delimiter: Key,
    /// Number of prefixes to show, and of keys up to 50
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Stop after about this share of the keys, which is a random sample
    #[arg(long, default_value_t = 100, value_name = "PERCENT")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    sample: u8,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `ringhold memory`.
pub(crate) fn run(args: &MemoryArgs) -> anyhow::Result<Exit> {
    let client = Client::new(&args.client)?;
    let selected = args.client.selected_namespace()?;
    let mut others = Vec::new();
    if args.client.given_namespace()?.is_none() {
        for name in other_namespaces(&client, &selected)? {
            others.push((measure(&client, &name, args)?, name));
        }
        others.retain(|(measured, _)| measured.bytes() > 0);
    }
    let own = measure(&client, &selected, args)?;
    if args.client.json {
        let mut json = json!(own.all);
        if !others.is_empty() {
            json["others"] = others.iter().map(|(other, name)| (name, json!(other.all))).collect();
        }
        return print_stdout(format!("{json}\n"));
    }
    if others.is_empty() {
        return print_stdout(own.text(args));
    }
    if own.bytes() > 0 {
        others.push((own, selected));
    }
    others.sort_by_key(|(measured, _)| Reverse(measured.bytes()));
    let texts =
        others.iter().map(|(other, name)| format!("{}: {}", escaped(name), other.text(args)));
    print_stdout(Vec::from_iter(texts).join("\n"))
}

/// Returns the namespaces that the user may measure, apart from `selected`.
fn other_namespaces(client: &Client, selected: &str) -> anyhow::Result<Vec<String>> {
    let Permissions { namespaces, .. } = client.get_json("/v1/permissions")?;
    let mut others = Vec::new();
    for name in namespaces.into_iter().filter(|name| name != selected) {
        let path = format!("/v1/permissions?ns={}", encoded(&name));
        if client.get_json::<Permissions>(&path)?.may_measure_memory {
            others.push(name);
        }
    }
    Ok(others)
}

/// The sum of a namespace's pages.
struct Measured {
    all: MemoryPage,
    /// Whether the nodes have left out prefixes.
    is_estimate: bool,
}

impl Measured {
    fn bytes(&self) -> u64 {
        self.all.report.total.bytes
    }

    fn text(&self, args: &MemoryArgs) -> String {
        tables(&self.all, args.prefix()) + if self.is_estimate { TOO_MANY_PREFIXES } else { "" }
    }
}

fn measure(client: &Client, namespace: &str, args: &MemoryArgs) -> anyhow::Result<Measured> {
    let path = format!(
        "/v1/ns/{}/memory?prefix={}&delimiter={}",
        encoded(namespace),
        encoded(args.prefix()),
        encoded(&args.delimiter),
    );
    // Only later pages are retried, so that a wrong endpoint fails at once.
    let first = client.get(&path)?.json()?;
    let mut all = add_pages(client, &path, first, args.sample)?;
    let MemoryReport { prefixes, prefixes_truncated, largest, .. } = &mut all.report;
    let is_estimate = *prefixes_truncated;
    *prefixes_truncated |= prefixes.len() > usize::from(args.limit);
    prefixes.truncate(args.limit.into());
    largest.truncate(args.limit.into());
    Ok(Measured { all, is_estimate })
}

const TOO_MANY_PREFIXES: &str = "\nthere are too many prefixes to track, so their figures are lower \
     bounds: try another --delimiter\n";

impl MemoryArgs {
    fn prefix(&self) -> &[u8] {
        self.prefix.as_ref().map_or(&[], AsRef::as_ref)
    }
}

/// Adds the following pages to `all`, until they cover `sample_percent` of the namespace.
fn add_pages(
    client: &Client,
    path: &str,
    mut all: MemoryPage,
    sample_percent: u8,
) -> anyhow::Result<MemoryPage> {
    let style = ProgressStyle::with_template("measuring {bar:40} {percent}%, {eta} left")?;
    let bar = ProgressBar::new(sample_percent.into()).with_style(style);
    let bar = bar.with_finish(ProgressFinish::AndClear);
    while let Some(cursor) = &all.next
        && all.progress * 100.0 < f64::from(sample_percent)
    {
        let path = format!("{path}&cursor={}", encoded(cursor));
        let page: MemoryPage = client.send_with_retries("GET", &path, &[])?.json()?;
        all.report.add(page.report);
        (all.next, all.progress) = (page.next, page.progress);
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 100")]
        bar.set_position((all.progress * 100.0) as u64);
    }
    Ok(all)
}

fn tables(MemoryPage { report, next, progress }: &MemoryPage, prefix: &[u8]) -> String {
    let Usage { keys, bytes, .. } = report.total;
    let scope = match next {
        Some(_) => format!(" in a sample of {} of the namespace", percent(Some(*progress))),
        None => String::new(),
    };
    if keys == 0 {
        return format!("no keys{scope}\n");
    }
    let row = |name: String, usage: Usage| {
        let share =
            |part: u64, whole: u64| percent((whole > 0).then(|| part as f64 / whole as f64));
        let (memory, with_ttl) = (ByteSize(usage.bytes), share(usage.expiring_keys, usage.keys));
        [memory.to_string(), share(usage.bytes, bytes), usage.keys.to_string(), with_ttl, name]
    };
    let head = |name| ["MEMORY", "SHARE", "KEYS", "WITH TTL", name];
    let prefixes = report.prefixes.iter().map(|group| match group.prefix.0 == prefix {
        true => row("(no delimiter)".to_owned(), group.usage),
        false => row(shown(&group.prefix), group.usage),
    });
    let mut types = Vec::from_iter(&report.types);
    types.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    let types = types.into_iter().map(|(name, usage)| row(escaped(name), *usage));
    [
        format!(
            "{} in {keys} keys{scope}, without their other replicas\n{}",
            ByteSize(bytes),
            compression_line(report)
        ),
        table(head("PREFIX"), prefixes),
        table(head("TYPE"), types),
        table(["MEMORY", "TYPE", "TTL", "KEY"], report.largest.iter().map(key_row)),
    ]
    .join("\n")
}

/// Returns nothing if compression makes little difference.
fn compression_line(report: &MemoryReport) -> String {
    let MemoryReport {
        compression_saved_bytes: saved, compression_estimated_bytes: estimated, ..
    } = *report;
    let raw = report.total.bytes.saturating_add(saved);
    let amount =
        |bytes| format!("{} ({})", ByteSize(bytes), percent(Some(bytes as f64 / raw as f64)));
    if saved > 0 {
        format!("compression saves {}\n", amount(saved))
    } else if estimated > raw / 100 {
        format!(
            "`ringhold ns update NAME --compression zstd` would save about {}\n",
            amount(estimated)
        )
    } else {
        String::new()
    }
}

fn key_row(KeyMemory { key, kind, bytes, ttl_ms }: &KeyMemory) -> [String; 4] {
    let ttl = ttl_ms.map_or_else(|| "none".to_owned(), |ms| format!("{} s", ms.div_ceil(1000)));
    [ByteSize(*bytes).to_string(), escaped(kind), ttl, shown(key)]
}

/// Formats bytes in the form that the flags and the other commands accept.
fn shown(ByteString(bytes): &ByteString) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if escaped(text) == text => line(text).into_owned(),
        Ok(_) | Err(_) => line_of_base64(&STANDARD.encode(bytes)),
    }
}
