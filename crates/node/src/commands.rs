//! Request handlers: RESP commands, grouped by what they work on, and HTTP requests on keys.
//!
//! The families are under [`strings`], [`collections`], [`keys`], [`connection`] and [`server`].
//! The other modules serve several of them.
//!
//! A RESP handler is a function that takes a [`Call`]. It parses its arguments, accesses the shards
//! through the call, and appends its reply. If it returns a [`Failure`], any output that it has
//! appended is discarded. The table in [`ringhold_wire::resp::table`] has one row per command,
//! which names the handler.

pub(crate) mod atomic;
pub(crate) mod collections;
pub(crate) mod connection;
mod deferral;
pub(crate) mod diversion;
mod entry;
mod event_names;
pub mod http;
pub mod keys;
pub(crate) mod layout;
mod observed;
pub(crate) mod ops;
pub(crate) mod options;
mod request_limits;
mod scripts;
pub(crate) mod server;
pub mod settings;
mod strings;
mod timing;
mod wall_time;
pub(crate) mod woken_readers;

pub(crate) use atomic::DOES_NOT_FIT;
pub(crate) use connection::changes_protocol;
pub use connection::transactions::unwatch_all;
pub(crate) use connection::transactions::{detach_watched, finish_forwarded};
pub(crate) use deferral::MustWait;
pub(crate) use keys::internal::{ANY_HEADER, header_for_import, header_for_result, kind_of_header};
pub(crate) use request_limits::Limits;

use std::sync::atomic::Ordering::Relaxed;

use ringhold_request::args::{Args, LargeArg};
use ringhold_request::error::{Failure, Fault};
use ringhold_request::output::Output;
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::Unblocked;
use ringhold_store::entry::UpdateError;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{Command, CommandId, Flags, Traits};

use self::collections::{
    blocking, elements, field_ttls, gather, geo, hashes, lists, sets, sorted_ranges, sorted_sets,
    streams,
};
use self::connection::{client, pubsub, transactions};
use self::diversion::Diversion;
use self::keys::{dump, expire, keyspace, object, restore, swap};
use self::scripts::libraries;
use self::server::{
    acl, cluster, command, config, hotkeys, import, info, latency, save, sentinel, shutdown, sync,
    traces,
};
use self::strings::{
    bitfields, bitmaps, compare, counters, hyperloglog, lcs, pairs, ranges, versions,
};
use crate::call_id::CallId;
use crate::connection::{ConnectionState, Disposition, ReplyMode, WaitCommand};
use crate::databases::check_databases;
use crate::state::NodeState;
use crate::stats::{Counter, Counts};

pub(crate) use server::info::needs_totals;
pub use server::load::{load_report, load_text};
pub(crate) use strings::lcs::LcsOptions;
pub(crate) use strings::pairs::Pairs;
pub(crate) use strings::{PlainSet, reply_to_get, set_plain};

/// Maximum number of bytes of client input that an error message quotes, as in Redis.
const ECHO_LEN_MAX: usize = 128;
pub(crate) const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// The execution context of one command.
pub(crate) struct Call<'a, 'c> {
    /// Node-wide state.
    pub node: &'a NodeState,
    pub state: &'a mut ConnectionState,
    /// Locked access to the shards.
    pub access: &'a mut Access<'c>,
    /// The current time, read after the command was received.
    pub now: Now,
    /// The command name and its arguments.
    pub args: Args<'a>,
    /// The first key with its slot and hash, if the decoder has computed them.
    pub located: Option<&'a Key<'a>>,
    /// The arguments that were streamed into the store's pages.
    pub large: &'a mut [LargeArg],
    /// Whether the command may run even if its reply exceeds the buffer budget.
    pub may_exceed_budget: bool,
    /// The statistics counters to update.
    pub counts: &'a mut Counts,
    /// The buffer that receives the reply.
    pub out: &'a mut Output,
    /// Set if the command is part of a transaction across slots.
    pub diversion: Option<&'a mut (dyn Diversion + 'static)>,
}

impl std::fmt::Debug for Call<'_, '_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Call").field("args", &self.args).finish_non_exhaustive()
    }
}

/// The result of a command handler.
pub(crate) type CommandResult = Result<(), Failure>;

