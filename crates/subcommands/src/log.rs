//! The server's log: `tracing` events, written to standard error or a file as text or JSON.
//!
//! A separate thread does the writing. The cluster thread logs too, and if it blocked on a full
//! pipe it would miss heartbeats and cause a failover. Lines are dropped instead, and counted.

mod repeats;

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use ringhold::settings::ConfigFile;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, reload};

use crate::bench::clock;
use repeats::{Repeats, WINDOW};

/// Maximum number of lines that wait to be written.
const QUEUED_MAX: usize = 1024;
/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The levels by their names in Redis.
pub(crate) const REDIS_LEVELS: [(&str, Level); 5] = [
    ("nothing", Level::ERROR),
    ("warning", Level::WARN),
    ("notice", Level::INFO),
    ("debug", Level::DEBUG),
    ("verbose", Level::DEBUG),
];

static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// The logging flags of `serve`.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct LogArgs {
    /// Least severe level to log: error, warn, info, debug or trace [default: info]
    #[arg(long, env = "RINGHOLD_LOG_LEVEL", value_name = "LEVEL")]
    log_level: Option<Level>,
    /// Log format; json writes one object per line [default: text]
    #[arg(long, env = "RINGHOLD_LOG_FORMAT", value_name = "FORMAT")]
    log_format: Option<Format>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
}

impl LogArgs {
    /// Takes the values that the flags do not set from `file`.
    pub(crate) fn or_file(self, file: &ConfigFile) -> Self {
        let level = file.log_level.as_deref().and_then(|name| name.parse().ok());
        let format = file.log_format.as_deref().and_then(|name| Format::from_str(name, false).ok());
        Self { log_level: self.log_level.or(level), log_format: self.log_format.or(format) }
    }

    pub(crate) fn level(self) -> Level {
        self.log_level.unwrap_or(Level::INFO)
    }

    pub(crate) fn redis_level(self) -> &'static str {
        REDIS_LEVELS.iter().find(|it| it.1 == self.level()).map_or("debug", |it| it.0)
    }

    pub(crate) fn is_json(self) -> bool {
        self.log_format == Some(Format::Json)
    }
}

enum Message {
    Line(Vec<u8>),
    /// Asks for a reply once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// The sending side of the queue. The subscriber writes each line with a single call.
#[derive(Clone)]
struct Queue {
    sender: SyncSender<Message>,
    dropped: Arc<AtomicU64>,
}

impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.sender.try_send(Message::Line(line.to_vec())).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The installed log. Dropping it waits for the queued lines.
pub(crate) struct Log(SyncSender<Message>);

impl Log {
    /// Installs the process's subscriber. Events of other crates are not logged.
    ///
    /// If `logfile` cannot be opened, it is cleared, and the log goes to standard error.
    pub(crate) fn install(args: LogArgs, logfile: &mut Option<PathBuf>) -> anyhow::Result<Self> {
        let error = logfile.as_deref().and_then(|path| open(path).err());
        let failure = error.and_then(|error| Some((logfile.take()?, error)));
        let path = logfile.clone();
        let (sender, receiver) = sync_channel(QUEUED_MAX);
        let queue = Queue { sender: sender.clone(), dropped: Arc::default() };
        let dropped = Arc::clone(&queue.dropped);
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread
            .spawn(move || write_lines(&receiver, &dropped, path.as_deref()))
            .context("cannot start the log")?;

        let (filter, handle) = reload::Layer::new(filter(args.level()));
        FILTER.get_or_init(|| handle);
        let layer =
            tracing_subscriber::fmt::layer().with_target(false).with_writer(move || queue.clone());
        let registry = tracing_subscriber::registry().with(filter);
        if args.is_json() {
            registry.with(layer.json().flatten_event(true).with_span_list(false)).try_init()?;
        } else {
            registry.with(layer).try_init()?;
        }
        if let Some((path, error)) = failure {
            tracing::warn!(
                "logging here, because the logfile {} cannot be opened: {error}",
                path.display()
            );
        }
        Ok(Self(sender))
    }

    /// Waits until the queued lines are written.
    pub(crate) fn flush(&self) {
        let (done, flushed) = sync_channel(1);
        if self.0.try_send(Message::Flush(done)).is_ok() {
            let _is_flushed = flushed.recv_timeout(FLUSH_TIMEOUT).is_ok();
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.flush();
    }
}

fn filter(level: Level) -> Targets {
    Targets::new().with_target("ringhold", level)
}

/// Changes the level of the installed log to one of [`REDIS_LEVELS`].
pub(crate) fn set_redis_level(name: &str) {
    if let Some((handle, (_, level))) =
        FILTER.get().zip(REDIS_LEVELS.iter().find(|it| it.0 == name))
    {
        handle.reload(filter(*level)).expect("the subscriber stays installed");
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(path)
}

/// Opens the file for each line, because `logrotate` moves that of Redis without sending a signal.
fn write_line(line: &[u8], path: Option<&Path>) {
    if path.is_none_or(|path| open(path).and_then(|mut it| it.write_all(line)).is_err()) {
        // This failure cannot be reported anywhere.
        drop(io::stderr().write_all(line));
    }
}

fn write_lines(receiver: &Receiver<Message>, dropped: &AtomicU64, path: Option<&Path>) {
    let (mut repeats, mut window_start) = (Repeats::default(), clock::now());
    loop {
        let message = receiver.recv_timeout(WINDOW);
        if clock::now().duration_since(window_start) >= WINDOW {
            window_start = clock::now();
            if let count @ 1.. = repeats.end_window() {
                tracing::warn!("suppressed {count} repeats of recent log lines");
            }
        }
        match message {
            Ok(Message::Line(line)) if repeats.admit(&line) => write_line(&line, path),
            Ok(Message::Line(_)) | Err(RecvTimeoutError::Timeout) => {}
            Ok(Message::Flush(done)) => drop(done.try_send(()).ok()),
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let count = dropped.swap(0, Relaxed);
        if count > 0 {
            tracing::warn!("dropped {count} log lines because standard error was blocked");
        }
    }
}
