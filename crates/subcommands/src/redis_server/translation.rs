//! Turns the settings of Redis into flags of `serve`.

mod network;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use ringhold::settings::RedisSettings;
use ringhold_host::text::read_text;

use super::Variables;
use super::directives::Directive;
use super::problems::Problems;
use super::table::{Rule, Value, rule_of};
use super::values::{clamped, converted};
use super::variables::{allows_empty_password, password};
use crate::NO_DIRECTORY;
use crate::format::escaped;
use crate::listeners::{NO_LISTENER, confined};

/// The longest interval of the save points that Redis has by default, in seconds.
const SAVE_INTERVAL_DEFAULT: u64 = 3600;
/// The subdirectory for backups.
pub(super) const BACKUPS: &str = "backups";
const EVENT_CLASSES: &str = "AKEg$lshzxetmdn";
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
    pub(super) fn has_flag(&self, name: &str) -> bool {
        let flags = self.own.iter().filter_map(|word| word.to_str()?.strip_prefix("--"));
        flags.map(|flag| flag.split('=').next()).any(|it| it == Some(name))
    }

    fn variable(&self, flag: &str) -> Option<OsString> {
        (self.variables)(&format!("RINGHOLD_{}", flag.to_ascii_uppercase().replace('-', "_")))
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.has_flag(flag) || self.variable(flag).is_some()
    }

    /// Returns the value of a flag, or else of its variable.
    fn value(&self, flag: &str) -> Option<OsString> {
        let name = format!("--{flag}");
        let mut words = self.own.iter();
        while let Some(word) = words.next() {
            if *word == *name {
                return words.next().cloned();
            }
            if let Some(value) = word.as_bytes().strip_prefix(format!("{name}=").as_bytes()) {
                return Some(OsStr::from_bytes(value).to_owned());
            }
        }
        self.variable(flag)
    }

    /// Returns a value of Ringhold's configuration file, whose errors are reported later.
    fn configured(&self, key: &str) -> Option<toml::Value> {
        // A pipe can be read only once.
        let path = self.value("config").map(PathBuf::from).filter(|path| path.is_file())?;
        read_text(&path).ok()?.parse::<toml::Table>().ok()?.remove(key)
    }

    /// Returns whether a flag, its variable or the configuration file sets `key`.
    fn is_given(&self, key: &str) -> bool {
        self.has(key) || self.configured(key).is_some()
    }

    fn is_witness(&self) -> bool {
        match self.has("witness") {
            true => self.value("witness").is_none_or(|value| value != "false"),
            false => self.configured("witness") == Some(true.into()),
        }
    }
}

struct Translator<'a> {
    directives: &'a [Directive],
    surroundings: &'a Surroundings<'a>,
    flags: BTreeMap<&'static str, OsString>,
    /// Whether `user` lines make every client log in.
    needs_login: bool,
    problems: &'a mut Problems,
}

/// Returns the flags for `directives`. They are incomplete if `problems` has a refusal.
pub(super) fn flags_of(
    directives: &[Directive],
    surroundings: &Surroundings<'_>,
    problems: &mut Problems,
) -> Vec<OsString> {
    let mut it = Translator {
        directives,
        surroundings,
        flags: BTreeMap::new(),
        needs_login: false,
        problems,
    };
    it.apply_rules();
    it.presets();
    it.event_classes();
    it.differences();
    let results = [
        it.tls(),
        it.listeners(),
        it.persistence(),
        it.dump(),
        it.disabled_commands(),
        it.users(),
        it.defaults(),
    ];
    results.into_iter().filter_map(Result::err).for_each(|error| it.problems.refuse(&error));
    it.flags.retain(|name, _| !surroundings.has_flag(name));
    for (flag, clamp) in [("memory", "clamp-memory"), ("max-value", "clamp-max-value")] {
        if it.flags.contains_key(flag) {
            it.set(clamp, "true");
        }
    }
    let flag = |(name, value)| [OsString::from(format!("--{name}=")), value].join(OsStr::new(""));
    it.flags.into_iter().map(flag).collect()
}

/// Compose files often pass the quotes of `save ""` on.
pub(super) fn is_empty_quote(word: &str) -> bool {
    matches!(word, "\"\"" | "''")
}

