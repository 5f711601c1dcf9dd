//! Reads the environment variables of the images of Redis and Valkey.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use anyhow::{Context as _, ensure};
use clap::Command;

use super::Variables;
use super::directives::{Directive, Line, read, split};

/// Returns the full name and the value of a variable under either prefix.
fn find(suffix: &str, variables: Variables<'_>) -> Option<(String, OsString)> {
    let mut names = ["REDIS", "VALKEY"].into_iter().map(|prefix| format!("{prefix}_{suffix}"));
    names.find_map(|name| variables(&name).map(|value| (name, value)))
}

pub(super) fn is_yes(value: &OsString) -> bool {
    ["yes", "true", "1"].iter().any(|it| value.eq_ignore_ascii_case(it))
}

pub(super) fn password(variables: Variables<'_>) -> anyhow::Result<Option<OsString>> {
    let (None, Some((name, path))) =
        (find("PASSWORD", variables), find("PASSWORD_FILE", variables))
    else {
        return Ok(find("PASSWORD", variables).map(|it| it.1));
    };
    let text = read(path.as_ref()).with_context(|| format!("cannot read the file in {name}"))?;
    ensure!(!text.trim_ascii().is_empty(), "the file in {name} has no password");
    Ok(Some(OsString::from_vec(text.trim_ascii_end().to_vec())))
}

/// Returns the settings other than the password. Those of the command line override them.
pub(super) fn directives(variables: Variables<'_>) -> anyhow::Result<Vec<Directive>> {
    let mut all = Vec::new();
    let mut add = |name: &str, (place, value)| {
        all.push(Directive { name: name.to_owned(), values: vec![value], place: Some(place) });
    };
    for (name, found) in [
        ("aclfile", find("ACLFILE", variables)),
        ("appendonly", find("AOF_ENABLED", variables).filter(|it| is_yes(&it.1))),
        ("port", find("PORT_NUMBER", variables)),
        (
            "replicaof",
            find("REPLICATION_MODE", variables).filter(|it| it.1 == "slave" || it.1 == "replica"),
        ),
    ] {
        found.into_iter().for_each(|it| add(name, it));
    }
    if let Some((place, list)) = find("DISABLE_COMMANDS", variables) {
        for name in list.to_string_lossy().split([',', ' ']).filter(|it| !it.is_empty()) {
            add("rename-command", (place.clone(), name.into()));
        }
    }
    if let Some((name, value)) = find("TLS_ENABLED", variables) {
        ensure!(
            !is_yes(&value),
            "cannot use {name}: replace it with the flags --tls-port, --tls-cert-file and --tls-key-file"
        );
    }
    for (name, text) in ["ARGS", "EXTRA_FLAGS"].into_iter().filter_map(|it| find(it, variables)) {
        let words = split(text.as_encoded_bytes())
            .with_context(|| format!("{name} has unbalanced quotes"))?;
        // Some settings are flags of Ringhold too, which a command without flags leaves to Redis.
        let line = Line::parse(words, &Command::new("redis-server"))?;
        ensure!(
            line.own.is_empty(),
            "{name} has a word that is no setting of Redis: check its spelling"
        );
        all.extend(line.directives);
    }
    Ok(all)
}
