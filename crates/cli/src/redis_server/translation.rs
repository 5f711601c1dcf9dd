//! Turns the settings of Redis into flags of `serve`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{bail, ensure};
use ringhold::settings::RedisSettings;
use ringhold_types::limits::DATABASES;

use super::Variables;
use super::directives::Directive;
use super::table::{Rule, Value, rule_of};
use super::values::converted;
use super::variables::{is_yes, password};
use crate::format::escaped;
use crate::listeners::{NO_LISTENER, confined};

const REDIS_PORT: u16 = 6379;
const RINGHOLD_PORT: u16 = 7379;
/// The longest interval of the save points that Redis has by default, in seconds.
const SAVE_INTERVAL_DEFAULT: u64 = 3600;
const IMAGE_LISTENERS: [(&str, &str); 2] =
    [("http", "0.0.0.0:7380"), ("resp-cluster", "0.0.0.0:7389")];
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
        it.presets()?;
        it.differences()?;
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
                Rule::Flag(flag, Value::Path) => {
                    let path = converted(directive, Value::Path)?
                        .filter(|it| !is_empty_quote(&it.to_string_lossy()));
                    self.flags.extend(path.map(|it| (flag, self.in_directory(flag, &it))));
                }
                Rule::Flag(flag, value) => {
                    self.flags.extend(converted(directive, value)?.map(|it| (flag, it)));
                }
                Rule::Refused { unless, why } => {
                    let value = directive.words().join(" ").to_ascii_lowercase();
                    ensure!(unless.contains(&&*value), directive.error(why));
                }
                Rule::Ignored => _ = ignored.insert(escaped(&directive.name)),
                Rule::Combined | Rule::Preset => {}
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

    /// Resolves the path for `flag` against `dir`, in which Redis runs. A file to read may also be
    /// in the working directory.
    fn in_directory(&self, flag: &str, path: &OsStr) -> OsString {
        let directory = self.last("dir").and_then(|it| it.values.first());
        let is_read = flag.ends_with("-file");
        let joined = directory.map(|it| Path::new(it).join(path));
        joined
            .filter(|it| !is_read || it.exists() || !Path::new(path).exists())
            .map_or_else(|| path.to_owned(), Into::into)
    }

    /// Keeps every line, because each `client-output-buffer-limit` sets one class.
    fn presets(&mut self) -> anyhow::Result<()> {
        let mut presets = Vec::new();
        for directive in
            self.directives.iter().filter(|it| matches!(rule_of(&it.name), Some(Rule::Preset)))
        {
            let (name, value) = (&directive.name, directive.words().join(" "));
            RedisSettings::default().add(name, &value).map_err(|why| directive.error(&why))?;
            presets.push(format!("{name}={value}"));
        }
        self.flags.extend((!presets.is_empty()).then(|| ("presets", presets.join(",").into())));
        Ok(())
    }

    /// Warns of common values that make a node refuse less, or save more often, than Redis would.
    fn differences(&mut self) -> anyhow::Result<()> {
        if let Some(directive) = self.last("databases") {
            let count: u32 = directive.number()?;
            let why =
                "there are 16: create namespaces with `ringhold ns set`, and bind users to them";
            ensure!((1..=DATABASES.into()).contains(&count), directive.error(why));
        }
        let is = |name, value: &str| {
            self.last(name).map(|it| it.words().concat().eq_ignore_ascii_case(value))
        };
        let has_counts =
            self.all("save").any(|it| it.words().iter().skip(1).step_by(2).any(|it| it != "1"));
        let warnings = [
            (is("databases", "16") == Some(false), "`databases` is always 16"),
            (has_counts, "`save` uses its shortest interval, whatever the number of changes"),
            (
                is("maxmemory-policy", "volatile-ttl") == Some(true),
                "`volatile-ttl` evicts the least used keys with a TTL, not those that expire first",
            ),
            (
                is("stop-writes-on-bgsave-error", "yes") == Some(true),
                "`stop-writes-on-bgsave-error` has no effect: watch rdb_last_bgsave_status instead",
            ),
        ];
        self.warnings.extend(warnings.iter().filter(|it| it.0).map(|it| it.1.to_owned()));
        Ok(())
    }

    /// Refuses the restrictions of TLS that a node would not enforce.
    fn check_tls_versions(&self) -> anyhow::Result<()> {
        for name in ["tls-ciphers", "tls-ciphersuites", "tls-protocols"] {
            if let Some(directive) = self.last(name) {
                let words = directive.words();
                let why =
                    "a node offers TLS 1.2 and 1.3, with ECDHE and AEAD ciphers only: remove it";
                ensure!(
                    words.is_empty() || words.iter().any(|it| it.eq_ignore_ascii_case("TLSv1.2")),
                    directive.error(why)
                );
            }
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
        self.check_tls_versions()?;
        for flag in ["tls-cert-file", "tls-key-file"] {
            self.flags.extend(
                self.last(flag)
                    .map(Directive::value)
                    .transpose()?
                    .map(|it| (flag, self.in_directory(flag, it))),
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
                self.set("tls-client-ca-file", self.in_directory(&file.name, file.value()?));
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
            addresses.push(format!("unix:{}", self.in_directory("resp", path).display()));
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
        for flag in
            ["http", "resp-cluster", "resp-sentinel", "resp-replica", "memcached", "admin", "peer"]
        {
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
        if is_foreign_volume(directory) && !self.surroundings.has("snapshot-dir") {
            let (user, path) = (rustix::process::geteuid().as_raw(), directory.canonicalize()?);
            bail!(
                "user {user} cannot save to the volume at {}: run `chown -R {user}` on it, run the \
                 node as its owner, or add --save \"\"",
                path.display()
            );
        }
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
        } else if rustix::fs::access(".", rustix::fs::Access::WRITE_OK).is_err()
            && !is_foreign_volume(".".as_ref())
        {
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

    /// Opens the port of Redis without a password, but not the others that the image has.
    fn allow_empty_password(&mut self) {
        let is_set = |flag| self.flags.contains_key(flag) || self.surroundings.has(flag);
        if ["insecure", "requirepass", "password-file", "acl-file"].into_iter().any(is_set) {
            return;
        }
        self.set("insecure", "true");
        for (flag, preset) in IMAGE_LISTENERS {
            if self.surroundings.variable(flag).is_some_and(|it| it == preset)
                && self.flags.get(flag).is_none_or(|it| it != NO_LISTENER)
            {
                self.set(flag, confined(preset, &[]).concat());
            }
        }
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
        self.set("as-redis", "true");
        if self.last("requirepass").is_none() && !self.surroundings.has("password-file") {
            self.flags.extend(password(variables)?.map(|it| ("requirepass", it)));
        }
        if is_alone && variables("ALLOW_EMPTY_PASSWORD").as_ref().is_some_and(is_yes) {
            self.allow_empty_password();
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

/// Returns whether a writable file system is mounted here, and this user may not write to it. The
/// images of Redis start as root, and change its owner.
fn is_foreign_volume(directory: &Path) -> bool {
    // A relative path cannot be examined from a directory that this user may not search.
    let Ok(path) = directory.canonicalize() else { return false };
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    rustix::fs::access(&path, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS)
        && path.parent().is_some_and(|parent| device(parent) != device(&path))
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
