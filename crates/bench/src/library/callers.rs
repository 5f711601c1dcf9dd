//! Child processes whose callers all miss the same key at once, and the mock origin that produces
//! its value.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::Builder;
use std::time::Duration;

use anyhow::{Context, ensure};
use ringhold::Client;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::LOAD_TIME;
use crate::clock::wait;

/// Total number of callers, spread over `PROCESSES` processes.
pub(super) const CALLERS: usize = 1000;
pub(super) const PROCESSES: usize = 8;
const VALUE: &str = "made";
/// The origin must receive a request within this many [`POLL`] intervals.
const POLLS: usize = 10_000;
const POLL: Duration = Duration::from_millis(1);

/// The caller processes and the origin's load counter.
pub(super) struct Callers {
    processes: Vec<(Child, BufReader<ChildStdout>)>,
    loads: Arc<AtomicUsize>,
}

/// The outcome of one concurrent miss.
pub(super) struct MissOutcome {
    pub(super) loads: usize,
    /// Number of callers that got no value.
    pub(super) without: usize,
}

impl Callers {
    /// Starts the origin and the caller processes, which connect to `nodes`.
    pub(super) fn start(nodes: &[String]) -> anyhow::Result<Self> {
        let loads = Arc::new(AtomicUsize::new(0));
        let origin = serve(Arc::clone(&loads))?.to_string();
        let start = |_| {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["callers", &origin]).args(nodes);
            let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            let stdout = process.stdout.take().context("the child's stdout is not piped")?;
            Ok((process, BufReader::new(stdout)))
        };
        let processes = (0..PROCESSES).map(start).collect::<anyhow::Result<_>>()?;
        let mut callers = Self { processes, loads };
        ensure!(callers.read_counts()? == 0, "a caller process failed to connect");
        Ok(callers)
    }

    /// Makes all callers request `key`, and runs `meanwhile` while the value is being loaded.
    pub(super) fn miss(
        &mut self,
        key: &str,
        meanwhile: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<MissOutcome> {
        self.loads.store(0, Ordering::Relaxed);
        for (process, _) in &mut self.processes {
            writeln!(process.stdin.as_mut().context("the child's stdin is not piped")?, "{key}")?;
        }
        let is_loading = (0..POLLS).any(|_| {
            wait(POLL);
            self.loads.load(Ordering::Relaxed) > 0
        });
        ensure!(is_loading, "timed out waiting for a load of {key}");
        wait(LOAD_TIME / 2);
        meanwhile()?;
        let without = self.read_counts()?;
        Ok(MissOutcome { loads: self.loads.load(Ordering::Relaxed), without })
    }

    /// Reads one number from each process and returns their sum.
    fn read_counts(&mut self) -> anyhow::Result<usize> {
        let mut sum = 0;
        for (_, stdout) in &mut self.processes {
            let mut line = String::new();
            stdout.read_line(&mut line)?;
            sum += line.trim().parse::<usize>().context("a caller process exited unexpectedly")?;
        }
        Ok(sum)
    }
}

impl Drop for Callers {
    fn drop(&mut self) {
        for (process, _) in &mut self.processes {
            // `wait` closes the child's stdin, which makes it exit.
            drop(process.wait());
        }
    }
}

/// Starts the origin, which returns one value per connection and counts the connections.
fn serve(loads: Arc<AtomicUsize>) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let make = |mut stream: TcpStream| {
        wait(LOAD_TIME);
        stream.write_all(VALUE.as_bytes())
    };
    Builder::new().name("origin".into()).spawn(move || {
        for stream in listener.incoming().flatten() {
            loads.fetch_add(1, Ordering::Relaxed);
            // If the thread cannot start, the caller gets no value and reports that.
            drop(Builder::new().spawn(move || make(stream)));
        }
    })?;
    Ok(address)
}

/// Runs one caller process. The arguments are the origin's address followed by the node addresses.
///
/// For each key read from stdin, makes all callers request it and prints the number that got no
/// value.
pub(crate) fn call(args: &[&str]) -> anyhow::Result<()> {
    let [origin, nodes @ ..] = args else {
        anyhow::bail!("`callers` is an internal command of `bench library`")
    };
    let origin: SocketAddr = origin.parse()?;
    let (sender, mut keys) = mpsc::unbounded_channel();
    Builder::new().spawn(move || {
        let lines = std::io::stdin().lines().map_while(Result::ok);
        lines.map_while(|key| sender.send(key).ok()).for_each(drop);
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = Client::connect(nodes.iter().copied()).await?;
        writeln!(std::io::stdout(), "0")?;
        while let Some(key) = keys.recv().await {
            let without = request_key(&client, &key, origin).await?;
            writeln!(std::io::stdout(), "{without}")?;
        }
        Ok(())
    })
}

/// Makes this process's callers request `key`, and returns the number that got no value.
async fn request_key(client: &Client, key: &str, origin: SocketAddr) -> anyhow::Result<usize> {
    let fetch = move || {
        let mut value = String::new();
        TcpStream::connect(origin)?.read_to_string(&mut value)?;
        std::io::Result::Ok(Some(value))
    };
    let make = move || async move { spawn_blocking(fetch).await.map_err(std::io::Error::other)? };
    let calls: Vec<_> = (0..CALLERS / PROCESSES)
        .map(|_| {
            let (client, key) = (client.clone(), key.to_owned());
            tokio::spawn(async move { client.get_or_load(key, make).await })
        })
        .collect();
    let mut without = 0;
    for call in calls {
        without += usize::from(!matches!(call.await?, Ok(Some(value)) if value == VALUE));
    }
    Ok(without)
}
