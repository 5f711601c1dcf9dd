//! Compares a source with Ringhold before an import, and warns of what would change for clients.
//!
//! Managed services hide some settings, so whatever cannot be read is left out.

use ringhold_types::size::ByteSize;
use ringhold_wire::resp::table;

use super::connection::{Connection, field, number, shown};
use super::servers::Servers;
use super::target::Target;
use crate::print_stderr;

const EVENTS: &str = "notify-keyspace-events";

/// `infos` are the replies of the source's primaries to `INFO`.
pub(super) fn warn_of_differences(servers: &Servers, infos: &[String], target: &mut Target) {
    let mut source = servers.connect_to_primary().ok();
    let warnings = [
        infos.iter().find_map(|info| eviction(info, &target.info)),
        memory(infos, target),
        source.as_mut().and_then(|it| events(it, &mut target.connection)),
        source.as_mut().and_then(commands),
    ];
    warnings.iter().flatten().for_each(|it| print_stderr(&format!("warning: {it}")));
}

fn eviction(source: &str, target: &str) -> Option<String> {
    let breadth = |policy: &str| ["no", "volatile-"].iter().position(|it| policy.starts_with(it));
    let (theirs, ours) = (field(source, "maxmemory_policy")?, field(target, "maxmemory_policy")?);
    let theirs = shown(theirs.as_bytes());
    (breadth(&theirs)? < breadth(ours).unwrap_or(usize::MAX)).then(|| {
        format!(
            "Ringhold has the policy {ours}, and evicts keys that the source keeps. Unless these \
             databases have --no-eviction, run `ringhold cluster set maxmemory-policy={theirs}`"
        )
    })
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
