//! Execution of requests: RESP commands, a file per family, and HTTP requests on keys.
//!
//! Each RESP command is a function over a [`Call`]: it reads its arguments, works on the shards that the call gives
//! access to, and appends its reply. A function that fails returns a [`Failure`]; what it appended until then is taken
//! back. The table in [`ringhold_wire::resp::table`] has one row per command, which names the handler.

mod atomic;
mod client;
pub(crate) mod cluster;
mod command;
mod config;
mod connection;
mod counters;
mod deferral;
mod entry;
mod expire;
mod hotkeys;
pub mod http;
mod info;
mod internal;
mod keys;
pub mod keyspace;
mod load;
mod object;
mod ops;
mod options;
mod ranges;
mod server;
mod strings;
mod transactions;
mod versions;

use ringhold_store::entry::UpdateError;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::{DATABASES, KEY_LEN_MAX};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::decode::DecodeError;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{Command, CommandId, Flags, Traits};

use crate::args::{Args, LargeArg};
use crate::client_registry::Unblocked;
use crate::error::{Failure, Fault};
use crate::number;
use crate::output::Output;
use crate::session::Disposition;
use crate::session::resp::{Replies, RespSession};
use crate::shard::Key;
use crate::shard::access::{Access, ShardLocks};
use crate::state::NodeState;
use crate::stats::{CallId, Counter, Counts};

pub use deferral::Deferred;
pub(crate) use keys::copy_options;
pub use load::{load_report, load_text};
pub(crate) use strings::{answer_get, set_plain};
pub(crate) use transactions::detach_watched;
pub use transactions::forget_watched;

/// The most bytes of a client's words that an error repeats, as in Redis.
const ECHO_LEN_MAX: usize = 128;

/// One command in execution.
pub struct Call<'a, 'c, C: ShardLocks> {
    /// The node.
    pub node: &'a NodeState,
    /// Who asks.
    pub session: &'a mut RespSession,
    /// The shards.
    pub access: &'a mut Access<'c, C>,
    /// The time, read after the command was received.
    pub now: Now,
    /// The command and its arguments.
    pub args: Args<'a>,
    /// The arguments that were received into the store's pages.
    pub large: &'a mut [LargeArg],
    /// Whether it is executed even if there is no room for a long answer.
    pub may_exceed: bool,
    /// What is counted.
    pub counts: &'a mut Counts,
    /// Where the reply goes.
    pub out: &'a mut Output,
}

impl<C: ShardLocks> std::fmt::Debug for Call<'_, '_, C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Call").field("args", &self.args).finish_non_exhaustive()
    }
}

/// What a command function answers with.
pub type Done = Result<(), Failure>;

/// Executes one command, `id` being its name's unless it is disabled, and appends its reply; what becomes of the connection.
///
/// # Errors
///
/// [`Deferred`]: it is to be executed later.
pub fn command<C: ShardLocks>(
    id: Option<CommandId>,
    mut call: Call<'_, '_, C>,
) -> Result<Disposition, Deferred> {
    let mark = (call.out.bytes.len(), call.out.inserts.len());
    let counted = call.counts.mark();
    let before = call.session.replies;
    let is_dropped = before != Replies::On;
    if before == Replies::SkipNext {
        call.session.replies = Replies::On;
    }
    call.counts.add(Counter::Commands, 1);
    let fate = match checked(id, &mut call) {
        Ok(fate) => fate,
        Err(failure) if failure.is_put_off() => {
            call.out.truncate(mark.0, mark.1);
            call.counts.go_back(counted, id.map(|id| CallId::of(id, call.args.get(1))));
            call.session.replies = before;
            return Err(Deferred);
        }
        Err(Failure(text)) => {
            call.out.truncate(mark.0, mark.1);
            call.session.listing = None;
            call.counts.error(&text);
            call.reply().error(&text);
            Disposition::Open
        }
    };
    if let Some(wait) = &mut call.session.wait {
        wait.is_answered = !is_dropped && call.session.replies == Replies::On;
    }
    if is_dropped || call.session.replies != Replies::On {
        let is_turned_on = is_dropped
            && call.session.replies == Replies::On
            && match id {
                Some(CommandId::Client) => call.args.is(1, "reply"),
                Some(CommandId::Reset) => before == Replies::Off,
                _ => false,
            };
        if !is_turned_on {
            call.out.truncate(mark.0, mark.1);
        }
    }
    Ok(fate)
}

