//! Live cluster events, read as server-sent events (WHATWG HTML, 9.2) on a dedicated connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ringhold_wire::http::response::{Body, Decoder, RequestMethod};
use serde_json::Value;
use tokio::time::timeout;

use super::connection::connect;
use super::dial::Socket;
use super::endpoint::Endpoint;
use super::http::encode;
use super::request::{RawHttp, Request};
use super::{Client, ClientError, FailedAttempt};
use ringhold_host::tls::Transport;

/// Timeout after which the client switches to another node. A healthy node sends data at least
/// every ten seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum length of an event or of the response head, in bytes.
const EVENT_LEN_MAX: usize = 1 << 20;

/// An event in a cluster.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// The event type:
    ///
    /// - `node`: a node joined, left or changed.
    /// - `settings`: the cluster's settings changed.
    /// - `balancer`: the load balancer made a decision.
    /// - `failover`, `hand-over`: slots got a new primary, after a failure or as planned.
    /// - `restored`: a node has loaded slots from its snapshot.
    /// - `filling`, `filled`: new replicas of slots started or finished syncing.
    /// - `removed`: replicas of slots were removed.
    /// - `reset`: slots lost all their replicas.
    /// - `map`: follows every change of the map.
    /// - `missed`: some events are too old to be replayed.
    /// - `notice`: a warning from the node that serves the stream, with a `name` and a `message`.
    pub kind: String,
    /// The event's JSON object, as sent by `GET /v1/cluster/events`. The fields `node`, `from` and
    /// `to` are node names, and `index` is the map index.
    pub data: Value,
}

/// A stream of cluster events. See [`Client::events`].
#[derive(Debug)]
pub struct Events {
    client: Client,
    /// Selects the node to read from. Advances after each failure.
    node_cursor: usize,
    /// Id of the last event received, which is where a new stream resumes. `None` starts at the
    /// current map.
    last: Option<String>,
    stream: Option<Stream>,
    ready: VecDeque<ClusterEvent>,
}

impl Client {
    /// Returns a stream of cluster events.
    ///
    /// The stream starts at the first call to [`Events::next`], which yields a `map` event for the
    /// current state. Every later change is then reported.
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
        Events {
            client: self.clone(),
            node_cursor: 0,
            last: None,
            stream: None,
            ready: VecDeque::new(),
        }
    }
}

impl Events {
    /// Waits for the next event.
    ///
    /// If the node that serves the stream fails, the stream resumes on another node, and an event
    /// may be delivered twice. This method is cancel safe: dropping its future loses no event.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Unreachable`] if no node currently serves events. The call can be
    /// retried.
    pub async fn next(&mut self) -> Result<ClusterEvent, ClientError> {
        let mut tried = Vec::new();
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            let routes = self.client.inner.routes();
            let endpoint = &routes.endpoints[self.node_cursor % routes.endpoints.len()];
            let result = match &mut self.stream {
                Some(stream) => stream.read(&mut self.ready, &mut self.last).await,
                none => Stream::open(endpoint, self.last.as_deref()).await.map(|stream| {
                    *none = Some(stream);
                }),
            };
            if let Err(why) = result {
                tried.push(FailedAttempt {
                    node: endpoint.authority.to_string(),
                    why: why.to_string(),
                });
                self.stream = None;
                self.node_cursor += 1;
                if tried.len() > routes.endpoints.len() {
                    return Err(ClientError::Unreachable { tried });
                }
            }
        }
    }
}

/// An open event stream from one node.
#[derive(Debug)]
struct Stream {
    tcp: Transport<Socket>,
    input: Vec<u8>,
    /// The body decoder, or `None` until the response head has arrived.
    body: Option<Body>,
    /// Decoded body bytes that do not form a complete event yet.
    text: Vec<u8>,
}

impl Stream {
    async fn open(endpoint: &Endpoint, last: Option<&str>) -> Result<Self, Arc<str>> {
        let mut tcp = connect(&endpoint.authority, endpoint.tls()).await?;
        let fields = last.map(|id| format!("last-event-id: {id}\r\n")).unwrap_or_default();
        let mut bytes = Vec::new();
        let raw = RawHttp { fields: &fields, ..RawHttp::of("GET") };
        encode(&Request::write("/v1/cluster/events", raw), endpoint.fields(), &mut bytes);
        tcp.send(&bytes).await.map_err(to_message)?;
        Ok(Self { tcp, input: Vec::new(), body: None, text: Vec::new() })
    }

    /// Reads the next chunk of the stream and appends any complete events to `ready`.
    async fn read(
        &mut self,
        ready: &mut VecDeque<ClusterEvent>,
        last: &mut Option<String>,
    ) -> Result<(), Arc<str>> {
        let read = timeout(IDLE_TIMEOUT, self.tcp.receive(&mut self.input)).await;
        if read.map_err(|_| "timed out waiting for events")?.map_err(to_message)? == 0 {
            return Err("the node closed the connection".into());
        }
        if self.body.is_none() {
            let head =
                Decoder::new().decode(&self.input, RequestMethod::Other).map_err(to_message)?;
            let Some(head) = head else { return self.check() };
            if head.status != 200 {
                return Err(format!("unexpected HTTP status {}", head.status).into());
            }
            let (body, len) = (Body::new(head.framing), head.bytes.len());
            self.body = Some(body);
            self.input.drain(..len);
        }
        while let Some(body) = &mut self.body
            && !self.input.is_empty()
        {
            let piece = body.decode(&self.input).map_err(to_message)?;
            self.text.extend_from_slice(piece.content);
            let (used, is_last) = (piece.used, piece.is_last);
            self.input.drain(..used);
            if is_last {
                return Err("the node ended the event stream".into());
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
                let data = serde_json::from_str(data).map_err(to_message)?;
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
        if is_long { Err("an event is too large".into()) } else { Ok(()) }
    }
}

/// Converts an error to a message.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn to_message(error: impl ToString) -> Arc<str> {
    error.to_string().into()
}
