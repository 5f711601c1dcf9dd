//! Turns each of the [`ringhold_server::setting_rows`] into a flag, stores its value, and shows it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use ringhold::settings::{
    BootstrapPolicy, ByteCount, ConfigFile, DamagedLogPolicy, Drain, IoUring, ListenAddress,
    NodeRole, Safeguard, Settings, machine_memory,
};
use ringhold_types::quantity::{QuantityError, Size, parse_duration};
use serde_json::Value;

use super::flags::items;
use crate::NO_DIRECTORY;
use crate::listeners::NO_LISTENER;

pub(super) const FORCE_ALONE: &str = "force-alone";
pub(super) const FRESH: &str = "fresh";
/// The flags that have no variable and no key, because they must not outlast a start.
const SINGLE_USE_FLAGS: [(&str, &str); 2] = [
    (
        FORCE_ALONE,
        "Continue from the log in --data-dir although the sole voter's peers do not respond, or \
         most voters have lost their logs. Use once, and only if those are gone",
    ),
    (
        FRESH,
        "Start as a new node, without its cluster, users and entries. Their files move to a \
         subdirectory of --data-dir",
    ),
];

/// The settings that the command line and the environment give.
#[derive(Clone, Debug, Default)]
pub(super) struct Flags(Option<ArgMatches>);

