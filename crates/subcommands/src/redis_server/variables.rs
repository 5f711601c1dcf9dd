//! Reads the environment variables of the images of Redis and Valkey.

use std::ffi::OsString;

use anyhow::{Context as _, anyhow, ensure};
use clap::Command;

use super::Variables;
use super::directives::{Directive, Line, split};
use super::problems::Problems;
use ringhold_host::text::read_with_comments;

/// The variables that stand for a setting, without their prefix.
const SETTINGS: [(&str, &str); 11] = [
    ("ACLFILE", "aclfile"),
    ("ALLOW_REMOTE_CONNECTIONS", "bind"),
    ("AOF_ENABLED", "appendonly"),
    ("DATA_DIR", "dir"),
    ("DISABLE_COMMANDS", "rename-command"),
    ("IO_THREADS", "io-threads"),
    ("IO_THREADS_DO_READS", "io-threads-do-reads"),
    ("PORT_NUMBER", "port"),
    ("RDB_POLICY_DISABLED", "save"),
    ("RDB_POLICY", "save"),
    ("REPLICATION_MODE", "replicaof"),
];
/// The variables that mean nothing to a single primary without TLS.
const IGNORED: &str = concat!(
    "CLUSTER_CREATOR DATABASE MASTER_HOST MASTER_PASSWORD MASTER_PORT_NUMBER NODES PRIMARY_HOST ",
    "PRIMARY_PASSWORD PRIMARY_PORT_NUMBER REPLICA_IP REPLICA_PORT SENTINEL_HOST ",
    "SENTINEL_MASTER_NAME SENTINEL_PASSWORD SENTINEL_PORT_NUMBER SENTINEL_PRIMARY_NAME ",
    "TLS_AUTH_CLIENTS TLS_CA_DIR TLS_CA_FILE TLS_CERT_FILE TLS_DH_PARAMS_FILE TLS_KEY_FILE ",
    "TLS_KEY_FILE_PASS TLS_PORT TLS_PORT_NUMBER",
);

/// The settings that restrict access, each with the flag of `serve` that does the same.
const RESTRICTIONS: [(&str, &str); 5] = [
    ("aclfile", "acl-file"),
    ("rename-command", "disable-command"),
    ("requirepass", "password-file"),
    ("tls-port", "tls-cert-file"),
    ("user", "acl-file"),
];

/// The full name and the value of a variable, if it is set.
type Found = Option<(String, OsString)>;

/// Returns the forms of a variable that are set, in the order of their precedence. As in Bitnami's
/// image, a file overrides a plain value, which is often only a placeholder.
fn forms(suffix: &str, variables: Variables<'_>) -> Vec<(String, OsString)> {
    let names =
        ["_FILE", ""].map(|end| ["REDIS", "VALKEY"].map(|it| format!("{it}_{suffix}{end}")));
    names.into_iter().flatten().filter_map(|it| variables(&it).map(|value| (it, value))).collect()
}

/// Looks up a variable under either prefix, or in the file that its `_FILE` form names.
pub(super) fn find(suffix: &str, variables: Variables<'_>) -> anyhow::Result<Found> {
    let Some((name, value)) = forms(suffix, variables).into_iter().next() else { return Ok(None) };
    let value = if name.ends_with(suffix) { value } else { contents(&name, &value)? };
    Ok(Some((name, value)))
}

fn contents(name: &str, path: &OsString) -> anyhow::Result<OsString> {
    let text = read_with_comments(path.as_ref(), |_| false)
        .with_context(|| format!("cannot read the file in {name}"))?;
    ensure!(!text.trim_ascii().is_empty(), "the file in {name} is empty");
    Ok(text.trim_ascii_end().into())
}

fn is_yes(value: &OsString) -> bool {
    crate::environment::parse_bool(&value.to_string_lossy()) == Ok(true)
}

fn is_save_policy(value: &OsString) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let is_point =
        |text: &str| text.split_once('#').is_some_and(|it| is_number(it.0) && is_number(it.1));
    value.to_string_lossy().split_whitespace().all(is_point)
}

pub(super) fn password(variables: Variables<'_>) -> anyhow::Result<Option<OsString>> {
    Ok(find("PASSWORD", variables)?.map(|it| it.1))
}

pub(super) fn allows_empty_password(variables: Variables<'_>) -> anyhow::Result<bool> {
    let name = "ALLOW_EMPTY_PASSWORD_FILE";
    let from_file = || variables(name).map(|path| contents(name, &path));
    let value = variables("ALLOW_EMPTY_PASSWORD").map(Ok).or_else(from_file).transpose()?;
    Ok(value.as_ref().is_some_and(is_yes))
}

