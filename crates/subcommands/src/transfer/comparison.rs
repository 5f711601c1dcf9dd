//! Compares a source with Ringhold before an import, and reports what would change for clients.
//!
//! Managed services hide some settings, so whatever cannot be read is left out.

use std::sync::Arc;

use anyhow::ensure;
use ringhold_types::size::ByteSize;
use ringhold_wire::resp::table;

use super::connection::{Connection, field, number, shown};
use super::flags::CopyArgs;
use super::pacer::Pacer;
use super::servers::{Servers, key_counts};
use super::target::Target;
use crate::print_stderr;

const EVENTS: &str = "notify-keyspace-events";

/// `infos` are the replies of the source's primaries to `INFO`.
pub(super) fn warn_of_differences(servers: &Servers, infos: &[String], target: &mut Target) {
    let mut source = servers.connect_to_primary().ok();
    let warnings = [
        memory(infos, target),
        policy(infos, target),
        source.as_mut().and_then(|it| events(it, &mut target.connection)),
        source.as_mut().and_then(commands),
    ];
    warnings.iter().flatten().for_each(|it| print_stderr(&format!("warning: {it}")));
}

/// Fails if Ringhold may evict keys that the source has, and never evicts. A follower also gets the
/// keys that are yet to be written.
pub(super) fn check_eviction(
    infos: &[String],
    args: &CopyArgs,
    is_following: bool,
    target: &mut Target,
) -> anyhow::Result<()> {
    let pacer = Pacer::new(args, Arc::default());
    for info in infos {
        let Some(theirs) = field(info, "maxmemory_policy") else { continue };
        let key_counts = key_counts(info, args);
        for (source_database, database) in args.database_pairs() {
            if !is_following && key_counts.get(&source_database).is_none_or(|it| *it == 0) {
                continue;
            }
            // The import reports the keys of a database that Ringhold refuses.
            if target.select(database, &pacer).is_err() {
                continue;
            }
            let memory = target.run(&[b"INFO", b"memory"], &pacer)?.text();
            let Some(ours) = field(&memory, "maxmemory_policy") else { continue };
            let counts = field(info, &format!("db{source_database}")).unwrap_or_default();
            let has_ttls = !counts.is_empty() && !counts.contains(",expires=0");
            ensure!(
                !evicts_more(ours, theirs, has_ttls),
                "nothing was imported, because database {database} has the policy {ours} in \
                 Ringhold, and would evict keys that the source keeps: run `ringhold cluster set \
                 maxmemory-policy={}`, give the database --no-eviction with `ringhold ns update`, \
                 or pass --allow-eviction",
                shown(theirs.as_bytes())
            );
        }
    }
    Ok(())
}

/// Returns whether the policy `ours` evicts keys that `theirs` keeps.
fn evicts_more(ours: &str, theirs: &str, has_ttls: bool) -> bool {
    let evicts_all = |policy: &str| policy.starts_with("allkeys-");
    evicts_all(ours) && !evicts_all(theirs)
        || has_ttls && ours != "noeviction" && theirs == "noeviction"
}

fn memory(infos: &[String], target: &Target) -> Option<String> {
    let used = infos.iter().map(|it| number::<u64>(it, "used_memory_dataset"));
    let used = used.sum::<Option<u64>>()?;
    let limit = number::<u64>(&target.info, "maxmemory").filter(|_| !target.is_cluster())?;
    (used > limit).then(|| {
        let (used, limit) = (ByteSize(used), ByteSize(limit));
        format!(
            "the source holds {used}, and Ringhold has {limit}: raise --memory if all is copied"
        )
    })
}

fn policy(infos: &[String], target: &Target) -> Option<String> {
    let [theirs, ours] = [infos.first()?, &target.info].map(|it| field(it, "maxmemory_policy"));
    let theirs = theirs.filter(|it| it.starts_with("allkeys-"))?;
    (!ours?.starts_with("allkeys-")).then(|| {
        format!(
            "the source evicts keys without a TTL, and a full Ringhold refuses writes instead. For \
             a cache, run `ringhold cluster set maxmemory-policy={}`",
            shown(theirs.as_bytes())
        )
    })
}

fn events(source: &mut Connection, target: &mut Connection) -> Option<String> {
    let [theirs, ours] = [source, target].map(|it| {
        let reply = it.call(&[b"CONFIG", b"GET", EVENTS.as_bytes()]).ok()?;
        Some(shown(reply.elements().get(1)?.bytes()?))
    });
    let (theirs, ours) = theirs.zip(ours)?;
    let is_covered =
        |class| ours.contains(class) || ours.contains('A') && "g$lshzxetd".contains(class);
    (!theirs.chars().all(is_covered)).then(|| {
        format!(
            "the source publishes keyspace notifications that Ringhold does not. If clients need \
             them, run `ringhold cluster set '{EVENTS}={theirs}'`"
        )
    })
}

fn commands(source: &mut Connection) -> Option<String> {
    let info = source.call(&[b"INFO", b"commandstats"]).ok()?.text();
    let used = info.lines().filter_map(|it| it.strip_prefix("cmdstat_")?.split([':', '|']).next());
    let mut lacking = Vec::from_iter(used.filter(|name| table::find(name.as_bytes()).is_none()));
    // Replicas send these, and so does an earlier import.
    lacking.retain(|name| !matches!(*name, "psync" | "replconf"));
    lacking.sort_unstable();
    lacking.dedup();
    let names = shown(lacking.join(", ").as_bytes());
    (!lacking.is_empty())
        .then(|| format!("the source has run commands that Ringhold lacks: {names}"))
}