/// A setting's name with underscores, its value, and whether the configuration file sets it.
pub(crate) type SettingRow = (&'static str, Value, bool);

/// Reads a flag by its syntax.
macro_rules! read {
    ("addresses", $matches:ident, $id:expr) => {
        texts($matches, $id).map(addresses).transpose()?
    };
    ("safeguards", $matches:ident, $id:expr) => {
        texts($matches, $id).as_deref().map(safeguards).transpose()?
    };
    ("texts", $matches:ident, $id:expr) => {
        texts($matches, $id)
    };
    ($syntax:tt, $matches:ident, $id:expr) => {
        $matches.get_one($id).cloned()
    };
}

/// Stores a given value, if its row names a field.
macro_rules! store {
    ("seconds", $given:expr, $config:ident, $field:ident) => {
        set(&mut $config.$field, $given.map(Duration::from_secs))
    };
    ($syntax:tt, $given:expr, $config:ident, $field:ident) => {
        set(&mut $config.$field, $given.clone())
    };
    ($($converted:tt)*) => {};
}

/// Returns the value in effect.
macro_rules! in_effect {
    ($config:ident, $field:ident) => {
        $config.$field
    };
    ($config:ident, ($function:expr)) => {
        Some($config).map($function)
    };
}

macro_rules! consumers {
    ($(
        $(#[doc = $help:literal])+
        $name:ident: $type:ty, $syntax:tt, $value_name:literal => $target:tt;
    )*) => {
        /// The name, the syntax, the value name and the help text of each flag.
        const FLAGS: &[[&str; 4]] =
            &[$([stringify!($name), $syntax, $value_name, concat!($($help),+)]),*];

        impl Flags {
            /// Returns `file` with the values of the flags in place of its own.
            pub(super) fn over(&self, mut file: ConfigFile) -> anyhow::Result<ConfigFile> {
                let Some(matches) = &self.0 else { return Ok(file) };
                $(file.$name = read!($syntax, matches, stringify!($name)).or(file.$name);)*
                Ok(file)
            }
        }

        /// Stores the `given` values that need no conversion.
        pub(super) fn store(given: &ConfigFile, config: &mut Settings) {
            $(store!($syntax, given.$name, config, $target);)*
        }

        /// Returns the settings in effect.
        pub(crate) fn shown(config: &Settings, file: &ConfigFile) -> Vec<SettingRow> {
            vec![$((stringify!($name), in_effect!(config, $target).show(), file.$name.is_some())),*]
        }
    };
}

ringhold_server::setting_rows!(consumers);

impl Flags {
    /// Returns the value of a flag as it was given.
    pub(super) fn text(&self, id: &str) -> Option<String> {
        Some(self.0.as_ref()?.get_raw(id)?.next()?.to_str()?.to_owned())
    }

    /// Returns whether one of the [`SINGLE_USE_FLAGS`] is given.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.0.as_ref().is_some_and(|it| it.get_flag(name))
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        let single_use = SINGLE_USE_FLAGS
            .map(|(name, help)| Arg::new(name).long(name).help(help).action(ArgAction::SetTrue));
        let mut all = Vec::from_iter(FLAGS.iter().map(flag));
        let position = FLAGS.iter().take_while(|[id, ..]| *id != "secret_file").count();
        all.splice(position..position, single_use);
        command.args(all)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(Some(matches.clone())))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

fn flag(&[id, syntax, value_name, help]: &[&'static str; 4]) -> Arg {
    // Clap takes only static names, and a process builds its command line a few times at most.
    let long: &str = id.replace('_', "-").leak();
    let variable: &str = format!("RINGHOLD_{}", id.to_ascii_uppercase()).leak();
    let arg = Arg::new(id)
        .long(long)
        .env(variable)
        .value_name(value_name)
        .help(help.trim_start())
        .action(ArgAction::Set);
    let list = |arg: Arg| arg.action(ArgAction::Append).value_delimiter(',');
    match syntax {
        "text" => arg,
        "texts" | "safeguards" => list(arg),
        "addresses" => list(arg).value_parser(listen_address),
        "address" => arg.value_parser(value_parser!(ListenAddress)),
        "path" => arg.value_parser(value_parser!(PathBuf)),
        "count" => arg.value_parser(value_parser!(usize)),
        "copies" => arg.value_parser(value_parser!(u8)),
        "number" => arg.value_parser(value_parser!(f64)),
        "amount" => arg.value_parser(value_parser!(ByteCount)),
        "memory" => arg.value_parser(memory),
        "seconds" => arg.value_parser(seconds),
        "switch" => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_parser(crate::environment::parse_bool),
        _ => unreachable!("the syntax {syntax} has a parser"),
    }
}

/// Parses a duration into whole seconds.
fn seconds(text: &str) -> Result<u64, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    let seconds = (duration.subsec_nanos() == 0).then_some(duration.as_secs());
    seconds.ok_or_else(|| "this setting takes a whole number of seconds".to_owned())
}

/// Parses a size, or a percentage of the machine's memory.
fn memory(text: &str) -> Result<ByteCount, QuantityError> {
    text.parse().map(|size: Size| ByteCount(size.of(machine_memory())))
}

/// Validates a listen address. The text is kept, because a name may stand for several addresses.
fn listen_address(text: &str) -> Result<String, String> {
    if text != NO_LISTENER {
        text.parse::<ListenAddress>()?;
    }
    Ok(text.to_owned())
}

fn texts(matches: &ArgMatches, id: &str) -> Option<Vec<String>> {
    Some(matches.get_many::<String>(id)?.cloned().collect())
}

fn addresses(mut texts: Vec<String>) -> anyhow::Result<Vec<ListenAddress>> {
    texts.retain(|it| it != NO_LISTENER);
    ListenAddress::parse_list(&texts).map_err(anyhow::Error::msg)
}

fn safeguards(names: &[String]) -> anyhow::Result<Vec<Safeguard>> {
    items(names).iter().map(|name| Ok(name.parse()?)).collect()
}

fn set<T>(field: &mut T, given: Option<impl Into<T>>) {
    if let Some(value) = given {
        *field = value.into();
    }
}

/// Omits the default policy if, in a file, it would turn on eviction in `single` databases.
fn shown_policy(config: &Settings) -> Option<String> {
    (config.is_single_evicted || config.single_layout.is_empty())
        .then(|| config.maxmemory_policy.clone())
}

/// Spells out the lack of a directory, because a file without the key would mean the default one.
fn shown_directory(path: Option<&Path>) -> PathBuf {
    path.unwrap_or_else(|| Path::new(NO_DIRECTORY)).to_owned()
}

/// A value that can be written as in a configuration file.
trait Show {
    fn show(&self) -> Value;
}

macro_rules! show {
    ($($type:ty),+ => |$it:ident| $value:expr) => {
        $(impl Show for $type {
            fn show(&self) -> Value {
                let $it = self;
                $value.into()
            }
        })+
    };
}

show!(bool, u8, usize, f64 => |it| *it);
show!(String, ByteCount, ListenAddress, Safeguard => |it| it.to_string());
show!(PathBuf => |it| it.display().to_string());
show!(Duration => |it| it.as_secs());

impl<T: Show> Show for Option<T> {
    fn show(&self) -> Value {
        self.as_ref().map(T::show).into()
    }
}

impl<T: Show> Show for Vec<T> {
    fn show(&self) -> Value {
        self.iter().map(T::show).collect()
    }
}
