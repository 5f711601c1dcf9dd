//! Runs a cluster of node processes that can be killed, frozen, partitioned and restarted.
//!
//! A restarted node keeps its addresses and rejoins the other nodes.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::client::ListenAddresses;
use crate::clock::Clock;
use crate::network::Network;

/// Number of slots in a cluster.
pub const SLOTS: u64 = 16_384;
/// Smallest cluster size that has five voters. Smaller clusters have three.
const FIVE_VOTERS_NODES_MIN: usize = 7;
/// Timeout for a node to start serving, and for the cluster to become healthy.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for an administrative HTTP request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of clusters that this process has started. Makes directory names unique.
static TRIALS: AtomicU32 = AtomicU32::new(0);

/// Returns additional flags for a node, given its [directory](Cluster::directory).
pub type NodeFlags = fn(&Path) -> Vec<String>;

/// A node process, running or exited.
#[derive(Debug)]
struct Node {
    process: Child,
    client_addresses: ListenAddresses,
    peer: SocketAddr,
}

/// A node's role for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node is the key's primary.
    Primary,
    /// The node holds a backup replica.
    Backup,
    /// The node holds no replica.
    Other,
}

/// A cluster of node processes. Dropping it kills them.
#[derive(Debug)]
pub struct Cluster {
    program: String,
    /// The `--memory` value of each node. Nodes added later use the last value.
    memory: Vec<&'static str>,
    node_flags: NodeFlags,
    clock: Clock,
    network: Option<Network>,
    nodes: Vec<Node>,
    /// Temporary directory with the cluster secret, and each node's log and directory.
    folder: PathBuf,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            drop(node.process.kill());
            drop(node.process.wait());
        }
        drop(std::fs::remove_dir_all(&self.folder));
    }
}

impl Cluster {
    /// Starts one node of `program` per element of `memory` and waits until the cluster is healthy.
    ///
    /// `memory` holds at least three `--memory` values. With a `network`, each node runs on its own
    /// host.
    ///
    /// # Errors
    ///
    /// Fails if a node does not start. The error includes the node's log.
    pub fn start(
        program: &str,
        network: Option<Network>,
        memory: &[&'static str],
        clock: Clock,
    ) -> anyhow::Result<Self> {
        Self::start_with(program, network, memory, |_| Vec::new(), clock)
    }

    /// Starts a cluster as [`Self::start`] does. Every start of a node also gets `node_flags`.
    ///
    /// # Errors
    ///
    /// Fails if a node does not start. The error includes the node's log.
    pub fn start_with(
        program: &str,
        network: Option<Network>,
        memory: &[&'static str],
        node_flags: NodeFlags,
        clock: Clock,
    ) -> anyhow::Result<Self> {
        let (process, trial) = (std::process::id(), TRIALS.fetch_add(1, Ordering::Relaxed));
        let unique = format!("ringhold-blackbox-{process}-{trial}");
        let folder = std::env::temp_dir().join(unique);
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join("secret"), "known to all nodes of this trial")?;
        let nodes = Vec::new();
        let program = program.to_owned();
        let memory = memory.to_vec();
        let mut cluster = Self { program, memory, node_flags, clock, network, nodes, folder };
        for number in 0..cluster.memory.len() {
            let network = cluster.network.as_ref();
            let host = network.map_or(Ipv4Addr::LOCALHOST, |network| network.address(number));
            let any = SocketAddr::from((host, 0));
            let node =
                cluster.launch(number, any, ListenAddresses { http: any, resp: any }, &[])?;
            cluster.nodes.push(node);
        }
        cluster.await_healthy()?;
        Ok(cluster)
    }

    /// Starts a node at the given addresses and waits until it serves.
    fn launch(
        &self,
        number: usize,
        peer: SocketAddr,
        client_addresses: ListenAddresses,
        flags: &[&str],
    ) -> anyhow::Result<Node> {
        let process = self.spawn(number, peer, client_addresses, flags)?;
        self.await_serving(number, process)
    }

    fn spawn(
        &self,
        number: usize,
        peer: SocketAddr,
        client_addresses: ListenAddresses,
        flags: &[&str],
    ) -> anyhow::Result<Child> {
        let mut command = match &self.network {
            Some(network) => network.command(number, &self.program),
            None => Command::new(&self.program),
        };
        let any = SocketAddr::from((peer.ip(), 0)).to_string();
        let secret = self.folder.join("secret");
        let memory = self
            .memory
            .get(number)
            .or_else(|| self.memory.last())
            .context("no memory size given")?;
        command
            .args(["serve", "--node", &format!("n{number}"), "--peer", &peer.to_string()])
            .args([
                "--http",
                &client_addresses.http.to_string(),
                "--resp",
                &client_addresses.resp.to_string(),
            ])
            .args(["--resp-cluster", &any, "--memory", memory, "--threads", "1", "--insecure"])
            .arg("--ends-with-parent")
            // Some loads fill the memory with plain `SET`s. A flag overrides the variable.
            .env("RINGHOLD_MAXMEMORY_POLICY", "allkeys-lfu")
            .env("RINGHOLD_DATA_DIR", "none")
            .args(flags)
            .args((self.node_flags)(&self.directory(number)))
            .args(["--secret-file".as_ref(), secret.as_os_str()])
            .stderr(File::create(self.log(number))?)
            .stdin(Stdio::null());
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != number);
        let join: Vec<String> = others.map(|(_, node)| node.peer.to_string()).collect();
        if !join.is_empty() {
            command.args(["--join", &join.join(",")]);
        }
        command.spawn().with_context(|| self.program.clone())
    }

