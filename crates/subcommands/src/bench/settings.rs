//! The flags of `ringhold bench` and their validation into a [`Plan`].

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use ringhold::client::Url;
use ringhold_host::tls::Connector;
use ringhold_types::quantity::parse_duration;

use crate::access::{AccessArgs, Login, first_usable, parse_endpoint};
use crate::bench::connection::OPEN_TIMEOUT;
use crate::bench::keys::{KeyPattern, Sampler};
use crate::bench::protocol::{Codec, ProtocolName};
use crate::bench::values::{Lengths, Values};

/// Maximum key length in bytes. This is memcached's limit, the lowest of the three protocols.
const KEY_LEN_MAX: usize = 250;
/// Maximum number of requests in flight per connection.
const PIPELINE_MAX: usize = 1_000_000;
/// Time that each of several endpoints has to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Flags of `ringhold bench`.
#[derive(Args, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub(crate) struct BenchArgs {
    /// Server to benchmark: `HOST:PORT`, or an http, https, redis or rediss URL. Of several,
    /// separated by commas, the first that accepts a connection is used
    #[arg(
        long,
        visible_alias = "addr",
        env = "RINGHOLD_ENDPOINT",
        hide_env_values = true,
        default_value = "127.0.0.1:7380"
    )]
    endpoint: String,
    /// Protocol to use; a redis or rediss URL selects resp
    #[arg(long, value_enum, default_value_t = ProtocolName::Http)]
    protocol: ProtocolName,
    /// Number of active connections
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// Number of additional connections to open and leave idle
    #[arg(long, default_value_t = 0)]
    idle_connections: usize,
    /// Number of load generator threads
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Maximum requests in flight per connection
    #[arg(long, default_value_t = 1)]
    pipeline: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Key format; the key number replaces `%0Nd`
    #[arg(long, default_value = "key:%012d", conflicts_with = "key_len")]
    key_pattern: String,
    /// Key length in bytes, as an alternative to --key-pattern
    #[arg(long)]
    key_len: Option<usize>,
    /// Zipf exponent of key popularity; 0 is uniform
    #[arg(long, default_value_t = 0.0)]
    zipf: f64,
    /// Value length in bytes: `100`, a range such as `10-1000`, or `etc` (Facebook's ETC
    /// distribution)
    #[arg(long, default_value = "100")]
    value_len: String,
    /// Fill all values with this character, for servers that return a fixed reply
    #[arg(long)]
    fill: Option<char>,
    /// Fraction of requests that are reads, 0 to 1
    #[arg(long, default_value_t = 1.0)]
    read_share: f64,
    /// Time to live of written keys, such as `500ms`, `30s`, `5m` or `2h`
    #[arg(long, value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Send this many requests per second (open loop) [default: as fast as the server replies]
    #[arg(long)]
    rate: Option<f64>,
    /// Duration of the measurement; Ctrl-C ends it early and still prints the report
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    duration: Duration,
    /// Duration of the warm-up before the measurement
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    warmup: Duration,
    /// End the measurement after at least this many replies, instead of after --duration
    #[arg(long, conflicts_with = "duration")]
    requests: Option<u64>,
    /// Random seed; the same seed gives the same keys and values
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write every key once before the warm-up
    #[arg(long)]
    preload: bool,
    /// URL path before the key (HTTP only)
    #[arg(long, default_value = "/v1/keys/")]
    path_prefix: String,
    /// Server process ids whose CPU time to measure, comma-separated; include worker processes
    #[arg(long, value_delimiter = ',')]
    server_pid: Vec<u32>,
    /// Pin the threads to consecutive CPUs, starting at this one
    #[arg(long)]
    cpu: Option<usize>,
    /// Password. Other users can see a command line, so prefer the variable or --password-file
    #[arg(long, env = "RINGHOLD_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    #[command(flatten)]
    access: AccessArgs,
    /// Print the report as one JSON object
    #[arg(long)]
    pub(crate) json: bool,
    /// Hide the progress line
    #[arg(long)]
    quiet: bool,
}

