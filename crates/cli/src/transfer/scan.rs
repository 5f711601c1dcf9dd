//! Reads running servers with `SCAN`, `DUMP` and `PTTL`.
//!
//! Replication would give a snapshot, but it makes the source fork, and hosted services disable it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow, bail, ensure};
use indicatif::ProgressBar;
use ringhold::client::Url;
use ringhold_wire::rdb::Encoded;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::resp::command::command;

use super::ImportArgs;
use super::connection::{Connection, Dialer, Reply, field, host_and_port, shown};
use super::importer::Importer;
use super::report::{Skip, progress_bar};

const DEFAULT_PORT: u16 = 6379;
/// The source buffers the payloads of a batch, so the number of keys adapts to this many bytes.
const BATCH_LEN: usize = 4 << 20;
const BATCH_KEYS_MAX: usize = 256;

/// The address of the primary of each range of slots.
type Owners = BTreeMap<(i64, i64), String>;

/// A standalone server, or the primaries of a cluster.
pub(super) struct Servers {
    dialer: Dialer,
    seed: String,
    /// `None` for a standalone server.
    owners: Option<Owners>,
    addresses: BTreeSet<String>,
    key_count: u64,
}

impl Servers {
    /// Finds the servers, and fails unless all are reachable.
    pub(super) fn discover(args: &ImportArgs) -> anyhow::Result<Self> {
        let url = Url::parse(&args.source).ok().filter(|url| url.is_resp);
        let url = url.context("invalid source: use redis://HOST:PORT or rediss://HOST:PORT")?;
        ensure!(
            !url.address.contains('/'),
            "the source URL has a path: select databases with --db"
        );
        let (host, port) = host_and_port(url.address);
        let seed = format!("{host}:{}", port.unwrap_or(DEFAULT_PORT));
        let dialer = Dialer::new(url, &args.source_access(), "--source-")?;
        let owners = owners(&dialer, &seed)?;
        let addresses: BTreeSet<_> = match &owners {
            Some(owners) => owners.values().cloned().collect(),
            None => [seed.clone()].into(),
        };
        let mut key_count = 0;
        for address in &addresses {
            let (mut source, info) = dialer.connect(address)?;
            check_no_migration(&mut source, &info)?;
            let counts = databases(&info, args)?.into_values();
            key_count = counts.fold(key_count, u64::saturating_add);
        }
        Ok(Self { dialer, seed, owners, addresses, key_count })
    }

    pub(super) fn copy(&self, importer: &mut Importer<'_>) -> anyhow::Result<()> {
        let bar = progress_bar("importing", "{human_pos}/{human_len} keys", self.key_count);
        for address in &self.addresses {
            let (mut source, info) = self.dialer.connect(address)?;
            ensure!(
                !importer.target.is_described_by(&info),
                "the source is the node of --endpoint"
            );
            for database in databases(&info, importer.args)?.into_keys() {
                source.select(database)?;
                copy_database(&mut source, importer, &bar)?;
            }
            check_no_migration(&mut source, &info)?;
            let library_count = field(&info, "number_of_libraries").and_then(|it| it.parse().ok());
            importer.report.warn("function libraries not imported", library_count.unwrap_or(0));
        }
        importer.flush()?;
        ensure!(
            self.owners.is_none() || self.owners == owners(&self.dialer, &self.seed)?,
            "slots of the source have moved, so keys may have been missed"
        );
        Ok(())
    }
}

/// Fails if a slot is moving to or from `source`, which `CLUSTER SLOTS` does not show.
fn check_no_migration(source: &mut Connection, info: &str) -> anyhow::Result<()> {
    if field(info, "cluster_enabled") == Some("1") {
        let nodes = source.call(&[b"CLUSTER", b"NODES"])?.text();
        let is_moving = nodes.contains("->-") || nodes.contains("-<-");
        ensure!(!is_moving, "a slot of {} is migrating: finish the migration first", source.name);
    }
    Ok(())
}