/// Executes one command, appends its reply, and returns whether the connection stays open.
///
/// `id` is `None` if the command is unknown or disabled. A `refusal` becomes its error.
///
/// # Errors
///
/// [`MustWait`] if the command must be executed again later.
pub(crate) fn command(
    id: Option<CommandId>,
    refusal: Option<&Failure>,
    mut call: Call<'_, '_>,
) -> Result<Disposition, MustWait> {
    let mark = (call.out.bytes.len(), call.out.inserts.len());
    let counted = call.counts.snapshot();
    let before = call.state.reply_mode;
    let is_dropped = before != ReplyMode::On;
    if before == ReplyMode::SkipNext {
        call.state.reply_mode = ReplyMode::On;
    }
    call.counts.add(Counter::Commands, 1);
    let disposition = match validate_and_run(id, refusal, &mut call) {
        Ok(disposition) => disposition,
        Err(failure) if failure.must_wait() => {
            call.out.truncate(mark.0, mark.1);
            call.counts.roll_back(counted, id.map(|id| CallId::of(id, call.args.get(1))));
            call.state.reply_mode = before;
            return Err(MustWait);
        }
        Err(Failure { text, .. }) => {
            call.out.truncate(mark.0, mark.1);
            call.state.long_read = None;
            call.counts.error(&text);
            call.reply().error(&text);
            Disposition::Open
        }
    };
    if let Some(wait) = &mut call.state.wait_command {
        wait.has_reply = !is_dropped && call.state.reply_mode == ReplyMode::On;
    }
    // The confirmations of subscriptions are pushes, which `CLIENT REPLY` does not suppress.
    let is_push = || {
        id.is_some_and(CommandId::changes_subscriptions)
            && call.state.transaction.is_none()
            && call.out.bytes.get(mark.0) != Some(&b'-')
    };
    if (is_dropped || call.state.reply_mode != ReplyMode::On) && !is_push() {
        let is_turned_on = is_dropped
            && call.state.reply_mode == ReplyMode::On
            && match id {
                Some(CommandId::Client) => call.args.is(1, "reply"),
                Some(CommandId::Reset) => before == ReplyMode::Off,
                _ => false,
            };
        if !is_turned_on {
            call.out.truncate(mark.0, mark.1);
        }
    }
    Ok(disposition)
}

/// Validates a command and executes it, or queues it if a transaction is open.
#[expect(clippy::wildcard_enum_match_arm, reason = "only two commands end a session")]
fn validate_and_run(
    id: Option<CommandId>,
    refusal: Option<&Failure>,
    call: &mut Call<'_, '_>,
) -> Result<Disposition, Failure> {
    let id = match refusal.map_or_else(|| admit(id, call), |failure| Err(failure.clone())) {
        Ok(id) => id,
        Err(failure) => {
            if let Some(id) = id {
                call.counts.rejected(CallId::of(id, call.args.get(1)));
            }
            if id == Some(CommandId::Exec) {
                return Err(transactions::abort(call, &failure));
            }
            if let Some(queue) = &mut call.state.transaction {
                queue.has_error = true;
            }
            return Err(failure);
        }
    };
    call.state.command = id as u16;
    call.state.subcommand = id.command().subcommand_idx(call.args.get(1));
    let counted = CallId::of(id, call.args.get(1));
    call.counts.call(counted, 1);
    let traits = id.command().traits;
    if call.state.transaction.is_some() && !traits.has(Traits::NOT_QUEUED) {
        transactions::queue(id, call)?;
        return Ok(Disposition::Open);
    }
    let start = call.out.bytes.len();
    let result = match call.node.layouts().is_isolated(call.state.namespace) {
        true => call.run_isolated(id),
        false => timing::run_timed(id, call),
    };
    if call.is_held() {
        return Err(Failure::AWAITS_READER);
    }
    result.inspect_err(|failure| {
        if !failure.must_wait() {
            call.counts.failed(counted);
        }
    })?;
    if !id.command().is_write() && !traits.has(Traits::BUDGETS_REPLY) {
        call.check_reply_budget(start)?;
    }
    Ok(match id {
        CommandId::Quit | CommandId::Shutdown => Disposition::Close,
        CommandId::Sync | CommandId::DumpDb => Disposition::HandOver,
        _ => Disposition::Open,
    })
}

