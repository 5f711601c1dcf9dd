//! Turns the settings of Redis into flags of `serve`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{File, TryLockError};
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};

use super::directives::Directive;
use super::table::{Rule, Value, rule_of};
use super::{PASSWORD_VARIABLES, Variables};
use crate::format::escaped;
use crate::listeners::{NO_LISTENER, confined};

const REDIS_PORT: u16 = 6379;
const RINGHOLD_PORT: u16 = 7379;
/// The longest interval of the save points that Redis has by default, in seconds.
const SAVE_INTERVAL_DEFAULT: u64 = 3600;
/// The flags of a node that may be part of a cluster.
const CLUSTER_FLAGS: [&str; 4] = ["join", "secret-file", "peer-tls-cert-file", "config"];

/// What the node is given besides the settings of Redis.
pub(super) struct Surroundings<'a> {
    /// Ringhold's own flags.
    pub(super) own: &'a [OsString],
    pub(super) variables: Variables<'a>,
    /// Whether the node was started as `redis-server`, and so takes that program's defaults.
    pub(super) is_stand_in: bool,
}

impl Surroundings<'_> {
    fn has_flag(&self, name: &str) -> bool {
        let flags = self.own.iter().filter_map(|word| word.to_str()?.strip_prefix("--"));
        flags.map(|flag| flag.split('=').next()).any(|it| it == Some(name))
    }

    fn variable(&self, flag: &str) -> Option<OsString> {
        (self.variables)(&format!("RINGHOLD_{}", flag.to_ascii_uppercase().replace('-', "_")))
    }

    fn has(&self, flag: &str) -> bool {
        self.has_flag(flag) || self.variable(flag).is_some()
    }
}

pub(super) struct Translation {
    pub(super) flags: Vec<OsString>,
    pub(super) warnings: Vec<String>,
}

struct Translator<'a> {
    directives: &'a [Directive],
    surroundings: &'a Surroundings<'a>,
    flags: BTreeMap<&'static str, OsString>,
    warnings: Vec<String>,
}

impl Translation {
    pub(super) fn of(
        directives: &[Directive],
        surroundings: &Surroundings<'_>,
    ) -> anyhow::Result<Self> {
        let mut it =
            Translator { directives, surroundings, flags: BTreeMap::new(), warnings: Vec::new() };
        it.apply_rules()?;
        let has_tls = it.tls()?;
        it.listeners(has_tls)?;
        it.persistence()?;
        it.dump()?;
        it.disabled_commands()?;
        it.defaults()?;
        let flags = it.flags.into_iter().filter(|(name, _)| !surroundings.has_flag(name));
        let flags =
            flags.map(|(name, value)| [format!("--{name}=").into(), value].join(OsStr::new("")));
        Ok(Self { flags: flags.collect(), warnings: it.warnings })
    }
}

/// Compose files often pass the quotes of `save ""` on.
fn is_empty_quote(word: &str) -> bool {
    matches!(word, "\"\"" | "''")
}

impl Directive {
    /// Returns the values, also those that share a quoted argument.
    fn words(&self) -> Vec<String> {
        let text = self.values.join(OsStr::new(" "));
        text.to_string_lossy().split_whitespace().map(str::to_owned).collect()
    }

    fn value(&self) -> anyhow::Result<&OsStr> {
        let [value] = &self.values[..] else { return Err(self.error("it takes one value")) };
        Ok(value)
    }

    fn text(&self) -> anyhow::Result<String> {
        self.value().map(|value| value.to_string_lossy().to_ascii_lowercase())
    }

    fn number<T: std::str::FromStr>(&self) -> anyhow::Result<T> {
        self.text()?.parse().map_err(|_| self.error("it takes a number within its range"))
    }

    /// The error repeats no value, which may be a password.
    fn error(&self, why: &str) -> anyhow::Error {
        let place = self.place.as_ref().map(|place| format!(" ({place})")).unwrap_or_default();
        let name = escaped(&String::from_iter(self.name.chars().take(64)));
        anyhow!("cannot use the Redis setting `{name}`{place}: {why}")
    }
}

impl<'a> Translator<'a> {
    fn all(&self, name: &'a str) -> impl DoubleEndedIterator<Item = &'a Directive> + use<'a> {
        self.directives.iter().filter(move |it| it.name == name)
    }

