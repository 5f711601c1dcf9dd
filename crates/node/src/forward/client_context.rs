//! The state of a client's connection that travels with each forwarded request.

use ringhold_cluster::codec::Encode;
use ringhold_request::args::Args;
use ringhold_request::forward_frame::{
    ClientProtocol, ForwardedRequest, Frame, RequestMode, ticket,
};
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::table::CommandId;

use crate::databases::parse_database;
use crate::encoding::encode_args;
use crate::session::{ProtocolState, Session};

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

    pub(crate) fn of(session: &Session) -> Self {
        let ProtocolState::Resp(resp) = &session.protocol else {
            return Self { protocol: ClientProtocol::Http, ..Self::RESP };
        };
        let protocol = match resp.protocol {
            Protocol::Two => ClientProtocol::Resp2,
            Protocol::Three => ClientProtocol::Resp3,
        };
        Self { namespace: resp.namespace, protocol, is_no_touch: resp.is_no_touch }
    }

    /// Returns whether command `id` changes how the later commands of a transaction are executed.
    pub(crate) fn is_changed_by(id: CommandId) -> bool {
        matches!(id, CommandId::Select | CommandId::Hello)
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

    /// Like [`Self::frame`], for a part of the current request of `session`.
    pub(crate) fn frame_for(self, session: &Session, bytes: &[u8], wants_lease: bool) -> Vec<u8> {
        let prefix = prefix_of(session);
        if prefix.is_empty() {
            self.frame(bytes, wants_lease)
        } else {
            self.frame(&[&prefix, bytes].concat(), false)
        }
    }

    /// Builds the frame that forwards the request `bytes`, optionally asking for a hot-key lease.
    /// [`Scatter::set_tickets`](super::scatter::Scatter::set_tickets) fills in the ticket later.
    pub(crate) fn frame(self, bytes: &[u8], wants_lease: bool) -> Vec<u8> {
        let Self { namespace, protocol, is_no_touch } = self;
        if is_no_touch {
            return Self { is_no_touch: false, ..self }.frame(&[NO_TOUCH, bytes].concat(), false);
        }
        let (ticket, map) = (ticket(0, 0, 0), MapIdx(0));
        let mode = if wants_lease { RequestMode::WantsLease } else { RequestMode::Plain };
        let request = ForwardedRequest { ticket, map, namespace, protocol, mode, bytes };
        Frame::ForwardedRequest(request).to_bytes()
    }
}

/// Returns the commands that tell a peer on whose behalf the session's current request runs.
#[inline]
pub(crate) fn prefix_of(session: &Session) -> Vec<u8> {
    let ProtocolState::Resp(resp) = &session.protocol else { return Vec::new() };
    let mut prefix = resp.login.forwarded_prefix().unwrap_or_default();
    if resp.is_monitored && session.is_request_shown {
        let caller = resp.caller().unwrap_or_default().to_bytes();
        prefix.extend(encode_args(&[b"CLUSTER", b"AS-CLIENT", &caller, b"MONITORED"]));
    } else if let Some(caller) = resp.caller() {
        prefix.extend(encode_args(&[b"CLUSTER", b"AS-CLIENT", &caller.to_bytes()]));
    }
    prefix
}