/// Checks that the command exists, that its arity and keys are valid, and that the client may use
/// it.
fn admit(id: Option<CommandId>, call: &Call<'_, '_>) -> Result<CommandId, Failure> {
    let Some(id) = id else {
        if call.state.is_authenticated {
            call.node.process.unknown_commands.record(call.args.get(0));
        }
        return Err(unknown_command(call.args));
    };
    let command = id.command();
    if !command.accepts_arity(call.args.len()) {
        return Err(Failure::arity(command));
    }
    if !call.state.is_authenticated && !command.flags.has(Flags::NO_AUTH) {
        return Err(Failure::text("NOAUTH Authentication required."));
    }
    if !command.subcommands.is_empty() && call.args.len() > 1 {
        let sub = command.subcommand(call.args.get(1));
        let sub = sub.ok_or_else(|| unknown_subcommand(command, call.args.get(1)))?;
        if !sub.accepts_arity(call.args.len()) {
            return Err(Failure::arity(sub));
        }
        if sub.traits.has(Traits::INTERNAL) && !call.state.record.is_internal() {
            return Err(Failure::INTERNAL);
        }
        check_keys(sub, call.args)?;
    }
    // A script calls in RESP2 even if its subscribed client uses RESP3.
    if call.state.is_in_subscribed_mode()
        && !id.is_allowed_while_subscribed()
        && call.access.transaction.is_none()
    {
        return Err(Failure::owned(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context",
            id.resolve(call.args.get(1)).name
        )));
    }
    check_keys(command, call.args)?;
    if call.state.is_cluster_view {
        check_slots(command, call)?;
    }
    layout::admit(id, call)?;
    check_databases(id, call.args, call.node.tunables.database_count.load(Relaxed))?;
    Ok(id)
}

/// Fails if a key exceeds the length limit. Reads fail too: such a key cannot exist, so the request
/// is a client error.
pub(crate) fn check_keys(command: &Command, args: Args<'_>) -> CommandResult {
    // If the whole command is within the limit, every key is.
    let end = args.ranges.last().map_or(0, |range| range.end);
    if args.ranges.first().is_none_or(|range| end - range.start <= KEY_LEN_MAX) {
        return Ok(());
    }
    let mut lens = args.keys(command).map(<[u8]>::len);
    match lens.find(|len| *len > KEY_LEN_MAX) {
        Some(len) => Err(UpdateError::KeyTooLong { len, max: KEY_LEN_MAX }.into()),
        None => Ok(()),
    }
}

/// Enforces the slot rules of the Redis Cluster view.
///
/// Fails with `CROSSSLOT` if the keys span several slots. Fails with `MOVED` if a transaction is
/// open and another node is the key's primary, so that the client resends the whole transaction
/// there.
fn check_slots(command: &Command, call: &Call<'_, '_>) -> CommandResult {
    let mut slots = call.args.keys(command).map(Slot::of_key);
    let Some(first) = slots.next() else { return Ok(()) };
    let home = call.home_slot();
    if home.is_none() && slots.any(|slot| slot != first) {
        return Err(cluster::CROSS_SLOT);
    }
    let view = call.state.transaction.as_ref().and_then(|_| call.node.latest_view.get());
    let slot = home.unwrap_or(first);
    // A rule may keep these keys in the home. Any node forwards such a transaction.
    let view = view.filter(|_| call.args.keys(command).all(|it| call.key_of(it).at.slot == slot));
    match view.filter(|view| view.map.slot(slot).primary != Some(view.me)) {
        Some(view) => Err(cluster::moved(&view.map, slot, first)),
        None => Ok(()),
    }
}

macro_rules! define_run {
    ($($id:ident => $module:ident::$handler:ident $fields:tt)*) => {
        /// Calls the handler of a command that passed [`admit`].
        pub(crate) fn run(id: CommandId, call: &mut Call<'_, '_>) -> CommandResult {
            match id {
                $(CommandId::$id => $module::$handler(call),)*
            }
        }
    };
}

ringhold_wire::command_rows!(define_run);

/// Builds the Redis error for an unknown command.
fn unknown_command(args: Args<'_>) -> Failure {
    let arg = |idx: usize, max: usize| {
        let arg = args.get(idx);
        String::from_utf8_lossy(&arg[..arg.len().min(max)]).into_owned()
    };
    let mut echoed = String::new();
    // These commands may be disabled, and their arguments hold passwords.
    let is_secret = ["acl", "auth", "hello"].iter().any(|name| args.is(0, name));
    for idx in 1..args.len() {
        if is_secret || echoed.len() >= ECHO_LEN_MAX {
            break;
        }
        let arg = arg(idx, ECHO_LEN_MAX - echoed.len());
        echoed.extend(["'", &arg, "' "]);
    }
    Failure::owned(format!(
        "ERR unknown command '{}', with args beginning with: {echoed}",
        arg(0, ECHO_LEN_MAX)
    ))
}

