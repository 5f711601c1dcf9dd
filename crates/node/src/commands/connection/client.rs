//! `CLIENT`: names, lists, pauses and closes client connections.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_shard::client_registry::ClientRecord;
use ringhold_shard::messaging::tracking::redirect_id;
use ringhold_types::time::Duration;
use ringhold_wire::resp::table::CommandId;

use super::tracking;
use crate::commands::connection::valid_name;
use crate::commands::server::command::help;
use crate::commands::{Call, CommandResult};
use crate::session::Session;
use crate::session::resp::ReplyMode;

/// Maximum duration of `CLIENT PAUSE`, in milliseconds (one day).
const PAUSE_MAX_MILLIS: i64 = 24 * 60 * 60 * 1000;

const NO_SUCH_CLIENT: Failure = Failure::text("ERR No such client");

/// `CLIENT subcommand [argument …]`
pub(crate) fn client(call: &mut Call<'_, '_>) -> CommandResult {
    let sub = call.args.get(1).to_ascii_lowercase();
    match sub.as_slice() {
        b"id" => {
            let id = signed(call.session.record.id);
            call.reply().integer(id);
        }
        b"getname" => getname(call),
        b"setname" => {
            let name = valid_name(call.args.get(2))?;
            call.session.record.rename(|names| names.name = name);
            call.reply().ok();
        }
        b"setinfo" => setinfo(call)?,
        b"info" => {
            let mut line = String::new();
            call.publish_record();
            call.session.record.describe(call.now, size_of::<Session>(), &mut line);
            line.push('\n');
            call.reply().verbatim(line.as_bytes());
        }
        b"list" => list(call)?,
        b"kill" => kill(call)?,
        b"pause" => pause(call)?,
        b"unpause" => {
            call.node.clients.unpause();
            check_broadcast(call)?;
            call.reply().ok();
        }
        b"reply" => reply(call)?,
        b"no-evict" => {
            let is_on = on_or_off(call, 2)?;
            call.session.record.set_no_evict(is_on);
            call.reply().ok();
        }
        b"no-touch" => {
            call.session.is_no_touch = on_or_off(call, 2)?;
            call.reply().ok();
        }
        b"unblock" => unblock(call)?,
        b"tracking" => tracking::tracking(call)?,
        b"caching" => tracking::caching(call)?,
        b"trackinginfo" => tracking::info(call),
        b"getredir" => {
            let id = redirect_id(call.session.tracking());
            call.reply().integer(id);
        }
        _ => help(call, CommandId::Client),
    }
    Ok(())
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn on_or_off(call: &Call<'_, '_>, idx: usize) -> Result<bool, Failure> {
    if call.args.is(idx, "on") {
        Ok(true)
    } else if call.args.is(idx, "off") {
        Ok(false)
    } else {
        Err(Failure::SYNTAX)
    }
}

fn getname(call: &mut Call<'_, '_>) {
    let name = call.session.record.names().name;
    if name.is_empty() { call.reply().null() } else { call.reply().bulk(name.as_bytes()) }
}

/// `CLIENT SETINFO LIB-NAME name | LIB-VER version`
fn setinfo(call: &mut Call<'_, '_>) -> CommandResult {
    let attribute = call.args.get(2).to_ascii_lowercase();
    let is_library = match attribute.as_slice() {
        b"lib-name" => true,
        b"lib-ver" => false,
        _ => {
            let arg = String::from_utf8_lossy(call.args.get(2)).into_owned();
            return Err(Failure::owned(format!("ERR Unrecognized option '{arg}'")));
        }
    };
    let value = valid_name(call.args.get(3)).map_err(|_| {
        let arg = String::from_utf8_lossy(&attribute).into_owned();
        Failure::owned(format!("ERR {arg} cannot contain spaces, newlines or special characters."))
    })?;
    call.session.record.rename(|names| {
        *(if is_library { &mut names.library } else { &mut names.library_version }) = value;
    });
    call.reply().ok();
    Ok(())
}

/// Returns whether a client has some type.
type TypeFilter = fn(&ClientRecord) -> bool;

/// Parses the client type in argument `idx`. No client has one of the replication types.
fn client_type(call: &Call<'_, '_>, idx: usize) -> Result<TypeFilter, Failure> {
    let arg = call.args.get(idx).to_ascii_lowercase();
    match arg.as_slice() {
        b"normal" => Ok(|record| !record.is_subscribed()),
        b"pubsub" => Ok(ClientRecord::is_subscribed),
        b"master" | b"replica" | b"slave" => Ok(|_| false),
        _ => {
            let arg = String::from_utf8_lossy(&arg).into_owned();
            Err(Failure::owned(format!("ERR Unknown client type '{arg}'")))
        }
    }
}

/// Parses argument `idx` as a client ID.
fn client_id(call: &Call<'_, '_>, idx: usize) -> Result<u64, Failure> {
    let id = number::parse_u64(call.args.get(idx)).filter(|id| *id > 0);
    id.ok_or(Failure::text("ERR client-id should be greater than 0"))
}

/// Parses argument `idx` as a connection age, in seconds.
fn age_s(call: &Call<'_, '_>, idx: usize) -> Result<u64, Failure> {
    let age_s = number::parse_i64(call.args.get(idx));
    let age_s = age_s.ok_or(Failure::text("ERR maxage is not an integer or out of range"))?;
    let age_s = u64::try_from(age_s).ok().filter(|age_s| *age_s > 0);
    age_s.ok_or(Failure::text("ERR maxage should be greater than 0"))
}

/// `CLIENT LIST [TYPE type] [ID id …]`
fn list(call: &mut Call<'_, '_>) -> CommandResult {
    let mut ids = None;
    let mut is_shown: TypeFilter = |_| true;
    if call.args.len() > 2 {
        if call.args.is(2, "type") && call.args.len() == 4 {
            is_shown = client_type(call, 3)?;
        } else if call.args.is(2, "id") && call.args.len() > 3 {
            let invalid = |_| Failure::text("ERR Invalid client ID");
            let requested: Result<Vec<u64>, _> =
                (3..call.args.len()).map(|idx| client_id(call, idx).map_err(invalid)).collect();
            let mut requested = requested?;
            // Sort for binary search: the lookups run while the client registry is locked.
            requested.sort_unstable();
            ids = Some(requested);
        } else {
            return Err(Failure::SYNTAX);
        }
    }
    call.publish_record();
    let mut text = String::new();
    call.node.clients.each(|record| {
        if is_shown(record) && ids.as_ref().is_none_or(|ids| ids.binary_search(&record.id).is_ok())
        {
            record.describe(call.now, size_of::<Session>(), &mut text);
            text.push('\n');
        }
    });
    call.reply().verbatim(text.as_bytes());
    Ok(())
}

/// The filters of `CLIENT KILL`. A client must match every filter that is set.
#[derive(Default)]
struct KillFilter {
    id: Option<u64>,
    address: Option<String>,
    local_address: Option<String>,
    user: Option<String>,
    age_s_min: Option<u64>,
    skips_me: bool,
    has_type: Option<TypeFilter>,
}

impl KillFilter {
    /// Parses the filters, starting at argument 2.
    fn parse(call: &Call<'_, '_>) -> Result<Self, Failure> {
        let mut filters = Self { skips_me: true, ..Self::default() };
        let text = |idx: usize| String::from_utf8_lossy(call.args.get(idx)).into_owned();
        for idx in (2..call.args.len()).step_by(2) {
            let filter = call.args.get(idx).to_ascii_lowercase();
            match filter.as_slice() {
                _ if idx + 1 == call.args.len() => return Err(Failure::SYNTAX),
                b"id" => filters.id = Some(client_id(call, idx + 1)?),
                b"addr" => filters.address = Some(text(idx + 1)),
                b"laddr" => filters.local_address = Some(text(idx + 1)),
                b"type" => filters.has_type = Some(client_type(call, idx + 1)?),
                b"user" if call.node.users.get(call.args.get(idx + 1)).is_some() => {
                    filters.user = Some(text(idx + 1));
                }
                b"user" => {
                    let user = text(idx + 1);
                    return Err(Failure::owned(format!("ERR No such user '{user}'")));
                }
                b"maxage" => filters.age_s_min = Some(age_s(call, idx + 1)?),
                b"skipme" if call.args.is(idx + 1, "yes") => filters.skips_me = true,
                b"skipme" if call.args.is(idx + 1, "no") => filters.skips_me = false,
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(filters)
    }

    fn matches(&self, record: &ClientRecord, me: u64, now: ringhold_types::time::Now) -> bool {
        self.has_type.is_none_or(|has_type| has_type(record))
            && self.id.is_none_or(|id| record.id == id)
            && self.address.as_ref().is_none_or(|address| **address == *record.address)
            && self.local_address.as_ref().is_none_or(|address| **address == *record.local_address)
            && self.user.as_ref().is_none_or(|user| record.names().user() == user)
            && self.age_s_min.is_none_or(|age| record.age_s(now) >= age)
            && !(self.skips_me && record.id == me)
    }
}

/// `CLIENT KILL address:port`, or `CLIENT KILL filter value [filter value …]`
fn kill(call: &mut Call<'_, '_>) -> CommandResult {
    let (me, now) = (call.session.record.id, call.now);
    if call.args.len() == 3 {
        let address = String::from_utf8_lossy(call.args.get(2)).into_owned();
        if call.node.clients.kill(|record| *record.address == *address) == 0 {
            return Err(NO_SUCH_CLIENT);
        }
        call.reply().ok();
        return Ok(());
    }
    let filters = KillFilter::parse(call)?;
    let count = call.node.clients.kill(|record| filters.matches(record, me, now));
    call.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(())
}

/// `CLIENT PAUSE milliseconds [WRITE | ALL]`
fn pause(call: &mut Call<'_, '_>) -> CommandResult {
    let pauses_all = match call.args.len() {
        3 => true,
        4 if call.args.is(3, "all") => true,
        4 if call.args.is(3, "write") => false,
        4 => return Err(Failure::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(Failure::SYNTAX),
    };
    let millis = number::parse_i64(call.args.get(2)).filter(|millis| *millis <= PAUSE_MAX_MILLIS);
    let millis = millis.ok_or(Failure::BAD_TIMEOUT)?;
    let millis = u64::try_from(millis).map_err(|_| Failure::NEGATIVE_TIMEOUT)?;
    if call.node.process.is_draining.load(Ordering::Relaxed) {
        return Err(Failure::text("ERR the node is shutting down"));
    }
    let until = call.now.unix().after(Duration::from_millis(millis));
    call.node.clients.pause(until, pauses_all, call.now);
    check_broadcast(call)?;
    call.reply().ok();
    Ok(())
}

/// Fails if the command was also sent to the other nodes and some of them did not confirm it.
pub(crate) fn check_broadcast(call: &Call<'_, '_>) -> CommandResult {
    match call.session.broadcast.as_ref().map_or(0, |result| result.missing_count) {
        0 => Ok(()),
        count => Err(Failure::owned(format!(
            "INDOUBT the command took effect here, but {count} of the other nodes did not confirm \
             it, retry"
        ))),
    }
}

/// `CLIENT REPLY ON | OFF | SKIP`
fn reply(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.is(2, "on") {
        call.session.reply_mode = ReplyMode::On;
        call.reply().ok();
    } else if call.args.is(2, "off") {
        call.session.reply_mode = ReplyMode::Off;
    } else if call.args.is(2, "skip") {
        // `SKIP` has no effect while replies are off.
        if call.session.reply_mode == ReplyMode::On {
            call.session.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        return Err(Failure::SYNTAX);
    }
    Ok(())
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
fn unblock(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len() > 4 {
        let arg = String::from_utf8_lossy(call.args.get(1)).into_owned();
        return Err(Failure::owned(format!(
            "ERR unknown subcommand or wrong number of arguments for '{arg}'. Try CLIENT HELP."
        )));
    }
    let is_error = call.args.is(3, "error");
    if call.args.len() == 4 && !is_error && !call.args.is(3, "timeout") {
        return Err(Failure::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
    }
    let id = u64::try_from(call.integer(2)?);
    let record = id.ok().and_then(|id| call.node.clients.get(id)).filter(|it| it.unblock(is_error));
    let is_unblocked = record.map(|it| call.node.broker.wake_client(&it)).is_some();
    call.reply().integer(i64::from(is_unblocked));
    Ok(())
}

impl Call<'_, '_> {
    /// Publishes the session's current state to its registry record, so that listings show
    /// up-to-date values for the calling client.
    fn publish_record(&self) {
        let record = Arc::clone(&self.session.record);
        record.update(self.session.state(self.now));
    }
}