    fn await_serving(&self, number: usize, mut process: Child) -> anyhow::Result<Node> {
        let log_text = || std::fs::read_to_string(self.log(number)).unwrap_or_default();
        let serves = self.clock.wait_for(RECOVERY_TIMEOUT, || {
            let has_ended = matches!(process.try_wait(), Ok(Some(_)) | Err(_));
            let addresses = addresses(&log_text());
            (has_ended || addresses.is_some()).then_some(addresses)
        });
        let Some((client_addresses, peer)) = serves.flatten() else {
            drop(process.kill());
            drop(process.wait());
            return Err(anyhow!("n{number} failed to start: {}", log_text()));
        };
        Ok(Node { process, client_addresses, peer })
    }

    /// Returns the client addresses of every node.
    #[must_use]
    pub fn client_addresses(&self) -> Vec<ListenAddresses> {
        self.nodes.iter().map(|node| node.client_addresses).collect()
    }

    /// Returns the process id of every node.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }

    /// Returns a path for a node's own files, which outlast its restarts. The node creates it.
    #[must_use]
    pub fn directory(&self, number: usize) -> PathBuf {
        self.folder.join(format!("n{number}-files"))
    }

    /// Returns the file with a node's log since its last start.
    #[must_use]
    pub fn log(&self, number: usize) -> PathBuf {
        self.folder.join(format!("n{number}"))
    }

    /// Returns the virtual network that connects the nodes.
    ///
    /// # Errors
    ///
    /// Fails if the cluster was started without one.
    pub(crate) fn network(&self) -> anyhow::Result<&Network> {
        self.network.as_ref().context("cutting links requires a virtual network")
    }

    /// Sends a signal to a node's process.
    ///
    /// # Errors
    ///
    /// Fails if the process has exited.
    pub fn signal(&self, number: usize, signal: Signal) -> anyhow::Result<()> {
        let pid = i32::try_from(self.nodes[number].process.id())?;
        Ok(kill_process(Pid::from_raw(pid).context("invalid process id")?, signal)?)
    }

    /// Sends a signal to a node's process and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exit within a minute.
    pub fn stop(&mut self, number: usize, signal: Signal) -> anyhow::Result<ExitStatus> {
        self.signal(number, signal)?;
        self.exit_status(number)
    }

    fn exit_status(&mut self, number: usize) -> anyhow::Result<ExitStatus> {
        let process = &mut self.nodes[number].process;
        let ended = self.clock.wait_for(RECOVERY_TIMEOUT, || process.try_wait().ok().flatten());
        ended.with_context(|| format!("timed out waiting for n{number} to exit"))
    }

