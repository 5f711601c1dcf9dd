//! One node as seen by a client: its HTTP and RESP connection pools, or its in-process handle.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ringhold_types::slot::Slot;

use super::connection::{Connection, WireProtocol};
use super::dial::UNIX;
use super::local::LocalNode;
use super::options::ConnectionOptions;
use super::options::Tls;
use super::pool::{Pool, Sent};
use super::request::{Op, Request};
use super::{local, resp};

/// The error text for a node that has no RESP address.
const NO_RESP: &str =
    "the node has no RESP address, which Transport::Resp requires: start it with --resp";

/// The client's access to one node.
pub(super) struct Endpoint {
    /// The node's HTTP address, as `HOST:PORT`.
    pub(super) authority: Arc<str>,
    /// The node's handle if it runs in this process. Key requests then need no connection.
    pub(super) local: Option<Arc<dyn LocalNode>>,
    /// Whether a task is polling this node for invalidations.
    pub(super) is_polled: AtomicBool,
    http: Pool,
    /// HTTP connections for commands. A command moves its connection to the node's control plane,
    /// where key requests are slower.
    commands: Pool,
    /// The RESP pool. Set from the map if the transport is RESP. It holds `None` if the node has no
    /// RESP address.
    resp: OnceLock<Option<Pool>>,
}

impl Endpoint {
    pub(super) fn new(authority: &str, options: &ConnectionOptions) -> Self {
        let host = if authority.starts_with(UNIX) { "localhost" } else { authority };
        let mut fields = format!("host: {host}\r\n");
        let password = options.password.as_deref();
        if let Some(user) = &options.user {
            let login = BASE64_STANDARD.encode(format!("{user}:{}", password.unwrap_or_default()));
            fields.extend(["authorization: Basic ", &login, "\r\n"]);
        } else if let Some(password) = password {
            fields.extend(["authorization: Bearer ", password, "\r\n"]);
        }
        let commands =
            Pool::new(authority, WireProtocol::Http { fields: fields.clone().into() }, options);
        let http =
            Pool::new(authority, WireProtocol::Http { fields: fields.into_bytes() }, options);
        Self {
            authority: Arc::clone(&http.authority),
            local: None,
            is_polled: AtomicBool::new(false),
            http,
            commands,
            resp: OnceLock::new(),
        }
    }

    /// Routes requests that RESP supports to `authority`, or makes them fail if it is `None`.
    /// Returns false if a different address is already set.
    pub(super) fn set_resp_address(
        &self,
        authority: Option<&str>,
        options: &ConnectionOptions,
    ) -> bool {
        let pool = |authority| {
            Pool::new(authority, WireProtocol::Resp { greeting: resp::greeting(options) }, options)
        };
        let resp = self.resp.get_or_init(|| authority.map(pool));
        resp.as_ref().map(|pool| &*pool.authority) == authority
    }

    pub(super) fn tls(&self) -> Option<&Tls> {
        self.http.tls.as_ref()
    }

    /// Returns the header lines included in every HTTP request.
    pub(super) fn fields(&self) -> &[u8] {
        if let WireProtocol::Http { fields } = &self.http.protocol { fields } else { &[] }
    }

    /// Returns the pool for a request, or `None` if the node lacks the required address.
    fn pool(&self, request: &Request<'_>) -> Option<&Pool> {
        match self.resp.get() {
            Some(resp) if resp::supports(request) => resp.as_ref(),
            _ if matches!(request.op, Op::Command { .. } | Op::Transaction(_)) => {
                Some(&self.commands)
            }
            _ => Some(&self.http),
        }
    }

    /// Returns whether the last connection attempt succeeded for the protocol that `request` uses.
    pub(super) fn is_up(&self, request: &Request<'_>) -> bool {
        match &self.local {
            Some(local) => local.why_down().is_none(),
            None => self.pool(request).is_some_and(Pool::is_up),
        }
    }

    /// Returns the reason why the node is unreachable, if it is.
    pub(super) fn why_down(&self, request: &Request<'_>) -> Option<Arc<str>> {
        if let Some(local) = &self.local {
            return local.why_down().map(Arc::from);
        }
        let Some(pool) = self.pool(request) else { return Some(NO_RESP.into()) };
        let why = pool.why_down()?;
        Some(match &pool.protocol {
            WireProtocol::Http { .. } => why,
            WireProtocol::Resp { .. } => {
                let address = &pool.authority;
                format!("cannot reach RESP at {address}, which Transport::Resp requires: {why}")
                    .into()
            }
        })
    }

    /// Sends a request whose response counts as late after `late_after`.
    ///
    /// # Errors
    ///
    /// Returns the reason if the request was not sent.
    pub(super) fn send(
        &self,
        request: &Request<'_>,
        slot: Slot,
        late_after: Duration,
    ) -> Result<Sent, Arc<str>> {
        let is_direct = request.key.is_some() && !matches!(request.op, Op::Transaction(_))
            || matches!(request.op, Op::Command { .. });
        let Some(local) = self.local.as_ref().filter(|_| is_direct) else {
            return self.pool(request).ok_or(NO_RESP)?.send(request, slot, late_after);
        };
        if let Some(why) = local.why_down() {
            return Err(why.into());
        }
        let reply = local::send(&**local, request, self.fields(), late_after)?;
        Ok(Sent { reply, connection: None })
    }

    /// Returns a dedicated connection to the pool after its response has arrived.
    pub(super) fn release(&self, connection: Option<Connection>) {
        // Only HTTP requests use dedicated connections.
        self.http.release(connection);
    }
}
