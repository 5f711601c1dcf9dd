//! Receives the changes of one primary on a thread of its own, and reconnects until it is dropped.

use std::fs::File;
use std::io::Write as _;
use std::sync::{Arc, Weak};
use std::thread::Thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use ringhold_wire::rdb::RdbError;
use ringhold_wire::rdb::sync::{Decoder, Piece};

use super::spool::Spool;
use crate::transfer::connection::{Connection, Reply, encoded, field, number, shown};
use crate::transfer::dialer::Server;
use crate::transfer::input::temporary_file;
use crate::transfer::pacer::now;
use crate::transfer::servers::{Servers, Slots};

/// The timeout of a read, after which the link reports its progress.
const TICK: Duration = Duration::from_millis(50);
/// A report is repeated at this interval, so that the source keeps the connection.
const REPORT_PERIOD: Duration = Duration::from_secs(1);
/// A source sends a ping at least every ten seconds, and itself gives up after a minute.
const SILENCE_MAX: Duration = Duration::from_secs(70);
const RECONNECT_DELAY: Duration = Duration::from_millis(300);

/// The start of a copy, which replaces all earlier data of the primary.
pub(super) struct Start {
    /// The snapshot and its offset. Without one, the server is scanned.
    pub(super) snapshot: Option<(File, u64)>,
    /// Whether the server may lack data that it had at the previous start.
    pub(super) has_lost_data: bool,
}

/// What the link and its follower exchange.
#[derive(Default)]
pub(super) struct Shared {
    /// The bytes in `spool` come after this start.
    pub(super) start: Option<Start>,
    pub(super) spool: Spool,
    /// The server, and the id of its history, as of the last connection.
    pub(super) origin: Option<(Server, String)>,
    /// The number of connections so far.
    pub(super) connection_count: u64,
    /// The reason why there is no connection.
    pub(super) outage: Option<String>,
    /// The reason why the link has given up.
    pub(super) failure: Option<anyhow::Error>,
    /// A message for the user.
    pub(super) note: Option<String>,
    /// Set by the follower: the offset to acknowledge, or with notifications, the number that the
    /// server is to echo in the stream.
    pub(super) position: u64,
    /// Set by the follower to request a new start.
    pub(super) wants_start: bool,
    /// Set by the follower if another server has become the primary.
    pub(super) wants_reconnect: bool,
}

/// An error that another connection would not avoid.
#[derive(Debug)]
struct Fatal;

impl std::fmt::Display for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("cannot follow the source")
    }
}

struct Link {
    servers: Servers,
    slots: Slots,
    shared: Weak<Mutex<Shared>>,
    follower: Thread,
    /// The id of the history, and the offset that has been received.
    received: Option<(String, u64)>,
    uses_notifications: bool,
    heard_at: Instant,
    /// The `run_id` of the server whose stream was last relayed, and the end of that stream.
    relayed: Option<(String, Instant)>,
}

/// Starts a link, which ends once the result is dropped.
pub(super) fn start(servers: &Servers, slots: &Slots) -> anyhow::Result<Arc<Mutex<Shared>>> {
    let shared = Arc::default();
    let link = Link {
        servers: servers.clone(),
        slots: slots.clone(),
        shared: Arc::downgrade(&shared),
        follower: std::thread::current(),
        received: None,
        uses_notifications: false,
        heard_at: now(),
        relayed: None,
    };
    std::thread::Builder::new().name("link".to_owned()).spawn(move || link.run())?;
    Ok(shared)
}

impl Link {
    fn run(mut self) {
        loop {
            let Err(error) = self.connect() else { continue };
            let is_fatal = error.is::<Fatal>();
            let told = self.update(|shared| match is_fatal {
                true => shared.failure = Some(error),
                false => shared.outage = Some(format!("{error:#}")),
            });
            if told.is_err() || is_fatal {
                return;
            }
            std::thread::park_timeout(RECONNECT_DELAY);
        }
    }

    /// Fails once the follower is gone.
    fn update<T>(&self, change: impl FnOnce(&mut Shared) -> T) -> anyhow::Result<T> {
        let result = change(&mut self.shared.upgrade().context(Fatal)?.lock());
        Ok(result)
    }