    /// Restarts an exited node at its previous addresses, retrying until it joins and serves.
    ///
    /// # Errors
    ///
    /// Fails if the node does not serve within a minute.
    pub fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[number];
        node.process.wait()?;
        let (peer, client_addresses) = (node.peer, node.client_addresses);
        let mut last = None;
        let started = self.clock.wait_for(RECOVERY_TIMEOUT, || {
            self.launch(number, peer, client_addresses, &[])
                .map_err(|error| last = Some(error))
                .ok()
        });
        self.nodes[number] = started
            .ok_or_else(|| last.unwrap_or_else(|| anyhow!("restart was never attempted")))?;
        Ok(())
    }

    /// Restarts exited nodes at once, because none may serve without the others.
    ///
    /// # Errors
    ///
    /// Fails if a node does not serve within a minute.
    pub fn restart_together(&mut self, numbers: &[usize]) -> anyhow::Result<()> {
        let mut processes = Vec::new();
        for &number in numbers {
            self.nodes[number].process.wait()?;
            let Node { peer, client_addresses, .. } = self.nodes[number];
            processes.push((number, self.spawn(number, peer, client_addresses, &[])?));
        }
        for (number, process) in processes {
            self.nodes[number] = self.await_serving(number, process)?;
        }
        Ok(())
    }

    /// Returns a node's role for `key`, as reported by the next node.
    ///
    /// # Errors
    ///
    /// Fails if the next node does not respond.
    pub fn role(&self, number: usize, key: &str) -> anyhow::Result<Role> {
        let name = Value::from(format!("n{number}"));
        let queried = (number + 1) % self.nodes.len();
        let owners = self.get(queried, &format!("/v1/cluster/locate/{key}"))?;
        let mut backups = owners["replicas"].as_array().into_iter().flatten();
        Ok(if owners["primary"]["name"] == name {
            Role::Primary
        } else if backups.any(|node| node["name"] == name) {
            Role::Backup
        } else {
            Role::Other
        })
    }

    /// Waits until the cluster is healthy: all nodes are alive, the voter set is complete, and
    /// every slot has two replicas, evenly distributed.
    ///
    /// All nodes must report the same map index, because a node that was out of contact may still
    /// report an old map. The voter set is read from the voters only.
    ///
    /// # Errors
    ///
    /// Fails after a minute. The error includes each node's last report.
    pub fn await_healthy(&self) -> anyhow::Result<()> {
        let mut last = Vec::new();
        let healthy = self.clock.wait_for(RECOVERY_TIMEOUT, || {
            let request = |number| self.get(number, "/v1/cluster?slots=false");
            let responses =
                (0..self.nodes.len()).map(request).collect::<anyhow::Result<Vec<Value>>>();
            last = responses.unwrap_or_else(|error| vec![error.to_string().into()]);
            let is_same = last.iter().all(|cluster| cluster["index"] == last[0]["index"]);
            let has_all_voters = self.has_voters(&last);
            (is_same && has_all_voters && last.iter().all(|cluster| self.is_healthy(cluster)))
                .then_some(())
        });
        healthy.ok_or_else(|| anyhow!("timed out waiting for a healthy cluster: {last:#?}"))
    }

    /// Returns whether the voter set has the expected size and every voter reports it.
    fn has_voters(&self, responses: &[Value]) -> bool {
        let wanted = if self.nodes.len() < FIVE_VOTERS_NODES_MIN { 3 } else { 5 };
        let reported = responses.iter().map(|cluster| &cluster["metadata"]);
        let reported: Vec<&Value> =
            reported.filter(|metadata| !metadata["voters"].is_null()).collect();
        let is_full = |metadata: &&Value| {
            let voters = metadata["voters"].as_array().map_or(0, Vec::len);
            voters == wanted && metadata["missing_voters"] == 0
        };
        reported.len() >= wanted && reported.iter().all(is_full)
    }

    fn is_healthy(&self, cluster: &Value) -> bool {
        let count = self.nodes.len();
        let nodes = cluster["nodes"].as_array().map_or(&[][..], Vec::as_slice);
        let live: Vec<&Value> = nodes.iter().filter(|node| node["alive"] == true).collect();
        let sum = |field: &str| live.iter().filter_map(|node| node[field].as_u64()).sum::<u64>();
        let share = SLOTS / u64::try_from(count).unwrap_or(u64::MAX);
        live.len() == count
            && live.iter().all(|node| node["primaries"].as_u64() > Some(share * 3 / 4))
            && cluster["replicated"] == SLOTS
            && sum("copies") == 2 * SLOTS
    }

    /// Starts a standby node and returns its peer address.
    ///
    /// # Errors
    ///
    /// Fails if the node does not start.
    pub fn add_standby(&mut self) -> anyhow::Result<SocketAddr> {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let client_addresses = ListenAddresses { http: any, resp: any };
        let node = self.launch(self.nodes.len(), any, client_addresses, &["--standby"])?;
        let peer = node.peer;
        self.nodes.push(node);
        Ok(peer)
    }

    /// Waits for a removed node to exit. It must be the last node of the cluster.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exit within a minute.
    pub(crate) fn await_exit(&mut self, number: usize) -> anyhow::Result<()> {
        self.exit_status(number)?;
        self.nodes.truncate(number);
        Ok(())
    }

    /// Returns the first node's map index.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond.
    pub fn map_idx(&self) -> anyhow::Result<u64> {
        self.get(0, "/v1/cluster?slots=false")?["index"]
            .as_u64()
            .context("response has no map index")
    }

    /// Returns the number of slots in all events of kind `kind` since map index `idx`.
    ///
    /// The kinds are `filled` (a replica was synced), `hand-over` and `failover`.
    ///
    /// # Errors
    ///
    /// Fails if the first node's event stream cannot be read.
    pub fn slots_since(&self, idx: u64, kind: &str) -> anyhow::Result<u64> {
        let last = self.map_idx()?;
        if last == idx {
            return Ok(0);
        }
        let mut stream =
            TcpStream::connect_timeout(&self.nodes[0].client_addresses.http, RESPONSE_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let line = "GET /v1/cluster/events HTTP/1.1\r\nhost: localhost";
        write!(stream, "{line}\r\nlast-event-id: {idx}\r\n\r\n")?;
        let (mut slots, mut event) = (0, String::new());
        for line in BufReader::new(stream).lines() {
            let line = line?;
            match line.split_once(": ") {
                Some(("event", name)) => name.clone_into(&mut event),
                Some(("data", data)) if event == kind => {
                    let data: Value = serde_json::from_str(data)?;
                    slots += data["slots"].as_u64().context("event has no slot count")?;
                }
                Some(("data", _)) => ensure!(event != "missed", "the node dropped events"),
                Some(("id", idx)) if idx.parse::<u64>()? >= last => return Ok(slots),
                _ => {}
            }
        }
        Err(anyhow!("event stream ended early"))
    }

    /// Runs a `ringhold` subcommand against the first node and returns its standard output.
    ///
    /// # Errors
    ///
    /// Fails if the command fails. The error includes its standard error.
    pub fn command(&self, args: &[&str]) -> anyhow::Result<String> {
        let endpoint = format!("http://{}", self.nodes[0].client_addresses.http);
        let mut command = Command::new(&self.program);
        command.args(args).env("RINGHOLD_ENDPOINT", endpoint).stdin(Stdio::null());
        let output = command.output()?;
        let log_text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{args:?}: {log_text}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Sends `GET path` to a node and returns the JSON response.
    fn get(&self, number: usize, path: &str) -> anyhow::Result<Value> {
        self.request(number, &format!("GET {path}"), "")
    }

    /// Sends an HTTP request to a node and returns the JSON response. `line` is `METHOD PATH`.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond, or responds with an error status.
    pub fn request(&self, number: usize, line: &str, body: &str) -> anyhow::Result<Value> {
        let mut stream = TcpStream::connect_timeout(
            &self.nodes[number].client_addresses.http,
            RESPONSE_TIMEOUT,
        )?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let len = body.len();
        write!(
            stream,
            "{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{body}"
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response).with_context(|| format!("n{number} {line}"))?;
        ensure!(response.starts_with("HTTP/1.1 20"), "{line}: {response}");
        let (_, body) = response.split_once("\r\n\r\n").context("response has no body")?;
        serde_json::from_str(body).context("response body is not JSON")
    }
}

/// Parses the client and peer addresses from a node's startup log. Returns `None` until all are
/// there.
fn addresses(log_text: &str) -> Option<(ListenAddresses, SocketAddr)> {
    let after = |word: &str| {
        let mut lines = log_text.lines().filter_map(|line| line.trim().strip_prefix(word));
        lines.find_map(|rest| rest.trim().parse().ok())
    };
    Some((ListenAddresses { http: after("HTTP")?, resp: after("RESP")? }, after("peer")?))
}
