//! The hash commands with a `FIELDS` list, most of which read or set the TTLs of fields.

use std::collections::BTreeMap;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_store::collection::{Element, Kind, Stored};
use ringhold_types::time::UnixTime;

use crate::commands::collections::Task;
use crate::commands::keys::expire::seconds;
use crate::commands::keys::expire::{Condition, millis};
use crate::commands::options::{Base, ExpiryOption, Unit};
use crate::commands::wall_time::WallTime;
use crate::commands::{Call, CommandResult};

const BAD_FIELD_COUNT: Failure =
    Failure::text("ERR numfields should be greater than 0 and match the provided number of fields");

/// The replies per field.
const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const NOT_SET: i64 = 0;
const SET: i64 = 1;
const DELETED: i64 = 2;

/// Defines handlers that pass the unit and origin of their time to a shared function.
macro_rules! timed_handlers {
    ($($name:ident = $shared:ident($unit:ident, $base:ident);)*) => {$(
        pub(crate) fn $name(call: &mut Call<'_, '_>) -> CommandResult {
            $shared(call, Unit::$unit, Base::$base)
        }
    )*};
}

timed_handlers! {
    hexpire = expire(Seconds, Now);
    hpexpire = expire(Millis, Now);
    hexpireat = expire(Seconds, Epoch);
    hpexpireat = expire(Millis, Epoch);
    httl = report(Seconds, Now);
    hpttl = report(Millis, Now);
    hexpiretime = report(Seconds, Epoch);
    hpexpiretime = report(Millis, Epoch);
}

/// What a command does to the TTL of a field.
#[derive(Clone, Copy, Debug)]
enum Ttl {
    Keep,
    Remove,
    /// Expire this many milliseconds after the base.
    Set(i64, Base, WallTime),
}

impl Ttl {
    fn parse(call: &Call<'_, '_>, option: ExpiryOption) -> Result<Self, Failure> {
        let (args, wall) = (call.args, call.wall_time());
        let from = if option.base == Base::Now { wall.unix_ms() } else { 0 };
        let time = option.unit.millis(args.integer(option.idx)?);
        let time = time.filter(|time| *time >= 0 && time.checked_add(from).is_some());
        time.map(|time| Self::Set(time, option.base, wall)).ok_or_else(|| {
            Failure::invalid_expire(&String::from_utf8_lossy(args.get(0)).to_lowercase())
        })
    }

    /// Returns the deadline that replaces `old` at slot time `clock`.
    fn deadline(self, old: Option<UnixTime>, clock: UnixTime) -> Option<UnixTime> {
        let deadline = match self {
            Self::Keep => return old,
            Self::Remove => return None,
            Self::Set(ttl, Base::Now, _) => millis(clock).saturating_add(ttl),
            Self::Set(unix_ms, Base::Epoch, wall) => wall.to_deadline(unix_ms, clock),
        };
        Some(UnixTime(u64::try_from(deadline).unwrap_or(0)))
    }
}

/// Returns the index of `FIELDS`, which follows the options that start at `from`.
fn fields_idx(args: Args<'_>, from: usize) -> Result<usize, Failure> {
    (from..args.len() - 1).find(|&idx| args.is(idx, "fields")).ok_or(BAD_FIELD_COUNT)
}

