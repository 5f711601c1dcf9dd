//! `ringhold dev`: runs a local multi-process cluster for development.
//!
//! Each node is a separate `ringhold serve` process, so it can be killed like a production node. A
//! node that exits is restarted on the same ports, with its temporary data directory. All nodes
//! stop when this process exits, even if it is killed.

use std::fs::Permissions;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use ringhold::settings::ByteCount;
use ringhold_client::bodies::Cluster;
use ringhold_control::persistence::AtomicFile;
use ringhold_types::size::ByteSize;
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::TempDir;

use crate::client::Client;
use crate::init::new_secret;
use crate::{Exit, NO_DIRECTORY, print_stderr};

/// The file with the cluster secret, without which the cluster could get no password.
const SECRET: &str = "secret";
/// Distance between the port ranges of consecutive nodes.
const STRIDE: u16 = 100;
/// Port offsets of a node's listeners: RESP, HTTP, peer and Redis Cluster. They match the spacing
/// of the default ports.
const OFFSETS: [u16; 4] = [0, 1, 2, 10];
/// Number of slots in a cluster.
const SLOTS: usize = 16_384;
/// Interval between polls while nodes start or stop.
const POLL_PERIOD: Duration = Duration::from_millis(50);
/// Maximum number of polls while waiting for the cluster to form (one minute).
const START_POLLS_MAX: usize = 1200;
/// Maximum number of polls while waiting for the nodes to stop, before killing them (three
/// seconds).
const STOP_POLLS_MAX: usize = 60;
/// Delay before restarting a node that exited.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The flags of `dev`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DevArgs {
    /// Number of nodes, 1 to 20
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=20))]
    nodes: u16,
    /// RESP port of the first node; HTTP is +1, peer +2, Redis Cluster +10, and each further node
    /// +100. 0 picks free ports
    #[arg(long, default_value_t = 7379, value_name = "PORT")]
    port_base: u16,
    /// Memory for entries per node, such as 512MiB [default: half of the machine's memory, split
    /// evenly]
    #[arg(long, value_name = "AMOUNT")]
    memory: Option<ByteCount>,
}

/// The ports of a node, in the order of [`OFFSETS`].
type Ports = [u16; OFFSETS.len()];

/// A node process.
struct Node {
    name: String,
    ports: Ports,
    process: Child,
}

/// The running cluster. Dropping it kills all nodes.
struct Dev {
    memory: u64,
    /// Has the data directory of each node, and the file [`SECRET`].
    folder: TempDir,
    nodes: Vec<Node>,
}

/// Runs `ringhold dev`.
pub(crate) fn run(args: &DevArgs) -> anyhow::Result<Exit> {
    let mut signals =
        Signals::new([SIGTERM, SIGINT, SIGCHLD]).context("cannot install signal handlers")?;
    crate::startup::end();
    let memory = args.memory.map_or_else(
        || ringhold::settings::machine_memory() / 2 / u64::from(args.nodes),
        |ByteCount(all)| all,
    );
    let folder = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir();
    let folder = folder.context("cannot create a directory in TMPDIR")?;
    let mut secret = AtomicFile::create(&folder.path().join(SECRET))?;
    secret.write_all(new_secret()?.as_bytes()).context("cannot write a file in TMPDIR")?;
    secret.commit().context("cannot write a file in TMPDIR")?;
    let mut dev = Dev { memory, folder, nodes: Vec::new() };
    for (idx, ports) in ports(args)?.into_iter().enumerate() {
        let name = format!("n{}", idx + 1);
        let process = dev.start(&name, ports)?;
        dev.nodes.push(Node { name, ports, process });
        if !dev.await_cluster(&mut signals)? {
            return dev.stop(&mut signals);
        }
    }
    dev.announce();
    loop {
        for signal in signals.wait() {
            if signal != SIGCHLD {
                return dev.stop(&mut signals);
            }
        }
        dev.restart_dead()?;
    }
}

