//! A server that keys are copied to or from: its limits and clock, and reconnection through a
//! failover.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use ringhold_types::limits::VALUE_LEN_DEFAULT;

use super::connection::{Connection, Reply, encoded, field, number};
use super::dialer::Server;
use super::pacer::{Pacer, now};
use super::report::Report;

/// The codes of the errors of a command that did not run and may succeed later.
pub(super) const NOT_EXECUTED: &[&str] = &["TRYAGAIN", "CLUSTERDOWN", "NOREPLICAS", "LOADING"];

/// Returns the text of an error that a failover can cause.
pub(super) fn transient_error(reply: &Reply) -> Option<&str> {
    let Reply::Error(text) = reply else { return None };
    (reply.has_code(NOT_EXECUTED) || reply.has_code(&["INDOUBT"])).then_some(text)
}

/// The time on a server, so that this machine's clock does not affect any TTL.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    read_at: Instant,
    read_ms: i64,
}

impl Clock {
    /// Takes the time from a reply to `INFO` that has just arrived. Redis before 6.2 reports none.
    pub(super) fn of(info: &str) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the server has no time to offer")]
        let local = || std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).ok();
        let micros =
            number(info, "server_time_usec").or_else(|| local()?.as_micros().try_into().ok());
        Self { read_at: now(), read_ms: micros.unwrap_or(0_i64) / 1000 }
    }

    pub(super) fn unix_ms(self) -> i64 {
        let elapsed_ms = i64::try_from((now() - self.read_at).as_millis()).unwrap_or(i64::MAX);
        self.read_ms.saturating_add(elapsed_ms)
    }
}

pub(super) struct Target {
    pub(super) connection: Connection,
    pub(super) clock: Clock,
    /// The longest string that the server accepts.
    pub(super) value_len_max: usize,
    /// The first reply to `INFO`.
    pub(super) info: String,
    /// The nodes to reconnect to. The first is the connected one.
    nodes: Vec<Server>,
    /// The evictions of each node at the start.
    evictions: String,
    /// The writes of other clients on each node at the start. Only Ringhold reports them.
    writers: String,
    /// The import that the connection writes for.
    import: Option<u64>,
}

impl Target {
    pub(super) fn connect(server: &Server) -> anyhow::Result<Self> {
        let (mut connection, info) = server.connect()?;
        let clock = Clock::of(&info);
        // The user may lack the permission.
        let setting = connection.request(&[b"CONFIG", b"GET", b"proto-max-bulk-len"])?;
        let default =
            if field(&info, "ringhold_version").is_some() { VALUE_LEN_DEFAULT } else { 512 << 20 };
        let value_len_max = setting.elements().get(1).and_then(|it| it.text().parse().ok());
        let mut nodes = vec![server.clone()];
        if field(&info, "ringhold_version").is_some() {
            nodes.extend(server.other_sentinels("mymaster", &mut connection)?);
        }
        let (evictions, value_len_max) =
            (evictions(|args| connection.call(args))?, value_len_max.unwrap_or(default));
        let writers = match field(&info, "ringhold_version") {
            Some(_) if mark_as_import(&mut connection)? => {
                connection.call(&[b"INFO", b"writers"])?.text()
            }
            _ => String::new(),
        };
        Ok(Self { connection, clock, value_len_max, info, nodes, evictions, writers, import: None })
    }

    /// Lets this connection and its replacements write to the databases of import `id`.
    pub(super) fn attach(&mut self, id: u64, pacer: &Pacer) -> anyhow::Result<()> {
        self.import = Some(id);
        self.run(&[b"IMPORT", b"ATTACH", id.to_string().as_bytes()], pacer).map(drop)
    }

    /// Returns how many writes other clients have sent since the start, if the server can tell.
    pub(super) fn other_writes(&mut self, pacer: &Pacer) -> anyhow::Result<Option<u64>> {
        if self.writers.is_empty() {
            return Ok(None);
        }
        let later = self.run(&[b"INFO", b"writers"], pacer)?.text();
        Ok(Some(increase("client_writes", &self.writers, &later)))
    }