    fn last(&self, name: &'a str) -> Option<&'a Directive> {
        self.all(name).next_back()
    }

    fn set(&mut self, flag: &'static str, value: impl Into<OsString>) {
        self.flags.insert(flag, value.into());
    }

    /// Sets a flag that the user has not set in any way.
    fn set_default(&mut self, flag: &'static str, value: impl Into<OsString>) {
        if !self.surroundings.has(flag) {
            self.flags.entry(flag).or_insert_with(|| value.into());
        }
    }

    fn apply_rules(&mut self) -> anyhow::Result<()> {
        let mut ignored = BTreeSet::new();
        // As in Redis, the last value of a setting counts.
        let last = BTreeMap::from_iter(self.directives.iter().map(|it| (&*it.name, it)));
        for directive in last.into_values() {
            match rule_of(&directive.name)
                .ok_or_else(|| directive.error("it is unknown: check its spelling"))?
            {
                Rule::Flag(flag, value) => {
                    self.flags.extend(converted(directive, value)?.map(|it| (flag, it)));
                }
                Rule::Refused { unless, why } => {
                    let value = directive.words().join(" ").to_ascii_lowercase();
                    ensure!(unless == Some(&value), directive.error(why));
                }
                Rule::Ignored => _ = ignored.insert(escaped(&directive.name)),
                Rule::Combined => {}
            }
        }
        if !ignored.is_empty() {
            let names = Vec::from_iter(ignored).join(", ");
            self.warnings.push(format!(
                "ignoring Redis settings that have no equivalent at startup: {names}"
            ));
        }
        Ok(())
    }

    /// Returns whether `tls-port` turns TLS on.
    fn tls(&mut self) -> anyhow::Result<bool> {
        let port = self.last("tls-port").filter(|it| it.values != ["0"]);
        let Some(port) = port else {
            let mut unused =
                ["tls-cert-file", "tls-ca-cert-file"].into_iter().filter_map(|it| self.last(it));
            if let Some(directive) = unused.next() {
                let why = "it has no effect without tls-port: add that, or use --tls-cert-file and --tls-client-ca-file";
                ensure!(
                    directive.place.is_some() && !self.surroundings.has("tls-cert-file"),
                    directive.error(why)
                );
                self.warnings.push("TLS is off, because there is no tls-port".to_owned());
            }
            return Ok(false);
        };
        for flag in ["tls-cert-file", "tls-key-file"] {
            self.flags.extend(
                self.last(flag).map(Directive::value).transpose()?.map(|it| (flag, it.to_owned())),
            );
            ensure!(
                self.flags.contains_key(flag) || self.surroundings.has(flag),
                port.error(&format!("it needs {flag}"))
            );
        }
        match self.last("tls-auth-clients").map(Directive::text).transpose()?.as_deref() {
            Some("no" | "optional") => {}
            Some("yes") | None if self.surroundings.has("tls-client-ca-file") => {}
            Some("yes") | None => {
                let why = "clients need certificates by default: add tls-ca-cert-file, or `tls-auth-clients no`";
                let file = self.last("tls-ca-cert-file").ok_or_else(|| port.error(why))?;
                self.set("tls-client-ca-file", file.value()?);
            }
            Some(_) => return Err(port.error("tls-auth-clients takes yes, no or optional")),
        }
        Ok(true)
    }

    fn listeners(&mut self, has_tls: bool) -> anyhow::Result<()> {
        let is_set =
            ["port", "tls-port", "bind", "unixsocket"].iter().any(|it| self.last(it).is_some());
        if !is_set && !self.surroundings.is_stand_in {
            return Ok(());
        }
        // The image listens on all interfaces through this variable.
        let preset = self.surroundings.variable("resp").map(|it| it.to_string_lossy().into_owned());
        let preset = preset
            .as_deref()
            .and_then(|it| it.split(',').next()?.rsplit_once(':'))
            .filter(|it| it.0 != "unix");
        let default_port = match self.surroundings.is_stand_in {
            true => REDIS_PORT,
            false => preset.and_then(|it| it.1.parse().ok()).unwrap_or(RINGHOLD_PORT),
        };
        let plain = self.last("port").map(Directive::number).transpose()?.unwrap_or(default_port);
        let port = self
            .last("tls-port")
            .filter(|_| has_tls)
            .map(Directive::number)
            .transpose()?
            .unwrap_or(plain);
        if has_tls && plain != 0 && plain != port {
            self.warnings.push(format!(
                "port {plain} stays closed, because a node with TLS has no plain port: set `port 0`"
            ));
        }
        let hosts = self
            .last("bind")
            .map_or_else(|| vec![preset.map_or("127.0.0.1", |it| it.0).to_owned()], bound_hosts);
        let mut addresses =
            Vec::from_iter(hosts.iter().filter(|_| port != 0).map(|host| format!("{host}:{port}")));
        if let Some(path) =
            self.last("unixsocket").map(Directive::value).transpose()?.filter(|it| !it.is_empty())
        {
            addresses.push(format!("unix:{}", path.to_string_lossy()));
        }
        ensure!(
            !addresses.is_empty(),
            "the Redis settings leave nothing to listen on: set port, tls-port or unixsocket"
        );
        self.set("resp", addresses.join(","));
        self.other_listeners(port);
        Ok(())
    }

    /// Keeps the listeners that Redis lacks from reaching further than its own `port`.
    fn other_listeners(&mut self, port: u16) {
        let (surroundings, bound) = (self.surroundings, self.last("bind").map(bound_hosts));
        for flag in ["http", "resp-cluster", "memcached", "admin", "peer"] {
            let is_closed = port == 0 && flag != "peer";
            let hosts = if is_closed { Some(&[][..]) } else { bound.as_deref() };
            let preset = surroundings.variable(flag).map(|it| it.to_string_lossy().into_owned());
            if is_closed && surroundings.is_stand_in {
                let all = preset.iter().flat_map(|it| it.split(','));
                let paths = Vec::from_iter(all.filter(|it| it.starts_with("unix:"))).join(",");
                self.set(flag, if paths.is_empty() { NO_LISTENER } else { &paths });
            } else if let Some((preset, hosts)) = preset.zip(hosts) {
                let mut addresses = confined(&preset, hosts);
                addresses.truncate(if flag == "peer" { 1 } else { usize::MAX });
                self.set(flag, addresses.join(","));
            }
        }
        if surroundings.is_stand_in && port != REDIS_PORT {
            // Several servers on one machine differ only in this port.
            ["http", "resp-cluster", "peer"]
                .into_iter()
                .for_each(|flag| self.set_default(flag, "127.0.0.1:0"));
        }
    }

    fn persistence(&mut self) -> anyhow::Result<()> {
        let mut intervals: Option<Vec<u64>> = None;
        for directive in self.all("save") {
            let numbers: Result<Vec<u64>, _> = directive
                .words()
                .iter()
                .filter(|it| !is_empty_quote(it))
                .map(|it| it.parse())
                .collect();
            let numbers = numbers.ok().filter(|all| all.len() % 2 == 0);
            let numbers = numbers
                .ok_or_else(|| directive.error("it takes pairs of seconds and changes, or \"\""))?;
            let all = intervals.get_or_insert_default();
            all.retain(|_| !numbers.is_empty());
            all.extend(numbers.into_iter().step_by(2));
        }
        let directory = self.last("dir").map(Directive::value).transpose()?;
        let interval = match &intervals {
            Some(intervals) => intervals.iter().copied().min(),
            None => {
                (directory.is_some() || self.saves_by_default()).then_some(SAVE_INTERVAL_DEFAULT)
            }
        };
        let Some(seconds) = interval else { return Ok(()) };
        let directory = Path::new(directory.unwrap_or_else(|| ".".as_ref()));
        if intervals.is_none() && !self.surroundings.has("backup-interval") {
            self.set("save-writes", "true");
        }
        self.set("backup-interval", seconds.max(1).to_string());
        self.set_default("snapshot-dir", directory);
        self.set_default("backup-dir", directory.join("backups"));
        self.set_default("restore-backup", "true");
        Ok(())
    }

    /// Returns whether a node without `save` and `dir` saves to its working directory.
    fn saves_by_default(&mut self) -> bool {
        let surroundings = self.surroundings;
        if !surroundings.is_stand_in || surroundings.has("snapshot-dir") {
            return false;
        }
        let mut own = CLUSTER_FLAGS.into_iter().chain(["data-dir", "backup-dir", "witness"]);
        let obstacle = if let Some(flag) = own.find(|it| surroundings.has(it)) {
            format!("--{flag} is set")
        } else if rustix::fs::access(".", rustix::fs::Access::WRITE_OK).is_err() {
            "the working directory is not writable".to_owned()
        } else if File::open(".")
            .is_ok_and(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock)))
        {
            "another node uses the working directory".to_owned()
        } else {
            return true;
        };
        self.warnings.push(format!(
            "entries are not saved at a stop, because {obstacle}: set --dir to keep them through a restart"
        ));
        false
    }

    /// Names the file that Redis would load, which it does even with `save ""`.
    fn dump(&mut self) -> anyhow::Result<()> {
        let [directory, name] =
            ["dir", "dbfilename"].map(|it| self.last(it).map(Directive::value).transpose());
        let (directory, name) = (directory?, name?);
        if self.surroundings.is_stand_in || name.is_some() {
            let directory = Path::new(directory.unwrap_or_else(|| ".".as_ref()));
            self.set("load-rdb", directory.join(name.unwrap_or_else(|| "dump.rdb".as_ref())));
        }
        Ok(())
    }

    fn disabled_commands(&mut self) -> anyhow::Result<()> {
        let mut names = Vec::new();
        for directive in self.all("rename-command") {
            let [name] = &directive.words()[..] else {
                return Err(directive.error("a command can be disabled with \"\" or limited with --acl-file, but not renamed"));
            };
            // Ringhold lacks some of the commands that are usually disabled.
            names.extend(
                ringhold_wire::resp::table::find(name.as_bytes()).map(|id| id.command().name),
            );
        }
        if !names.is_empty() {
            let why = "both rename-command and --disable-command are set: keep one";
            ensure!(!self.surroundings.has("disable-command"), why);
            self.set("disable-command", names.join(","));
        }
        Ok(())
    }

    fn defaults(&mut self) -> anyhow::Result<()> {
        let Surroundings { variables, is_stand_in, .. } = *self.surroundings;
        if self.flags.contains_key("requirepass") && self.surroundings.has("password-file") {
            bail!("both requirepass and --password-file are set: keep one");
        }
        if (is_stand_in || self.last("maxmemory").is_some()) && !self.surroundings.has("config") {
            self.set_default("maxmemory-policy", "noeviction");
        }
        let is_alone = !CLUSTER_FLAGS.iter().any(|it| self.surroundings.has(it));
        if is_alone && self.flags.contains_key("snapshot-dir") {
            // The saved entries belong to a name, and a container's host name changes.
            self.set_default("node", "standalone");
        }
        if !is_stand_in {
            return Ok(());
        }
        let password = PASSWORD_VARIABLES.into_iter().find_map(variables);
        if let Some(password) = password.filter(|_| {
            self.last("requirepass").is_none() && !self.surroundings.has("password-file")
        }) {
            self.set("requirepass", password);
        }
        let peer = self.surroundings.variable("peer").map(|it| it.to_string_lossy().into_owned());
        if let Some(port) =
            peer.as_deref().and_then(|it| it.strip_prefix("0.0.0.0:")).filter(|_| is_alone)
        {
            self.set("peer", format!("127.0.0.1:{port}"));
        }
        Ok(())
    }
}

