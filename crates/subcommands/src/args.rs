//! The top-level command line. Each subcommand's flags are defined in its own module.

use clap::{Parser, Subcommand};

use crate::backup::BackupArgs;
use crate::backup::restore::RestoreArgs;
use crate::balancer::BalancerArgs;
use crate::bench::settings::BenchArgs;
use crate::client::ClientArgs;
use crate::clients::ClientsArgs;
use crate::cluster::ClusterArgs;
use crate::config::ConfigArgs;
use crate::dev::DevArgs;
use crate::hotkeys::HotKeysArgs;
use crate::init::InitArgs;
use crate::keys::{DelArgs, GetArgs, IncrArgs, KeysArgs, SetArgs, TtlArgs};
use crate::manual::{CompletionsArgs, ManualArgs};
use crate::memory::MemoryArgs;
use crate::misses::ExplainArgs;
use crate::namespaces::NamespacesArgs;
use crate::node::NodeArgs;
use crate::rebalance::RebalanceArgs;
use crate::ring::RingArgs;
use crate::serve::ServeArgs;
use crate::slowlog::SlowLogArgs;
use crate::status::StatusArgs;
use crate::top::TopArgs;
use crate::transfer::flags::{CutoverArgs, ExportArgs, ImportArgs};
use crate::users::UsersArgs;
use crate::version::VersionArgs;

/// The commands that are recognized before these flags are parsed.
const STAND_INS: &str = "`ringhold redis-server` runs a node with the flags or the file of Redis.";

/// A distributed in-memory cache.
#[derive(Debug, Parser)]
#[command(name = "ringhold", version, arg_required_else_help = true, after_help = STAND_INS)]
pub(crate) struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cache node that serves HTTP and RESP, until SIGTERM or Ctrl-C
    Serve(Box<ServeArgs>),
    /// Write the configuration, secrets and certificates of a secure cluster
    Init(InitArgs),
    /// Run a local multi-node cluster for development, until SIGTERM or Ctrl-C
    Dev(DevArgs),
    /// Print the raw value of a key
    Get(GetArgs),
    /// Set the value of a key
    Set(Box<SetArgs>),
    /// Delete keys
    Del(DelArgs),
    /// Increment a counter and print the new value
    Incr(IncrArgs),
    /// Print a key's time to live in seconds, or set it
    Ttl(TtlArgs),
    /// List keys
    Keys(KeysArgs),
    /// Copy or follow a Redis or Valkey server, or load its RDB or append-only files
    Import(Box<ImportArgs>),
    /// End `import --follow` once it has caught up, and let clients write
    Cutover(Box<CutoverArgs>),
    /// Copy the keys to an RDB file, or into a Redis or Valkey server
    Export(Box<ExportArgs>),
    /// Show the most requested keys
    Hotkeys(HotKeysArgs),
    /// Write the entries and namespaces of a serving cluster to a file
    Backup(BackupArgs),
    /// Load a backup into a serving cluster of any size
    Restore(RestoreArgs),
    /// List, create, change, empty and delete namespaces
    Ns(Box<NamespacesArgs>),
    /// List, create, change and delete users
    User(UsersArgs),
    /// List, add, change, drain and remove cluster nodes
    Node(NodeArgs),
    /// Move slots to their target nodes, or print the plan
    Rebalance(RebalanceArgs),
    /// Inspect, pause or tune the load balancer
    Balancer(BalancerArgs),
    /// Show or change cluster-wide settings, stop the cluster, or recover from quorum loss
    Cluster(ClusterArgs),
    /// Show how slots are distributed, or locate a key
    Ring(RingArgs),
    /// Show the cluster's health and totals, and the status of a node
    Status(StatusArgs),
    /// Watch nodes, request rates, latency, hot keys and slot moves
    Top(TopArgs),
    /// Show recent slow requests on all nodes
    Slowlog(SlowLogArgs),
    /// Show why a key is missing: expired, evicted, deleted or lost
    Explain(ExplainArgs),
    /// Estimate each namespace's hit ratio with half, twice and four times its memory
    Sizing(ClientArgs),
    /// Show a namespace's memory by prefix and by type, and its largest keys
    Memory(MemoryArgs),
    /// List the RESP connections of all nodes
    Clients(ClientsArgs),
    /// Benchmark a server: verify its replies and report throughput, latency and CPU time
    Bench(Box<BenchArgs>),
    /// Print the effective settings for serve and the source of each
    Config(Box<ConfigArgs>),
    /// Print the version and the commit
    Version(VersionArgs),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Generate man pages or the configuration reference
    Manual(ManualArgs),
}
