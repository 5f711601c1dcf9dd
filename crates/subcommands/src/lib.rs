//! The `ringhold` command. `args` lists the subcommands, and each has its own module.
//!
//! Exit codes: 0 success, 1 failure, 2 usage error, 3 unknown outcome (a write got no response and
//! may have been applied).

mod access;
mod args;
mod backup;
mod balancer;
mod bench;
mod client;
mod clients;
mod cluster;
mod colocation;
mod config;
mod confirm;
mod dev;
mod dial;
mod environment;
mod format;
mod hotkeys;
mod init;
mod key;
mod keys;
mod listeners;
mod log;
mod manual;
mod memory;
mod misses;
mod namespaces;
mod node;
mod node_defaults;
mod node_table;
mod operation;
mod profile;
mod rebalance;
mod redis_cli;
mod redis_server;
mod resize;
mod ring;
mod serve;
mod slowlog;
mod startup;
mod status;
mod top;
mod transfer;
mod users;
mod version;

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{ArgMatches, CommandFactory, FromArgMatches};

use crate::args::{Cli, Command};

/// The value of `--data-dir` or `--snapshot-dir` that stands for no directory.
const NO_DIRECTORY: &str = "none";

/// The result of a subcommand, which determines the exit code.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Exit {
    /// The command succeeded.
    Done,
    /// The command definitely failed.
    NotDone,
    /// The flags are invalid.
    Usage,
    /// No response arrived, so the command may or may not have taken effect.
    Unknown,
    /// The key is missing, and the user has chosen this code for that.
    Missing(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Done => Self::SUCCESS,
            Exit::NotDone => Self::from(1),
            Exit::Usage => Self::from(2),
            Exit::Unknown => Self::from(3),
            Exit::Missing(code) => Self::from(code),
        }
    }
}

/// Runs the process's command line. `commit` is that of the build, or empty.
pub fn main(commit: &str) -> ExitCode {
    abort_on_panic();
    if std::process::id() == 1 {
        // `serve` begins in any case, but only after the flags have been read.
        startup::begin().unwrap_or_else(|error| print_stderr(&format!("warning: {error:#}")));
    }
    if let Some(args) = redis_cli::parse() {
        return exit_code(redis_cli::run(&args));
    }
    let (matches, warnings) = match parse_on_own_stack() {
        Ok(parsed) => parsed,
        Err(error) => {
            print_stderr(&format!("error: {error:#}"));
            return Exit::Usage.into();
        }
    };
    let command = match Cli::from_arg_matches(&matches) {
        Ok(cli) => cli.command,
        Err(error) => error.exit(),
    };
    if !matches!(command, Command::Serve(_)) {
        warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    }
    if !matches!(command, Command::Serve(_) | Command::Dev(_)) {
        startup::end();
    }
    exit_code(run(command, &matches, &warnings, commit).or_else(client::report_error))
}

/// Makes a panic on any thread end the process, so that a node's slots fail over and no command
/// goes on without one of its threads.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

/// Also prints the error.
fn exit_code(result: anyhow::Result<Exit>) -> ExitCode {
    match result {
        Ok(exit) => exit.into(),
        Err(error) if is_broken_stdout_pipe(&error) => Exit::NotDone.into(),
        Err(error) => {
            print_stderr(&format!("error: {error:#}"));
            Exit::NotDone.into()
        }
    }
}

/// Building the parser takes far more stack than serving does. The main thread would keep those
/// pages resident for the life of a node, while a thread that ends returns them.
fn parse_on_own_stack() -> anyhow::Result<(ArgMatches, Vec<String>)> {
    const STACK_LEN: usize = 8 << 20;
    match std::thread::Builder::new().stack_size(STACK_LEN).spawn(parse) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => parse(),
    }
}

/// Reads the command line, the environment, and a profile or the file of the local node. Also
/// returns the warnings.
fn parse() -> anyhow::Result<(ArgMatches, Vec<String>)> {
    let command_line = || environment::without_empty(Cli::command());
    let plain = command_line();
    let (words, mut warnings) = redis_server::translate(std::env::args_os().collect(), &plain)?;
    let matches = plain.get_matches_from(&words);
    warnings.extend(environment::warnings(&Cli::command(), matches.subcommand_name()));
    let profile = profile::selected(&matches)?.or_else(|| node_defaults::profile(&matches));
    Ok(match profile {
        Some(profile) => (profile.apply(command_line()).get_matches_from(&words), warnings),
        None => (matches, warnings),
    })
}

fn run(
    command: Command,
    matches: &ArgMatches,
    warnings: &[String],
    commit: &str,
) -> anyhow::Result<Exit> {
    match command {
        Command::Serve(args) => serve::run(*args, warnings),
        Command::Init(args) => init::run(&args),
        Command::Dev(args) => dev::run(&args),
        Command::Get(args) => keys::get(&args),
        Command::Set(args) => keys::set(&args),
        Command::Del(args) => keys::del(&args),
        Command::Incr(args) => keys::incr(&args),
        Command::Ttl(args) => keys::ttl(&args),
        Command::Keys(args) => keys::keys(&args),
        Command::Import(args) => transfer::import::run(&args),
        Command::Cutover(args) => transfer::cutover::run(&args),
        Command::Export(args) => transfer::export::run(&args),
        Command::Hotkeys(args) => hotkeys::run(&args),
        Command::Status(args) => status::status(&args),
        Command::Top(args) => top::run(&args),
        Command::Slowlog(args) => slowlog::run(&args),
        Command::Explain(args) => misses::explain(&args),
        Command::Sizing(args) => misses::sizing(&args),
        Command::Memory(args) => memory::run(&args),
        Command::Clients(args) => clients::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => backup::restore::run(&args),
        Command::Ns(args) => namespaces::run(&args),
        Command::User(args) => users::run(&args),
        Command::Node(args) => node::run(&args),
        Command::Rebalance(args) => rebalance::run(&args),
        Command::Balancer(args) => balancer::run(&args),
        Command::Cluster(args) => cluster::run(&args),
        Command::Ring(args) => ring::run(&args),
        Command::Config(args) => match matches.subcommand_matches("config") {
            Some(matches) => config::show(&args, matches),
            None => Ok(Exit::Usage),
        },
        Command::Bench(args) => bench::run(&args),
        Command::Version(args) => version::run(&args, commit),
        Command::Completions(args) => manual::completions(&args, Cli::command()),
        Command::Manual(args) => manual::run(&args, Cli::command()),
    }
}

/// Context attached to errors from writing to standard output.
pub(crate) const STDOUT: &str = "cannot write to standard output";

/// Returns whether `error` is a broken pipe on standard output, as with `ringhold keys | head`.
/// Such an error is not reported.
fn is_broken_stdout_pipe(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    kind == Some(std::io::ErrorKind::BrokenPipe) && error.to_string() == STDOUT
}

/// Writes the output of a command that has succeeded.
pub(crate) fn print_stdout(bytes: impl AsRef<[u8]>) -> anyhow::Result<Exit> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes.as_ref()).and_then(|()| out.flush()).context(STDOUT)?;
    Ok(Exit::Done)
}

/// Writes a line to standard error. Ignores failures, since there is nowhere left to report them.
pub(crate) fn print_stderr(line: &str) {
    drop(writeln!(std::io::stderr(), "{line}"));
}