fn owners(dialer: &Dialer, seed: &str) -> anyhow::Result<Option<Owners>> {
    let (mut source, info) = dialer.connect(seed)?;
    if field(&info, "cluster_enabled") != Some("1") {
        return Ok(None);
    }
    let owner = |range: &Reply| {
        let [Reply::Integer(first), Reply::Integer(last), primary, ..] = range.elements() else {
            return None;
        };
        let [host, Reply::Integer(port), ..] = primary.elements() else { return None };
        let address = match host.text().as_str() {
            "" => format!("{}:{port}", host_and_port(seed).0),
            host if host.contains(':') => format!("[{host}]:{port}"),
            host => format!("{host}:{port}"),
        };
        Some(((*first, *last), address))
    };
    let owners: Option<Owners> =
        source.call(&[b"CLUSTER", b"SLOTS"])?.elements().iter().map(owner).collect();
    let owners = owners.filter(|owners| !owners.is_empty());
    owners.map(Some).ok_or_else(|| anyhow!("{} lists no owners in CLUSTER SLOTS", source.name))
}

/// Returns the number of keys in each selected database that has any.
fn databases(info: &str, args: &ImportArgs) -> anyhow::Result<BTreeMap<u64, u64>> {
    ensure!(
        field(info, "loading") != Some("1"),
        "the source is still loading its data: wait for it"
    );
    ensure!(
        field(info, "master_link_status") != Some("down"),
        "the source is a replica that is not in sync: wait for it, or use its primary"
    );
    ensure!(
        info.contains("# Keyspace"),
        "the source lists no databases: use a data node, not a sentinel or proxy"
    );
    let parse = |line: &str| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((number.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    };
    Ok(info.lines().filter_map(parse).filter(|it| args.target_database(it.0).is_some()).collect())
}

fn copy_database(
    source: &mut Connection,
    importer: &mut Importer<'_>,
    bar: &ProgressBar,
) -> anyhow::Result<()> {
    let (mut cursor, mut batch_keys) = (b"0".to_vec(), 1);
    loop {
        importer.pacer.check_interrupt()?;
        let page = source.call(&[b"SCAN", &cursor, b"COUNT", b"1000"])?;
        let [Reply::Bytes(next), Reply::Array(keys)] = page.elements() else {
            bail!("{} sent an invalid reply to SCAN", source.name);
        };
        let mut keys = keys
            .iter()
            .filter_map(|it| if let Reply::Bytes(key) = it { Some(&key[..]) } else { None })
            .peekable();
        while keys.peek().is_some() {
            let batch = Vec::from_iter(keys.by_ref().take(batch_keys));
            let mean_len = copy_keys(&batch, source, importer, bar)? / batch.len();
            batch_keys = (BATCH_LEN / mean_len.max(1)).clamp(1, BATCH_KEYS_MAX.min(2 * batch_keys));
        }
        if next == b"0" {
            return Ok(());
        }
        cursor.clone_from(next);
    }
}

/// Copies a batch of keys, and returns the length of their payloads.
fn copy_keys(
    keys: &[&[u8]],
    source: &mut Connection,
    importer: &mut Importer<'_>,
    bar: &ProgressBar,
) -> anyhow::Result<usize> {
    let (mut commands, database, mut len) = (Vec::new(), source.database(), 0);
    for key in keys {
        command(&mut commands, &[b"DUMP", key]);
        command(&mut commands, &[b"PTTL", key]);
    }
    // A TTL counts from before the request, so no key outlives its original.
    let sent_ms = importer.target.unix_ms();
    source.send(&commands)?;
    for &key in keys {
        bar.inc(1);
        let skip = match (source.receive()?, source.receive()?) {
            (Reply::Bytes(payload), Reply::Integer(ttl_ms @ -1..)) => {
                len += payload.len();
                let deadline_ms = (ttl_ms >= 0).then(|| sent_ms.saturating_add(ttl_ms));
                match Encoded::from_payload(&payload) {
                    Ok(value) => {
                        importer.add(&Entry { database, key: key.into(), deadline_ms, value })?;
                        continue;
                    }
                    Err(error) => Skip::Failed(error.to_string()),
                }
            }
            (Reply::Null | Reply::Bytes(_), Reply::Integer(_)) => Skip::Expired,
            (reply, _) if reply.has_code(&["MOVED", "ASK"]) => {
                Skip::Failed("the key's slot was moving: run the import again".to_owned())
            }
            (Reply::Error(text), _) | (_, Reply::Error(text)) => {
                ensure!(
                    !text.starts_with("ERR unknown command"),
                    "the source lacks DUMP or PTTL: import an RDB file"
                );
                Skip::Failed(format!("the source replied {text}"))
            }
            _ => bail!("{} sent an invalid reply for {}", source.name, shown(key)),
        };
        importer.report.record(database, key, Err(skip));
    }
    Ok(len)
}
