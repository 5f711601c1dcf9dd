//! Processes whose callers all miss one key at once, and where its value is made.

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

use super::MAKING;
use crate::clock::wait;

/// So many callers in so many processes.
pub(super) const CALLERS: usize = 1000;
pub(super) const PROCESSES: usize = 8;
const VALUE: &str = "made";
/// The value must be asked for within so many [`POLL`]s.
const POLLS: usize = 10_000;
const POLL: Duration = Duration::from_millis(1);

/// The processes, and the origin of their values.
pub(super) struct Callers {
    processes: Vec<(Child, BufReader<ChildStdout>)>,
    made: Arc<AtomicUsize>,
}

/// What came of a key that was missed.
pub(super) struct Missed {
    pub(super) made: usize,
    /// Callers that got no value.
    pub(super) without: usize,
}

impl Callers {
    /// Starts them as clients of the nodes at these addresses.
    pub(super) fn start(nodes: &[String]) -> anyhow::Result<Self> {
        let made = Arc::new(AtomicUsize::new(0));
        let origin = serve(Arc::clone(&made))?.to_string();
        let start = |_| {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["callers", &origin]).args(nodes);
            let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            let told = process.stdout.take().context("it is piped")?;
            Ok((process, BufReader::new(told)))
        };
        let processes = (0..PROCESSES).map(start).collect::<anyhow::Result<_>>()?;
        let mut callers = Self { processes, made };
        ensure!(callers.hear()? == 0, "all are connected");
        Ok(callers)
    }

    /// Has all callers ask for `key`, and does `meanwhile` while its value is being made.
    pub(super) fn miss(
        &mut self,
        key: &str,
        meanwhile: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<Missed> {
        self.made.store(0, Ordering::Relaxed);
        for (process, _) in &mut self.processes {
            writeln!(process.stdin.as_mut().context("it is piped")?, "{key}")?;
        }
        let is_asked = (0..POLLS).any(|_| {
            wait(POLL);
            self.made.load(Ordering::Relaxed) > 0
        });
        ensure!(is_asked, "nobody makes the value of {key}");
        wait(MAKING / 2);
        meanwhile()?;
        let without = self.hear()?;
        Ok(Missed { made: self.made.load(Ordering::Relaxed), without })
    }

    /// The sum of what each process says next.
    fn hear(&mut self) -> anyhow::Result<usize> {
        let mut sum = 0;
        for (_, told) in &mut self.processes {
            let mut line = String::new();
            told.read_line(&mut line)?;
            sum += line.trim().parse::<usize>().context("a process of callers has ended")?;
        }
        Ok(sum)
    }
}

impl Drop for Callers {
    fn drop(&mut self) {
        for (process, _) in &mut self.processes {
            // This closes its input, so it ends.
            drop(process.wait());
        }
    }
}

/// Makes a value for each connection, and counts them.
fn serve(made: Arc<AtomicUsize>) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let make = |mut asker: TcpStream| {
        wait(MAKING);
        asker.write_all(VALUE.as_bytes())
    };
    Builder::new().name("origin".into()).spawn(move || {
        for asker in listener.incoming().flatten() {
            made.fetch_add(1, Ordering::Relaxed);
            // Who cannot be served gets no value, and says so.
            drop(Builder::new().spawn(move || make(asker)));
        }
    })?;
    Ok(address)
}

/// One of the processes: `words` are the addresses of the origin and of nodes. It reads keys, has its callers ask for each, and tells how many got no value.
pub(crate) fn call(words: &[&str]) -> anyhow::Result<()> {
    let [origin, nodes @ ..] = words else { anyhow::bail!("`bench library` starts this") };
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
            let without = ask(&client, &key, origin).await?;
            writeln!(std::io::stdout(), "{without}")?;
        }
        Ok(())
    })
}

/// Has the callers of one process ask for `key`; how many got no value.
async fn ask(client: &Client, key: &str, origin: SocketAddr) -> anyhow::Result<usize> {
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
