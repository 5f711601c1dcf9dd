//! Gives an added host the protections that the operator has written into the files of the others.
//! Any node serves any key, so one host without a protection would remove it for all.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context as _;
use ringhold_host::text::read_text;
use toml::Table;

use super::CONFIG_FILE;
use super::host::Host;
use super::plan::Plan;

/// The keys that restrict access or keep entries. If a value does not suit the new host, such as
/// the address of another one, its node does not start.
const KEYS: [&str; 12] = [
    "admin",
    "audit-log",
    "disable-command",
    "full-isolation",
    "maxmemory-policy",
    "password-file",
    "peer-tls-ca-file",
    "peer-tls-cert-file",
    "peer-tls-key-file",
    "protect-namespaces",
    "restore-backup",
    "tls-client-ca-file",
];

/// Returns those of the [`KEYS`] that differ from `plan` in the folders of `hosts`. If the hosts
/// disagree, the first one counts.
pub(super) fn read(dir: &Path, hosts: &BTreeSet<Host>, plan: &Plan) -> anyhow::Result<Table> {
    let mut edits = Table::new();
    for host in hosts {
        let path = dir.join(host.folder()).join(CONFIG_FILE);
        let read = || anyhow::Ok(read_text(&path)?.parse::<Table>()?);
        let file = read().with_context(|| format!("cannot read {}", path.display()))?;
        let planned: Table = plan.configuration(host, &[]).parse()?;
        for (key, value) in file {
            if KEYS.contains(&&*key) && planned.get(&key) != Some(&value) {
                edits.entry(key).or_insert(value);
            }
        }
    }
    Ok(edits)
}

/// Returns the planned `configuration`, with `edits` in place of its own lines for those keys.
pub(super) fn apply(edits: &Table, configuration: &str) -> String {
    if edits.is_empty() {
        return configuration.to_owned();
    }
    let is_kept =
        |line: &&str| line.split_once(" = ").is_none_or(|(key, _)| !edits.contains_key(key));
    let kept: String = configuration.split_inclusive('\n').filter(is_kept).collect();
    format!("{kept}\n# As in the files of the other hosts.\n{edits}")
}