/// Chooses the ports of each node.
fn ports(args: &DevArgs) -> anyhow::Result<Vec<Ports>> {
    if args.port_base == 0 {
        // Bind all ports before releasing any, so that they are distinct.
        let count = usize::from(args.nodes) * OFFSETS.len();
        let taken: Vec<TcpListener> =
            (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
        let ports: Vec<u16> = taken
            .iter()
            .map(|listener| listener.local_addr().map(|it| it.port()))
            .collect::<Result<_, _>>()?;
        return Ok(ports.as_chunks().0.to_vec());
    }
    let last = u32::from(args.port_base) + u32::from((args.nodes - 1) * STRIDE + OFFSETS[3]);
    ensure!(
        u16::try_from(last).is_ok(),
        "--port-base is too high: the last node would need port {last}"
    );
    let first = |idx: u16| args.port_base + idx * STRIDE;
    Ok((0..args.nodes).map(|idx| OFFSETS.map(|offset| first(idx) + offset)).collect())
}

impl Dev {
    /// Starts a node that joins the existing nodes, or bootstraps the cluster if there are none.
    fn start(&self, name: &str, ports: Ports) -> anyhow::Result<Child> {
        let [resp, http, peer, resp_cluster] = ports.map(|port| format!("127.0.0.1:{port}"));
        let program = std::env::current_exe().context("cannot locate the ringhold executable")?;
        let mut command = Command::new(program);
        command
            .args(["serve", "--ends-with-parent", "--node", name])
            .args([
                "--resp",
                &resp,
                "--http",
                &http,
                "--peer",
                &peer,
                "--resp-cluster",
                &resp_cluster,
            ])
            .args(["--memory", &self.memory.to_string()])
            .arg("--secret-file")
            .arg(self.folder.path().join(SECRET))
            .args(["--snapshot-dir", NO_DIRECTORY, "--data-dir"])
            .arg(self.folder.path().join(name));
        let others = self.nodes.iter().filter(|node| node.name != name);
        let others: Vec<String> =
            others.map(|node| format!("127.0.0.1:{}", node.ports[2])).collect();
        if !others.is_empty() {
            command.args(["--join", &others.join(",")]);
        }
        for (variable, _) in std::env::vars_os() {
            let name = variable.to_string_lossy();
            if ["RINGHOLD_", "REDIS_", "VALKEY_"].iter().any(|prefix| name.starts_with(prefix)) {
                command.env_remove(variable);
            }
        }
        // Use a separate process group, so that Ctrl-C reaches only this process, which then stops
        // the nodes.
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut process = command.spawn().context("cannot start a node")?;
        if let Some(lines) = process.stderr.take() {
            let name = name.to_owned();
            let thread = std::thread::Builder::new().name(name.clone());
            thread.spawn(move || {
                let mut has_panicked = false;
                for line in BufReader::new(lines).lines().map_while(Result::ok) {
                    has_panicked |= line.starts_with("thread '");
                    let level = line.split_whitespace().nth(1);
                    let is_problem =
                        line.starts_with("error") || matches!(level, Some("WARN" | "ERROR"));
                    if has_panicked || is_problem {
                        print_stderr(&format!("{name}: {line}"));
                    }
                }
            })?;
        }
        Ok(process)
    }

    /// Waits until all started nodes form one fully replicated cluster. Returns false if
    /// interrupted by a signal.
    fn await_cluster(&mut self, signals: &mut Signals) -> anyhow::Result<bool> {
        for _ in 0..START_POLLS_MAX {
            if self.is_healthy() {
                return Ok(true);
            }
            for node in &mut self.nodes {
                if let Some(status) = node.process.try_wait()? {
                    bail!("{} exited during cluster startup: {status}", node.name);
                }
            }
            if signals.pending().any(|signal| signal != SIGCHLD) {
                return Ok(false);
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
        bail!("timed out after a minute waiting for the nodes to form a cluster")
    }

    /// Returns whether every node is ready and sees all nodes and replicas. A node that joins is
    /// ready only when the voters are complete, without which a kill would cost the quorum.
    fn is_healthy(&self) -> bool {
        let is_complete = |Cluster { nodes, settings, .. }| {
            let wanted = usize::from(settings.replicas).min(self.nodes.len());
            nodes.iter().filter(|node| node.alive).count() == self.nodes.len()
                && nodes.iter().map(|node| node.copies).sum::<usize>() == wanted * SLOTS
        };
        self.nodes.iter().rev().all(|node| {
            let client = Client::of(format!("127.0.0.1:{}", node.ports[1]));
            client.get("/readyz").is_ok()
                && client.get_json("/v1/cluster?slots=false").is_ok_and(is_complete)
        })
    }

    fn announce(&self) {
        let each = ByteSize(self.memory);
        print_stderr(&format!(
            "started a {}-node cluster with {each} of memory for entries per node",
            self.nodes.len()
        ));
        for Node { name, ports: [resp, http, ..], process } in &self.nodes {
            print_stderr(&format!(
                "  {name:<4} HTTP 127.0.0.1:{http:<6} RESP 127.0.0.1:{resp:<6} pid {}",
                process.id()
            ));
        }
        let [first, last] = [self.nodes.first(), self.nodes.last()];
        if let (Some(first), Some(last)) = (first, last) {
            print_stderr(&format!("dashboard: http://127.0.0.1:{}/", first.ports[1]));
            print_stderr(&format!(
                "try: curl -X PUT --data hello http://127.0.0.1:{}/v1/keys/greeting && curl http://127.0.0.1:{}/v1/keys/greeting",
                first.ports[1], last.ports[1]
            ));
        }
        let secret = self.folder.path().join(SECRET);
        print_stderr(&format!("another node needs --secret-file {}", secret.display()));
        print_stderr(match self.nodes.len() {
            1 => "a killed node restarts empty; Ctrl-C stops it",
            _ => "a killed node restarts automatically; Ctrl-C stops all nodes",
        });
    }

    /// Restarts every node that has exited.
    fn restart_dead(&mut self) -> anyhow::Result<()> {
        for idx in 0..self.nodes.len() {
            let node = &mut self.nodes[idx];
            let Some(status) = node.process.try_wait()? else { continue };
            print_stderr(&format!("{} exited ({status}), restarting", node.name));
            std::thread::park_timeout(RESTART_PAUSE);
            let (name, ports) = (node.name.clone(), node.ports);
            self.nodes[idx].process = self.start(&name, ports)?;
            print_stderr(&format!("{name} restarted, pid {}", self.nodes[idx].process.id()));
        }
        Ok(())
    }

    /// Sends SIGTERM to every node and waits briefly. A second signal ends the wait at once.
    ///
    /// The wait is short because a node may keep waiting for a hand-over to peers that are also
    /// stopping.
    fn stop(mut self, signals: &mut Signals) -> anyhow::Result<Exit> {
        use rustix::process::{Pid, Signal, kill_process};

        print_stderr("stopping all nodes; send a second signal to stop immediately");
        for node in &self.nodes {
            if let Some(pid) = i32::try_from(node.process.id()).ok().and_then(Pid::from_raw) {
                // Ignore the error for a node that has already exited.
                let _is_running = kill_process(pid, Signal::TERM).is_ok();
            }
        }
        for _ in 0..STOP_POLLS_MAX {
            let mut is_over = true;
            for node in &mut self.nodes {
                is_over &= node.process.try_wait()?.is_some();
            }
            if is_over {
                return Ok(Exit::Done);
            }
            if signals.pending().any(|signal| signal != SIGCHLD) {
                return Ok(Exit::NotDone);
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
        Ok(Exit::Done)
    }
}

impl Drop for Dev {
    /// Kills all nodes, so that no error path leaves one running.
    fn drop(&mut self) {
        for node in &mut self.nodes {
            drop(node.process.kill());
            drop(node.process.wait());
        }
    }
}