    /// Serves one connection. Returns `Ok` if the next one should follow at once.
    fn connect(&mut self) -> anyhow::Result<()> {
        self.servers = self.servers.refreshed()?;
        let server = self.servers.primary(&self.slots).context("slots of the source have moved")?;
        let (mut connection, info) = server.connect()?;
        ensure!(field(&info, "loading") != Some("1"), "the source is loading its data");
        let has_lost_data = self.has_lost_data(&info);
        let start = if self.uses_notifications {
            self.subscribe(&mut connection)?;
            let id = field(&info, "run_id").unwrap_or_default();
            Some(self.begin(id, None, has_lost_data))
        } else {
            match self.synchronize(&mut connection, has_lost_data)? {
                _ if self.uses_notifications => return Ok(()),
                start => start,
            }
        };
        let id = self.received.as_ref().map(|it| it.0.clone()).unwrap_or_default();
        self.update(|shared| {
            if let Some(mut start) = start {
                start.has_lost_data |= shared.start.as_ref().is_some_and(|it| it.has_lost_data);
                (shared.start, shared.spool) = (Some(start), Spool::default());
                shared.wants_start = false;
                shared.position *= u64::from(self.uses_notifications);
            }
            (shared.origin, shared.outage) = (Some((server, id)), None);
            shared.wants_reconnect = false;
            shared.connection_count += 1;
        })?;
        let result = self.relay(&mut connection);
        self.relayed = Some((field(&info, "run_id").unwrap_or_default().to_owned(), self.heard_at));
        result
    }

    /// Returns whether the server is neither the previous one nor a replica that took over from it.
    fn has_lost_data(&self, info: &str) -> bool {
        let Some((run_id, ended_at)) = &self.relayed else { return false };
        if field(info, "run_id").unwrap_or_default() == run_id {
            return false;
        }
        let uptime = number(info, "uptime_in_seconds").unwrap_or(0_u64);
        let history = self.received.as_ref().map(|it| &*it.0);
        let is_related =
            ["master_replid", "master_replid2"].iter().any(|it| field(info, it) == history);
        let is_empty = info.contains("# Keyspace") && !info.contains(":keys=");
        let has_restarted = uptime <= (now() - *ended_at).as_secs() + 1;
        has_restarted || if self.uses_notifications { is_empty } else { !is_related }
    }

    fn begin(&mut self, id: &str, snapshot: Option<(File, u64)>, has_lost_data: bool) -> Start {
        let offset = snapshot.as_ref().map_or(0, |it| it.1);
        self.received = Some((id.to_owned(), offset));
        Start { snapshot, has_lost_data }
    }

