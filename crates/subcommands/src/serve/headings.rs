//! Groups the flags of `serve` in `--help`.

use clap::Arg;

/// Each heading with the beginnings of its flags' names. The first match counts.
const HEADINGS: [(&str, &str); 7] = [
    (
        "Security",
        "acl- admin allow- audit- disable- insecure password- peer-tls secret- server-name tls-",
    ),
    ("Snapshots and backups", "backup- data-dir fresh restore- snapshot- write-log"),
    ("Listeners", "announce- http memcached peer resp"),
    ("Memory and data", "full- maxmemory- max-value memory notify- protect- replica-reads single-"),
    (
        "Cluster",
        "bootstrap force- join min-insync node rebuild- rejoin- replicas standby weight witness zone",
    ),
    ("Limits and timeouts", "drain- fast-drain idle- io-uring max- script- threads"),
    ("Logging and configuration", "config log-"),
];

/// The flags that `-h` lists. `--help` has all.
const COMMON: &str = "acl-file backup-dir bootstrap-expect config data-dir http join maxmemory-policy \
                      memcached memory node peer resp secret-file threads \
                      tls-cert-file tls-key-file";

pub(super) fn with_heading(arg: Arg) -> Arg {
    let name = arg.get_long().unwrap_or_default();
    let is_common = COMMON.split(' ').any(|it| it == name);
    match HEADINGS.iter().find(|(_, all)| all.split(' ').any(|it| name.starts_with(it))) {
        Some((heading, _)) => arg.help_heading(heading).hide_short_help(!is_common),
        None => arg,
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command};

    use crate::serve::ServeArgs;

    #[test]
    fn every_visible_flag_has_a_heading() {
        let command = ServeArgs::augment_args(Command::new("serve"));
        for arg in command.get_arguments().filter(|it| !it.is_hide_set()) {
            assert!(arg.get_help_heading().is_some(), "{arg:?}");
        }
    }
}
