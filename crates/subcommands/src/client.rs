//! The HTTP client shared by all subcommands that talk to a running node: connection flags,
//! requests and error reporting.

mod receive;

use std::cell::RefCell;
use std::fmt;
use std::io::{ErrorKind, Write};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, Args};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use ringhold::client::{TlsOptions, Url};
use ringhold_client::bodies::{Permissions, Problem};
use ringhold_host::tls::{Connector, Transport};
use ringhold_wire::http::encode;
use ringhold_wire::http::response::{Decoder, RequestMethod};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::access::{AccessArgs, Login, parse_endpoint, secure};
use crate::dial::{Socket, UNIX};
use crate::format::escaped;
use crate::key::Key;
use crate::{Exit, print_stderr, print_stdout};
use receive::receive;

/// Timeout for connecting and for each read or write.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The same while one of several endpoints is chosen.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The status for a forwarded request that timed out. The request may have been applied.
const GATEWAY_TIMEOUT: u16 = 504;
/// How long a request that is safe to repeat is retried, and the pause between attempts.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Flags that select the node and the output format.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClientArgs {
    /// Address of the node: an http(s), redis(s), valkey(s) or unix URL, which may have credentials
    /// and a database. Of several, separated by commas, the first that is ready is used
    #[arg(long, env = "RINGHOLD_ENDPOINT", default_value = "http://127.0.0.1:7380")]
    #[arg(hide_env_values = true)]
    pub(crate) endpoint: String,
    #[command(flatten)]
    pub(crate) access: AccessArgs,
    /// Namespace to use [default: that of the URL or of a bound user, or else default]
    // Every subcommand accepts the flag. Those that use it show it with `offer_namespace`.
    #[arg(long, short, value_name = "NAME", hide = true)]
    pub(crate) namespace: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Shows `--namespace` in the help of a subcommand.
pub(crate) fn offer_namespace(namespace: Arg) -> Arg {
    namespace.hide(false)
}

impl ClientArgs {
    /// Returns the namespace of `--namespace` or of the database in the URLs, if there is one.
    pub(crate) fn given_namespace(&self) -> anyhow::Result<Option<String>> {
        let mut given = self.namespace.clone();
        for endpoint in self.endpoint.split(',') {
            let name = parse_endpoint(endpoint)?.namespace().map_err(|error| anyhow!(error.why))?;
            let Some(name) = name.filter(|name| name != "default") else { continue };
            if let Some(other) = given.filter(|it| it != "default" && *it != name) {
                bail!("--endpoint selects {name}, and --namespace is {other}: keep one of them");
            }
            given = Some(name);
        }
        Ok(given)
    }

    /// Returns the namespace that a subcommand on keys uses.
    pub(crate) fn selected_namespace(&self) -> anyhow::Result<String> {
        Ok(Client::for_keys(self)?.namespace)
    }
}

/// An HTTP client for one node.
pub(crate) struct Client {
    /// The node's address, as `HOST:PORT`.
    authority: String,
    /// Path prefix for every request. Usually empty.
    prefix: String,
    namespace: String,
    login: Option<Login>,
    tls: Option<Connector>,
    timeout: Duration,
    /// The keep-alive connection from the previous request.
    connection: RefCell<Option<Transport<Socket>>>,
}

/// A complete HTTP response.
pub(crate) struct Response {
    /// The status code.
    pub(crate) status: u16,
    /// The body.
    pub(crate) body: Vec<u8>,
    head: Vec<u8>,
}

impl Response {
    /// Returns the value of a header, if it is present and valid UTF-8.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        let head = Decoder::new().decode(&self.head, RequestMethod::Other).ok().flatten()?;
        head.field(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// Parses the body.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        // `Verbatim` also reads from a `Value`, so each type's parser is compiled only once.
        let parsed = serde_json::from_slice(&self.body).and_then(|it: Value| T::deserialize(&it));
        parsed.context("invalid JSON response")
    }

