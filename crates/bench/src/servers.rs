//! Starts the servers under test on free local ports and stops them on drop.

use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::client::Protocol;
use crate::clock;

/// Number of times to poll, at intervals of `POLL_INTERVAL`, for a starting server to listen.
const START_POLLS: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Upper bound for a cluster node's port, because the cluster bus listens on the port plus 10,000.
const CLUSTER_PORT_MAX: u16 = 50_000;

/// A cache server that can be started with a memory limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Program {
    Ringhold,
    /// Valkey with LRU eviction over five samples.
    ValkeyLru,
    /// Valkey with LFU eviction over five samples.
    ValkeyLfu,
    Memcached,
}

impl Program {
    /// Returns the name used in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ringhold => "ringhold",
            Self::ValkeyLru => "valkey allkeys-lru",
            Self::ValkeyLfu => "valkey allkeys-lfu",
            Self::Memcached => "memcached",
        }
    }

    /// Returns the server's wire protocol.
    pub(crate) fn protocol(self) -> Protocol {
        match self {
            Self::Ringhold | Self::ValkeyLru | Self::ValkeyLfu => Protocol::Resp,
            Self::Memcached => Protocol::Memcached,
        }
    }

    /// Starts the server with a memory limit of `limit` bytes, rounded up to whole MiB for
    /// memcached. Valkey ignores `threads` and uses one.
    pub(crate) fn start(self, binary: &str, limit: u64, threads: usize) -> anyhow::Result<Server> {
        self.start_with(binary, limit, threads, "")
    }

    /// Starts the server as `start` does, with additional flags.
    pub(crate) fn start_with(
        self,
        binary: &str,
        limit: u64,
        threads: usize,
        extra_flags: &str,
    ) -> anyhow::Result<Server> {
        let port = free_port()?;
        match self {
            Self::Ringhold => {
                let http = free_port()?;
                let flags = format!(
                    "serve --http 127.0.0.1:{http} --resp 127.0.0.1:{port} --resp-cluster 127.0.0.1:0 --peer 127.0.0.1:0 \
                     --memory {limit} --maxmemory-policy allkeys-lfu --threads {threads}{extra_flags}"
                );
                Server::start(binary, &flags, port, "resp", None)
            }
            Self::ValkeyLru | Self::ValkeyLfu => {
                require("valkey-server")?;
                let policy = if self == Self::ValkeyLru { "allkeys-lru" } else { "allkeys-lfu" };
                let flags = format!(
                    "--port {port} --bind 127.0.0.1 --save  --appendonly no --maxmemory {limit} \
                     --maxmemory-policy {policy} --maxmemory-samples 5{extra_flags}"
                );
                Server::start("valkey-server", &flags, port, "resp", None)
            }
            Self::Memcached => {
                require("memcached")?;
                let mib = limit.div_ceil(1 << 20);
                let flags = format!(
                    "-u root -l 127.0.0.1 -p {port} -U 0 -t {threads} -m {mib} -R 200{extra_flags}"
                );
                Server::start("memcached", &flags, port, "memcached", None)
            }
        }
    }
}

/// A running server, killed on drop.
#[derive(Debug)]
pub(crate) struct Server {
    child: Child,
    /// Listening port on 127.0.0.1.
    pub(crate) port: u16,
    /// The port's protocol, as the load generator's `--protocol` names it.
    pub(crate) protocol: &'static str,
    /// Whether the server stores the values written to it.
    pub(crate) has_keys: bool,
    /// The authority that clients must trust, if the port requires TLS.
    pub(crate) ca_file: Option<PathBuf>,
    /// A directory to remove on drop.
    pub(crate) folder: Option<PathBuf>,
}

/// Returns the parent of a node's default directory, which no other server may find.
fn state_home(port: u16) -> PathBuf {
    std::env::temp_dir().join(format!("ringhold-bench-{}-{port}", std::process::id()))
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        drop(std::fs::remove_dir_all(state_home(self.port)));
        if let Some(folder) = &self.folder {
            drop(std::fs::remove_dir_all(folder));
        }
    }
}

impl Server {
    /// Starts `program` with the space-separated `flags`, pinned to `cpu` if given, and waits until
    /// it listens.
    pub(crate) fn start(
        program: &str,
        flags: &str,
        port: u16,
        protocol: &'static str,
        cpu: Option<usize>,
    ) -> anyhow::Result<Self> {
        let mut server = Self::spawn(program, flags, port, protocol, cpu)?;
        for _ in 0..START_POLLS {
            if TcpStream::connect(("127.0.0.1", port)).is_ok() {
                return Ok(server);
            }
            if let Some(status) = server.child.try_wait()? {
                bail!("{program} exited during startup: {status}");
            }
            clock::wait(POLL_INTERVAL);
        }
        bail!("timed out waiting for {program} to listen")
    }