    pub(super) fn is_ringhold(&self) -> bool {
        field(&self.info, "ringhold_version").is_some()
    }

    /// Returns whether the server was one of several Ringhold nodes at the start.
    pub(super) fn is_cluster(&self) -> bool {
        is_cluster(&self.info)
    }

    /// Returns whether a reply to `INFO` comes from this server, or from a node of its cluster.
    pub(super) fn is_described_by(&self, info: &str) -> bool {
        is_same_data(&self.info, info)
    }

    /// Adds the slots that a Ringhold cluster has lost since the start to the report.
    pub(super) fn report_reset_slots(
        &mut self,
        pacer: &Pacer,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let info = self.run(&[b"INFO", b"cluster"], pacer)?.text();
        let resets = |info| number(info, "ringhold_cluster_slot_resets").unwrap_or(0_u64);
        let count = resets(&info).saturating_sub(resets(&self.info));
        report.lose("slots that lost all replicas meanwhile (copy again)", count);
        Ok(())
    }

    /// Adds what the server has evicted or lost since the start to the report.
    pub(super) fn report_losses(
        &mut self,
        pacer: &Pacer,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        self.report_reset_slots(pacer, report)?;
        let later = evictions(|args| self.run(args, pacer))?;
        let count = increase("evicted_keys", &self.evictions, &later);
        let what = match self.is_ringhold() {
            true => "keys that the nodes evicted meanwhile (raise --memory)",
            false => "keys that the server evicted meanwhile (raise maxmemory)",
        };
        report.lose(what, count);
        Ok(())
    }

    pub(super) fn select(&mut self, database: u64, pacer: &Pacer) -> anyhow::Result<()> {
        if database != self.connection.database {
            self.run(&[b"SELECT", database.to_string().as_bytes()], pacer)?;
            self.connection.database = database;
        }
        Ok(())
    }

    /// Sends `count` encoded commands, and returns their replies. If the connection fails, it is
    /// replaced, and the unanswered commands get the error `INDOUBT`.
    pub(super) fn exchange(
        &mut self,
        commands: &[u8],
        count: usize,
        pacer: &Pacer,
    ) -> anyhow::Result<Vec<Reply>> {
        let (mut replies, connection) = (Vec::with_capacity(count), &mut self.connection);
        let result = connection.send(commands).and_then(|()| {
            (0..count).try_for_each(|_| connection.receive().map(|reply| replies.push(reply)))
        });
        if let Err(error) = result {
            self.reconnect(&format!("{error:#}"), pacer)?;
            replies.resize_with(count, || Reply::Error(format!("INDOUBT {error}")));
        }
        Ok(replies)
    }

    pub(super) fn pipeline(
        &mut self,
        commands: &[Vec<u8>],
        pacer: &Pacer,
    ) -> anyhow::Result<Vec<Reply>> {
        self.exchange(&commands.concat(), commands.len(), pacer)
    }

    /// Runs commands that may be repeated in any order, until none has a transient error.
    pub(super) fn run_idempotent(
        &mut self,
        commands: &[Vec<u8>],
        pacer: &Pacer,
    ) -> anyhow::Result<Vec<Reply>> {
        let (mut replies, start) = (self.pipeline(commands, pacer)?, now());
        while let Some(error) = replies.iter().find_map(transient_error) {
            pacer.back_off(start, error)?;
            let failed =
                replies.iter_mut().zip(commands).filter(|it| transient_error(it.0).is_some());
            let (failed, again): (Vec<_>, Vec<_>) = failed.map(|it| (it.0, it.1.clone())).unzip();
            failed.into_iter().zip(self.pipeline(&again, pacer)?).for_each(|(old, new)| *old = new);
        }
        Ok(replies)
    }