    /// Turns a status of 400 or higher into a [`RequestError`].
    pub(crate) fn checked(self) -> anyhow::Result<Self> {
        if self.status < 400 {
            return Ok(self);
        }
        let is_unknown = self.problem().outcome == "unknown" || self.status == GATEWAY_TIMEOUT;
        let exit = if is_unknown { Exit::Unknown } else { Exit::NotDone };
        bail!(RequestError { exit, message: self.error_text() })
    }

    fn is_missing_key(&self) -> bool {
        self.status >= 400 && self.problem().code == "no-such-key"
    }

    /// Describes an error response.
    fn error_text(&self) -> String {
        let problem = self.problem();
        if self.status == 401 {
            return "Unauthorized: missing or wrong password: set --password-file, and --user for a \
                    named user".to_owned();
        }
        match (escaped(&problem.title).as_str(), escaped(&problem.detail).as_str()) {
            ("", "") => format!("HTTP status {}", self.status),
            (title, detail) => format!("{title}: {detail}"),
        }
    }

    /// Parses the body as problem details (RFC 9457). All are empty for any other body.
    fn problem(&self) -> Problem {
        self.json().unwrap_or_default()
    }
}

/// Whether a request can change state. Determines the exit code if no response arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The request is read-only, so a missing response is a plain failure.
    Read,
    /// The request may change state, so a missing response leaves its outcome unknown.
    Write,
}

/// An error response, or a write without a response.
#[derive(Debug)]
struct RequestError {
    exit: Exit,
    message: String,
}

impl fmt::Display for RequestError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

/// The reason why a request got no response.
enum Failure {
    /// The request was not sent.
    NotSent(anyhow::Error),
    /// The request was sent at least in part, so the node may have executed it.
    NoResponse(anyhow::Error),
}

impl Client {
    /// Creates a client for the first endpoint that is ready, or else for the first that responds.
    pub(crate) fn new(args: &ClientArgs) -> anyhow::Result<Self> {
        let endpoints = Vec::from_iter(args.endpoint.split(',').map(str::trim));
        let urls: Vec<Url> =
            endpoints.into_iter().map(parse_endpoint).collect::<anyhow::Result<_>>()?;
        let mut unready = None;
        for url in urls.iter().filter(|_| urls.len() > 1) {
            let Ok(client) = Self::at(url, args) else { continue };
            let probe = client.with_timeout(PROBE_TIMEOUT);
            let status = probe.exchange("GET", "/readyz", &[], &[]).map(|it| it.status);
            match status {
                Ok(200) if !probe.is_at_connection_limit() => return Ok(client),
                Ok(_) => unready = unready.or(Some(client)),
                Err(_) => {}
            }
        }
        unready.map_or_else(|| Self::at(&urls[0], args), Ok)
    }

    /// Returns whether the node serves only health checks on a new connection.
    fn is_at_connection_limit(&self) -> bool {
        let response = self.exchange("GET", "/v1/permissions", &[], &[]);
        response.is_ok_and(|it| it.problem().code == "too-many-connections")
    }

    /// Like [`Client::new`], and selects the user's only namespace unless one is given.
    pub(crate) fn for_keys(args: &ClientArgs) -> anyhow::Result<Self> {
        let mut client = Self::new(args)?;
        let is_named = client.login.as_ref().is_some_and(|login| login.user.is_some());
        if is_named && args.given_namespace()?.is_none() {
            // The request itself reports a failure.
            if let Ok(Permissions { namespaces, .. }) = client.get_json("/v1/permissions")
                && let [only] = &namespaces[..]
            {
                client.namespace = escaped(only);
            }
            // The node may close an idle connection while `set` waits for its input.
            client.connection.take();
        }
        Ok(client)
    }