/// Returns whether a node has saved to `directory`.
pub(super) fn has_own_files(directory: &Path) -> bool {
    directory.join("meta").exists()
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

    fn apply_rules(&mut self) {
        let mut ignored = BTreeSet::new();
        // As in Redis, the last value of a setting counts.
        let last = BTreeMap::from_iter(self.directives.iter().map(|it| (&*it.name, it)));
        for directive in last.into_values() {
            let text = directive.words().join(" ").to_ascii_lowercase();
            // An unknown name may be a misspelled `requirepass`.
            let unknown = Rule::Refused { unless: &[], why: "it is unknown: check its spelling" };
            match rule_of(&directive.name).unwrap_or(unknown) {
                Rule::Flag(flag, value) => {
                    self.convert(directive, flag, value)
                        .unwrap_or_else(|it| self.problems.refuse(&it));
                }
                Rule::Optional(flag, value) => {
                    self.convert(directive, flag, value)
                        .unwrap_or_else(|it| self.problems.warn(it.to_string()));
                }
                Rule::Refused { unless, .. } | Rule::Unmet { unless, .. }
                    if unless.contains(&&*text) => {}
                Rule::Refused { why, .. } => self.problems.refuse(&directive.error(why)),
                Rule::Unmet { why, .. } => self.problems.warn(directive.warning(why)),
                Rule::Ignored => _ = ignored.insert(escaped(&directive.name)),
                Rule::Combined | Rule::Preset => {}
            }
        }
        if !ignored.is_empty() {
            let names = Vec::from_iter(ignored).join(", ");
            self.problems.warn(format!(
                "ignoring Redis settings that have no equivalent at startup: {names}"
            ));
        }
    }

    fn convert(
        &mut self,
        directive: &Directive,
        flag: &'static str,
        value: Value,
    ) -> anyhow::Result<()> {
        let Some(text) = converted(directive, value)? else { return Ok(()) };
        if !matches!(value, Value::Path) {
            self.set(flag, text);
        } else if !is_empty_quote(&text.to_string_lossy()) {
            self.set(flag, self.in_directory(flag, &text));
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
    fn presets(&mut self) {
        let mut presets = Vec::new();
        for directive in
            self.directives.iter().filter(|it| matches!(rule_of(&it.name), Some(Rule::Preset)))
        {
            let (name, value) = (&directive.name, directive.words().join(" "));
            let check = |value: &str| RedisSettings::default().add(name, value);
            let nearest = || clamped(value.parse().ok()?, |it| check(&it.to_string()).is_ok());
            match check(&value).map_err(|why| (why, nearest())) {
                Ok(()) => presets.push(format!("{name}={value}")),
                Err((why, Some(number))) => {
                    self.problems.warn(format!("using {number} for {}: {why}", directive.label()));
                    presets.push(format!("{name}={number}"));
                }
                Err((why, None)) => self.problems.warn(directive.warning(&why)),
            }
        }
        self.flags.extend((!presets.is_empty()).then(|| ("presets", presets.join(",").into())));
    }

    /// Leaves out the classes of events that only newer releases of Redis have.
    fn event_classes(&mut self) {
        let Some(value) = self.flags.get_mut("notify-keyspace-events") else { return };
        let mut known = Vec::from_iter(value.to_string_lossy().chars());
        let unknown = String::from_iter(known.extract_if(.., |it| !EVENT_CLASSES.contains(*it)));
        if !unknown.is_empty() {
            *value = String::from_iter(known).into();
            self.problems
                .warn(format!("ignoring the classes {unknown:?} of notify-keyspace-events"));
        }
    }

    /// Warns of common values that take effect in another way than in Redis.
    fn differences(&mut self) {
        if self.all("save").any(|it| it.words().iter().skip(1).step_by(2).any(|it| it != "1")) {
            self.problems.warn("`save` uses its shortest interval, whatever the number of changes");
        }
        if self.policy().is_ok_and(|name| name.as_deref() == Some("volatile-ttl")) {
            self.problems.warn(
                "`volatile-ttl` evicts the least used keys with a TTL, not those that expire first",
            );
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
        let saves_at_stop = ["shutdown-on-sigterm", "shutdown-on-sigint"]
            .into_iter()
            .any(|name| self.last(name).is_some_and(|it| it.has_word("save")));
        let is_append_only = self.append_only()?;
        let interval = match &intervals {
            Some(intervals) if intervals.is_empty() && !saves_at_stop && !is_append_only => {
                self.keep_no_files();
                return Ok(());
            }
            Some(intervals) => intervals.iter().min().map_or(0, |seconds| *seconds.max(&1)),
            None => SAVE_INTERVAL_DEFAULT,
        };
        let is_default = intervals.is_none() && directory.is_none();
        let directory = match directory {
            Some(directory) => Some(directory.into()),
            None if is_default => self.default_directory(),
            None => Some(".".into()),
        };
        let Some(directory) = directory else { return Ok(()) };
        if is_foreign_volume(&directory) && !self.surroundings.has("snapshot-dir") {
            let (user, path) = (rustix::process::geteuid().as_raw(), directory.canonicalize()?);
            bail!(
                "user {user} cannot save to the volume at {}: run `chown -R {user}` on it, run the \
                 node as its owner, or add --save \"\"",
                path.display()
            );
        }
        self.set_default("snapshot-dir", &directory);
        if self.surroundings.is_witness() {
            return Ok(());
        }
        // The defaults of Redis yield to Ringhold's configuration file. Its settings do not.
        let surroundings = self.surroundings;
        let is_open = |key| !is_default || !surroundings.is_given(key);
        if is_open("backup-interval") {
            self.set("backup-interval", interval.to_string());
            if intervals.is_none() && !surroundings.has("backup-interval") {
                self.set("save-writes", "true");
            }
        }
        if is_open("backup-dir") {
            self.set_default("backup-dir", directory.join(BACKUPS));
        }
        if is_open("restore-backup") {
            self.set_default("restore-backup", "true");
        }
        // Redis saves the keys with a TTL too, and no backup is restored beside a write log.
        if self.policy()?.is_some_and(|name| name.starts_with("volatile"))
            && surroundings.value("snapshot-dir").is_none_or(|path| path != NO_DIRECTORY)
        {
            self.set_default("write-log", "all");
        }
        Ok(())
    }

    /// Returns the eviction policy in lower case. `serve` has that flag too, so on the command line
    /// it is no directive.
    fn policy(&self) -> anyhow::Result<Option<String>> {
        const NAME: &str = "maxmemory-policy";
        let given = self.surroundings.value(NAME).map(|name| name.to_string_lossy().into_owned());
        let directive = self.last(NAME).map(Directive::text).transpose()?;
        let configured = || Some(self.surroundings.configured(NAME)?.as_str()?.to_owned());
        let policy = if self.surroundings.has_flag(NAME) { given } else { directive.or(given) };
        Ok(policy.or_else(configured).map(|name| name.to_lowercase()))
    }

    /// Makes the node log all entries if Redis would, and returns whether it does.
    fn append_only(&mut self) -> anyhow::Result<bool> {
        let Some(directive) = self.last("appendonly").filter(|it| !it.has_word("no")) else {
            return Ok(false);
        };
        ensure!(directive.has_word("yes"), directive.error("it takes yes or no"));
        if let Some(sync) = self.last("appendfsync").filter(|it| it.has_word("always")) {
            let why = "the write log is synced twice a second: use everysec, and run three nodes \
                       so that a crash loses no write";
            return Err(sync.error(why));
        }
        self.set_default("write-log", "all");
        Ok(true)
    }

    /// Turns off the directories that `serve` has by default, and `redis-server` has not.
    fn keep_no_files(&mut self) {
        for flag in ["data-dir", "snapshot-dir"] {
            if !self.surroundings.is_stand_in && !self.surroundings.is_given(flag) {
                self.set(flag, NO_DIRECTORY);
            }
        }
    }

    /// Returns the directory to which a node without `save` and `dir` saves as Redis would.
    fn default_directory(&mut self) -> Option<PathBuf> {
        let surroundings = self.surroundings;
        if !surroundings.is_stand_in || surroundings.is_given("snapshot-dir") {
            return None;
        }
        let configured = || Some(surroundings.configured("data-dir")?.as_str()?.into());
        if let Some(directory) = surroundings.value("data-dir").or_else(configured) {
            return (directory != NO_DIRECTORY).then(|| directory.into());
        }
        if rustix::fs::access(".", rustix::fs::Access::WRITE_OK).is_err()
            && !is_foreign_volume(".".as_ref())
        {
            self.problems.warn(
                "entries are not saved at a stop, because the working directory is not writable: \
                 set --dir to keep them through a restart",
            );
            return None;
        }
        Some(".".into())
    }

    /// Names the files that Redis would load, which it does even with `save ""`.
    fn dump(&mut self) -> anyhow::Result<()> {
        let directory = self.last("dir").map(Directive::value).transpose()?;
        let directory = Path::new(directory.unwrap_or_else(|| ".".as_ref()));
        if self.surroundings.is_stand_in {
            self.set("redis-dir", directory);
        } else if self.last("dbfilename").is_none() {
            return Ok(());
        }
        for (flag, setting, default) in [
            ("load-rdb", "dbfilename", "dump.rdb"),
            ("load-aof", "appendfilename", "appendonly.aof"),
            ("load-aof-dir", "appenddirname", "appendonlydir"),
        ] {
            let name = self.last(setting).map(Directive::value).transpose()?;
            let name = name.filter(|name| !name.is_empty());
            self.set(flag, directory.join(name.unwrap_or_else(|| default.as_ref())));
        }
        Ok(())
    }

    fn disabled_commands(&mut self) -> anyhow::Result<()> {
        let mut names = Vec::new();
        for directive in self.all("rename-command") {
            let [name] = &directive.words()[..] else {
                let why = "a command can be disabled with \"\" or limited with --acl-file, but not renamed";
                self.problems.refuse(&directive.error(why));
                continue;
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
        let logins = ["insecure", "requirepass", "password-file", "acl-file"];
        if self.needs_login || logins.into_iter().any(is_set) {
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
        if self.flags.contains_key("snapshot-dir") && !self.surroundings.is_given("node") {
            // The saved entries belong to a name, and a container's host name changes.
            self.set("adopt-name", "true");
            if is_alone {
                self.set("node", "standalone");
            }
        }
        if !is_stand_in {
            self.flags.extend(password(variables)?.map(|it| ("fallback-password", it)));
            return Ok(());
        }
        self.set("as-redis", "true");
        if self.last("requirepass").is_none() && !self.surroundings.has("password-file") {
            self.flags.extend(password(variables)?.map(|it| ("requirepass", it)));
        }
        if is_alone && allows_empty_password(variables)? {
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
