//! Recognizes the writes of a cache, which need not wait for the write log because they add nothing
//! to it.

use ringhold_request::args::Args;
use ringhold_shard::Key;
use ringhold_shard::write_log::NewLifetime::{self, Always, IfMissing};
use ringhold_types::entry::Lifetime::{Cached, Expiring, Persistent};
use ringhold_wire::http::decode::Method;
use ringhold_wire::memcache::Operation;
use ringhold_wire::resp::table::{CommandId, Flags, Group, KeySpec, Routing};

use super::decoded::HttpRequest;
use super::request::Request;
use crate::connection::ConnectionState;

/// A write that creates no entry.
const NO_NEW_ENTRY: NewLifetime = IfMissing(Expiring);

impl Request<'_> {
    /// Returns whether `would_log` is true of any key that the request writes. Returns `None` if
    /// only its execution would show, as for a script.
    #[cold]
    pub(crate) fn would_log(
        &self,
        state: &ConnectionState,
        would_log: impl Fn(Key<'_>, NewLifetime) -> bool,
    ) -> Option<bool> {
        let lifetime = self.new_lifetime()?;
        let namespace = self.namespace(state)?;
        let is_logged = |bytes: &[u8]| {
            would_log(Key { namespace, bytes, at: self.node.locate(namespace, bytes) }, lifetime)
        };
        Some(match self.command {
            Some((id, args)) => args.keys(id.command()).any(is_logged),
            None => is_logged(&self.first_key()?),
        })
    }

    fn new_lifetime(&self) -> Option<NewLifetime> {
        if let Some((id, args)) = self.command {
            return lifetime_of_command(id, args);
        }
        if let Some(exchange) = self.memcache() {
            let operation = exchange.request.operation;
            let is_deletion = matches!(operation, Operation::Delete(_));
            let lifetime = if is_deletion { NO_NEW_ENTRY } else { Always(Cached) };
            return operation.is_write().then_some(lifetime);
        }
        match self.http().and_then(HttpRequest::parse)?.method {
            Method::Put | Method::Touch => Some(Always(Cached)),
            Method::Delete => Some(NO_NEW_ENTRY),
            Method::Incr | Method::Append | Method::Prepend => Some(IfMissing(Persistent)),
            Method::Get | Method::Head | Method::FillLease => None,
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the table describes the others")]
fn lifetime_of_command(id: CommandId, args: Args<'_>) -> Option<NewLifetime> {
    use CommandId as C;

    match id {
        C::Set => Some(lifetime_of_set(args)),
        C::SetEx | C::PSetEx => Some(Always(Expiring)),
        C::Del | C::Unlink | C::GetDel => Some(NO_NEW_ENTRY),
        C::Expire | C::PExpire | C::ExpireAt | C::PExpireAt => Some(NO_NEW_ENTRY),
        C::Incr | C::IncrBy | C::IncrByFloat | C::Decr | C::DecrBy => Some(IfMissing(Persistent)),
        C::Append | C::SetRange | C::SetBit | C::BitField | C::PfAdd => Some(IfMissing(Persistent)),
        _ => {
            let command = id.command();
            let edits_one_collection = command.routing == Routing::Single
                && matches!(command.keys, [KeySpec { first: 1, .. }])
                && matches!(
                    command.group,
                    Group::Hash | Group::Set | Group::SortedSet | Group::List | Group::Stream
                );
            let may_grow = command.flags.has(Flags::DENYOOM);
            edits_one_collection.then_some(if may_grow {
                IfMissing(Persistent)
            } else {
                NO_NEW_ENTRY
            })
        }
    }
}

fn lifetime_of_set(args: Args<'_>) -> NewLifetime {
    let is_any = |idx, names: &[&str]| names.iter().any(|name| args.is(idx, name));
    // An option after one with an argument could be that argument.
    match (3..args.len()).find(|&idx| !is_any(idx, &["nx", "xx", "get"])) {
        Some(idx) if is_any(idx, &["ex", "px", "exat", "pxat"]) => Always(Expiring),
        Some(idx) if args.is(idx, "cache") => Always(Cached),
        Some(idx) if args.is(idx, "keepttl") => IfMissing(Persistent),
        Some(_) | None => Always(Persistent),
    }
}