    /// Creates a client for one endpoint.
    pub(crate) fn at(url: &Url, args: &ClientArgs) -> anyhow::Result<Self> {
        let (login, tls) = (args.access.login(url, None)?, args.access.tls(url));
        let address = if url.is_resp {
            &http_address(url, login.as_ref(), tls.as_ref())?
        } else {
            &url.address
        };
        let port = if tls.is_some() { 443 } else { 80 };
        let is_unix = address.starts_with(UNIX);
        let (host, prefix) =
            address.split_at(address.find('/').filter(|_| !is_unix).unwrap_or(address.len()));
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let authority =
            if has_port || is_unix { host.to_owned() } else { format!("{host}:{port}") };
        Ok(Self {
            authority,
            prefix: prefix.to_owned(),
            namespace: args.given_namespace()?.unwrap_or_else(|| "default".to_owned()),
            login,
            tls: tls.as_ref().map(Connector::new).transpose()?,
            timeout: TIMEOUT,
            connection: RefCell::new(None),
        })
    }

    /// Switches to TLS if a node on this machine asks for it, so that a health check needs no
    /// settings of its own. The certificate is not verified, so no credentials are sent.
    pub(crate) fn for_local_probe(self) -> anyhow::Result<Self> {
        let is_local = self.authority.starts_with("localhost:")
            || self.authority.parse().is_ok_and(|it: std::net::SocketAddr| it.ip().is_loopback());
        let needs_tls = |it: Response| it.problem().code == "tls-required";
        if self.tls.is_some()
            || !is_local
            || !self.exchange("GET", "/readyz", &[], &[]).is_ok_and(needs_tls)
        {
            return Ok(self);
        }
        Self { login: None, ..self }.with_tls(&TlsOptions::default().unverified())
    }

    pub(crate) fn with_tls(self, options: &TlsOptions) -> anyhow::Result<Self> {
        Ok(Self { tls: Some(Connector::new(options)?), connection: RefCell::new(None), ..self })
    }

    /// Creates a client for the HTTP listener at `authority` (`HOST:PORT`).
    pub(crate) fn of(authority: String) -> Self {
        Self {
            authority,
            prefix: String::new(),
            namespace: "default".to_owned(),
            login: None,
            tls: None,
            timeout: TIMEOUT,
            connection: RefCell::new(None),
        }
    }

    /// Returns a client with the same settings and a connection of its own.
    pub(crate) fn duplicate(&self) -> Self {
        Self {
            authority: self.authority.clone(),
            prefix: self.prefix.clone(),
            namespace: self.namespace.clone(),
            login: self.login.clone(),
            tls: self.tls.clone(),
            timeout: self.timeout,
            connection: RefCell::new(None),
        }
    }

    /// Returns a client with the same credentials for the HTTP listener at `authority`.
    pub(crate) fn redirected(&self, authority: &str) -> Self {
        Self { authority: authority.to_owned(), prefix: String::new(), ..self.duplicate() }
    }

