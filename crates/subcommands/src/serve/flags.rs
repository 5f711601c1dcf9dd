//! The flags of `serve`, and how they combine with the configuration file and the defaults.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use ringhold::settings::{
    BootstrapPolicy, ByteCount, ConfigFile, DamagedLogPolicy, Drain, IoUring, MEMORY_MIN,
    MemoryShare, MemorySource, NodeRole, Settings, WriteLog, machine_memory,
};
use ringhold_host::text::read_text;
use ringhold_types::quantity::Size;

use super::directory;
use super::memory::BufferLimits;
use super::rows::{self, FORCE_ALONE, FRESH, Flags};
use super::stand_in::StandInArgs;
use crate::log::LogArgs;

/// The flags of `serve`. A setting can also come from a `RINGHOLD_…` environment variable or from
/// the `--config` file. Flags override the environment, which overrides the file.
#[derive(Args, Clone, Debug, Default)]
#[command(mut_args = super::headings::with_heading)]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    /// TOML configuration file, with the flag names as keys
    #[arg(long, env = "RINGHOLD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(super) stand_in: StandInArgs,
    /// Stop when the parent process exits, even if it is killed
    #[arg(long, hide = true)]
    pub(super) ends_with_parent: bool,
    /// Seconds to add to the detection of silent and slow nodes, for tests on a busy host
    #[arg(long, hide = true, default_value_t = 0)]
    pub(super) stall_allowance: u8,
}

impl ServeArgs {
    /// Returns the path of the configuration file, if one was given.
    pub(crate) fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    /// Returns whether the node is to set its files aside.
    pub(super) fn is_fresh(&self) -> bool {
        self.flags.is_on(FRESH)
    }

    /// Reads the configuration file. Without one, no key is set.
    pub(crate) fn read_file(&self) -> anyhow::Result<ConfigFile> {
        Ok(self.config().map(ConfigFile::read).transpose()?.unwrap_or_default())
    }

    /// Returns `--memory` if it is a percentage, of which [`ConfigFile`] keeps only the bytes.
    fn memory_percentage(&self) -> Option<MemoryShare> {
        let in_file = || {
            let file: toml::Table = read_text(self.config()?).ok()?.parse().ok()?;
            Some(file.get("memory")?.as_str()?.to_owned())
        };
        match self.flags.text("memory").or_else(in_file)?.parse().ok()? {
            Size::PerMillion(parts) => Some(MemoryShare::PerMillion(parts)),
            Size::Bytes(_) => None,
        }
    }
}

/// Returns the items of a list without surrounding spaces. Empty items are left out.
pub(super) fn items(list: &[String]) -> Vec<String> {
    list.iter().map(|item| item.trim().to_owned()).filter(|item| !item.is_empty()).collect()
}

/// Merges the flags, the environment, the configuration file and the defaults.
pub(crate) fn settings(args: &ServeArgs) -> anyhow::Result<Settings> {
    let given = args.flags.over(args.read_file()?)?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut config = Settings::defaults(machine_memory(), cores, &host);
    rows::store(&given, &mut config);
    normalize(&mut config);
    set_modes(&given, &mut config);
    if let Some(name) = &given.write_log {
        let Some(scope) = WriteLog::named(&name.trim().to_ascii_lowercase()) else {
            bail!("write-log: {name:?} is unknown: use protected, all or off");
        };
        config.write_log = scope;
    }
    config.memory_share = args.memory_percentage();
    set_sizes(&given, &mut config);
    if args.flags.is_on(FORCE_ALONE) {
        config.alone = BootstrapPolicy::ForceStart;
    }
    directory::set_given(&given, &mut config);
    let is_directory_named = config.data_dir.is_some();
    if args.stand_in.as_redis.is_none() {
        directory::set_defaults(&given, &mut config)?;
    }
    if config.write_log != WriteLog::Off
        && config.snapshot_dir.is_none()
        && given.write_log.is_some()
    {
        bail!("write-log: this node has no directory for it: set --data-dir, or --write-log off");
    }
    // A supervisor that loses patience would kill the node before it has saved its snapshot. But a
    // default directory may vanish with its container, so such a node relies on the hand-over.
    let relies_on_snapshot = is_directory_named && config.snapshot_dir.is_some();
    config.extends_hand_over = given.drain_timeout.is_none() && !relies_on_snapshot;
    let recorded = directory::recorded_name(&config).filter(|_| !args.is_fresh());
    config.node = given.node.or(recorded).unwrap_or_else(|| default_name(&host, &config));
    config.join_timeout =
        given.join_timeout.filter(|seconds| *seconds > 0).map(Duration::from_secs);
    config.redis.add("loglevel", args.log.redis_level()).map_err(anyhow::Error::msg)?;
    args.stand_in.apply(&mut config)?;
    let buffers = BufferLimits::new(machine_memory(), config.memory);
    config.in_flight_len_max = given.max_in_flight.map_or(buffers.in_flight_len_max, len_of);
    config.pipeline_len_max = Some(given.max_pipeline.map_or(buffers.pipeline_len_max, len_of));
    Ok(config)
}