/// Builds the Redis error for an unknown subcommand.
fn unknown_subcommand(command: &Command, arg: &[u8]) -> Failure {
    let arg = String::from_utf8_lossy(&arg[..arg.len().min(ECHO_LEN_MAX)]).into_owned();
    let name = command.name.to_uppercase();
    Failure::owned(format!("ERR unknown subcommand '{arg}'. Try {name} HELP."))
}

/// Appends the reply to a finished `WAIT`: the number of `backups`, or the `UNBLOCKED` error.
pub(crate) fn write_wait_reply(
    ended: Unblocked,
    backups: i64,
    wait: WaitCommand,
    counts: &mut Counts,
    out: &mut Output,
) {
    let mark = out.bytes.len();
    let mut reply = Encoder::new(&mut out.bytes, Protocol::Two);
    match ended {
        Unblocked::No | Unblocked::AsTimedOut => wait.awaited.reply(backups, &mut reply),
        Unblocked::WithError => {
            counts.error(UNBLOCKED);
            reply.error(UNBLOCKED);
        }
    }
    if !wait.has_reply {
        out.bytes.truncate(mark);
    }
}

/// Appends the error reply for a command that failed before execution.
pub(crate) fn write_error(text: &str, counts: &mut Counts, out: &mut Output) {
    counts.error(text);
    Encoder::new(&mut out.bytes, Protocol::Two).error(text);
}

/// Writes the RESP error for a fault.
pub(crate) fn write_fault(fault: Fault, out: &mut Output) {
    write_fault_text(fault_text(fault), out);
}

pub(crate) fn write_fault_text(text: &str, out: &mut Output) {
    ["-", text, "\r\n"].iter().for_each(|part| out.bytes.extend_from_slice(part.as_bytes()));
}

/// Returns the RESP error for a fault.
pub(crate) fn fault_text(fault: Fault) -> &'static str {
    match fault {
        Fault::InDoubt => {
            "INDOUBT the write may have been executed, but was not acknowledged in time: read the \
             key to check whether it took effect"
        }
        Fault::NotServed => {
            "TRYAGAIN the key's slot is temporarily unavailable and the command was not executed, \
             retry"
        }
        Fault::Down => "CLUSTERDOWN The cluster is down",
        Fault::TooFewReplicas => "NOREPLICAS Not enough good replicas to write.",
    }
}

/// Appends the error reply for a command whose bytes arrived too slowly.
pub(crate) fn write_too_slow(out: &mut Output) {
    Encoder::new(&mut out.bytes, Protocol::Two)
        .error("ERR the command comes too slowly: timed out reading it, send it without pauses");
}

/// Appends the error reply for a command that the process has no memory to receive.
pub(crate) fn write_no_memory(out: &mut Output) {
    let error = format!("OOM {}", http::no_memory().detail);
    Encoder::new(&mut out.bytes, Protocol::Two).error(&error);
}

/// Appends the error reply for a command that timed out while the buffer budget was exhausted.
pub(crate) fn write_overloaded(out: &mut Output) {
    Encoder::new(&mut out.bytes, Protocol::Two)
        .error("TRYAGAIN too many bytes in flight for all clients (--max-in-flight), retry");
}

impl<'a, 'c> Call<'a, 'c> {
    /// Returns an encoder for the reply, in the client's protocol version.
    #[inline]
    pub(crate) fn reply(&mut self) -> Encoder<'_> {
        Encoder::new(&mut self.out.bytes, self.state.protocol)
    }

    /// Returns argument `idx` as a key in the client's selected database.
    #[inline]
    pub(crate) fn key(&self, idx: usize) -> Key<'a> {
        self.key_of(self.args.get(idx))
    }

    /// Parses argument `idx` as a signed integer.
    ///
    /// # Errors
    ///
    /// [`Failure::NOT_INTEGER`] if the argument is not a 64-bit integer.
    pub(crate) fn integer(&self, idx: usize) -> Result<i64, Failure> {
        self.args.integer(idx)
    }
}
