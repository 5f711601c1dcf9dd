//! Versioned string commands (`EX…`), with the names, options and replies of
//! [TairString](https://github.com/tair-opensource/TairString).
//!
//! The store assigns the versions, which are the same as the HTTP `ETag`. They increase with every
//! write, but not necessarily by one, and clients cannot set them (`ABS`, `EXSETVER`). `WITHTTL`,
//! `STALEFOR`, `KEEPMETA`, `CACHE`, and `KEEPTTL` combined with a TTL in `EXINCRBY` are Ringhold
//! extensions.

use ringhold_request::error::Failure;
use ringhold_shard::content_types::ABSENT;
use ringhold_store::entry::EntryRef;
use ringhold_types::entry::{ContentType, Version};
use ringhold_types::time::Duration;
use ringhold_wire::resp::encode::Encoder;

use crate::commands::entry::ValueType;
use crate::commands::ops::{
    Increment, NewValue, NotAdded, NotStored, TtlOptions, {self},
};
use crate::commands::options::{Expiry, ExpiryOption};
use crate::commands::strings::{bulk_of, read_as};
use crate::commands::{Call, CommandResult};

/// The version in a write does not match the entry's version.
const STALE_VERSION: Failure = Failure::text("ERR update version is stale");
/// The argument is not a valid version.
const INVALID_VERSION: Failure = Failure::text("ERR version is not an integer or out of range");
const MISSING_TTL: Failure = Failure::text("ERR STALEFOR needs a time to live: add EX or PX");

/// `EXGET key [WITHTTL]`: returns the value and its version.
///
/// `WITHTTL` adds the milliseconds until the entry becomes stale or expires: zero or negative if it
/// is already stale, null if it has no TTL. A negative cache entry, which only records that a value
/// is absent, reads as null.
pub(crate) fn exget(call: &mut Call<'_, '_>) -> CommandResult {
    let is_ttl_wanted = match call.args.len() {
        2 => false,
        3 if call.args.is(2, "withttl") => true,
        _ => return Err(Failure::SYNTAX),
    };
    let (key, now, node, protocol) = (call.key(1), call.now, call.node, call.state.protocol);
    let is_absence = |entry: &EntryRef<'_>| {
        let has_type = entry.content_type() != ContentType::NONE;
        let text = || node.content_types.text(entry.content_type());
        entry.value_len() == 0 && has_type && *text() == *ABSENT.as_bytes()
    };
    read_as(call, key, |shard, entry, out| {
        if is_absence(entry) {
            return Ok(false);
        }
        Encoder::new(&mut out.bytes, protocol).array(if is_ttl_wanted { 3 } else { 2 });
        bulk_of(entry, out, protocol)?;
        let mut reply = Encoder::new(&mut out.bytes, protocol);
        reply.integer(signed(entry.version().0));
        let deadlines = entry.deadlines();
        match deadlines.soft.or(deadlines.hard) {
            _ if !is_ttl_wanted => {}
            Some(deadline) => {
                let clock = shard.clock(key.at.slot, now);
                reply.integer(signed(deadline.as_millis()) - signed(clock.as_millis()));
            }
            None => reply.null(),
        }
        Ok(true)
    })
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, Default)]
struct Condition {
    /// Whether the key must exist (`XX`) or must not exist (`NX`).
    exists: Option<bool>,
    /// The version that the entry must have, if it exists.
    version: Option<Version>,
}

impl Condition {
    fn holds(self, old: Option<&EntryRef<'_>>) -> bool {
        let before = old.map(EntryRef::version);
        self.exists.is_none_or(|exists| before.is_some() == exists)
            && before.is_none_or(|before| self.version.is_none_or(|version| before == version))
    }

    /// Replies to a write whose precondition failed against the current version `before`.
    fn refuse(self, before: Option<Version>, call: &mut Call<'_, '_>) -> CommandResult {
        if self.exists.is_some_and(|exists| before.is_some() != exists) {
            call.reply().null();
            return Ok(());
        }
        Err(STALE_VERSION)
    }
}

/// The parts of an existing entry that a write keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Kept {
    #[default]
    Nothing,
    Ttl,
    /// The TTL, the content type and the memcached flags.
    Metadata,
}

/// The options that follow the second argument of a write.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    condition: Condition,
    time: Option<ExpiryOption>,
    kept: Kept,
    stale_for: Option<Duration>,
    initial: Option<i64>,
    is_version_wanted: bool,
    is_cached: bool,
}

impl Options {
    fn parse(call: &Call<'_, '_>, command: &str) -> Result<Self, Failure> {
        let mut options = Self::default();
        let mut idx = 3;
        while idx < call.args.len() {
            let Condition { exists, version } = &mut options.condition;
            let has_next = idx + 1 < call.args.len();
            match call.args.get(idx).to_ascii_lowercase().as_slice() {
                b"nx" if *exists != Some(true) => *exists = Some(false),
                b"xx" if *exists != Some(false) => *exists = Some(true),
                b"keepttl" => options.kept = options.kept.max(Kept::Ttl),
                b"keepmeta" => options.kept = Kept::Metadata,
                b"cache" => options.is_cached = true,
                b"withversion" => options.is_version_wanted = true,
                b"ver" if version.is_none() && has_next => {
                    idx += 1;
                    *version = Some(call.version(idx)?);
                }
                b"def" if options.initial.is_none() && has_next => {
                    idx += 1;
                    options.initial = Some(call.integer(idx)?);
                }
                b"stalefor" if options.stale_for.is_none() && has_next => {
                    idx += 1;
                    let millis = u64::try_from(call.integer(idx)?).ok().filter(|it| *it > 0);
                    let millis = millis.ok_or_else(|| Failure::invalid_expire(command))?;
                    options.stale_for = Some(Duration::from_millis(millis));
                }
                _ => {
                    options.time = Some(ExpiryOption::parse(call.args, idx, options.time)?);
                    idx += 1;
                }
            }
            idx += 1;
        }
        Ok(options)
    }