/// Returns the settings other than the password and the [`flags`].
pub(super) fn directives(variables: Variables<'_>, problems: &mut Problems) -> Vec<Directive> {
    let mut all = Vec::new();
    for (suffix, name) in SETTINGS {
        let Some(Some((place, value))) = problems.check(find(suffix, variables)) else { continue };
        if suffix == "RDB_POLICY" && !is_save_policy(&value) {
            problems.warn(format!("ignoring {place}, which is not like `900#1 300#10`"));
            continue;
        }
        all.extend(lines_of(suffix, value).into_iter().map(|value| Directive {
            name: name.to_owned(),
            values: vec![value],
            place: Some(place.clone()),
        }));
    }
    let tls = problems.check(find("TLS_ENABLED", variables)).flatten();
    if let Some((name, _)) = tls.filter(|it| is_yes(&it.1)) {
        problems.refuse(&anyhow!(
            "cannot use {name}: replace it with the flags --tls-port, --tls-cert-file and --tls-key-file"
        ));
    }
    for suffix in SETTINGS.iter().map(|it| it.0).chain(["PASSWORD", "EXTRA_FLAGS"]) {
        if let [(used, _), (other, _), ..] = &forms(suffix, variables)[..] {
            problems.warn(format!("ignoring {other}, because {used} is set: keep one"));
        }
    }
    for (name, _) in IGNORED.split(' ').flat_map(|it| forms(it, variables)) {
        problems.warn(format!("ignoring {name}, which has no equivalent"));
    }
    all
}

/// Returns the variables other than the password that restrict access, each with the flag of
/// `serve` that does the same.
pub(super) fn restrictions(
    variables: Variables<'_>,
) -> anyhow::Result<Vec<(String, &'static str)>> {
    let mut all = Vec::new();
    let mut add = |suffix, flag, restricts: fn(&OsString) -> bool| {
        let found = find(suffix, variables)?;
        all.extend(found.filter(|(_, value)| restricts(value)).map(|(name, _)| (name, flag)));
        anyhow::Ok(())
    };
    add("ACLFILE", "acl-file", |_| true)?;
    add("ALLOW_REMOTE_CONNECTIONS", "resp", |value| !is_yes(value))?;
    add("DISABLE_COMMANDS", "disable-command", |_| true)?;
    add("OVERRIDES_FILE", "password-file", |_| true)?;
    add("TLS_ENABLED", "tls-cert-file", is_yes)?;
    for suffix in ["ARGS", "EXTRA_FLAGS"] {
        let Some((name, text)) = find(suffix, variables)? else { continue };
        let text = text.to_string_lossy().to_ascii_lowercase();
        let named =
            RESTRICTIONS.iter().filter(|(setting, _)| text.contains(&format!("--{setting}")));
        all.extend(named.map(|(_, flag)| (name.clone(), *flag)));
    }
    Ok(all)
}

/// Returns the value of each line of `redis.conf` that a variable stands for.
fn lines_of(suffix: &str, value: OsString) -> Vec<OsString> {
    let text = value.to_string_lossy();
    match suffix {
        "ALLOW_REMOTE_CONNECTIONS" => Vec::from_iter((!is_yes(&value)).then(|| "127.0.0.1".into())),
        "AOF_ENABLED" => vec![if is_yes(&value) { "yes" } else { "no" }.into()],
        "DISABLE_COMMANDS" => text.replace(',', " ").split_whitespace().map(Into::into).collect(),
        "RDB_POLICY" => vec![text.replace('#', " ").into()],
        "RDB_POLICY_DISABLED" => Vec::from_iter(is_yes(&value).then(OsString::new)),
        "REPLICATION_MODE" if text != "slave" && text != "replica" => Vec::new(),
        _ => vec![value],
    }
}

/// Returns the settings in a variable that has flags of `redis-server`.
pub(super) fn flags(suffix: &str, variables: Variables<'_>) -> anyhow::Result<Vec<Directive>> {
    let Some((name, text)) = find(suffix, variables)? else { return Ok(Vec::new()) };
    let words =
        split(text.as_encoded_bytes()).with_context(|| format!("{name} has unbalanced quotes"))?;
    // Some settings are flags of Ringhold too, which a command without flags leaves to Redis.
    let line = Line::parse(words, &Command::new("redis-server"))?;
    ensure!(
        line.own.is_empty(),
        "{name} has a word that is no setting of Redis: check its spelling"
    );
    Ok(line.directives)
}