/// The validated parameters of a run.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The server's address.
    pub(crate) address: SocketAddr,
    /// The server as `HOST:PORT`, for checking its certificate.
    pub(crate) host: String,
    /// `None` for plain text.
    pub(crate) tls: Option<Connector>,
    /// Encodes requests and verifies replies.
    pub(crate) codec: Codec,
    /// Number of active connections.
    pub(crate) connections: usize,
    /// Number of additional idle connections.
    pub(crate) idle_connections: usize,
    /// Number of worker threads.
    pub(crate) threads: usize,
    /// Maximum number of requests in flight per connection.
    pub(crate) pipeline: usize,
    /// The key distribution.
    pub(crate) sampler: Sampler,
    /// Number of distinct keys.
    pub(crate) keys: u64,
    /// Fraction of requests that are reads.
    pub(crate) read_share: f64,
    /// Total requests per second over all threads. `None` selects the closed loop.
    pub(crate) rate: Option<f64>,
    /// Duration of the measurement phase.
    pub(crate) duration: Duration,
    /// Duration of the warm-up phase.
    pub(crate) warmup: Duration,
    /// Number of replies to measure. Overrides `duration`.
    pub(crate) requests: Option<u64>,
    /// Seed for keys and values.
    pub(crate) seed: u64,
    /// Whether every key is written before the warm-up.
    pub(crate) has_preload: bool,
    /// Processes whose CPU time is measured.
    pub(crate) server_pids: Vec<u32>,
    /// The CPU for the first thread, if threads are pinned.
    pub(crate) cpu: Option<usize>,
    /// Whether to show a progress line.
    pub(crate) has_progress: bool,
    /// Maximum value length, in bytes.
    pub(crate) value_len_max: usize,
}

impl BenchArgs {
    /// Validates the flags and builds the plan.
    ///
    /// # Errors
    ///
    /// Returns a user-facing message about the first invalid flag.
    pub(crate) fn plan(&self) -> anyhow::Result<Plan> {
        self.check_numbers()?;
        let pattern = KeyPattern::parse(&self.pattern_text()?)?;
        let key_len = pattern.zero.len();
        ensure!(
            key_len <= KEY_LEN_MAX,
            "keys would be {key_len} bytes long, but the maximum is {KEY_LEN_MAX}"
        );
        let capacity = pattern.capacity();
        ensure!(
            self.keys <= capacity,
            "--keys {} is too large: the key pattern allows only {capacity} keys",
            self.keys
        );
        let lengths = Lengths::parse(&self.value_len).context("--value-len")?;
        let fill =
            self.fill.map(u8::try_from).transpose().context("--fill must be a single byte")?;
        let values = Values::new(lengths, fill, self.seed);
        let url = first_usable(&self.endpoint, |endpoint| {
            let url = parse_endpoint(endpoint)?;
            if self.endpoint.contains(',') {
                std::net::TcpStream::connect_timeout(&resolve(&url.address)?, PROBE_TIMEOUT)
                    .with_context(|| format!("cannot connect to {}", url.address))?;
            }
            Ok(url)
        })?;
        let host = &*url.address;
        ensure!(
            url.database.unwrap_or(0) == 0 && !host.starts_with(crate::dial::UNIX),
            "the benchmark uses database 0 over TCP: give HOST:PORT as --endpoint"
        );
        let protocol = if url.is_resp { ProtocolName::Resp } else { self.protocol };
        let codec = Codec::new(protocol, &pattern, values, &self.framing(&url)?)?;
        Ok(Plan {
            address: resolve(host)?,
            host: host.to_owned(),
            tls: self.access.tls(&url).as_ref().map(Connector::new).transpose()?,
            codec,
            connections: self.connections,
            idle_connections: self.idle_connections,
            threads: self.threads,
            pipeline: self.pipeline,
            sampler: Sampler::new(self.keys, self.zipf),
            keys: self.keys,
            read_share: self.read_share,
            rate: self.rate,
            duration: self.duration,
            warmup: self.warmup,
            requests: self.requests,
            seed: self.seed,
            has_preload: self.preload,
            server_pids: self.server_pid.clone(),
            cpu: self.cpu,
            has_progress: !self.quiet,
            value_len_max: lengths.max(),
        })
    }

