//! Client profiles: named tables of connection flags in a TOML file.
//!
//! The values of a profile become the defaults of their flags, and the variables of all those flags
//! are then ignored. So the password of one cluster is not sent to another by a leftover variable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use ringhold_host::text::read_text;
use toml::{Table, Value};

use crate::format::escaped;

/// The flags that a profile may set.
const KEYS: [&str; 7] = [
    "endpoint",
    "user",
    "password-file",
    "tls-ca-file",
    "cert-file",
    "key-file",
    "tls-server-name",
];

/// The values of one profile, by flag. Clap keeps a default for the life of the process.
pub(crate) struct Profile {
    values: BTreeMap<&'static str, &'static str>,
    /// Whether it also hides the variables of the flags that it does not set.
    is_complete: bool,
}

/// Loads the profile that the innermost subcommand names, if there is one.
pub(crate) fn selected(matches: &ArgMatches) -> anyhow::Result<Option<Profile>> {
    if let Some((_, inner)) = matches.subcommand() {
        return selected(inner);
    }
    let Ok(Some(name)) = matches.try_get_one::<String>("profile") else { return Ok(None) };
    let is_variable = |id| matches.value_source(id) == Some(ValueSource::EnvVariable);
    ensure!(
        !(is_variable("profile") && is_variable("endpoint")),
        "both RINGHOLD_PROFILE and RINGHOLD_ENDPOINT are set: unset one, or pass --profile"
    );
    let path = matches.get_one::<PathBuf>("profiles_file").cloned().or_else(default_path);
    let path = path.context("HOME is not set: pass --profiles-file")?;
    let profile = Profile::load(&path, name);
    profile
        .map(Some)
        .with_context(|| format!("cannot use the profile {name:?} in {}", path.display()))
}

fn default_path() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let config = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")));
    Some(config?.join("ringhold/profiles.toml"))
}

impl Profile {
    /// Creates a profile that only supplies the defaults of some flags.
    pub(crate) fn of_defaults(values: impl Iterator<Item = (&'static str, String)>) -> Self {
        Self {
            values: values.map(|(flag, text)| (flag, &*text.leak())).collect(),
            is_complete: false,
        }
    }

    /// Makes the subcommands that have `--profile` use this one.
    pub(crate) fn apply(&self, mut command: Command) -> Command {
        if command.get_arguments().any(|arg| arg.get_id() == "profile") {
            command = command.mut_args(|arg| self.apply_to_flag(arg));
        }
        command.mut_subcommands(|command| self.apply(command))
    }

    fn apply_to_flag(&self, arg: Arg) -> Arg {
        let flag = arg.get_long().unwrap_or_default();
        let (value, is_covered) =
            (self.values.get(flag), KEYS.contains(&flag) || flag == "password");
        let arg = if is_covered && self.is_complete { arg.env(None::<&'static str>) } else { arg };
        if let Some(value) = value { arg.default_value(*value) } else { arg }
    }

    fn load(path: &Path, name: &str) -> anyhow::Result<Self> {
        let text = read_text(path).context("cannot read the file (see --profiles-file)")?;
        // The parser's own report quotes the line, which may have a URL with a password.
        let file: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
            anyhow!("line {}: {}", before.split('\n').count(), error.message())
        })?;
        let table = file.get(name).and_then(Value::as_table).with_context(|| {
            let names = file.iter().filter(|(_, it)| it.is_table()).map(|(name, _)| escaped(name));
            format!(
                "it has no such table: add it, or use one of [{}]",
                Vec::from_iter(names).join(", ")
            )
        })?;
        let directory = path.parent().unwrap_or(path);
        let values = table.iter().map(|(key, value)| setting(key, value, directory));
        let values: BTreeMap<_, _> = values.collect::<anyhow::Result<_>>()?;
        ensure!(values.contains_key("endpoint"), "it has no endpoint: add one");
        ensure!(
            values.contains_key("cert-file") == values.contains_key("key-file"),
            "cert-file and key-file need each other: set both"
        );
        Ok(Self { values, is_complete: true })
    }
}

/// Checks one key of a profile. A relative path starts at `directory`.
fn setting(
    key: &str,
    value: &Value,
    directory: &Path,
) -> anyhow::Result<(&'static str, &'static str)> {
    let flag = KEYS.into_iter().find(|flag| *flag == key);
    let flag = flag.with_context(|| format!("unknown key {key:?}: use {}", KEYS.join(", ")))?;
    let text = value.as_str().filter(|text| !text.trim().is_empty());
    let text = text.with_context(|| format!("{flag} must be a string that is not empty"))?;
    if !flag.ends_with("-file") {
        return Ok((flag, text.to_owned().leak()));
    }
    let path = directory.join(text).into_os_string().into_string();
    Ok((
        flag,
        path.map_err(|_| anyhow!("the path of {flag} is not UTF-8: make it absolute"))?.leak(),
    ))
}
