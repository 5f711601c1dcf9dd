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
            (None, Some(exchange)) => {
                let bytes =
                    exchange.detach(&key_of(exchange)).unwrap_or_else(|| request.bytes().to_vec());
                (Self { protocol: ClientProtocol::Memcache, ..self }, bytes)
            }
            (Some(_), _) | (None, None) => (self, request.forwarded_bytes().into_owned()),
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