/// Returns the hosts of `bind`. Those with a leading `-` are optional, and left out if unavailable.
fn bound_hosts(directive: &Directive) -> Vec<String> {
    let words = directive.words();
    let hosts = words.iter().filter_map(|word| {
        let host = match word.trim_start_matches('-') {
            "*" => "0.0.0.0".to_owned(),
            "::*" => "[::]".to_owned(),
            host if host.contains(':') => format!("[{host}]"),
            host => host.to_owned(),
        };
        let is_available = || std::net::UdpSocket::bind(format!("{host}:0")).is_ok();
        (!word.starts_with('-') || is_available()).then_some(host)
    });
    hosts.collect()
}

/// Returns the value of the flag, or `None` if the flag keeps its default.
fn converted(directive: &Directive, value: Value) -> anyhow::Result<Option<OsString>> {
    let text = match value {
        Value::Same => return Ok(Some(directive.value()?.to_owned()).filter(|it| !it.is_empty())),
        Value::Size => {
            let len = size(&directive.text()?)
                .with_context(|| directive.error("it takes a size, such as 256mb"))?;
            (len > 0).then(|| len.to_string())
        }
        Value::Replicas => Some(directive.number::<u8>()?)
            .filter(|it| *it > 0)
            .map(|it| it.saturating_add(1).to_string()),
        Value::No => match &*directive.text()? {
            "no" => Some("true".to_owned()),
            "yes" => None,
            _ => return Err(directive.error("it takes yes or no")),
        },
        Value::LogLevel => Some(
            match &*directive.text()? {
                "debug" | "verbose" => "debug",
                "notice" => "info",
                "warning" => "warn",
                "nothing" => "error",
                _ => {
                    return Err(
                        directive.error("it takes debug, verbose, notice, warning or nothing")
                    );
                }
            }
            .to_owned(),
        ),
    };
    Ok(text.map(OsString::from))
}

/// Parses a size in which `k` is 1000 and `kb` is 1024.
fn size(text: &str) -> Option<u64> {
    let (digits, unit) =
        text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
    let units = [
        ("", 1),
        ("b", 1),
        ("k", 1000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    digits.parse::<u64>().ok()?.checked_mul(units.into_iter().find(|it| it.0 == unit)?.1)
}
