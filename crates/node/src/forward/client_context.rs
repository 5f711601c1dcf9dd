//! The state of a client's connection that travels with each forwarded request.

use ringhold_cluster::codec::Encode;
use ringhold_cluster::replication::Ticket;
use ringhold_request::args::Args;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Frame, RequestMode, ticket,
};
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::table::CommandId;

use crate::connection::ConnectionState;
use crate::databases::parse_database;
use crate::encoding::{encode_args, encode_command};
use crate::input::memcache::key_of;
use crate::input::request::Request;

/// Commands that turn on `CLIENT NO-TOUCH` in the peer's session without producing a reply.
const NO_TOUCH: &[u8] = b"CLIENT REPLY SKIP\r\nCLIENT NO-TOUCH ON\r\n";

/// The options that a peer needs to execute a client's request and encode the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientContext {
    pub(crate) namespace: NamespaceId,
    pub(crate) protocol: ClientProtocol,
    pub(crate) is_no_touch: bool,
}

impl ClientContext {
    /// The options of a new RESP connection.
    pub(crate) const RESP: Self = Self {
        namespace: NamespaceId::DEFAULT,
        protocol: ClientProtocol::Resp2,
        is_no_touch: false,
    };

    pub(crate) fn of(state: &ConnectionState) -> Self {
        let protocol = match state.protocol {
            _ if state.is_http() => ClientProtocol::Http,
            Protocol::Two => ClientProtocol::Resp2,
            Protocol::Three => ClientProtocol::Resp3,
        };
        Self { namespace: state.namespace, protocol, is_no_touch: state.is_no_touch }
    }

    /// Returns the options after a [stand-in](super::local_commands) has run.
    pub(crate) fn after(self, id: CommandId, args: Args<'_>) -> Self {
        match (id, args.get(1)) {
            (CommandId::Select, database) => {
                Self { namespace: parse_database(database).unwrap_or(self.namespace), ..self }
            }
            (CommandId::Hello, b"2") => Self { protocol: ClientProtocol::Resp2, ..self },
            (CommandId::Hello, b"3") => Self { protocol: ClientProtocol::Resp3, ..self },
            _ => self,
        }
    }

    /// Like [`Self::frame`], for a part of the current request of `state`.
    pub(crate) fn frame_for(
        self,
        state: &ConnectionState,
        bytes: &[u8],
        wants_lease: bool,
    ) -> Vec<u8> {
        let prefix = prefix_of(state);
        if prefix.is_empty() {
            self.frame(bytes, wants_lease)
        } else {
            self.frame(&[&prefix, bytes].concat(), false)
        }
    }

    /// Builds the frame that forwards the request `bytes`, optionally asking for a hot-key lease.
    /// [`Scatter::set_tickets`](super::scatter::Scatter::set_tickets) fills in the ticket later.
    pub(crate) fn frame(self, bytes: &[u8], wants_lease: bool) -> Vec<u8> {
        if self.is_no_touch {
            return Self { is_no_touch: false, ..self }.frame(&[NO_TOUCH, bytes].concat(), false);
        }
        let mode = if wants_lease { RequestMode::WantsLease } else { RequestMode::Plain };
        Frame::ForwardedRequest(self.request(ticket(0, 0, 0), mode, bytes)).to_bytes()
    }

    #[inline]
    pub(crate) fn request(
        self,
        ticket: Ticket,
        mode: RequestMode,
        bytes: &[u8],
    ) -> ForwardedRequest<'_> {
        let Self { namespace, protocol, .. } = self;
        ForwardedRequest { ticket, map: MapIdx(0), namespace, protocol, mode, bytes }
    }

    /// Returns the options and the bytes with which `request` is forwarded as a whole.
    pub(crate) fn with_request(self, request: &Request<'_>) -> (Self, Vec<u8>) {
        match (request.command, request.memcache()) {
            (Some((_, args)), _) if request.is_inline() => (self, encode_command(args)),
            (Some(_), _) => (self, request.forwarded_bytes().into_owned()),
            (None, Some(exchange)) => {
                let bytes =
                    exchange.detach(&key_of(exchange)).unwrap_or_else(|| request.bytes().to_vec());
                (Self { protocol: ClientProtocol::Memcache, ..self }, bytes)
            }
            (None, None) => (self, with_escaped_key(&request.forwarded_bytes())),
        }
    }
}

/// Returns the commands that tell a peer on whose behalf the session's current request runs.
#[inline]
pub(crate) fn prefix_of(state: &ConnectionState) -> Vec<u8> {
    let mut prefix = state.login.forwarded_prefix().unwrap_or_default();
    if state.is_monitored && state.is_request_shown {
        let caller = state.caller().unwrap_or_default().to_bytes();
        prefix.extend(encode_args(&[b"CLUSTER", b"AS-CLIENT", &caller, b"MONITORED"]));
    } else if let Some(caller) = state.caller() {
        prefix.extend(encode_args(&[b"CLUSTER", b"AS-CLIENT", &caller.to_bytes()]));
    }
    prefix
}

/// Copies an HTTP key request, with each `/` in its key written as `%2F`. A primary of an older
/// release would not take the request for a key request, and would send no response.
fn with_escaped_key(request: &[u8]) -> Vec<u8> {
    let method_len = request.iter().position(|&byte| byte == b' ').unwrap_or(0);
    let path = request[method_len..].trim_ascii_start();
    let start = request.len() - path.len();
    let path = path.split(|byte| matches!(byte, b' ' | b'?')).next().unwrap_or_default();
    let route = path.windows(4).position(|it| it == b"/v1/").map_or(&[][..], |at| &path[at..]);
    let segments = if route.starts_with(b"/v1/ns/") { 6 } else { 4 };
    let key = route.splitn(segments, |&byte| byte == b'/').nth(segments - 1);
    let Some(key) = key.filter(|key| key.contains(&b'/')) else { return request.to_vec() };
    let end = start + path.len();
    let escaped = key.split(|&byte| byte == b'/').collect::<Vec<_>>().join(&b"%2F"[..]);
    [&request[..end - key.len()], &escaped, &request[end..]].concat()
}

#[cfg(test)]
mod tests {
    use super::with_escaped_key;

    #[test]
    fn only_slashes_in_the_key_are_escaped() {
        for (target, expected) in [
            ("/v1/keys/a", "/v1/keys/a"),
            ("/v1/keys/users/42/", "/v1/keys/users%2F42%2F"),
            ("/v1/keys/v1/ns/a:incr?by=1/2", "/v1/keys/v1%2Fns%2Fa:incr?by=1/2"),
            ("/v1/ns/keys/keys/a/b", "/v1/ns/keys/keys/a%2Fb"),
            ("http://host/v1/keys/a/b", "http://host/v1/keys/a%2Fb"),
        ] {
            let request = |target| format!("PUT {target} HTTP/1.1\r\na: b/c\r\n\r\n/v1/keys/x/y");
            assert_eq!(with_escaped_key(request(target).as_bytes()), request(expected).as_bytes());
        }
    }
}
