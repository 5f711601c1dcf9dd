//! The node processes of `bench size`.
//!
//! They use fixed ports below the ephemeral range. With thousands of outbound connections, an
//! ephemeral port would often be taken while its node restarts.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::servers::cpu_nanos;

/// The flags of a node's consecutive ports.
const PORT_FLAGS: [&str; 4] = ["--peer", "--http", "--resp", "--resp-cluster"];
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A set of node processes. Dropping it kills them.
pub(super) struct Nodes {
    binary: String,
    first_port: usize,
    /// The directory with the secret and the logs.
    folder: PathBuf,
    processes: Vec<Child>,
    logs: Vec<BufReader<File>>,
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.processes.iter_mut().for_each(|process| drop(process.kill()));
        self.processes.iter_mut().for_each(|process| drop(process.wait()));
    }
}

impl Nodes {
    /// Starts `count` nodes without waiting for any. Node 0 bootstraps, and the others join it.
    pub(super) fn start(
        binary: String,
        count: usize,
        first_port: u16,
        folder: PathBuf,
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join("secret"), "known to all nodes of this benchmark")?;
        let mut nodes = Self {
            binary,
            first_port: first_port.into(),
            folder,
            processes: Vec::new(),
            logs: Vec::new(),
        };
        for node in 0..count {
            File::create(nodes.log_path(node))?;
            nodes.logs.push(BufReader::new(File::open(nodes.log_path(node))?));
            nodes.processes.push(nodes.spawn(node, (node > 0).then_some(0))?);
        }
        Ok(nodes)
    }

    pub(super) fn count(&self) -> usize {
        self.processes.len()
    }

    /// Returns the node after `node`.
    pub(super) fn next(&self, node: usize) -> usize {
        (node + 1) % self.count()
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.folder.join(format!("n{node}.log"))
    }

    /// Returns the port that `flag` sets on `node`.
    pub(super) fn port(&self, node: usize, flag: &str) -> anyhow::Result<u16> {
        let offset = PORT_FLAGS.iter().position(|it| *it == flag).context("unknown port")?;
        u16::try_from(self.first_port + node * PORT_FLAGS.len() + offset)
            .context("--first-port is too high")
    }

    fn spawn(&self, node: usize, seed: Option<usize>) -> anyhow::Result<Child> {
        let mut command = Command::new(&self.binary);
        command.args(["serve", "--node", &format!("n{node}"), "--threads", "1"]);
        command.args(["--memory", "32MiB", "--insecure", "--ends-with-parent"]);
        command.arg("--secret-file").arg(self.folder.join("secret"));
        command.env("XDG_STATE_HOME", &self.folder);
        for flag in PORT_FLAGS {
            command.args([flag, &format!("127.0.0.1:{}", self.port(node, flag)?)]);
        }
        if let Some(seed) = seed {
            command.args(["--join", &format!("127.0.0.1:{}", self.port(seed, "--peer")?)]);
        }
        let log = File::options().append(true).open(self.log_path(node))?;
        command.stdin(Stdio::null()).stderr(log).spawn().with_context(|| self.binary.clone())
    }

    pub(super) fn signal(&self, node: usize, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.processes[node]), signal)?)
    }

    /// Ends a node with `signal`, and starts it again as soon as it has exited.
    pub(super) fn restart(&mut self, node: usize, signal: Signal) -> anyhow::Result<()> {
        self.signal(node, signal)?;
        let status = self.processes[node].wait()?;
        ensure!(status.success() || signal == Signal::KILL, "n{node} ended with {status}");
        self.processes[node] = self.spawn(node, Some(self.next(node)))?;
        Ok(())
    }

    /// Returns the CPU time of each node in nanoseconds.
    pub(super) fn cpu_nanos(&self) -> anyhow::Result<Vec<u64>> {
        self.processes.iter().map(|process| cpu_nanos(process.id())).collect()
    }

    /// Returns the body of a successful response to `GET path`.
    pub(super) fn get(&self, node: usize, path: &str) -> anyhow::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port(node, "--http")?))?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("the response has no body")?;
        ensure!(head.starts_with("HTTP/1.1 200"), "n{node} {path}: {body}");
        Ok(body.to_owned())
    }

    /// Checks the log lines since the last call: no slot was reset, and `victim` is the only node
    /// that failed over or was declared dead. Its failover must appear, which tests this check.
    pub(super) fn check_logs(&mut self, victim: Option<usize>) -> anyhow::Result<()> {
        let mut has_failed_over = false;
        for line in self.logs.iter_mut().flat_map(|log| log.lines()) {
            let line = line?;
            let subject = if line.contains("failover of") {
                has_failed_over = true;
                "from node"
            } else if line.contains("declared dead") {
                "node"
            } else if line.contains("reset to empty") {
                bail!("data was lost: {line}");
            } else {
                continue;
            };
            let is_expected = victim.is_some_and(|it| line.contains(&format!("{subject} n{it} ")));
            ensure!(is_expected, "false failover: {line}");
        }
        ensure!(has_failed_over == victim.is_some(), "no node logged the failover");
        Ok(())
    }
}
