//! The keyspace notifications of each command. Most are named after their command.

use ringhold_request::args::Args;
use ringhold_shard::messaging::events::{DEL, Event, SET};
use ringhold_shard::observer::KeyOutcome;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::{CommandId, Group, Routing, Steps};
use smallvec::SmallVec;

use super::keys::internal;
use super::strings::bitfields;
use crate::encoding::{elements, head};

/// A command that has changed the key in argument `idx`.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) id: CommandId,
    pub(super) args: Args<'a>,
    pub(super) idx: usize,
    pub(super) reply: &'a [u8],
    /// The wall time.
    pub(super) unix_ms: i64,
}

pub(super) fn moves_list_element(id: CommandId) -> bool {
    matches!(
        id,
        CommandId::LMove | CommandId::BLMove | CommandId::RPopLPush | CommandId::BRPopLPush
    )
}

#[expect(clippy::wildcard_enum_match_arm, reason = "only the exceptions are listed")]
impl Facts<'_> {
    /// Returns whether a key that is named twice has events for both.
    pub(super) fn announces_repeated_keys(&self) -> bool {
        moves_list_element(self.id) || matches!(self.id, CommandId::MSet | CommandId::MSetNx)
    }

    /// Returns whether the command has its event even though it has left the value as it was.
    pub(super) fn announces_no_change(&self) -> bool {
        match self.collection_event() {
            "ltrim" | "xsetid" => true,
            "xgroup" => self.args.is(1, "setid"),
            "hexpire" if self.id == CommandId::HGetEx => {
                self.expires_at_once().is_some()
                    && elements(self.reply).iter().any(|it| matches!(head(it), Some(Item::Bulk(_))))
            }
            "hexpire" => self.reply.windows(2).any(|it| it == b":1"),
            _ => false,
        }
    }

    /// Returns whether this is part of `SWAPDB`, which has no events.
    pub(super) fn is_silent(&self) -> bool {
        self.id == CommandId::Cluster
            && self.args.is(1, "key-import")
            && internal::importing_command(self.args.get(4)) == Some(CommandId::SwapDb)
    }

    /// Returns whether a key that the command overwrites counts as new.
    pub(super) fn recreates_key(&self) -> bool {
        let is_import = self.id == CommandId::Cluster;
        let id =
            if is_import { internal::importing_command(self.args.get(4)) } else { Some(self.id) };
        matches!(id, Some(CommandId::Rename | CommandId::Copy)) || self.id.restores()
    }

    /// Returns whether the TTL option of `HGETEX` or `HSETEX` has passed, if there is one.
    fn expires_at_once(&self) -> Option<bool> {
        let ends = [("ex", 0), ("px", 0), ("exat", self.unix_ms / 1000), ("pxat", self.unix_ms)];
        (2..self.args.len()).take_while(|idx| !self.args.is(*idx, "fields")).find_map(|idx| {
            let (_, end) = ends.iter().find(|it| self.args.is(idx, it.0))?;
            Some(self.args.integer(idx + 1).ok()? <= *end)
        })
    }

    pub(super) fn events(&self, outcome: KeyOutcome) -> SmallVec<Event, 3> {
        let (command, is_deleted) = (self.id.command(), outcome == KeyOutcome::Deleted);
        let class = match command.group {
            _ if self.id == CommandId::Sort => b'l',
            _ if self.id == CommandId::BitField
                && !bitfields::has_written(self.args, self.reply) =>
            {
                return SmallVec::new();
            }
            Group::Stream => {
                return self.stream_event().map(|name| (b't', name)).into_iter().collect();
            }
            Group::Hash => b'h',
            Group::Set => b's',
            Group::SortedSet | Group::Geo => b'z',
            Group::List => b'l',
            _ => {
                return self
                    .string_or_key_event(outcome)
                    .map_or_else(|| outcome.events().into(), |it| SmallVec::from([it]));
            }
        };
        if is_deleted && command.routing == Routing::MultiStep(Steps::Gather) {
            return SmallVec::from([DEL]);
        }
        let names =
            [self.collection_event()].into_iter().chain(self.later_events().iter().copied());
        names.map(|name| (class, name)).chain(is_deleted.then_some(DEL)).collect()
    }

    fn has_option(&self, from: usize, names: &[&str]) -> bool {
        let mut idxs = (from..self.args.len()).take_while(|idx| !self.args.is(*idx, "fields"));
        idxs.any(|idx| names.iter().any(|name| self.args.is(idx, name)))
    }

    fn string_or_key_event(&self, outcome: KeyOutcome) -> Option<Event> {
        use CommandId as C;
        let is_source = self.idx == 1;
        Some(match self.id {
            C::Rename | C::RenameNx => (b'g', if is_source { "rename_from" } else { "rename_to" }),
            C::Move => (b'g', if is_source { "move_from" } else { "move_to" }),
            C::Cluster if self.args.is(1, "key-delete") => {
                (b'g', if self.args.is(4, "move") { "move_from" } else { "rename_from" })
            }
            C::Expire | C::PExpire | C::ExpireAt | C::PExpireAt | C::GetEx
                if outcome == KeyOutcome::Deleted =>
            {
                (b'x', "expired")
            }
            _ if !matches!(outcome, KeyOutcome::Written { .. }) => return None,
            C::SetBit | C::BitField => (b'$', "setbit"),
            C::PfAdd | C::PfMerge => (b'$', "pfadd"),
            C::Restore | C::RestoreAsking => (b'g', "restore"),
            C::Copy => (b'g', "copy_to"),
            C::Cluster => {
                let id = internal::importing_command(self.args.get(4))?;
                *Self { id, ..*self }.events(outcome).first()?
            }
            C::Incr | C::Decr | C::IncrBy | C::DecrBy | C::ExIncrBy => (b'$', "incrby"),
            C::IncrByFloat | C::Append | C::SetRange => (b'$', self.id.command().name),
            C::Set | C::MSetEx if self.has_option(3, &["keepttl"]) => SET,
            _ => return None,
        })
    }

    fn collection_event(&self) -> &'static str {
        use CommandId as C;
        let (args, is_source) = (self.args, self.idx == 1);
        let pick = |idx, front, names: [_; 2]| names[usize::from(!args.is(idx, front))];
        let after_keys = || args.key_idxs(self.id.command()).last().unwrap_or(0) + 1;
        match self.id {
            C::LPushX => "lpush",
            C::RPushX => "rpush",
            C::BLPop => "lpop",
            C::BRPop => "rpop",
            C::LMPop | C::BLMPop => pick(after_keys(), "left", ["lpop", "rpop"]),
            C::LMove | C::BLMove if is_source => pick(3, "left", ["lpop", "rpop"]),
            C::LMove | C::BLMove => pick(4, "left", ["lpush", "rpush"]),
            C::RPopLPush | C::BRPopLPush => {
                if is_source {
                    "rpop"
                } else {
                    "lpush"
                }
            }
            C::Sort => "sortstore",
            C::GeoAdd => "zadd",
            C::GeoRadius | C::GeoRadiusByMember => "georadiusstore",
            C::SMove => {
                if is_source {
                    "srem"
                } else {
                    "sadd"
                }
            }
            C::ZIncrBy => "zincr",
            C::ZAdd if !self.reply.starts_with(b":") => "zincr",
            C::BZPopMin => "zpopmin",
            C::BZPopMax => "zpopmax",
            C::ZMPop | C::BZMPop => pick(after_keys(), "min", ["zpopmin", "zpopmax"]),
            C::HMSet | C::HSetNx | C::HSetEx => "hset",
            C::HGetDel => "hdel",
            C::HGetEx if self.has_option(2, &["persist"]) => "hpersist",
            C::HGetEx if self.expires_at_once() == Some(true) => "hexpired",
            C::HGetEx => "hexpire",
            // The reply 2 stands for a field that was deleted.
            C::HExpire | C::HPExpire | C::HExpireAt | C::HPExpireAt => {
                if self.reply.windows(2).any(|it| it == b":2") { "hexpired" } else { "hexpire" }
            }
            _ => self.id.command().name,
        }
    }

    fn stream_event(&self) -> Option<&'static str> {
        let of_groups = [
            "xgroup-create",
            "xgroup-createconsumer",
            "xgroup-delconsumer",
            "xgroup-destroy",
            "xgroup-setid",
        ];
        match self.id {
            CommandId::XGroup => {
                of_groups.into_iter().find(|it| self.args.is(1, &it["xgroup-".len()..]))
            }
            CommandId::XAdd | CommandId::XDel | CommandId::XTrim | CommandId::XSetId => {
                Some(self.id.command().name)
            }
            _ => None,
        }
    }

    fn later_events(&self) -> &'static [&'static str] {
        match (self.id == CommandId::HSetEx).then(|| self.expires_at_once()).flatten() {
            Some(true) => &["hexpire", "hexpired"],
            Some(false) => &["hexpire"],
            None => &[],
        }
    }
}
