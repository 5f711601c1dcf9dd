//! `cargo xtask bench hit-ratio cluster`: replays traces on three nodes with two replicas, and on
//! one node with half of their total memory.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, bail};
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use serde_json::json;

use super::requests::Requests;
use super::servers::read_through;
use crate::client::{Client, Protocol};
use crate::report::{self, Topic, log_progress};
use crate::servers::{Program, build};

const MEMBER_MEMORY: &str = "16MiB";
/// The memory of the single node, in bytes.
const CAPACITY: u64 = 24 << 20;

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut folder, mut requests_max, mut binary) = (None, usize::MAX, None);
    for pair in flags.chunks(2) {
        match *pair {
            ["--traces", path] => folder = Some(Path::new(path)),
            ["--requests", count] => requests_max = count.parse().context("--requests")?,
            ["--binary", path] => binary = Some(path.to_owned()),
            _ => bail!("{}", crate::USAGE),
        }
    }
    let sources = Requests::read_folder(folder.context("--traces FOLDER is required")?)?;
    let binary = binary.map_or_else(|| build(root), Ok)?;
    let mut text =
        "| trace | one node | three nodes | refused writes |\n|---|--:|--:|--:|\n".to_owned();
    let mut figures = Vec::new();
    for source in sources {
        let mut replay = source.for_budget(CAPACITY);
        replay.keys.truncate(requests_max);
        let replay_on = |port| read_through(Client::open(port, Protocol::Resp)?, &replay);
        let node = Program::Ringhold.start(&binary, CAPACITY, 1)?;
        let ((one, _), _) = replay_on(node.port)?;
        let cluster = Cluster::start(&binary, None, &[MEMBER_MEMORY; 3], Clock::start())?;
        let ((three, _), refused) = replay_on(cluster.client_addresses()[0].resp.port())?;
        let row = format!("| {} | {one:.2} | {three:.2} | {refused} |", source.name);
        log_progress(&row)?;
        writeln!(text, "{row}")?;
        figures
            .push(json!({ "trace": source.name, "one": one, "three": three, "refused": refused }));
    }
    let topic = Topic { name: "hit-ratio-cluster", title: "Hit ratio of a cluster" };
    let command = format!("cargo xtask bench hit-ratio cluster {}", flags.join(" "));
    report::write(root, topic, &command, &text, &json!(figures))
}
