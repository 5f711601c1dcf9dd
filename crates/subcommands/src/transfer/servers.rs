//! Finds the servers of a source: a standalone server, the primary that Sentinel names, or the
//! primaries of a cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::{Context as _, ensure};
use ringhold_types::slot::Slot;

use super::Sink;
use super::connection::{Connection, Reply, address_of, field, host_and_port, number, shown};
use super::dialer::Server;
use super::flags::{CopyArgs, ImportArgs};
use super::report::progress_bar;
use super::scan::Reader;
use super::sentinel::{Sentinels, is_sentinel};

/// The slots of one primary. A standalone server has no ranges, and every key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slots(Vec<(i64, i64)>);

impl Slots {
    pub(super) fn is_all(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        let slot = i64::from(Slot::of_key(key).number());
        self.is_all() || self.0.iter().any(|it| RangeInclusive::new(it.0, it.1).contains(&slot))
    }
}

#[derive(Clone)]
pub(super) struct Servers {
    seed: Server,
    /// The address of each primary. A failover changes an address, and resharding the slots.
    pub(super) primaries: BTreeMap<Slots, String>,
    /// The addresses of all nodes of a cluster, including replicas.
    nodes: Vec<String>,
    sentinels: Option<Sentinels>,
}

impl Servers {
    /// Like [`Self::discover`], but `seed` may also be a sentinel.
    pub(super) fn of_source(seed: &Server, args: &ImportArgs) -> anyhow::Result<Self> {
        let (name, file) = (args.source_sentinel.as_deref(), &args.source_sentinel_password_file);
        // Sentinels often have another password than their servers, or none.
        let other = seed.with_password(file.clone())?;
        let (first, info) = match file.as_ref().map_or(seed, |_| &other).connect() {
            Ok((_, info)) => (if file.is_some() { other } else { seed.clone() }, info),
            Err(error) if format!("{error:#}").contains("refused AUTH") => {
                let (_, info) =
                    other.connect().ok().filter(|it| is_sentinel(&it.1)).ok_or_else(|| {
                        error.context(
                            "cannot log in (a sentinel takes --source-sentinel-password-file)",
                        )
                    })?;
                (other, info)
            }
            Err(error) => return Err(error),
        };
        if is_sentinel(&info) {
            return Self::of_sentinels(seed, Sentinels::discover(first, name)?);
        }
        ensure!(name.is_none(), "--source-sentinel needs the URL of a sentinel as the source");
        Self::discover(seed)
    }

    fn of_sentinels(seed: &Server, mut sentinels: Sentinels) -> anyhow::Result<Self> {
        let primaries = BTreeMap::from([(Slots::default(), sentinels.primary()?)]);
        Ok(Self { seed: seed.clone(), primaries, nodes: Vec::new(), sentinels: Some(sentinels) })
    }

    /// Returns the source as the user has named it, without credentials.
    pub(super) fn name(&self) -> String {
        let service = self.sentinels.as_ref().map(|it| format!("/{}", it.name));
        shown((self.seed.address.clone() + &service.unwrap_or_default()).as_bytes())
    }

    /// Connects to one of the primaries.
    pub(super) fn connect_to_primary(&self) -> anyhow::Result<Connection> {
        let address = self.primaries.values().next().context("the source has no primary")?;
        Ok(self.seed.at(address).connect()?.0)
    }

    /// Returns whether Sentinel has replaced `server`, which may not know that yet.
    pub(super) fn has_deposed(&self, server: &Server) -> bool {
        self.sentinels.is_some() && self.primaries.values().all(|it| *it != server.address)
    }

    pub(super) fn discover(seed: &Server) -> anyhow::Result<Self> {
        let (mut source, info) = seed.connect()?;
        let mut servers = Self {
            seed: seed.clone(),
            primaries: BTreeMap::new(),
            nodes: Vec::new(),
            sentinels: None,
        };
        if field(&info, "cluster_enabled") != Some("1") {
            servers.primaries.insert(Slots::default(), seed.address.clone());
            return Ok(servers);
        }
        let mut ranges: BTreeMap<String, Slots> = BTreeMap::new();
        for range in source.call(&[b"CLUSTER", b"SLOTS"])?.elements() {
            let [Reply::Integer(first), Reply::Integer(last), nodes @ ..] = range.elements() else {
                continue;
            };
            let addresses = Vec::from_iter(nodes.iter().filter_map(|it| node_address(it, seed)));
            let primary =
                addresses.first().context("CLUSTER SLOTS lists a range without a node")?;
            ranges.entry(primary.clone()).or_default().0.push((*first, *last));
            servers.nodes.extend(addresses);
        }
        ensure!(!ranges.is_empty(), "{} lists no owners in CLUSTER SLOTS", source.name);
        for (address, mut slots) in ranges {
            slots.0.sort_unstable();
            servers.primaries.insert(slots, address);
        }
        servers.nodes.sort_unstable();
        servers.nodes.dedup();
        Ok(servers)
    }

