//! One node as seen by a client: its HTTP and RESP connection pools, or its in-process handle.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringhold_types::slot::Slot;

use super::connection::{Language, Pipe};
use super::pool::{Lane, Sent};
use super::request::Request;
use super::{local, resp};
use crate::http::Local;

/// The error text for a node that has no RESP address.
const NO_RESP: &str =
    "the node has no RESP address, which Transport::Resp requires: start it with --resp";

/// The client's access to one node.
pub(super) struct Link {
    /// The node's HTTP address, as `HOST:PORT`.
    pub(super) authority: Arc<str>,
    /// The node's handle if it runs in this process. Key requests then need no connection.
    pub(super) local: Option<Arc<Local>>,
    /// Whether a task is polling this node for invalidations.
    pub(super) is_asked: AtomicBool,
    http: Lane,
    /// The RESP pool. Set from the map if the transport is RESP. It holds `None` if the node has no
    /// RESP address.
    resp: OnceLock<Option<Lane>>,
}

impl Link {
    pub(super) fn new(authority: &str, password: Option<&str>) -> Self {
        let mut fields = format!("host: {authority}\r\n");
        if let Some(password) = password {
            fields.extend(["authorization: Bearer ", password, "\r\n"]);
        }
        let http = Lane::new(authority, Language::Http { fields: fields.into_bytes() });
        Self {
            authority: Arc::clone(&http.authority),
            local: None,
            is_asked: AtomicBool::new(false),
            http,
            resp: OnceLock::new(),
        }
    }

    /// Routes requests that RESP supports to `authority`, or makes them fail if it is `None`.
    /// Returns false if a different address is already set.
    pub(super) fn speak_resp(&self, authority: Option<&str>, password: Option<&str>) -> bool {
        let lane =
            |authority| Lane::new(authority, Language::Resp { greeting: resp::greeting(password) });
        let resp = self.resp.get_or_init(|| authority.map(lane));
        resp.as_ref().map(|lane| &*lane.authority) == authority
    }

    /// Returns the header lines included in every HTTP request.
    pub(super) fn fields(&self) -> &[u8] {
        if let Language::Http { fields } = &self.http.language { fields } else { &[] }
    }

    /// Returns the pool for a request, or `None` if the node lacks the required address.
    fn lane(&self, request: &Request<'_>) -> Option<&Lane> {
        match self.resp.get() {
            Some(resp) if resp::can_say(request) => resp.as_ref(),
            _ => Some(&self.http),
        }
    }

    /// Returns whether the last connection attempt succeeded for the protocol that `request` uses.
    pub(super) fn is_up(&self, request: &Request<'_>) -> bool {
        match &self.local {
            Some(local) => !local::is_stopped(local),
            None => self.lane(request).is_some_and(Lane::is_up),
        }
    }

    /// Returns the reason why the node is unreachable, if it is.
    pub(super) fn why_down(&self, request: &Request<'_>) -> Option<Arc<str>> {
        if let Some(local) = &self.local {
            return local::is_stopped(local).then(|| local::STOPPED.into());
        }
        let Some(lane) = self.lane(request) else { return Some(NO_RESP.into()) };
        let why = lane.why_down()?;
        Some(match &lane.language {
            Language::Http { .. } => why,
            Language::Resp { .. } => {
                let address = &lane.authority;
                format!("cannot reach RESP at {address}, which Transport::Resp requires: {why}")
                    .into()
            }
        })
    }

    /// Sends a request whose response counts as late after `patience`.
    ///
    /// # Errors
    ///
    /// Returns the reason if the request was not sent.
    pub(super) fn ask(
        &self,
        request: &Request<'_>,
        slot: Slot,
        patience: Duration,
    ) -> Result<Sent, Arc<str>> {
        let Some(local) = self.local.as_ref().filter(|_| request.key.is_some()) else {
            return self.lane(request).ok_or(NO_RESP)?.ask(request, slot, patience);
        };
        if local::is_stopped(local) {
            return Err(local::STOPPED.into());
        }
        if local.under_way() >= local::UNDER_WAY_MAX {
            return Err("too many requests in flight to the in-process node".into());
        }
        let reply = local::ask(local, request, self.fields(), patience);
        Ok(Sent { reply, pipe: None })
    }

    /// Returns a dedicated connection to the pool after its response has arrived.
    pub(super) fn give_back(&self, pipe: Option<Pipe>) {
        // Only HTTP requests use dedicated connections.
        self.http.give_back(pipe);
    }
}