/// Removes the differences in spacing and case that have no meaning.
fn normalize(config: &mut Settings) {
    // An empty address is reported later. Dropping it could make the node start its own cluster.
    for text in config.join.iter_mut().chain(&mut config.notify_keyspace_events) {
        *text = text.trim().to_owned();
    }
    config.single_layout = items(&config.single_layout);
    config.server_names = items(&config.server_names);
    config.disabled_commands = items(&config.disabled_commands);
    config.disabled_commands.iter_mut().for_each(|name| name.make_ascii_lowercase());
}

fn set_modes(given: &ConfigFile, config: &mut Settings) {
    if given.bootstrap == Some(true) {
        config.alone = BootstrapPolicy::Bootstrap;
    }
    if given.rejoin_empty == Some(true) {
        config.broken_log = DamagedLogPolicy::SetAside;
    }
    if given.witness == Some(true) {
        (config.duty, config.threads) = (NodeRole::Witness, given.threads.unwrap_or(1));
    }
    if given.fast_drain == Some(true) {
        config.drain = Drain::Primaries;
    }
    if given.io_uring == Some(false) {
        config.io_uring = IoUring::Unused;
    }
    if let Some(policy) = &given.maxmemory_policy {
        config.maxmemory_policy = policy.trim().to_ascii_lowercase();
        config.is_single_evicted = config.maxmemory_policy != "default";
    }
}

/// Sets the memory limits, whose defaults depend on each other and on the node's role.
fn set_sizes(given: &ConfigFile, config: &mut Settings) {
    let value_len_max = given.max_value.map_or(0, |ByteCount(max)| max);
    (config.memory, config.memory_by) = match (given.memory, config.duty) {
        (Some(ByteCount(memory)), _) => (memory, MemorySource::Node),
        (None, NodeRole::Witness) => (MEMORY_MIN, MemorySource::Node),
        (None, NodeRole::Data) => {
            let share = config.memory_share.insert(MemoryShare::Default { value_len_max });
            (share.of(machine_memory()), MemorySource::Cluster)
        }
    };
    config.value_len_max = given.max_value.map(len_of);
}

fn len_of(ByteCount(len): ByteCount) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}

/// Returns the default node name: the host name plus a suffix that is unique on that host.
///
/// The suffix is the first fixed port. Without one it is a hash of the data directory, because the
/// directory records the node's name and the name must survive a restart. Without a data directory
/// it is the process id.
fn default_name(host: &str, settings: &Settings) -> String {
    let mut addresses = settings.http.iter().chain(&settings.resp).chain([&settings.peer]);
    match (addresses.find_map(directory::fixed_port), &settings.data_dir) {
        (Some(port), _) => format!("{host}-{port}"),
        (None, Some(dir)) => format!("{host}-dir{:016x}", fingerprint(dir)),
        (None, None) => format!("{host}-pid{}", std::process::id()),
    }
}

/// Returns the FNV-1a hash of the absolute path, which is stable across builds.
fn fingerprint(path: &Path) -> u64 {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.as_os_str().as_encoded_bytes().iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}

/// Validates the effective settings. If the invalid value comes from the file `config`, the error
/// includes its line number.
pub(crate) fn check(effective: &Settings, config: Option<&Path>) -> anyhow::Result<()> {
    let Err(error) = effective.check() else { return Ok(()) };
    let Some(path) = config else { return Err(error.into()) };
    let of_file = settings(&ServeArgs { config: Some(path.into()), ..ServeArgs::default() })?;
    let line = ConfigFile::line_of(path, error.setting);
    match line.filter(|_| of_file.check().as_ref() == Err(&error)) {
        Some(line) => bail!("{error} ({}, line {line})", path.display()),
        None => Err(error.into()),
    }
}