    /// Finds the servers again, through any node that responds.
    pub(super) fn refreshed(&self) -> anyhow::Result<Self> {
        if let Some(sentinels) = &self.sentinels {
            return Self::of_sentinels(&self.seed, sentinels.clone());
        }
        Self::discover(&self.seed).or_else(|error| {
            self.nodes.iter().find_map(|it| Self::discover(&self.seed.at(it)).ok()).ok_or(error)
        })
    }

    pub(super) fn has_same_slots(&self, other: &Self) -> bool {
        self.primaries.keys().eq(other.primaries.keys())
    }

    pub(super) fn primary(&self, slots: &Slots) -> Option<Server> {
        self.primaries.get(slots).map(|address| self.seed.at(address))
    }

    /// Fails unless every primary can be read. Returns the reply to `INFO` of each.
    pub(super) fn check(&self) -> anyhow::Result<Vec<String>> {
        let check = |address: &String| {
            let (mut source, info) = self.seed.at(address).connect()?;
            check_state(&info)?;
            ensure!(
                !is_migrating(&mut source, &info)?,
                "a slot of {} is migrating: finish the migration first",
                source.name
            );
            Ok(info)
        };
        self.primaries.values().map(check).collect()
    }

    /// Passes the selected keys and the function libraries of all primaries to `sink`.
    pub(super) fn read(&self, sink: &mut dyn Sink) -> anyhow::Result<()> {
        let before = self.check()?;
        let counts =
            before.iter().flat_map(|info| key_counts(info, &sink.job().args).into_values());
        let total = Vec::from_iter(counts).into_iter().fold(0, u64::saturating_add);
        let bar = progress_bar("reading", "{human_pos}/{human_len} keys", total);
        for address in self.primaries.values() {
            Reader::connect(&self.seed.at(address), sink.unix_ms())?.read_all(sink, &bar)?;
        }
        // A Ringhold cluster reports no writes, and the node that was asked first may be gone.
        if before.iter().any(|info| field(info, "ringhold_version").is_some()) {
            return Ok(());
        }
        ensure!(
            self.has_same_slots(&self.refreshed()?),
            "slots of the source have moved, so keys may have been missed"
        );
        let counts = before.iter().zip(self.check()?).map(|(before, after)| writes(before, &after));
        let what = "writes that changed the source meanwhile, so keys may be stale (use --follow)";
        sink.job().report.warn(what, counts.sum());
        Ok(())
    }
}

fn node_address(node: &Reply, seed: &Server) -> Option<String> {
    let [host, Reply::Integer(port), ..] = node.elements() else { return None };
    Some(match host.text().as_str() {
        "" => format!("{}:{port}", host_and_port(&seed.address).0),
        host => address_of(host, port),
    })
}

/// Returns whether a slot is moving to or from `source`, which `CLUSTER SLOTS` does not show.
fn is_migrating(source: &mut Connection, info: &str) -> anyhow::Result<bool> {
    if field(info, "cluster_enabled") != Some("1") {
        return Ok(false);
    }
    let nodes = source.call(&[b"CLUSTER", b"NODES"])?.text();
    Ok(nodes.contains("->-") || nodes.contains("-<-"))
}

fn check_state(info: &str) -> anyhow::Result<()> {
    ensure!(
        field(info, "loading") != Some("1"),
        "the source is still loading its data: wait for it"
    );
    ensure!(
        field(info, "master_link_status") != Some("down"),
        "the source is a replica that is not in sync: wait for it, or use its primary"
    );
    Ok(())
}

/// Returns the number of keys in each selected database that may have any. Some services list no
/// databases, and a Ringhold node may have incomplete counts.
pub(super) fn key_counts(info: &str, args: &CopyArgs) -> BTreeMap<u64, u64> {
    let mut counts = BTreeMap::new();
    if field(info, "ringhold_version").is_some() && field(info, "cluster_enabled") == Some("0") {
        counts.extend((0..ringhold_types::limits::DATABASES.into()).map(|it| (it, 0)));
    } else if !info.contains("# Keyspace") {
        let pairs = args.database_pairs();
        let is_all = pairs.len() == usize::from(ringhold_types::limits::DATABASES);
        counts.extend(pairs.into_iter().map(|it| (it.0, 0)).filter(|it| !is_all || it.0 == 0));
    }
    counts.extend(info.lines().filter_map(|line| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((number.parse::<u64>().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
    }));
    counts.retain(|database, _| args.target_database(*database).is_some());
    counts
}

/// Returns the number of changes between two replies to `INFO`. A save resets the counter, and then
/// at least one change is assumed.
pub(super) fn writes(before: &str, after: &str) -> u64 {
    let changes = |info| number(info, "rdb_changes_since_last_save").unwrap_or(0_u64);
    if ["rdb_last_save_time", "rdb_saves"].iter().all(|it| field(before, it) == field(after, it)) {
        changes(after).abs_diff(changes(before))
    } else {
        changes(after).max(1)
    }
}
