//! Stands in for `redis-cli` in health checks and scripts.
//!
//! The output and the exit code are those of `redis-cli --raw`. In particular an error reply exits
//! with 0, on which every check that sends `PING` without the password relies.

mod session;

use std::ffi::OsString;
use std::io::{BufRead as _, Read as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::{ArgAction, Parser};

use self::session::Session;
use crate::Exit;
use crate::redis_server::split;

const PROGRAMS: [&str; 2] = ["redis-cli", "valkey-cli"];
/// Maximum bytes of a line or an argument on standard input, and of a string in a reply.
const LEN_MAX: usize = 512 << 20;

/// Sends a command, or each line of standard input, and prints the replies. This is Ringhold's
/// small replacement for redis-cli.
#[derive(Parser)]
#[command(name = "redis-cli", version, disable_help_flag = true, args_override_self = true)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct RedisCliArgs {
    #[arg(short, default_value = "127.0.0.1")]
    host: String,
    #[arg(short, default_value_t = 6379)]
    port: u16,
    /// Unix socket, instead of the host and the port
    #[arg(short)]
    socket: Option<String>,
    /// URL of the server, which may have credentials and a database
    #[arg(short)]
    url: Option<String>,
    /// Password [default: `REDISCLI_AUTH` or `VALKEYCLI_AUTH`]
    #[arg(short = 'a', long, allow_hyphen_values = true)]
    pass: Option<String>,
    #[arg(long)]
    user: Option<String>,
    #[arg(short = 'n')]
    database: Option<u64>,
    /// Seconds to wait for the connection
    #[arg(short, default_value_t = 10.0)]
    timeout: f64,
    /// Exit with 1 after an error reply
    #[arg(short = 'e')]
    exits_on_error: bool,
    /// Read the last argument from standard input
    #[arg(short = 'x', requires = "command")]
    reads_last: bool,
    #[arg(long)]
    tls: bool,
    /// Do not verify the server's certificate
    #[arg(long)]
    insecure: bool,
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Name to expect in the server's certificate [default: the host]
    #[arg(long, value_name = "NAME")]
    sni: Option<String>,
    /// No effect: the output is always raw
    #[arg(long, short = '2', visible_alias = "no-auth-warning", short_aliases = ['3', '4', '6', 'c'])]
    raw: bool,
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
}

/// Parses the command line if the program or its first argument is named `redis-cli`.
pub(crate) fn parse() -> Option<RedisCliArgs> {
    let is_program = |word: OsString| PROGRAMS.iter().any(|it| Path::new(&word).ends_with(it));
    let start = std::env::args_os().take(2).position(is_program)?;
    Some(RedisCliArgs::parse_from(std::env::args_os().skip(start)))
}

pub(crate) fn run(args: &RedisCliArgs) -> anyhow::Result<Exit> {
    let (mut session, mut input) = (Session::open(args)?, std::io::stdin().lock());
    let mut words = Vec::from_iter(args.command.iter().cloned().map(OsString::into_vec));
    if args.reads_last {
        let mut last = Vec::new();
        ensure!(
            (&mut input).take(LEN_MAX as u64).read_to_end(&mut last)? < LEN_MAX,
            "the input exceeds 512 MiB"
        );
        words.push(last);
    }
    if !words.is_empty() {
        return session.run(&Vec::from_iter(words.iter().map(Vec::as_slice)));
    }
    loop {
        let mut line = Vec::new();
        let len = (&mut input).take(LEN_MAX as u64).read_until(b'\n', &mut line)?;
        ensure!(len < LEN_MAX, "a line exceeds 512 MiB");
        if len == 0 || matches!(line.trim_ascii(), b"quit" | b"exit") {
            return Ok(Exit::Done);
        }
        let words = split(line.trim_ascii()).context("a line has unbalanced quotes")?;
        let words = Vec::from_iter(words.iter().map(|it| it.as_encoded_bytes()));
        if !words.is_empty() {
            session.run(&words)?;
        }
    }
}
