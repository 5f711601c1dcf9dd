//! The ways to one node.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringhold_types::slot::Slot;

use super::connection::{Language, Pipe};
use super::pool::{Lane, Sent};
use super::request::Request;
use super::{local, resp};
use crate::http::Local;

/// Why a node is not asked over RESP.
const NO_RESP: &str =
    "the map has no address of it for RESP, which Transport::Resp needs: start it with --resp";

/// A node.
pub(super) struct Link {
    /// Where it is: `HOST:PORT`, for HTTP.
    pub(super) authority: Arc<str>,
    /// The node, if it is in this process: requests on keys need no connection then.
    pub(super) local: Option<Arc<Local>>,
    /// Whether somebody asks it what was changed.
    pub(super) is_asked: AtomicBool,
    http: Lane,
    /// For what RESP has words for, if it is to be spoken, once the map has told where; `None`: nowhere.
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

    /// Has the node asked over RESP from now on, where that has words: at this address, or nowhere. False: it is asked at another already.
    pub(super) fn speak_resp(&self, authority: Option<&str>, password: Option<&str>) -> bool {
        let lane =
            |authority| Lane::new(authority, Language::Resp { greeting: resp::greeting(password) });
        let resp = self.resp.get_or_init(|| authority.map(lane));
        resp.as_ref().map(|lane| &*lane.authority) == authority
    }

    /// The lines that every request over HTTP has.
    pub(super) fn fields(&self) -> &[u8] {
        if let Language::Http { fields } = &self.http.language { fields } else { &[] }
    }

    /// The way that a request takes, if there is one.
    fn lane(&self, request: &Request<'_>) -> Option<&Lane> {
        match self.resp.get() {
            Some(resp) if resp::can_say(request) => resp.as_ref(),
            _ => Some(&self.http),
        }
    }

    /// Whether the node could be reached when that was tried last in the way that a request takes.
    pub(super) fn is_up(&self, request: &Request<'_>) -> bool {
        match &self.local {
            Some(local) => !local::is_stopped(local),
            None => self.lane(request).is_some_and(Lane::is_up),
        }
    }

    /// Why it could not be reached, if so.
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
                format!("RESP at {address}, which has to be open for Transport::Resp: {why}").into()
            }
        })
    }

    /// Has a request sent, whose answer is late after `patience`.
    ///
    /// # Errors
    ///
    /// Nothing is sent, for this reason.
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
            return Err("too many requests wait in this process".into());
        }
        let reply = local::ask(local, request, self.fields(), patience);
        Ok(Sent { reply, pipe: None })
    }

    /// Keeps the connection that a request had for itself and that was answered.
    pub(super) fn give_back(&self, pipe: Option<Pipe>) {
        // Only HTTP has requests that a node may hold.
        self.http.give_back(pipe);
    }
}