    /// Returns a client that waits at most `timeout` to connect, and for each read or write.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.duplicate() }
    }

    /// Returns the node's address, as `HOST:PORT` or `unix:PATH`.
    pub(crate) fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns whether the node responds to `GET path` with 404.
    pub(crate) fn lacks(&self, path: &str) -> bool {
        self.status_of(path) == Some(404)
    }

    /// Returns the status of `GET path`, or `None` if there is no response.
    pub(crate) fn status_of(&self, path: &str) -> Option<u16> {
        self.exchange("GET", path, &[], &[]).ok().map(|response| response.status)
    }

    /// Sends `GET path` and returns the JSON body. An error has no hint and no exit code.
    pub(crate) fn get_json<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let response = self.request("GET", path, &[], &[])?;
        ensure!(response.status < 400, response.error_text());
        response.json()
    }

    /// Sends a request and returns the response regardless of its status. An error has no hint.
    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        fields: &[(&str, String)],
        body: &[u8],
    ) -> anyhow::Result<Response> {
        self.exchange(method, path, fields, body).map_err(|failure| {
            let (Failure::NotSent(error) | Failure::NoResponse(error)) = failure;
            error.context(format!("request to {} failed", self.authority))
        })
    }

    /// Sends a request that is safe to repeat, and retries it through a failover or a restart.
    pub(crate) fn send_with_retries(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> anyhow::Result<Response> {
        let deadline = crate::bench::clock::now() + RETRY_TIME;
        loop {
            let error = match self.exchange(method, path, &[], body) {
                Ok(response) if response.status < 400 => return Ok(response),
                // A retry would land just after the cut-over, when clients begin to write.
                Ok(response) if response.problem().code == "importing" => {
                    bail!(response.error_text())
                }
                Ok(response) if matches!(response.status, 429 | 502..=504) => {
                    anyhow!(response.error_text())
                }
                Ok(response) => bail!(response.error_text()),
                Err(Failure::NotSent(error) | Failure::NoResponse(error)) => error,
            };
            if crate::bench::clock::now() >= deadline {
                return Err(error.context(format!("requests to {} kept failing", self.authority)));
            }
            std::thread::park_timeout(RETRY_DELAY);
        }
    }

    /// Returns the path of `key`, followed by `suffix`.
    pub(crate) fn key_path(&self, key: &Key, suffix: &str) -> String {
        format!("{}/{}{suffix}", self.keys_path(), encoded(key))
    }

    /// Returns the path of the namespace's key collection.
    pub(crate) fn keys_path(&self) -> String {
        if self.namespace == "default" {
            "/v1/keys".to_owned()
        } else {
            format!("/v1/ns/{}/keys", encoded(&self.namespace))
        }
    }

    /// Deletes a key and returns whether it existed.
    pub(crate) fn delete(&self, key: &Key) -> anyhow::Result<bool> {
        let path = self.key_path(key, "?strict=true");
        let response = self.send_unchecked(Effect::Write, "DELETE", &path, &[], &[])?;
        if response.is_missing_key() { Ok(false) } else { response.checked().map(|_| true) }
    }

    /// Like [`Client::send`] for `GET path`.
    pub(crate) fn get(&self, path: &str) -> anyhow::Result<Response> {
        self.send(Effect::Read, "GET", path, &[], &[])
    }

    /// Like [`Client::send`] for a request without a body. If `missing_code` is set, a missing key
    /// yields that exit code and no message.
    pub(crate) fn send_for_key(
        &self,
        effect: Effect,
        method: &str,
        path: &str,
        missing_code: Option<u8>,
    ) -> anyhow::Result<Response> {
        let response = self.send_unchecked(effect, method, path, &[], &[])?;
        if let Some(code) = missing_code.filter(|_| response.is_missing_key()) {
            bail!(RequestError { exit: Exit::Missing(code), message: response.error_text() });
        }
        response.checked()
    }

    /// Sends a request. A status of 400 or higher is a [`RequestError`].
    pub(crate) fn send(
        &self,
        effect: Effect,
        method: &str,
        path: &str,
        fields: &[(&str, String)],
        body: &[u8],
    ) -> anyhow::Result<Response> {
        self.send_unchecked(effect, method, path, fields, body)?.checked()
    }

    /// Sends a request and returns the response regardless of its status.
    pub(crate) fn send_unchecked(
        &self,
        effect: Effect,
        method: &str,
        path: &str,
        fields: &[(&str, String)],
        body: &[u8],
    ) -> anyhow::Result<Response> {
        match self.exchange(method, path, fields, body) {
            Ok(answer) => Ok(answer),
            Err(Failure::NoResponse(error)) if effect == Effect::Write => {
                let message = format!(
                    "no response from {} ({error:#}): the write may or may not have been \
                     applied",
                    self.authority
                );
                bail!(RequestError { exit: Exit::Unknown, message })
            }
            Err(Failure::NotSent(error) | Failure::NoResponse(error)) => {
                Err(error.context(format!(
                    "request to {} failed (check that a node is running and that --endpoint is its \
                     --http address)",
                    self.authority
                )))
            }
        }
    }

    /// Writes a request and reads its response, reusing the previous connection if possible.
    fn exchange(
        &self,
        method: &str,
        path: &str,
        fields: &[(&str, String)],
        body: &[u8],
    ) -> Result<Response, Failure> {
        let mut request = Vec::new();
        let target = format!("{}{path}", self.prefix);
        let mut head = encode::Head::request(&mut request, method, &target);
        let host = if self.authority.starts_with(UNIX) { "localhost" } else { &self.authority };
        head.field("host", host.as_bytes());
        head.field("user-agent", concat!("ringhold/", env!("CARGO_PKG_VERSION")).as_bytes());
        if let Some(login) = &self.login {
            head.field("authorization", login.authorization().as_bytes());
        }
        for (name, value) in fields {
            head.field(name, value.as_bytes());
        }
        if !body.is_empty() || !matches!(method, "GET" | "DELETE") {
            head.number("content-length", u64::try_from(body.len()).unwrap_or(u64::MAX));
        }
        head.end();
        let kept = self.connection.take();
        let mut stream = kept.map_or_else(|| self.connect(), Ok).map_err(Failure::NotSent)?;
        // Read even if the write failed: a node that rejects a large body responds early and closes
        // the connection.
        let sent = stream.write_all(&request).and_then(|()| stream.write_all(body));
        match (receive(&mut stream), sent) {
            (Ok((answer, is_keep_alive)), sent) => {
                if is_keep_alive && sent.is_ok() {
                    self.connection.replace(Some(stream));
                }
                Ok(answer)
            }
            // A TLS alert explains why the write failed.
            (Err(error), _) if error.downcast_ref().is_some_and(is_tls_error) => {
                Err(Failure::NoResponse(error))
            }
            (Err(_), Err(error)) => Err(Failure::NoResponse(error.into())),
            (Err(error), Ok(())) => Err(Failure::NoResponse(error)),
        }
    }

    fn connect(&self) -> anyhow::Result<Transport<Socket>> {
        let stream = Socket::open(&self.authority, self.timeout)?;
        stream.set_timeouts(self.timeout, self.timeout)?;
        secure(stream, &self.authority, self.tls.as_ref())
    }
}