    /// Becomes a replica. Returns `None` if the stream continues, or if replication is forbidden.
    fn synchronize(
        &mut self,
        connection: &mut Connection,
        has_lost_data: bool,
    ) -> anyhow::Result<Option<Start>> {
        connection.request(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Valkey 9 sends the TTLs of hash fields only to a replica that claims its version.
        connection.request(&[b"REPLCONF", b"version", b"9.0.0"])?;
        let (id, offset) = match &self.received {
            Some((id, offset)) if !self.update(|it| it.wants_start)? => {
                (&**id, (offset + 1).to_string())
            }
            _ => ("?", "-1".to_owned()),
        };
        connection.send(&encoded(&[b"PSYNC", id.as_bytes(), offset.as_bytes()]))?;
        connection.set_read_timeout(TICK)?;
        self.heard_at = now();
        let (mut decoder, mut snapshot) = (Decoder::default(), None);
        loop {
            let (piece, len) = match decoder.decode(connection.unread()) {
                Err(RdbError::Truncated) => {
                    self.wait(connection)?;
                    continue;
                }
                decoded => decoded.context(Fatal)?,
            };
            match (piece, &mut snapshot) {
                (Piece::Refused(text), _) => return self.refused(&shown(text)).map(|()| None),
                (Piece::Resumed { id }, _) => {
                    let (known, _) =
                        self.received.as_mut().context("the source resumed nothing")?;
                    id.inspect(|id| (*id).clone_into(known));
                    connection.consume(len);
                    return Ok(None);
                }
                (Piece::Snapshot { id, offset }, _) => {
                    snapshot = Some((id.to_owned(), temporary_file().context(Fatal)?, offset));
                }
                (Piece::File(bytes), Some((_, file, _))) => {
                    let written = file.write_all(bytes);
                    written
                        .context("cannot store the snapshot: make room in TMPDIR")
                        .context(Fatal)?;
                }
                (Piece::End, Some(_)) => {
                    connection.consume(len);
                    let begin = |(id, file, offset): (String, _, _)| {
                        self.begin(&id, Some((file, offset)), has_lost_data)
                    };
                    return Ok(snapshot.map(begin));
                }
                (Piece::Skipped | Piece::File(_) | Piece::End, _) => {}
            }
            connection.consume(len);
        }
    }

    fn refused(&mut self, text: &str) -> anyhow::Result<()> {
        let is_transient = ["NOMASTERLINK", "LOADING", "BUSY", "ERR BGSAVE", "ERR Can't SYNC"];
        if self.received.is_some() || is_transient.iter().any(|code| text.starts_with(code)) {
            bail!("the source refused PSYNC: {text}");
        }
        self.uses_notifications = true;
        let text = text.split(", with args").next().unwrap_or_default();
        let note = format!(
            "warning: the source refuses replication ({text}), so its keyspace notifications are \
             followed. Each write copies its whole key, and consumer groups are brought up to date \
             at the cut-over"
        );
        self.update(|shared| shared.note = Some(note))
    }

    fn subscribe(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        let setting = connection.request(&[b"CONFIG", b"GET", b"notify-keyspace-events"])?;
        let classes = setting.property("notify-keyspace-events").map(Reply::text);
        let has = |class| classes.as_ref().is_none_or(|all| all.contains(class));
        if !(has('K') || has('E')) || !(has('A') || "g$lshzxet".chars().all(has)) {
            let why = "it refuses replication and publishes too few keyspace notifications: run \
                       `CONFIG SET notify-keyspace-events EA` on it, or set that parameter in its service";
            return Err(anyhow::Error::msg(why).context(Fatal));
        }
        let pattern: &[u8] =
            if classes.is_some() && has('E') { b"__keyevent@*" } else { b"__key*" };
        if let Reply::Error(text) = connection.request(&[b"PSUBSCRIBE", pattern])? {
            let why = format!("it refuses PSYNC and PSUBSCRIBE ({text}): allow one of them");
            return Err(anyhow::Error::msg(why).context(Fatal));
        }
        self.heard_at = now();
        connection.set_read_timeout(TICK)
    }

    fn wait(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        if connection.fill()? {
            self.heard_at = now();
        }
        ensure!(
            now() < self.heard_at + SILENCE_MAX,
            "the source has been silent for over a minute"
        );
        self.update(|_| ())
    }

    /// Moves the stream to the spool, and the follower's position to the source.
    fn relay(&mut self, connection: &mut Connection) -> anyhow::Result<()> {
        let mut reported: Option<(u64, Instant)> = None;
        loop {
            let bytes = connection.unread();
            let (position, must_end, written) = self.update(|shared| {
                let written = if bytes.is_empty() { Ok(()) } else { shared.spool.write(bytes) };
                (shared.position, shared.wants_start || shared.wants_reconnect, written)
            })?;
            written.context(Fatal)?;
            if let (len @ 1.., Some((_, offset))) = (bytes.len(), &mut self.received) {
                *offset += len as u64;
                connection.consume(len);
                self.follower.unpark();
            }
            if must_end {
                return Ok(());
            }
            let is_due =
                |(last, at)| now() >= at + if last == position { REPORT_PERIOD } else { TICK };
            if reported.is_none_or(is_due) {
                let number = position.to_string();
                connection.send(&match self.uses_notifications {
                    true => encoded(&[b"PING", number.as_bytes()]),
                    false => encoded(&[b"REPLCONF", b"ACK", number.as_bytes()]),
                })?;
                reported = Some((position, now()));
            }
            self.wait(connection)?;
        }
    }
}