    fn check_numbers(&self) -> anyhow::Result<()> {
        ensure!(self.connections > 0, "--connections must be at least 1");
        ensure!(self.threads > 0, "--threads must be at least 1");
        ensure!(
            self.threads <= self.connections,
            "--threads {} exceeds --connections {}: each thread needs at least one connection",
            self.threads,
            self.connections
        );
        ensure!(
            (1..=PIPELINE_MAX).contains(&self.pipeline),
            "--pipeline must be between 1 and {PIPELINE_MAX}"
        );
        ensure!(self.keys > 0, "--keys must be at least 1");
        ensure!((0.0..=1.0).contains(&self.read_share), "--read-share must be between 0 and 1");
        ensure!((0.0..=10.0).contains(&self.zipf), "--zipf must be between 0 and 10");
        if let Some(rate) = self.rate {
            ensure!(rate.is_finite() && rate > 0.0, "--rate must be greater than 0");
        }
        ensure!(self.requests != Some(0), "--requests must be at least 1");
        ensure!(!self.duration.is_zero(), "--duration must be greater than 0");
        Ok(())
    }

    fn pattern_text(&self) -> anyhow::Result<String> {
        let Some(len) = self.key_len else { return Ok(self.key_pattern.clone()) };
        ensure!((1..=KEY_LEN_MAX).contains(&len), "--key-len must be between 1 and {KEY_LEN_MAX}");
        Ok(if len > 4 { format!("key:%0{}d", len - 4) } else { format!("%0{len}d") })
    }

    fn framing(&self, url: &Url) -> anyhow::Result<Framing> {
        ensure!(self.path_prefix.starts_with('/'), "--path-prefix must start with `/`");
        let is_visible = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(is_visible(&self.path_prefix), "--path-prefix must be printable ASCII");
        if self.protocol == ProtocolName::Memcached && self.password.is_some() {
            bail!("the memcached text protocol does not support --password");
        }
        if let Some(password) = &self.password {
            ensure!(is_visible(&password.replace(' ', "")), "--password must be printable ASCII");
        }
        Ok(Framing {
            host: url.address.clone(),
            path_prefix: self.path_prefix.clone(),
            ttl: self.ttl,
            login: self.access.login(url, self.password.as_deref())?,
        })
    }
}

/// The parts of a request other than its key and value.
#[derive(Clone, Debug)]
pub(crate) struct Framing {
    /// The HTTP `Host` header, as `HOST:PORT`.
    pub(crate) host: String,
    /// The HTTP path before the key.
    pub(crate) path_prefix: String,
    /// Time to live of written keys.
    pub(crate) ttl: Option<Duration>,
    /// The credentials, sent once per connection (RESP) or with each request (HTTP).
    pub(crate) login: Option<Login>,
}

/// Returns the address of `host`. Of several, it returns the one that accepts a connection.
fn resolve(host: &str) -> anyhow::Result<SocketAddr> {
    let addresses: Vec<SocketAddr> = host
        .to_socket_addrs()
        .with_context(|| format!("cannot resolve `{host}`: expected HOST:PORT"))?
        .collect();
    let reached = || crate::dial::connect(&addresses, OPEN_TIMEOUT).ok()?.peer_addr().ok();
    let address =
        (addresses.len() > 1).then(reached).flatten().or_else(|| addresses.first().copied());
    address.with_context(|| format!("`{host}` does not resolve to any address"))
}

impl ValueEnum for ProtocolName {
    fn value_variants<'a>() -> &'a [Self] {
        &[Self::Resp, Self::Http, Self::Memcached]
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        Some(clap::builder::PossibleValue::new(self.text()))
    }
}