/// Executes a command, or queues it when a transaction is open.
fn checked<C: ShardLocks>(
    id: Option<CommandId>,
    call: &mut Call<'_, '_, C>,
) -> Result<Disposition, Failure> {
    let id = match admit(id, call) {
        Ok(id) => id,
        Err(failure) => {
            if let Some(id) = id {
                call.counts.rejected(CallId::of(id, call.args.get(1)));
            }
            if id == Some(CommandId::Exec) {
                return Err(transactions::abort(call, &failure));
            }
            if let Some(queue) = &mut call.session.queue {
                queue.is_broken = true;
            }
            return Err(failure);
        }
    };
    call.session.command = id as u16;
    call.session.subcommand = id.command().subcommand_idx(call.args.get(1));
    let counted = CallId::of(id, call.args.get(1));
    call.counts.call(counted, 1);
    let traits = id.command().traits;
    if call.session.queue.is_some() && !traits.has(Traits::NOT_QUEUED) {
        transactions::queue(id, call)?;
        return Ok(Disposition::Open);
    }
    let start = call.out.bytes.len();
    run(id, call).inspect_err(|failure| {
        if !failure.is_put_off() {
            call.counts.failed(counted);
        }
    })?;
    if !id.command().is_write() && !traits.has(Traits::BUDGETS_REPLY) {
        call.check_room(start)?;
    }
    Ok(if id == CommandId::Quit { Disposition::Close } else { Disposition::Open })
}

/// The command, if there is one of this name to be executed, it has as many words as it takes, and the client may use it.
fn admit<C: ShardLocks>(
    id: Option<CommandId>,
    call: &Call<'_, '_, C>,
) -> Result<CommandId, Failure> {
    let id = id.ok_or_else(|| unknown(call.args))?;
    let command = id.command();
    if !command.takes(call.args.len()) {
        return Err(Failure::arity(command));
    }
    if !call.session.is_authenticated && !command.flags.has(Flags::NO_AUTH) {
        return Err(Failure::text("NOAUTH Authentication required."));
    }
    if !command.subcommands.is_empty() && call.args.len() > 1 {
        let sub = command.subcommand(call.args.get(1));
        let sub = sub.ok_or_else(|| unknown_subcommand(command, call.args.get(1)))?;
        if !sub.takes(call.args.len()) {
            return Err(Failure::arity(sub));
        }
        if sub.traits.has(Traits::INTERNAL) && !call.session.record.is_of_node() {
            return Err(Failure::INTERNAL);
        }
        check_keys(sub, call.args)?;
    }
    check_keys(command, call.args)?;
    if call.session.is_cluster_view {
        check_slots(command, call)?;
    }
    Ok(id)
}

