//! Recognizes the writes of a cache, which need not wait for the write log because they add nothing
//! to it.

use ringhold_request::args::Args;
use ringhold_shard::Key;
use ringhold_types::entry::Lifetime;
use ringhold_wire::http::decode::Method;
use ringhold_wire::memcache::Operation;
use ringhold_wire::resp::table::CommandId;

use super::decoded::HttpRequest;
use super::request::Request;
use crate::connection::ConnectionState;

impl Request<'_> {
    /// Returns whether the request only stores a value, and `would_log` denies that for its key and
    /// the least lifetime that the value may get.
    #[cold]
    pub(crate) fn is_unlogged_put(
        &self,
        state: &ConnectionState,
        would_log: impl FnOnce(Key<'_>, Lifetime) -> bool,
    ) -> bool {
        if let Some(lifetime) = self.put_lifetime()
            && let Some(namespace) = self.namespace(state)
            && let Some(bytes) = &self.first_key()
        {
            let at = self.node.locate(namespace, bytes);
            return !would_log(Key { namespace, bytes, at }, lifetime);
        }
        false
    }

    fn put_lifetime(&self) -> Option<Lifetime> {
        match (self.command, self.memcache()) {
            (Some((CommandId::SetEx | CommandId::PSetEx, _)), _) => Some(Lifetime::Expiring),
            (Some((CommandId::Set, args)), _) => Some(lifetime_of_set(args)),
            (Some(_), _) => None,
            (None, Some(exchange)) => {
                let is_store = matches!(exchange.request.operation, Operation::Store(_));
                is_store.then_some(Lifetime::Cached)
            }
            (None, None) => {
                let method = self.http().and_then(HttpRequest::parse)?.method;
                (method == Method::Put).then_some(Lifetime::Cached)
            }
        }
    }
}

fn lifetime_of_set(args: Args<'_>) -> Lifetime {
    let is_any = |idx, names: &[&str]| names.iter().any(|name| args.is(idx, name));
    // An option after one with an argument could be that argument.
    match (3..args.len()).find(|&idx| !is_any(idx, &["nx", "xx", "get"])) {
        Some(idx) if is_any(idx, &["ex", "px", "exat", "pxat"]) => Lifetime::Expiring,
        Some(idx) if args.is(idx, "cache") => Lifetime::Cached,
        Some(_) | None => Lifetime::Persistent,
    }
}