/// Parses `FIELDS numfields …` at `idx`, with `width` arguments per field.
fn fields(args: Args<'_>, idx: usize, width: usize) -> Result<Args<'_>, Failure> {
    let (count, fields) =
        (usize::try_from(args.integer(idx + 1)?).unwrap_or(0), args.from(idx + 2));
    if count > 0 && count.checked_mul(width) == Some(fields.len()) {
        Ok(fields)
    } else {
        Err(BAD_FIELD_COUNT)
    }
}

/// Writes the reply for one field, and returns the field's new deadline.
type PerField<'f> =
    &'f dyn Fn(Option<Element<'_>>, &mut Task<'_>) -> Result<Option<UnixTime>, Failure>;

/// Replies with an array that has one element per name. A field whose new deadline has passed is
/// deleted. A repeated name sees the effect of its earlier occurrences.
fn update_each(call: &mut Call<'_, '_>, names: Args<'_>, update: PerField<'_>) -> CommandResult {
    let lengths = call.edit_collection(1, Kind::Hash, &mut |hash, task| {
        let mut changed = BTreeMap::new();
        task.reply().array(names.len());
        for name in names.values() {
            let stored = task.get(hash, name)?;
            let old = changed.get(name).copied().unwrap_or(stored);
            let deadline = update(old.as_ref().map(Stored::element), task)?;
            if let Some(old) = old.filter(|old| old.deadline != deadline) {
                let new = Stored { deadline, ..old };
                changed.insert(name, write(new.element(), task)?.map(|_| new));
            }
        }
        Ok(())
    })?;
    if !call.args.is(0, "hgetdel") {
        count_expired(call, lengths.before.saturating_sub(lengths.after));
    }
    Ok(())
}

/// Counts the fields that a command has given a deadline in the past.
fn count_expired(call: &mut Call<'_, '_>, count: usize) {
    if count > 0 && call.context().is_none_or(|it| it.is_committed) {
        let slot = call.key(1).at.slot;
        call.access.write(slot, |shard, _| shard.count_expired_fields(count));
    }
}

/// Stores a field and returns it, or deletes it if its deadline has passed.
fn write<'e>(field: Element<'e>, task: &mut Task<'_>) -> Result<Option<Element<'e>>, Failure> {
    if field.deadline.is_some_and(|deadline| deadline <= task.clock) {
        return task.remove(field.name).map(|()| None);
    }
    task.put(field).map(|()| Some(field))
}

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field …]`
fn expire(call: &mut Call<'_, '_>, unit: Unit, base: Base) -> CommandResult {
    let args = call.args;
    let idx = fields_idx(args, 3)?;
    let (condition, names) = (Condition::parse(args, 3..idx)?, fields(args, idx, 1)?);
    let ttl = Ttl::parse(call, ExpiryOption { idx: 2, unit, base })?;
    update_each(call, names, &|field, task| {
        let (old, new) = (field.and_then(|it| it.deadline), ttl.deadline(None, task.clock));
        let code = match field {
            None => NO_FIELD,
            Some(_) if !condition.allows(old, new.map_or(0, millis)) => NOT_SET,
            Some(_) if new <= Some(task.clock) => DELETED,
            Some(_) => SET,
        };
        task.reply().integer(code);
        Ok(if code == NOT_SET { old } else { new })
    })
}

/// `HTTL key FIELDS numfields field [field …]`
fn report(call: &mut Call<'_, '_>, unit: Unit, base: Base) -> CommandResult {
    let (args, wall) = (call.args, call.wall_time());
    args.integer(3)?;
    let names = fields(args, 2, 1).map_err(|_| Failure::SYNTAX)?;
    call.view_collection(1, Kind::Hash, &mut |hash, task| {
        let clock = task.clock;
        let convert = |deadline| {
            let time = match base {
                Base::Now => millis(deadline) - millis(clock),
                Base::Epoch => wall.to_unix(millis(deadline), clock),
            };
            if unit == Unit::Seconds { seconds(time) } else { time }
        };
        task.reply().array(names.len());
        for name in names.values() {
            let field = task.get(hash, name)?;
            task.reply().integer(field.map_or(NO_FIELD, |it| it.deadline.map_or(NO_TTL, convert)));
        }
        Ok(())
    })
}

/// `HPERSIST key FIELDS numfields field [field …]`
pub(crate) fn hpersist(call: &mut Call<'_, '_>) -> CommandResult {
    let names = fields(call.args, 2, 1)?;
    update_each(call, names, &|field, task| {
        task.reply().integer(field.map_or(NO_FIELD, |it| it.deadline.map_or(NO_TTL, |_| SET)));
        Ok(None)
    })
}

/// `HGETDEL key FIELDS numfields field [field …]`
pub(crate) fn hgetdel(call: &mut Call<'_, '_>) -> CommandResult {
    let (names, at_once) = (fields(call.args, 2, 1)?, Ttl::Set(0, Base::Now, call.wall_time()));
    get_and_expire(call, names, at_once)
}

/// `HGETEX key [EX seconds | … | PERSIST] FIELDS numfields field [field …]`
pub(crate) fn hgetex(call: &mut Call<'_, '_>) -> CommandResult {
    let options = Options::parse(call.args, &["persist"], 1)?;
    let ttl = options.ttl(call, if options.has("persist") { Ttl::Remove } else { Ttl::Keep })?;
    get_and_expire(call, options.fields, ttl)
}

fn get_and_expire(call: &mut Call<'_, '_>, names: Args<'_>, ttl: Ttl) -> CommandResult {
    update_each(call, names, &|field, task| {
        task.bulk_or_null(field.map(|it| it.value))?;
        Ok(ttl.deadline(field.and_then(|it| it.deadline), task.clock))
    })
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX seconds | … | KEEPTTL] FIELDS numfields field value […]`
pub(crate) fn hsetex(call: &mut Call<'_, '_>) -> CommandResult {
    let options = Options::parse(call.args, &["nx", "xx", "fnx", "fxx", "keepttl"], 2)?;
    let ttl = options.ttl(call, if options.has("keepttl") { Ttl::Keep } else { Ttl::Remove });
    let mut expired_count = 0;
    call.edit_collection(1, Kind::Hash, &mut |hash, task| {
        expired_count = 0;
        if options.has(if hash.is_empty() { "xx" } else { "nx" }) {
            return task.count(0);
        }
        let ttl = ttl.clone()?;
        for (name, _) in options.fields.pairs() {
            if options.has(if task.get(hash, name)?.is_some() { "fnx" } else { "fxx" }) {
                return task.count(0);
            }
        }
        for (name, value) in options.fields.pairs() {
            let deadline = ttl.deadline(hash.get(name).and_then(|it| it.deadline), task.clock);
            let stored = write(Element { value, deadline, ..Element::named(name) }, task)?;
            expired_count += usize::from(stored.is_none());
        }
        task.count(1)
    })?;
    count_expired(call, expired_count);
    Ok(())
}

/// The arguments of `HGETEX` and `HSETEX` after the key.
struct Options<'a> {
    flags: Vec<&'static str>,
    expiry: Option<ExpiryOption>,
    fields: Args<'a>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, known: &[&'static str], width: usize) -> Result<Self, Failure> {
        let (mut idx, end) = (2, fields_idx(args, 2)?);
        let mut options = Self { flags: Vec::new(), expiry: None, fields: args };
        while idx < end {
            if let Some(flag) = known.iter().find(|flag| args.is(idx, flag)) {
                options.flags.retain(|other| other != flag);
                options.flags.push(flag);
                idx += 1;
            } else {
                options.expiry = Some(ExpiryOption::parse(args, idx, options.expiry)?);
                idx += 2;
            }
        }
        let has = |flag| options.has(flag);
        let has_two_ttls = options.expiry.is_some() && (has("persist") || has("keepttl"));
        if idx > end || has_two_ttls || has("nx") && has("xx") || has("fnx") && has("fxx") {
            return Err(Failure::SYNTAX);
        }
        Ok(Self { fields: fields(args, end, width)?, ..options })
    }

    fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    fn ttl(&self, call: &Call<'_, '_>, default: Ttl) -> Result<Ttl, Failure> {
        self.expiry.map_or(Ok(default), |option| Ttl::parse(call, option))
    }
}