    /// Runs an idempotent command. The reply may be an error that is not transient.
    pub(super) fn request(&mut self, args: &[&[u8]], pacer: &Pacer) -> anyhow::Result<Reply> {
        self.run_idempotent(&[encoded(args)], pacer)?.pop().context("a command has a reply")
    }

    /// Runs an idempotent command, and fails on an error reply.
    pub(super) fn run(&mut self, args: &[&[u8]], pacer: &Pacer) -> anyhow::Result<Reply> {
        let reply = self.request(args, pacer)?;
        if let Reply::Error(text) = reply {
            anyhow::bail!("{} refused {}: {text}", self.connection.name, args[0].escape_ascii());
        }
        Ok(reply)
    }

    /// Passes the keys of the selected database to `visit`, a page at a time.
    pub(super) fn scan(
        &mut self,
        pacer: &Pacer,
        mut visit: impl FnMut(&mut Self, Vec<&[u8]>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut cursor = b"0".to_vec();
        loop {
            pacer.check_interrupt()?;
            let page = self.run(&[b"SCAN", &cursor, b"COUNT", b"1000"], pacer)?;
            let [Reply::Bytes(next), keys] = page.elements() else {
                anyhow::bail!("{} sent an invalid reply to SCAN", self.connection.name);
            };
            visit(self, keys.elements().iter().filter_map(Reply::bytes).collect())?;
            if next == b"0" {
                return Ok(());
            }
            cursor.clone_from(next);
        }
    }

    fn reconnect(&mut self, error: &str, pacer: &Pacer) -> anyhow::Result<()> {
        let start = now();
        loop {
            pacer.back_off(start, error)?;
            self.nodes.rotate_left(1);
            let Ok((mut connection, info)) = self.nodes[0].connect() else { continue };
            ensure!(
                self.is_described_by(&info) || self.nodes.len() > 1,
                "{} has restarted or failed over, so keys may be missing",
                connection.name
            );
            if self.is_described_by(&info)
                && connection.select(self.connection.database).is_ok()
                && (self.writers.is_empty() || mark_as_import(&mut connection).is_ok())
                && self.import.is_none_or(|id| attach(&mut connection, id).is_ok())
            {
                self.connection = connection;
                return Ok(());
            }
        }
    }
}

/// Returns whether two replies to `INFO` come from one process, or from one Ringhold cluster that
/// has outlived the loss of a node.
pub(super) fn is_same_data(first: &str, later: &str) -> bool {
    let agree = |name| field(first, name).is_some() && field(first, name) == field(later, name);
    agree("run_id") || is_cluster(first) && agree("ringhold_cluster_id")
}

fn is_cluster(info: &str) -> bool {
    number(info, "ringhold_cluster_nodes_alive").is_some_and(|it: u64| it > 1)
}

/// Returns a line for each node, or on other servers for the connected one.
fn evictions(mut call: impl FnMut(&[&[u8]]) -> anyhow::Result<Reply>) -> anyhow::Result<String> {
    let all = call(&[b"INFO", b"evictions"])?.text();
    Ok(if all.is_empty() { call(&[b"INFO", b"stats"])?.text() } else { all })
}

/// Returns false if the server lacks the command, or the user the permission.
fn mark_as_import(connection: &mut Connection) -> anyhow::Result<bool> {
    Ok(connection.request(&[b"CLIENT", b"IMPORT-SOURCE", b"ON"])?.bytes().is_some())
}

fn attach(connection: &mut Connection, import: u64) -> anyhow::Result<()> {
    connection.call(&[b"IMPORT", b"ATTACH", import.to_string().as_bytes()]).map(drop)
}

/// Sums the growth of the counters that start with `prefix`, between two replies to `INFO`.
fn increase(prefix: &str, before: &str, after: &str) -> u64 {
    let counts =
        after.lines().filter(|it| it.starts_with(prefix)).filter_map(|it| it.split_once(':'));
    let growth = |(name, count): (&str, &str)| {
        count.parse().unwrap_or(0_u64).saturating_sub(number(before, name).unwrap_or(0))
    };
    counts.map(growth).sum()
}
