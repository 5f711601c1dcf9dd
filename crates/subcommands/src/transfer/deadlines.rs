//! Postpones the deadlines in a log while it is replayed, and restores them afterward.
//!
//! A server expires nothing while it loads a log, since a later command may extend a TTL or remove
//! it. A node has no such mode, so every deadline moves to at least [`DELAY_MS`] from now.

use ringhold_wire::rdb::aof::Command;
use ringhold_wire::rdb::encode::Payload;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::{Element, Encoded, Part, RdbError};

/// One day, which is also the limit on the duration of a replay.
pub(super) const DELAY_MS: i64 = 86_400_000;

/// A unit and an origin of times.
#[derive(Clone, Copy)]
enum Scale {
    /// The number of milliseconds per unit of a TTL.
    Ttl(i64),
    /// The number of milliseconds per unit of a Unix time.
    Time(i64),
}

/// The commands whose argument 2 is a time, without the `H` of those for hash fields.
const COMMANDS: [(&str, Scale); 6] = [
    ("expire", Scale::Ttl(1000)),
    ("pexpire", Scale::Ttl(1)),
    ("setex", Scale::Ttl(1000)),
    ("psetex", Scale::Ttl(1)),
    ("expireat", Scale::Time(1000)),
    ("pexpireat", Scale::Time(1)),
];
/// The options that a time follows.
const OPTIONS: [(&str, Scale); 4] = [
    ("ex", Scale::Ttl(1000)),
    ("px", Scale::Ttl(1)),
    ("exat", Scale::Time(1000)),
    ("pxat", Scale::Time(1)),
];

pub(super) fn postponed(deadline_ms: i64, now_ms: i64) -> i64 {
    deadline_ms.max(now_ms).saturating_add(DELAY_MS)
}

pub(super) fn restored(deadline_ms: i64) -> i64 {
    deadline_ms.saturating_sub(DELAY_MS)
}

/// Returns the arguments of a command with its deadline postponed, or `None` if it has none.
pub(super) fn postpone_command(command: Command<'_>, now_ms: i64) -> Option<Vec<Vec<u8>>> {
    let (idx, scale) = time_of(command)?;
    let time: i64 = command.number(idx)?;
    let time = match scale {
        Scale::Ttl(unit_ms) => time.max(0).saturating_add(DELAY_MS / unit_ms),
        Scale::Time(unit_ms) => postponed(time.saturating_mul(unit_ms), now_ms) / unit_ms,
    };
    let mut args = Vec::from_iter(command.args().map(<[u8]>::to_vec));
    args[idx] = time.to_string().into_bytes();
    // A logged command met its condition, but all past deadlines are now equal.
    if idx == 2
        && !command.arg(0).to_ascii_lowercase().ends_with(b"etex")
        && (command.is(3, "gt") || command.is(3, "lt"))
    {
        args.remove(3);
    }
    Some(args)
}

/// Returns the index and the scale of the argument that is a time.
fn time_of(command: Command<'_>) -> Option<(usize, Scale)> {
    let name = command.arg(0).to_ascii_lowercase();
    let options = match &name[..] {
        b"set" => 3..command.arg_count(),
        b"getex" | b"hgetex" | b"hsetex" => {
            2..(2..command.arg_count()).find(|idx| command.is(*idx, "fields")).unwrap_or(3)
        }
        b"msetex" => {
            command.number::<usize>(1)?.saturating_add(1).saturating_mul(2)..command.arg_count()
        }
        b"hexpire" | b"hpexpire" | b"hexpireat" | b"hpexpireat" => {
            return scale_in(&COMMANDS, &name[1..]).map(|it| (2, it));
        }
        name => return scale_in(&COMMANDS, name).map(|it| (2, it)),
    };
    options.into_iter().find_map(|idx| Some((idx + 1, scale_in(&OPTIONS, command.arg(idx))?)))
}

fn scale_in(table: &[(&str, Scale)], name: &[u8]) -> Option<Scale> {
    table.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes())).map(|it| it.1)
}

/// Passes `entry` to `visit`, with `change` applied to its deadline and to those of its fields.
pub(super) fn with_changed<T>(
    entry: &Entry<'_>,
    change: impl Fn(i64) -> i64,
    visit: impl FnOnce(&Entry<'_>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let entry = Entry { deadline_ms: entry.deadline_ms.map(&change), ..entry.clone() };
    if !entry.value.has_field_ttls() {
        return visit(&entry);
    }
    let mut count = 0;
    entry.value.decode::<RdbError>(&mut |_| {
        count += 1;
        Ok(())
    })?;
    let mut payload = Payload::hash_with_ttls(count);
    entry.value.decode::<RdbError>(&mut |part| {
        if let Part::Element(it) = part {
            payload.element(Element { deadline_ms: it.deadline_ms.map(&change), ..it });
        }
        Ok(())
    })?;
    visit(&Entry { value: Encoded::from_accepted_payload(&payload.finish())?, ..entry })
}