/// Fails when a key is over the limit, in a read as in a write: it cannot be, so it is a mistake.
fn check_keys(command: &Command, args: Args<'_>) -> Done {
    // What is all together no longer has no such key.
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

/// Fails when keys are of several slots, which the cluster view never allows, and when a command is to be queued whose key
/// another node has: clients go there with the whole transaction.
fn check_slots<C: ShardLocks>(command: &Command, call: &Call<'_, '_, C>) -> Done {
    let mut slots = call.args.keys(command).map(Slot::of_key);
    let Some(first) = slots.next() else { return Ok(()) };
    if slots.any(|slot| slot != first) {
        return Err(cluster::CROSS_SLOT);
    }
    let view = call.session.queue.as_ref().and_then(|_| call.node.newest.get());
    match view.filter(|view| view.map.slot(first).primary != Some(view.me)) {
        Some(view) => Err(cluster::moved(&view.map, first)),
        None => Ok(()),
    }
}

macro_rules! define_run {
    ($($id:ident => $module:ident::$handler:ident $fields:tt)*) => {
        /// Calls the handler of a command that passed [`admit`].
        fn run<C: ShardLocks>(id: CommandId, call: &mut Call<'_, '_, C>) -> Done {
            match id {
                $(CommandId::$id => $module::$handler(call),)*
            }
        }
    };
}

ringhold_wire::command_rows!(define_run);

/// Redis's answer to a command that it does not know.
fn unknown(args: Args<'_>) -> Failure {
    let word = |idx: usize, max: usize| {
        let word = args.get(idx);
        String::from_utf8_lossy(&word[..word.len().min(max)]).into_owned()
    };
    let mut echoed = String::new();
    for idx in 1..args.len() {
        if echoed.len() >= ECHO_LEN_MAX {
            break;
        }
        let word = word(idx, ECHO_LEN_MAX - echoed.len());
        echoed.extend(["'", &word, "' "]);
    }
    Failure::owned(format!(
        "ERR unknown command '{}', with args beginning with: {echoed}",
        word(0, ECHO_LEN_MAX)
    ))
}

/// Redis's answer to a subcommand that it does not know.
fn unknown_subcommand(command: &Command, word: &[u8]) -> Failure {
    let word = String::from_utf8_lossy(&word[..word.len().min(ECHO_LEN_MAX)]).into_owned();
    let name = command.name.to_uppercase();
    Failure::owned(format!("ERR unknown subcommand '{word}'. Try {name} HELP."))
}

/// Answers a `WAIT` that has ended with the number of `backups`.
pub(crate) fn waited(
    (ended, backups): (Unblocked, i64),
    is_answered: bool,
    counts: &mut Counts,
    out: &mut Output,
) {
    let mark = out.bytes.len();
    let mut reply = Encoder::new(&mut out.bytes, Protocol::Two);
    match ended {
        Unblocked::No | Unblocked::AsTimedOut => reply.integer(backups),
        Unblocked::WithError => {
            let text = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
            counts.error(text);
            reply.error(text);
        }
    }
    if !is_answered {
        out.bytes.truncate(mark);
    }
}

/// Answers a command that failed before it was executed.
pub(crate) fn failed(text: &str, counts: &mut Counts, out: &mut Output) {
    counts.error(text);
    Encoder::new(&mut out.bytes, Protocol::Two).error(text);
}

/// Answers bytes that are no command.
pub fn broken(error: DecodeError, counts: &mut Counts, out: &mut Output) {
    let text = error.to_string();
    counts.error(&text);
    Encoder::new(&mut out.bytes, Protocol::Two).error(&text);
}

/// Tells a client that its request failed although nothing is wrong with it.
pub(crate) fn fault(fault: Fault, out: &mut Output) {
    Encoder::new(&mut out.bytes, Protocol::Two).error(match fault {
        Fault::InDoubt => {
            "INDOUBT the write was executed and not acknowledged in time: read the key to see whether it took effect"
        }
        Fault::NotServed => {
            "TRYAGAIN the slot of the key is not served at the moment and nothing was done, try again"
        }
        Fault::Down => "CLUSTERDOWN The cluster is down",
        Fault::TooFewCopies => "NOREPLICAS Not enough good replicas to write.",
    });
}

/// Tells a client that its command is not waited for any longer.
pub fn too_slow(out: &mut Output) {
    Encoder::new(&mut out.bytes, Protocol::Two)
        .error("ERR the command comes too slowly: send it at once");
}

/// Tells a client that its command is not waited for: all clients together hold too much, and nothing moves.
pub fn crowded(out: &mut Output) {
    Encoder::new(&mut out.bytes, Protocol::Two).error(
        "TRYAGAIN too many bytes of commands and answers are held for all clients, try again",
    );
}

impl<'a, 'c, C: ShardLocks> Call<'a, 'c, C> {
    /// The writer of the reply, in the client's version of the protocol.
    #[inline]
    pub fn reply(&mut self) -> Encoder<'_> {
        Encoder::new(&mut self.out.bytes, self.session.protocol)
    }

    /// Argument `idx` as a key of the client's database.
    #[inline]
    pub fn key(&self, idx: usize) -> Key<'a> {
        let bytes = self.args.get(idx);
        Key { namespace: self.session.namespace, bytes, at: self.node.hash_seed.key(bytes) }
    }

    /// Argument `idx` as a signed integer.
    ///
    /// # Errors
    ///
    /// [`Failure`] with Redis's text when it is none.
    pub fn integer(&self, idx: usize) -> Result<i64, Failure> {
        number::parse_i64(self.args.get(idx)).ok_or(Failure::NOT_INTEGER)
    }
}

/// An argument as the number of a database.
fn database(word: &[u8]) -> Result<NamespaceId, Failure> {
    let number = number::parse_i64(word).ok_or(Failure::NOT_INTEGER)?;
    let number = i32::try_from(number).map_err(|_| {
        Failure::text("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    let database = u16::try_from(number).ok().filter(|number| *number < DATABASES);
    database.map(NamespaceId).ok_or(Failure::text("ERR DB index is out of range"))
}

/// The longest time to live, in milliseconds: deadlines are stored in 40 bits.
pub const TTL_MAX_MILLIS: u64 = 10 * 366 * 24 * 60 * 60 * 1000;
