//! Answers clients while a node waits for its cluster and has no workers yet.
//!
//! The wait has no bound, and a liveness probe that got no reply would have the node restarted.
//! `/livez` succeeds, and every other request fails as it does on a node that has not joined.

use std::io::{self, Read, Write};
use std::time::Duration;

use ringhold_node::loading::LOADING;
use ringhold_types::time::Instant;
use ringhold_wire::http::encode::{ProblemDetails, problem};

use crate::listen::ListenerProtocol;
use crate::listen::{Bound, Listener};
use crate::settings::Settings;
use crate::tls::{Acceptor, Application};
use ringhold_host::clock::boot_time;
use ringhold_host::tls::Transport;

/// Clients stay in the accept queue for this long, so that those of a quick start are served.
const OPENS_AFTER: Duration = Duration::from_millis(700);
/// Maximum number of connections that are waiting to send their request. The oldest are closed.
const CLIENTS_MAX: usize = 256;
/// Time that a client has to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of bytes read from a client.
const REQUEST_LEN_MAX: usize = 8 * 1024;

const LOADING_INFO: &str = "# Persistence\r\nloading:1\r\n";
const NOT_JOINED: &str = "CLUSTERDOWN this node has not joined a cluster yet";
const PROBLEM: ProblemDetails<'_> = ProblemDetails {
    status: 503,
    code: "joining",
    detail: "this node is looking for its cluster: retry shortly, or see its log",
};

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// The client listeners of a node that has no workers yet.
#[expect(missing_debug_implementations, reason = "it holds the requests of clients")]
pub struct WaitingRoom<'a> {
    listeners: &'a [(ListenerProtocol, Vec<Bound>)],
    /// The body of an HTTP error response.
    problem: String,
    /// The error for Redis and memcached clients.
    error: &'static str,
    tls: Option<&'a Acceptor>,
    opens_at: Instant,
    clients: Vec<Client>,
}

struct Client {
    stream: Transport<Box<dyn Stream>>,
    protocol: ListenerProtocol,
    request: Vec<u8>,
    deadline: Instant,
}

/// Whether a node will load entries once it has joined.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    Empty,
    Loading,
}

impl<'a> WaitingRoom<'a> {
    pub fn new(
        listeners: &'a [(ListenerProtocol, Vec<Bound>)],
        config: &Settings,
        start: Start,
        tls: Option<&'a Acceptor>,
    ) -> Self {
        let problem = problem(PROBLEM, &config.node, 0, None);
        Self {
            listeners,
            problem,
            error: match start {
                Start::Empty => NOT_JOINED,
                Start::Loading => LOADING,
            },
            tls,
            opens_at: boot_time().after(OPENS_AFTER),
            clients: Vec::new(),
        }
    }

    /// Accepts new clients and answers those whose request has arrived. Never blocks.
    pub(super) fn serve(&mut self) {
        let now = boot_time();
        if now < self.opens_at {
            return;
        }
        for &(protocol, ref all) in self.listeners {
            for listener in all.iter().flat_map(|bound| &bound.sockets) {
                let is_http = protocol.is_http();
                let application = if is_http { Application::Http1 } else { Application::Resp };
                let tls = self.tls.filter(|_| matches!(listener, Listener::Tcp(_)));
                while self.clients.len() < 2 * CLIENTS_MAX
                    && let Ok(socket) = accept(listener)
                {
                    let stream = Transport {
                        socket,
                        channel: tls.map(|tls| tls.accept(application, || None)),
                    };
                    let deadline = now.after(REQUEST_TIMEOUT);
                    self.clients.push(Client { stream, protocol, request: Vec::new(), deadline });
                }
            }
        }
        self.clients.retain_mut(|client| {
            client.is_waiting(&self.problem, self.error) && now < client.deadline
        });
        self.clients.drain(..self.clients.len().saturating_sub(CLIENTS_MAX));
    }
}

fn accept(listener: &Listener) -> io::Result<Box<dyn Stream>> {
    match listener {
        Listener::Tcp(listener) => {
            let (stream, _) = listener.accept()?;
            stream.set_nonblocking(true)?;
            Ok(Box::new(stream))
        }
        Listener::Unix(listener) => {
            let (stream, _) = listener.accept()?;
            stream.set_nonblocking(true)?;
            Ok(Box::new(stream))
        }
    }
}

impl Client {
    /// Reads what has arrived and replies if that is a whole request. Returns whether more is
    /// expected.
    fn is_waiting(&mut self, problem: &str, error: &str) -> bool {
        let left = (REQUEST_LEN_MAX - self.request.len()) as u64;
        let read = (&mut self.stream).take(left).read_to_end(&mut self.request);
        let is_open = read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        let is_complete = match self.protocol.is_http() {
            true => self.request.windows(4).any(|bytes| bytes == b"\r\n\r\n"),
            false => !self.request.is_empty(),
        };
        if is_open && !is_complete {
            return true;
        }
        let reply = match self.protocol {
            ListenerProtocol::Http | ListenerProtocol::Admin => http_reply(&self.request, problem),
            ListenerProtocol::Resp
            | ListenerProtocol::RespCluster
            | ListenerProtocol::RespSentinel
            | ListenerProtocol::RespReplica => resp_reply(&self.request, error),
            ListenerProtocol::Memcached => format!("SERVER_ERROR {error}\r\n"),
        };
        // The reply fits into an empty socket buffer, so an error means that the client has gone.
        drop(self.stream.write_all(reply.as_bytes()).and_then(|()| self.stream.close()));
        false
    }
}

/// Clients that wait for a load poll `INFO`, and take an error for a broken server.
fn resp_reply(request: &[u8], error: &str) -> String {
    let mut words = request.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let name = words.find(|word| !b"*$".contains(&word[0])).unwrap_or_default();
    if error == LOADING && name.eq_ignore_ascii_case(b"INFO") {
        format!("${}\r\n{LOADING_INFO}\r\n", LOADING_INFO.len())
    } else {
        format!("-{error}\r\n")
    }
}

fn http_reply(request: &[u8], problem: &str) -> String {
    let mut words = request.split(|byte| b" ?".contains(byte));
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let (head, body) = match (method, path) {
        (b"GET" | b"HEAD", b"/livez") => ("200 OK\r\ncontent-type: text/plain", "ok\n"),
        _ => (
            "503 Service Unavailable\r\ncontent-type: application/problem+json\r\nretry-after: 1",
            problem,
        ),
    };
    let (len, body) = (body.len(), if method == b"HEAD" { "" } else { body });
    format!("HTTP/1.1 {head}\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n{body}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_reports_a_load_and_other_commands_fail() {
        for request in ["*1\r\n$4\r\ninfo\r\n", "INFO persistence\r\n"] {
            assert!(resp_reply(request.as_bytes(), LOADING).ends_with("\nloading:1\r\n\r\n"));
            assert!(resp_reply(request.as_bytes(), NOT_JOINED).starts_with("-CLUSTERDOWN"));
        }
        for request in ["*2\r\n$3\r\nGET\r\n$4\r\ninfo\r\n", ""] {
            assert!(resp_reply(request.as_bytes(), LOADING).starts_with("-LOADING"));
        }
    }
}
