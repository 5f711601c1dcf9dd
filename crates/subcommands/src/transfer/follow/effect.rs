//! Decides how each command of the replication stream reaches Ringhold.

use ringhold_wire::rdb::aof::Command;
use ringhold_wire::resp::table::CommandId as Id;

/// What a command does to the keys that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The result does not depend on the old values.
    Overwrite,
    /// The result is wrong if a key has expired on Ringhold before its time in the stream.
    Update,
    /// Like `Update`, and also if a field of the hash has expired.
    UpdateField,
    /// Replaying the command may give other bytes than on the source, or read keys that it does not
    /// name. Its keys are copied instead.
    Opaque,
}

/// The TTLs that a command may set.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ttls {
    pub(super) of_key: bool,
    pub(super) of_fields: bool,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`Update` is right for any other command")]
pub(super) fn effect_of(command: Command<'_>, id: Id) -> Effect {
    let has_option = |first, names: &[&str]| {
        (first..command.arg_count()).any(|idx| names.iter().any(|name| command.is(idx, name)))
    };
    match id {
        // Redis before 7.0 sends relative TTLs, which the lag would extend.
        Id::Set | Id::GetEx if has_option(2 + usize::from(id == Id::Set), &["ex", "px"]) => {
            Effect::Opaque
        }
        Id::SetEx | Id::PSetEx | Id::Expire | Id::PExpire => Effect::Opaque,
        Id::Restore if !command.is(2, "0") && !has_option(4, &["absttl"]) => Effect::Opaque,
        Id::Set if has_option(3, &["xx", "keepttl", "ifeq", "ifne", "ifdeq", "ifdne"]) => {
            Effect::Update
        }
        Id::Set | Id::SetNx | Id::MSet | Id::Del | Id::Unlink => Effect::Overwrite,
        Id::Restore | Id::RestoreAsking => Effect::Overwrite,
        Id::HIncrBy | Id::HIncrByFloat | Id::HGetEx => Effect::UpdateField,
        Id::HSetEx if has_option(2, &["fxx", "keepttl"]) => Effect::UpdateField,
        Id::PfAdd | Id::PfMerge | Id::PfCount | Id::Sort => Effect::Opaque,
        Id::GeoRadius | Id::GeoRadiusByMember | Id::GeoSearchStore => Effect::Opaque,
        // With unequal scores, a range of names depends on how the server stores the set.
        Id::ZRemRangeByLex => Effect::Opaque,
        Id::ZRangeStore if has_option(5, &["bylex"]) => Effect::Opaque,
        Id::Eval | Id::EvalSha | Id::Move => Effect::Opaque,
        Id::Copy if has_option(3, &["db"]) => Effect::Opaque,
        _ => Effect::Update,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other commands set no TTL")]
pub(super) fn ttls_of(command: Command<'_>, id: Id) -> Ttls {
    let (of_key, of_fields) = match id {
        Id::Set => (command.arg_count() > 4, false),
        Id::SetEx | Id::PSetEx | Id::MSetEx | Id::GetEx => (true, false),
        Id::Expire | Id::PExpire | Id::ExpireAt | Id::PExpireAt => (true, false),
        Id::HExpire | Id::HPExpire | Id::HExpireAt | Id::HPExpireAt => (false, true),
        Id::HSetEx | Id::HGetEx => (false, true),
        Id::Restore | Id::RestoreAsking => (true, true),
        _ => (false, false),
    };
    Ttls { of_key, of_fields }
}

/// Returns the other database and the key that a command writes there, if it has one.
pub(super) fn key_in_other_database(command: Command<'_>, id: Id) -> Option<(u64, &[u8])> {
    if id == Id::Move {
        return Some((command.number(2)?, command.arg(1)));
    }
    let idx = (3..command.arg_count()).find(|idx| id == Id::Copy && command.is(*idx, "db"))?;
    Some((command.number(idx + 1)?, command.arg(2)))
}