    /// Starts `program` without waiting for it to listen.
    pub(crate) fn spawn(
        program: &str,
        flags: &str,
        port: u16,
        protocol: &'static str,
        cpu: Option<usize>,
    ) -> anyhow::Result<Self> {
        // `taskset` execs the program, so the child's PID is the server's.
        let mut command = match cpu {
            Some(cpu) => {
                let mut command = Command::new("taskset");
                command.args(["-c", &cpu.to_string(), program]);
                command
            }
            None => Command::new(program),
        };
        command.args(flags.split(' ')).stdin(Stdio::null()).env("XDG_STATE_HOME", state_home(port));
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let child = child.with_context(|| format!("cannot start {program}"))?;
        Ok(Self { child, port, protocol, has_keys: true, ca_file: None, folder: None })
    }

    /// Returns the total CPU time of the server's threads in nanoseconds.
    pub(crate) fn cpu_nanos(&self) -> anyhow::Result<u64> {
        cpu_nanos(self.pid())
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub(crate) fn stop(mut self) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        let status = self.child.wait()?;
        anyhow::ensure!(status.success(), "the server stopped with {status}");
        Ok(())
    }

    /// Returns the process ID.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns a field of the server's `/proc/PID/status` in KiB, such as `VmRSS` (current resident
    /// memory) or `VmHWM` (its peak).
    pub(crate) fn status_kib(&self, field: &str) -> anyhow::Result<u64> {
        status_kib(self.pid(), field)
    }

    /// Returns the resident memory in bytes once it changes by at most 0.1 % in a second, or after
    /// ten seconds.
    pub(crate) fn settled_rss(&self) -> anyhow::Result<u64> {
        let mut last = self.status_kib("VmRSS")?;
        for _ in 0..10 {
            clock::wait(Duration::from_secs(1));
            let rss = self.status_kib("VmRSS")?;
            if rss.abs_diff(last) * 1000 <= last {
                return Ok(rss * 1024);
            }
            last = rss;
        }
        Ok(last * 1024)
    }
}

/// Starts Valkey as a cluster node without slots, in a temporary directory.
pub(crate) fn start_cluster_node(program: &str, extra_flags: &str) -> anyhow::Result<Server> {
    let port =
        std::iter::repeat_with(free_port).find(|port| !matches!(port, Ok(CLUSTER_PORT_MAX..)));
    let port = port.context("found no free port")??;
    let folder = std::env::temp_dir().join(format!("ringhold-bench-{}-{port}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    let flags = format!(
        "--port {port} --bind 127.0.0.1 --cluster-enabled yes --dir {} \
         --save  --appendonly no{extra_flags}",
        folder.display()
    );
    let mut server = Server::start(program, &flags, port, "resp", None)?;
    server.folder = Some(folder);
    Ok(server)
}

/// Returns the total CPU time of a process's threads in nanoseconds.
pub(crate) fn cpu_nanos(pid: u32) -> anyhow::Result<u64> {
    let mut sum = 0;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let text = std::fs::read_to_string(thread?.path().join("schedstat"))?;
        let nanos = text.split(' ').next().context("malformed schedstat")?;
        sum += nanos.parse::<u64>()?;
    }
    Ok(sum)
}

/// Returns the path in `RINGHOLD_EXE`, or builds the `dist` binary and returns its path.
#[expect(clippy::disallowed_methods, reason = "the scripts in .ci read the same variable")]
pub(crate) fn build(root: &Path) -> anyhow::Result<String> {
    if let Ok(path) = std::env::var("RINGHOLD_EXE") {
        return Ok(path);
    }
    let binary = root.join("target/dist/ringhold");
    let status = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--profile", "dist", "--package", "ringhold-cli"])
        .current_dir(root)
        .status()?;
    ensure!(status.success() && binary.exists(), "the dist build failed");
    Ok(binary.to_string_lossy().into_owned())
}

/// Checks that `program` can be run.
pub(crate) fn require(program: &str) -> anyhow::Result<()> {
    if Command::new(program).arg("-v").output().is_err() {
        bail!("{program} is not on the PATH: install it with apt-get, or from conda-forge");
    }
    Ok(())
}

/// Returns a port that was free at the time of the call.
pub(crate) fn free_port() -> anyhow::Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// Returns a field of `/proc/PID/status` in KiB.
pub(crate) fn status_kib(pid: u32, field: &str) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let (_, value) =
        lines.find(|(name, _)| *name == field).context("field not found in /proc/PID/status")?;
    value
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .context("cannot parse a /proc/PID/status field as KiB")
}