fn is_tls_error(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData
}

/// Requests a node's HTTP address from its RESP port.
fn http_address(
    url: &Url,
    login: Option<&Login>,
    tls: Option<&TlsOptions>,
) -> anyhow::Result<String> {
    let mut client = ringhold::Client::builder();
    if let Some(tls) = tls {
        client = client.tls(tls);
    }
    if let Some(login) = login {
        client = client.password(&login.password);
    }
    if let Some(user) = login.and_then(|login| login.user.as_ref()) {
        client = client.user(user);
    }
    let found = url.http_address(&client).map_err(anyhow::Error::msg);
    found.with_context(|| format!("request to {} failed", url.address))
}

/// Sends a request and prints the response: verbatim with `--json`, otherwise formatted by `text`.
pub(crate) fn send_and_print<T: DeserializeOwned>(
    args: &ClientArgs,
    effect: Effect,
    method: &str,
    path: &str,
    sent: &[u8],
    text: impl Fn(&T) -> String,
) -> anyhow::Result<Exit> {
    print_response(args, Client::new(args)?.send(effect, method, path, &[], sent)?, text)
}

/// Prints the body of a response as JSON, or formatted with `text`.
pub(crate) fn print_response<T: DeserializeOwned>(
    args: &ClientArgs,
    response: Response,
    text: impl Fn(&T) -> String,
) -> anyhow::Result<Exit> {
    if args.json || response.body.is_empty() {
        return print_stdout(response.body);
    }
    print_stdout(text(&response.json()?))
}

/// Like [`send_and_print`] for `GET path`.
pub(crate) fn get_and_print<T: DeserializeOwned>(
    args: &ClientArgs,
    path: &str,
    text: impl Fn(&T) -> String,
) -> anyhow::Result<Exit> {
    send_and_print(args, Effect::Read, "GET", path, &[], text)
}

/// Prints a [`RequestError`] and returns its exit code. Passes on any other error.
pub(crate) fn report_error(error: anyhow::Error) -> anyhow::Result<Exit> {
    let RequestError { exit, message } = error.downcast()?;
    if !matches!(exit, Exit::Missing(_)) {
        print_stderr(&format!("error: {message}"));
    }
    Ok(exit)
}

/// Percent-encodes every byte except ASCII letters and digits.
pub(crate) fn encoded(text: &(impl AsRef<[u8]> + ?Sized)) -> String {
    percent_encode(text.as_ref(), NON_ALPHANUMERIC).to_string()
}
