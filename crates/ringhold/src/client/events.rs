//! What happens in a cluster, as it happens: a stream of server-sent events (WHATWG HTML, 9.2) on a connection of its own.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use ringhold_wire::http::response::{Asked, Body, Decoder};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::connect;
use super::endpoint::Link;
use super::http::encode;
use super::request::{Request, Words};
use super::{Client, ClientError, Tried};

/// A node says something every ten seconds at least; one that does not for so long is left.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The longest event, and the longest head before them, in bytes.
const EVENT_LEN_MAX: usize = 1 << 20;

/// Something that happened in a cluster.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// What it is: `node` (one joined, is gone, or was changed), `settings`, `balancer`; of slots `failover`, `hand-over`, `filling`, `filled`, `removed` and `reset` (all copies were lost); `map` after each change;
    /// `missed`: some are too long ago to be told; `notice`: what the node that tells events warns of, by `name` and as a `message`.
    pub kind: String,
    /// The rest, as `GET /v1/cluster/events` tells it: an object. `node`, `from` and `to` are names of nodes in it, and `index` is that of the map.
    pub data: Value,
}

/// What happens in a cluster from now on: see [`Client::events`].
#[derive(Debug)]
pub struct Events {
    client: Client,
    /// Which node is asked.
    turn: usize,
    /// The map after which events are wanted; at first those after the present one.
    last: Option<String>,
    stream: Option<Stream>,
    ready: VecDeque<ClusterEvent>,
}

impl Client {
    /// What happens in the cluster from the first [`Events::next`] on. That brings the event `map`, which tells how things are: what is done after it is told.
    ///
    /// ```no_run
    /// # async fn example(client: ringhold::Client) -> Result<(), ringhold::ClientError> {
    /// let mut events = client.events();
    /// let event = events.next().await?;
    /// println!("{}: {}", event.kind, event.data);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn events(&self) -> Events {
        Events { client: self.clone(), turn: 0, last: None, stream: None, ready: VecDeque::new() }
    }
}

impl Events {
    /// Waits for the next event. When the node that tells them is gone another one goes on where it was; then one may come twice. Nothing is lost when this is no longer awaited.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unreachable`]: no node tells events now. It can be asked again.
    pub async fn next(&mut self) -> Result<ClusterEvent, ClientError> {
        let mut tried = Vec::new();
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            let routes = self.client.inner.routes();
            let link = &routes.links[self.turn % routes.links.len()];
            let result = match &mut self.stream {
                Some(stream) => stream.read(&mut self.ready, &mut self.last).await,
                none => Stream::open(link, self.last.as_deref()).await.map(|stream| {
                    *none = Some(stream);
                }),
            };
            if let Err(why) = result {
                tried.push(Tried { node: link.authority.to_string(), why: why.to_string() });
                self.stream = None;
                self.turn += 1;
                if tried.len() > routes.links.len() {
                    return Err(ClientError::Unreachable { tried });
                }
            }
        }
    }
}

/// A node's answer, which does not end.
#[derive(Debug)]
struct Stream {
    tcp: TcpStream,
    input: Vec<u8>,
    /// `None`: its head has not come yet.
    body: Option<Body>,
    /// Events that have not come whole.
    text: Vec<u8>,
}

impl Stream {
    async fn open(link: &Link, last: Option<&str>) -> Result<Self, Arc<str>> {
        let tcp = connect(&link.authority).await?;
        let fields = last.map(|id| format!("last-event-id: {id}\r\n")).unwrap_or_default();
        let mut bytes = Vec::new();
        let words = Words { fields: &fields, ..Words::of("GET") };
        encode(&Request::write("/v1/cluster/events", words), link.fields(), &mut bytes);
        let mut rest = &*bytes;
        while !rest.is_empty() {
            tcp.writable().await.map_err(told)?;
            match tcp.try_write(rest) {
                Ok(len) => rest = &rest[len..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(told(error)),
            }
        }
        Ok(Self { tcp, input: Vec::new(), body: None, text: Vec::new() })
    }

    /// Reads what comes next, which may be a part of an event.
    async fn read(
        &mut self,
        ready: &mut VecDeque<ClusterEvent>,
        last: &mut Option<String>,
    ) -> Result<(), Arc<str>> {
        let readable = timeout(SILENCE_MAX, self.tcp.readable()).await;
        readable.map_err(|_| "it says nothing any more")?.map_err(told)?;
        let mut bytes = [0; 4096];
        match self.tcp.try_read(&mut bytes) {
            Ok(0) => return Err("it closed the connection".into()),
            Ok(len) => self.input.extend_from_slice(&bytes[..len]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(told(error)),
        }
        if self.body.is_none() {
            let head = Decoder::new().decode(&self.input, Asked::Other).map_err(told)?;
            let Some(head) = head else { return self.check() };
            if head.status != 200 {
                return Err(format!("it answers with status {}", head.status).into());
            }
            let (body, len) = (Body::new(head.framing), head.bytes.len());
            self.body = Some(body);
            self.input.drain(..len);
        }
        while let Some(body) = &mut self.body
            && !self.input.is_empty()
        {
            let piece = body.decode(&self.input).map_err(told)?;
            self.text.extend_from_slice(piece.content);
            let (used, is_last) = (piece.used, piece.is_last);
            self.input.drain(..used);
            if is_last {
                return Err("it tells no more events".into());
            }
            if used == 0 {
                break;
            }
        }
        while let Some(end) = self.text.windows(2).position(|pair| pair == b"\n\n") {
            let event: Vec<u8> = self.text.drain(..end + 2).collect();
            let event = String::from_utf8_lossy(&event);
            let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name));
            if let (Some(kind), Some(data)) = (field("event: "), field("data: ")) {
                let data = serde_json::from_str(data).map_err(told)?;
                ready.push_back(ClusterEvent { kind: kind.to_owned(), data });
            }
            if let Some(id) = field("id: ") {
                *last = Some(id.to_owned());
            }
        }
        self.check()
    }

    fn check(&self) -> Result<(), Arc<str>> {
        let is_long = self.input.len().max(self.text.len()) > EVENT_LEN_MAX;
        if is_long { Err("it sends an event that does not end".into()) } else { Ok(()) }
    }
}

/// An error in words.
#[expect(clippy::needless_pass_by_value, reason = "it is given to `map_err`")]
fn told(error: impl ToString) -> Arc<str> {
    error.to_string().into()
}