    /// Returns the TTL options for a new entry, or for an existing entry that does not keep its
    /// TTL.
    fn ttl_options(
        &self,
        call: &Call<'_, '_>,
        fallback: Expiry,
        command: &str,
    ) -> Result<TtlOptions, Failure> {
        let expiry = self.time.map_or(Ok(fallback), |time| call.parse_expiry(time, command))?;
        let default_ttl = call.node.namespaces.default_ttl(call.state.namespace);
        Ok(TtlOptions { stale_for: self.stale_for, ..TtlOptions::of(expiry, default_ttl) })
    }
}

/// `EXSET key value [NX | XX] [VER version] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL |
/// KEEPMETA | CACHE] [STALEFOR ms] [WITHVERSION]`
///
/// Replies null if `NX` or `XX` fails. `VER` is ignored for a missing key; add `XX` to avoid
/// creating it. `KEEPMETA` keeps the content type and the memcached flags as well as the TTL.
pub(crate) fn exset(call: &mut Call<'_, '_>) -> CommandResult {
    let options = Options::parse(call, "exset")?;
    let Options { condition, kept, stale_for, .. } = options;
    let is_ttl_kept = kept != Kept::Nothing;
    if options.initial.is_some() || is_ttl_kept && stale_for.is_some() {
        return Err(Failure::SYNTAX);
    }
    let fallback = match (is_ttl_kept, options.is_cached, options.time) {
        (false, false, _) => Expiry::Default,
        (true, false, None) => Expiry::Keep,
        (false, true, None) => Expiry::of_cache(call.node),
        _ => return Err(Failure::SYNTAX),
    };
    let ttl_options = options.ttl_options(call, fallback, "exset")?;
    let target = call.target(1, ValueType::String);
    let new = NewValue {
        bytes: call.args.get(2),
        large: call.large.first_mut(),
        content_type: ContentType::NONE,
        ttl_options,
        lease: None,
    };
    let outcome = match kept {
        Kept::Metadata => ops::put_in_format(call.access, target, new, |old| condition.holds(old)),
        Kept::Nothing | Kept::Ttl => ops::put(call.access, target, new, |old| condition.holds(old)),
    };
    match outcome? {
        Ok(stored) if options.is_version_wanted => call.reply().integer(signed(stored.version.0)),
        Ok(_) => call.reply().ok(),
        Err(NotStored::Condition(before)) => return condition.refuse(before, call),
        Err(NotStored::MissingTtl | NotStored::LeaseLost) => return Err(MISSING_TTL),
    }
    Ok(())
}

/// `EXCAD key version`: replies 1 if the key was deleted, 0 if its version differs, and -1 if it
/// does not exist.
pub(crate) fn excad(call: &mut Call<'_, '_>) -> CommandResult {
    let version = call.version(2)?;
    let target = call.target(1, ValueType::String);
    let found =
        ops::delete(call.access, target, |old| old.map(EntryRef::version) == Some(version))?;
    let exists = found.version.is_some();
    call.reply().integer(if exists { i64::from(found.is_deleted) } else { -1 });
    Ok(())
}

/// `EXINCRBY key increment [DEF first] [NX | XX] [VER version] [EX s | PX ms | EXAT s | PXAT ms]
/// [KEEPTTL] [WITHVERSION]`
///
/// A missing counter is set to the `DEF` value without adding the increment, or to the increment if
/// there is no `DEF`. The command's TTL replaces any existing TTL. With `KEEPTTL`, it applies only
/// to a new counter.
pub(crate) fn exincrby(call: &mut Call<'_, '_>) -> CommandResult {
    let by = call.integer(2)?;
    let options = Options::parse(call, "exincrby")?;
    let Options { condition, kept, .. } = options;
    let is_ttl_kept = kept == Kept::Ttl;
    if options.stale_for.is_some() || kept == Kept::Metadata || options.is_cached {
        return Err(Failure::SYNTAX);
    }
    let ttl_options = options.ttl_options(call, Expiry::Default, "exincrby")?;
    let increment =
        Increment { by, initial: Some(options.initial.unwrap_or(by)), ttl_options, is_ttl_kept };
    let target = call.target(1, ValueType::String);
    match ops::add(call.access, target, increment, |old| condition.holds(old))? {
        Ok((sum, Version(version))) => {
            let mut reply = call.reply();
            if options.is_version_wanted {
                reply.array(2);
            }
            reply.integer(sum);
            if options.is_version_wanted {
                reply.integer(signed(version));
            }
            Ok(())
        }
        Err(NotAdded::Condition(before)) => condition.refuse(before, call),
        Err(NotAdded::NotInteger) => Err(Failure::NOT_INTEGER),
        Err(NotAdded::Overflow) => Err(Failure::OVERFLOW),
    }
}

impl Call<'_, '_> {
    /// Parses argument `idx` as a version.
    fn version(&self, idx: usize) -> Result<Version, Failure> {
        let version = self.integer(idx).ok().and_then(|version| u64::try_from(version).ok());
        version.map(Version).filter(|version| *version <= Version::MAX).ok_or(INVALID_VERSION)
    }
}

/// Converts a version or a time to a RESP integer. Both fit in 63 bits.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
