//! The Ringhold node that receives the keys: its address, limits and clock.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use ringhold_types::limits::VALUE_LEN_DEFAULT;

use super::ImportArgs;
use super::connection::{Connection, Dialer, Reply, field, host_and_port};
use super::pacer::{Pacer, now};
use crate::access::{first_usable, parse_endpoint};
use crate::client::{Client, ClientArgs};

const DEFAULT_PORT: u16 = 7379;
/// The codes of the errors of a command that did not run and may succeed later.
pub(super) const NOT_EXECUTED: &[&str] = &["TRYAGAIN", "CLUSTERDOWN", "NOREPLICAS", "LOADING"];

/// Returns the text of an error that a failover can cause.
pub(super) fn transient_error(reply: &Reply) -> Option<&str> {
    let Reply::Error(text) = reply else { return None };
    (reply.has_code(NOT_EXECUTED) || reply.has_code(&["INDOUBT"])).then_some(text)
}

pub(super) struct Target {
    pub(super) connection: Connection,
    /// The node's `--max-value`.
    pub(super) value_len_max: usize,
    /// The first reply to `INFO`, its arrival, and the node's Unix time in it.
    info: String,
    connected: Instant,
    connected_ms: i64,
    /// The evictions of each node at that time.
    evictions: String,
}

impl Target {
    pub(super) fn connect(args: &ImportArgs) -> anyhow::Result<Self> {
        first_usable(&args.endpoint, |endpoint| Self::connect_to(endpoint, args))
    }

    fn connect_to(endpoint: &str, args: &ImportArgs) -> anyhow::Result<Self> {
        let url = parse_endpoint(endpoint)?;
        ensure!(
            !(url.is_resp && url.address.contains('/')),
            "--endpoint has a path: select a database with --db FROM:TO"
        );
        let (host, port) = host_and_port(url.address.split('/').next().unwrap_or_default());
        let port =
            if url.is_resp { port.unwrap_or(DEFAULT_PORT) } else { resp_port(endpoint, args)? };
        let (mut connection, info) =
            Dialer::new(url, &args.access, "--")?.connect(&format!("{host}:{port}"))?;
        let connected = now();
        ensure!(
            field(&info, "ringhold_version").is_some()
                && field(&info, "cluster_enabled") == Some("0"),
            "{} is not the --resp port of a Ringhold node: check --endpoint",
            connection.name
        );
        let micros: Option<i64> = field(&info, "server_time_usec").and_then(|it| it.parse().ok());
        let connected_ms = micros.context("the node reports no time in INFO")? / 1000;
        // The user may lack the permission.
        let setting = connection.call(&[b"CONFIG", b"GET", b"proto-max-bulk-len"]).ok();
        let value_len_max = setting
            .and_then(|it| it.elements().get(1)?.text().parse().ok())
            .unwrap_or(VALUE_LEN_DEFAULT);
        let evictions = evictions(&mut connection)?;
        Ok(Self { connection, value_len_max, info, connected, connected_ms, evictions })
    }

    /// Returns the time on the node, so that this machine's clock does not affect any TTL.
    pub(super) fn unix_ms(&self) -> i64 {
        let elapsed_ms = i64::try_from((now() - self.connected).as_millis()).unwrap_or(i64::MAX);
        self.connected_ms.saturating_add(elapsed_ms)
    }

    /// Returns whether a reply to `INFO` comes from this node.
    pub(super) fn is_described_by(&self, info: &str) -> bool {
        field(info, "run_id") == field(&self.info, "run_id")
    }

    /// Returns the number of keys that all nodes have evicted since the import began.
    pub(super) fn evicted_count(&mut self) -> anyhow::Result<u64> {
        let parse = |count: &str| count.parse().unwrap_or(0_u64);
        let now = evictions(&mut self.connection)?;
        let counts = now
            .lines()
            .filter(|it| it.starts_with("evicted_keys"))
            .filter_map(|it| it.split_once(':'));
        Ok(counts
            .map(|(name, it)| {
                parse(it).saturating_sub(field(&self.evictions, name).map_or(0, parse))
            })
            .sum())
    }

    /// Sends encoded commands, and returns their replies.
    pub(super) fn pipeline(&mut self, commands: &[Vec<u8>]) -> anyhow::Result<Vec<Reply>> {
        self.connection.send(&commands.concat())?;
        commands.iter().map(|_| self.connection.receive()).collect()
    }

    /// Runs commands that may be repeated in any order, until none has a transient error.
    pub(super) fn run_idempotent(
        &mut self,
        commands: &[Vec<u8>],
        pacer: &Pacer,
    ) -> anyhow::Result<Vec<Reply>> {
        let (mut replies, start) = (self.pipeline(commands)?, now());
        while let Some(error) = replies.iter().find_map(transient_error) {
            pacer.back_off(start, error)?;
            let failed =
                replies.iter_mut().zip(commands).filter(|it| transient_error(it.0).is_some());
            let (failed, again): (Vec<_>, Vec<_>) = failed.map(|it| (it.0, it.1.clone())).unzip();
            failed.into_iter().zip(self.pipeline(&again)?).for_each(|(old, new)| *old = new);
        }
        Ok(replies)
    }
}

/// Returns a line for each node, or on release 0.1.0 for the connected one.
fn evictions(connection: &mut Connection) -> anyhow::Result<String> {
    let all = connection.call(&[b"INFO", b"evictions"])?.text();
    Ok(if all.is_empty() { connection.call(&[b"INFO", b"stats"])?.text() } else { all })
}

/// Requests the node's RESP port over HTTP.
fn resp_port(endpoint: &str, args: &ImportArgs) -> anyhow::Result<u16> {
    let (endpoint, access) = (endpoint.to_owned(), args.access.clone());
    let client =
        Client::new(&ClientArgs { endpoint, access, namespace: String::new(), json: false })?;
    let node = client.try_get_json("/v1/node")?;
    let port = node["listeners"]["resp"][0].as_str().and_then(|address| host_and_port(address).1);
    port.context("the node announces no RESP port: use --endpoint redis://HOST:PORT")
}
