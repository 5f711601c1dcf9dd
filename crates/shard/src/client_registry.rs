//! Registry of RESP connections, used by `CLIENT LIST`, `CLIENT KILL` and `CLIENT PAUSE`.
//!
//! Each session shares a [`ClientEntry`] with the registry. The session's worker updates the
//! entry, and commands that list or kill clients read it from any worker. The registry is locked
//! only when a connection opens or closes and by commands that inspect other clients, so ordinary
//! requests never take the lock.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU64, AtomicUsize, Ordering,
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringhold_request::forward_frame::ticket;
use ringhold_types::time::{Now, UnixTime};
use ringhold_wire::resp::table::COMMANDS;

use crate::messaging::inbox::Inbox;
use crate::messaging::tracking::{Tracking, TrackingMode, redirect_id};

/// The kind of server that a node appears as on a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRole {
    Primary,
    Replica,
    Sentinel,
}

impl ServerRole {
    /// Returns the name in replies.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Primary => "master",
            Self::Replica => "slave",
            Self::Sentinel => "sentinel",
        }
    }
}

/// The state of a connection that is visible to other connections.
#[derive(Debug)]
pub struct ClientEntry {
    /// The id that `CLIENT ID` returns.
    pub id: u64,
    /// The client's address, as `address:port`.
    pub address: Box<str>,
    /// The local address that the client connected to.
    pub local_address: Box<str>,
    /// Time at which the client connected.
    pub connected_at: UnixTime,
    names: Mutex<Names>,
    pub inbox: Inbox,
    pub role: ServerRole,
    /// Whether the client probably finds its node through Sentinel.
    pub uses_sentinel: AtomicBool,
    /// Whether the client has read the role with `ROLE` or `INFO`.
    pub has_requested_role: AtomicBool,
    messaging: Mutex<MessagingFlags>,
    is_killed: AtomicBool,
    /// Time of the client's last request, in Unix milliseconds.
    last_active_ms: AtomicU64,
    /// The last command, as an index into [`COMMANDS`].
    command: AtomicU16,
    /// Index of the last command's subcommand, or `u8::MAX` if it had none.
    subcommand: AtomicU8,
    namespace: AtomicU16,
    protocol: AtomicU8,
    /// Number of commands queued since `MULTI`, or -1 outside a transaction.
    queued: AtomicI64,
    watched: AtomicU64,
    is_no_evict: AtomicBool,
    is_no_touch: AtomicBool,
    is_monitor: AtomicBool,
    /// The socket's file descriptor, or -1 if unknown.
    descriptor: i32,
    buffers: Buffers,
    /// One of the `WAIT_*` states. See [`Unblocked`].
    wait: AtomicU8,
    /// Whether the blocked command has a timeout.
    is_wait_timed: AtomicBool,
    /// The numbers of bytes received, of requests executed and of bytes sent.
    totals: [AtomicU64; 3],
}

/// No command is blocked.
const WAIT_NONE: u8 = 0;
/// A command is blocked.
const WAIT_ON: u8 = 1;
/// `CLIENT UNBLOCK` has ended the wait as if it had timed out.
const WAIT_TIMED_OUT: u8 = 2;
/// `CLIENT UNBLOCK` has ended the wait with an error.
const WAIT_FAILED: u8 = 3;

/// Whether and how `CLIENT UNBLOCK` ended a blocked command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblocked {
    /// The command was not unblocked.
    No,
    /// The command ends as if it had timed out.
    AsTimedOut,
    /// The command ends with an error.
    WithError,
}

/// Buffer usage of one connection, in bytes unless noted otherwise.
#[derive(Debug, Default)]
struct Buffers {
    /// Input that has not been executed, and the spare capacity of the input buffer.
    input: AtomicUsize,
    input_free: AtomicUsize,
    /// Argument offsets of a partially received command.
    args: AtomicUsize,
    /// Commands queued in an open transaction.
    queue: AtomicUsize,
    /// Unsent replies: bytes in the connection's own buffer, bytes of large values, and number of
    /// chunks.
    output: AtomicUsize,
    output_large: AtomicUsize,
    output_chunks: AtomicUsize,
}

/// Memory that a connection uses to buffer requests, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Input {
    /// Input that was received but not executed.
    pub len: usize,
    /// Spare capacity of the input buffer.
    pub free: usize,
    /// Argument offsets of a partially received command.
    pub args: usize,
    /// Commands queued in an open transaction.
    pub queue: usize,
}

/// Size of a connection's unsent replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsent {
    /// Bytes in the connection's own buffer.
    pub len: usize,
    /// Bytes of large values, which stay in the store's memory.
    pub large_len: usize,
    /// Number of chunks that hold both kinds of bytes.
    pub chunks: usize,
}

/// A client's subscriptions and tracking options, for `CLIENT LIST`.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessagingFlags {
    /// The numbers of channels, patterns and shard channels.
    pub subscriptions: [usize; 3],
    pub tracking: Option<Tracking>,
}

/// The names that a client has set for itself.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// Set by `CLIENT SETNAME`. Empty if unset.
    pub name: Box<str>,
    /// `CLIENT SETINFO LIB-NAME`.
    pub library: Box<str>,
    /// `CLIENT SETINFO LIB-VER`.
    pub library_version: Box<str>,
    /// The user, or `None` if the client has not authenticated.
    pub user: Option<Arc<str>>,
    /// `CLIENT CAPA redirect`.
    pub can_redirect: bool,
}

impl Names {
    pub fn user(&self) -> &str {
        self.user.as_deref().unwrap_or(ringhold_request::limits::DEFAULT_USER)
    }
}

/// The state that a session publishes after each batch.
#[derive(Clone, Copy, Debug)]
pub struct ClientState {
    /// The current time.
    pub now: Now,
    /// The last command, as an index into [`COMMANDS`].
    pub command: u16,
    /// Index of the last command's subcommand, or `u8::MAX` if it had none.
    pub subcommand: u8,
    /// The selected database.
    pub namespace: u16,
    /// The RESP version, 2 or 3.
    pub protocol: u8,
    /// Number of commands queued since `MULTI`, or -1 outside a transaction.
    pub queued: i64,
    /// Number of watched keys.
    pub watched: u64,
    /// Whether `CLIENT NO-TOUCH` is on, so that the client's reads do not affect eviction.
    pub is_no_touch: bool,
    /// The numbers of bytes received and of requests executed.
    pub totals: [u64; 2],
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Poisoning is harmless: no code that runs under these locks can leave the data half updated.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ClientEntry {
    /// Returns whether the entry stands for requests from a node (this one or a peer) rather than
    /// for a client connection.
    pub const fn is_internal(&self) -> bool {
        self.id == 0
    }

    /// Returns whether the client has a socket of its own, unlike commands over HTTP or in process.
    pub const fn has_socket(&self) -> bool {
        self.descriptor >= 0
    }

    /// Creates the entry of a newly accepted connection.
    #[must_use]
    pub fn new(
        id: u64,
        address: Box<str>,
        local_address: Box<str>,
        connected_at: UnixTime,
    ) -> Self {
        Self::with_descriptor(id, address, local_address, connected_at, -1)
    }

    /// Like [`Self::new`], but also records the socket's file descriptor.
    #[must_use]
    pub fn with_descriptor(
        id: u64,
        address: Box<str>,
        local_address: Box<str>,
        connected_at: UnixTime,
        descriptor: i32,
    ) -> Self {
        Self {
            id,
            address,
            local_address,
            connected_at,
            names: Mutex::default(),
            inbox: Inbox::default(),
            role: ServerRole::Primary,
            uses_sentinel: AtomicBool::new(false),
            has_requested_role: AtomicBool::new(false),
            messaging: Mutex::default(),
            is_killed: AtomicBool::new(false),
            last_active_ms: AtomicU64::new(connected_at.as_millis()),
            command: AtomicU16::new(u16::MAX),
            subcommand: AtomicU8::new(u8::MAX),
            namespace: AtomicU16::new(0),
            protocol: AtomicU8::new(2),
            queued: AtomicI64::new(-1),
            watched: AtomicU64::new(0),
            is_no_evict: AtomicBool::new(false),
            is_no_touch: AtomicBool::new(false),
            is_monitor: AtomicBool::new(false),
            descriptor,
            buffers: Buffers::default(),
            wait: AtomicU8::new(WAIT_NONE),
            is_wait_timed: AtomicBool::new(false),
            totals: Default::default(),
        }
    }

    /// Records the memory that the connection uses to buffer requests.
    pub fn set_input(&self, input: Input) {
        self.buffers.input.store(input.len, Ordering::Relaxed);
        self.buffers.input_free.store(input.free, Ordering::Relaxed);
        self.buffers.args.store(input.args, Ordering::Relaxed);
        self.buffers.queue.store(input.queue, Ordering::Relaxed);
    }

    /// Records the size of the connection's unsent replies.
    pub fn set_unsent(&self, unsent: Unsent) {
        self.buffers.output.store(unsent.len, Ordering::Relaxed);
        self.buffers.output_large.store(unsent.large_len, Ordering::Relaxed);
        self.buffers.output_chunks.store(unsent.chunks, Ordering::Relaxed);
    }

    /// Returns the bytes of unsent replies in the connection's own buffer.
    #[must_use]
    pub(crate) fn output_len(&self) -> usize {
        self.buffers.output.load(Ordering::Relaxed)
    }

    /// Returns the bytes of input that have not been executed.
    #[must_use]
    pub(crate) fn input_len(&self) -> usize {
        self.buffers.input.load(Ordering::Relaxed)
    }

    /// Returns the bytes of the replies and pushes that the socket has not taken.
    #[must_use]
    pub fn unsent_len(&self) -> usize {
        let Buffers { output, output_large, .. } = &self.buffers;
        output.load(Ordering::Relaxed)
            + output_large.load(Ordering::Relaxed)
            + self.inbox.backlog().1
    }

    /// Returns the total memory that the connection owns, in bytes, if its session takes
    /// `session_len` bytes.
    #[must_use]
    pub fn memory_len(&self, session_len: usize) -> usize {
        let held = &self.buffers;
        let parts = [&held.input, &held.input_free, &held.args, &held.queue, &held.output];
        let held: usize = parts.iter().map(|part| part.load(Ordering::Relaxed)).sum();
        let names = self.names();
        let texts = [&self.address, &self.local_address, &names.name, &names.library];
        let texts: usize = texts.iter().map(|text| text.len()).sum();
        held + texts + size_of::<Self>() + session_len
    }

    /// Marks the client as blocked. `is_timed` is true if the blocked command has a timeout.
    pub fn begin_wait(&self, is_timed: bool) {
        self.is_wait_timed.store(is_timed, Ordering::Relaxed);
        self.wait.store(WAIT_ON, Ordering::Relaxed);
    }

    /// Returns whether the client is blocked in a command.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.wait.load(Ordering::Relaxed) == WAIT_ON
    }

    /// Returns whether the client is blocked in a command that has a timeout.
    #[must_use]
    pub fn is_wait_timed(&self) -> bool {
        self.is_waiting() && self.is_wait_timed.load(Ordering::Relaxed)
    }

    /// Returns whether `CLIENT UNBLOCK` has ended the client's wait.
    #[must_use]
    pub fn is_unblocked(&self) -> bool {
        self.wait.load(Ordering::Relaxed) > WAIT_ON
    }

    /// Unblocks the client. Returns whether it was blocked.
    pub fn unblock(&self, is_error: bool) -> bool {
        let ended = if is_error { WAIT_FAILED } else { WAIT_TIMED_OUT };
        self.wait.compare_exchange(WAIT_ON, ended, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Clears the blocked state and returns whether and how `CLIENT UNBLOCK` ended the wait.
    pub fn end_wait(&self) -> Unblocked {
        match self.wait.swap(WAIT_NONE, Ordering::Relaxed) {
            WAIT_TIMED_OUT => Unblocked::AsTimedOut,
            WAIT_FAILED => Unblocked::WithError,
            _ => Unblocked::No,
        }
    }

    /// Returns whether the connection must be closed without executing further requests.
    #[inline]
    #[must_use]
    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_killed(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
    }

    /// Explains why the broker has disconnected the client, if it has.
    #[must_use]
    pub fn disconnect_reason(&self) -> Option<&'static str> {
        self.inbox.disconnect_reason()
    }

    /// Records which connection of which worker the broker must wake for this client.
    pub fn attach(&self, worker: usize, connection: usize) {
        self.inbox.set_address(ticket(worker, connection, 0));
    }

    pub fn set_messaging(&self, flags: MessagingFlags) {
        *lock(&self.messaging) = flags;
    }

    pub fn is_subscribed(&self) -> bool {
        lock(&self.messaging).subscriptions != [0; 3]
    }

    /// Returns a copy of the client's names.
    #[must_use]
    pub fn names(&self) -> Names {
        lock(&self.names).clone()
    }

    /// Updates the client's names.
    pub fn rename(&self, change: impl FnOnce(&mut Names)) {
        change(&mut lock(&self.names));
    }

    /// Sets the `CLIENT NO-EVICT` flag, which is reported but has no effect.
    pub fn set_no_evict(&self, is_no_evict: bool) {
        self.is_no_evict.store(is_no_evict, Ordering::Relaxed);
    }

    pub fn set_monitor(&self, is_monitor: bool) {
        self.is_monitor.store(is_monitor, Ordering::Relaxed);
    }

    /// Records the session's latest activity.
    pub fn update(&self, state: ClientState) {
        self.last_active_ms.store(state.now.unix().as_millis(), Ordering::Relaxed);
        self.command.store(state.command, Ordering::Relaxed);
        self.subcommand.store(state.subcommand, Ordering::Relaxed);
        self.namespace.store(state.namespace, Ordering::Relaxed);
        self.protocol.store(state.protocol, Ordering::Relaxed);
        self.queued.store(state.queued, Ordering::Relaxed);
        self.watched.store(state.watched, Ordering::Relaxed);
        self.is_no_touch.store(state.is_no_touch, Ordering::Relaxed);
        self.totals[0].store(state.totals[0], Ordering::Relaxed);
        self.totals[1].store(state.totals[1], Ordering::Relaxed);
    }

    /// Counts bytes that were sent. Only the connection's worker calls this.
    #[inline]
    pub fn add_sent(&self, len: usize) {
        self.totals[2]
            .store(self.totals[2].load(Ordering::Relaxed) + len as u64, Ordering::Relaxed);
    }

    pub fn database(&self) -> u16 {
        self.namespace.load(Ordering::Relaxed)
    }

    pub fn is_watching(&self) -> bool {
        self.watched.load(Ordering::Relaxed) > 0
    }

    /// Returns the time since the client's last request, in seconds.
    pub fn idle_s(&self, now: Now) -> u64 {
        now.unix().as_millis().saturating_sub(self.last_active_ms.load(Ordering::Relaxed)) / 1000
    }

    /// Returns the numbers of bytes received, of requests executed and of bytes sent.
    pub fn totals(&self) -> [u64; 3] {
        self.totals.each_ref().map(|it| it.load(Ordering::Relaxed))
    }

    /// Returns the name of the last command, such as `client|list`, or `None` before the first.
    pub fn last_command(&self) -> Option<&'static str> {
        let command = COMMANDS.get(usize::from(self.command.load(Ordering::Relaxed)))?;
        let sub_idx = usize::from(self.subcommand.load(Ordering::Relaxed));
        Some(command.subcommands.get(sub_idx).unwrap_or(command).name)
    }

    /// Returns the letters of the client's flags.
    pub fn flags(&self) -> String {
        let mut flags = String::new();
        flags.extend(self.is_monitor.load(Ordering::Relaxed).then_some('O'));
        flags.extend(self.is_subscribed().then_some('P'));
        flags.extend((self.queued.load(Ordering::Relaxed) >= 0).then_some('x'));
        flags.extend(self.is_waiting().then_some('b'));
        let tracking = lock(&self.messaging).tracking;
        flags
            .extend(tracking.map(|it| if it.mode == TrackingMode::Broadcast { "tB" } else { "t" }));
        flags.extend(self.is_no_evict.load(Ordering::Relaxed).then_some('e'));
        flags.extend(self.is_no_touch.load(Ordering::Relaxed).then_some('T'));
        if flags.is_empty() { "N".to_owned() } else { flags }
    }

    /// Appends the client's `CLIENT LIST` line in the format of Valkey, without a line break.
    pub fn describe(&self, now: Now, session_len: usize, line: &mut String) {
        let (names, queued) = (self.names(), self.queued.load(Ordering::Relaxed));
        let MessagingFlags { subscriptions: [sub, psub, ssub], tracking } = *lock(&self.messaging);
        let (redirect, capa) = (redirect_id(tracking), if names.can_redirect { "r" } else { "" });
        let [received, executed, sent] = self.totals();
        let held = |part: &AtomicUsize| part.load(Ordering::Relaxed);
        let (output, chunks) = (held(&self.buffers.output), held(&self.buffers.output_chunks));
        let written = write!(
            line,
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} capa={capa} db={} sub={sub} psub={psub} ssub={ssub} multi={queued} watch={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} rbs=0 rbp=0 obl={} oll={} omem={} tot-mem={} events={} cmd={} user={} redir={redirect} resp={} lib-name={} lib-ver={} tot-net-in={received} tot-net-out={sent} tot-cmds={executed}",
            self.id,
            self.address,
            self.local_address,
            self.descriptor,
            names.name,
            self.age_s(now),
            self.idle_s(now),
            self.flags(),
            self.database(),
            self.watched.load(Ordering::Relaxed),
            held(&self.buffers.input),
            held(&self.buffers.input_free),
            held(&self.buffers.args),
            held(&self.buffers.queue),
            output + held(&self.buffers.output_large),
            chunks,
            output + self.inbox.backlog().1,
            self.memory_len(session_len),
            if chunks > 0 { "rw" } else { "r" },
            self.last_command().unwrap_or("NULL"),
            names.user(),
            self.protocol.load(Ordering::Relaxed),
            names.library,
            names.library_version,
        );
        assert!(written.is_ok(), "writing to a String cannot fail");
    }

    /// Returns the age of the connection, in seconds.
    #[must_use]
    pub fn age_s(&self, now: Now) -> u64 {
        now.unix().as_millis().saturating_sub(self.connected_at.as_millis()) / 1000
    }
}

/// The commands that `CLIENT PAUSE` currently blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// No commands.
    Off,
    /// Commands that may write.
    Writes,
    /// All commands except those that end the pause.
    All,
}

/// All RESP clients of a node.
#[derive(Debug, Default)]
pub struct Clients {
    all: Mutex<BTreeMap<u64, Arc<ClientEntry>>>,
    /// Kill counter. Workers check for killed connections when it changes.
    kills: AtomicU64,
    /// End of the pause in Unix milliseconds, or 0 if there is no pause.
    pause_until: AtomicU64,
    is_all_paused: AtomicBool,
    peaks: Peaks,
}

/// Largest buffer sizes of any single client, in bytes. Index 0 is the current period and index 1
/// the previous one.
#[derive(Debug, Default)]
struct Peaks {
    input: [AtomicUsize; 2],
    output: [AtomicUsize; 2],
}

impl Clients {
    /// Registers a client.
    pub fn add(&self, record: Arc<ClientEntry>) {
        lock(&self.all).insert(record.id, record);
    }

    /// Unregisters a client.
    pub fn remove(&self, id: u64) {
        lock(&self.all).remove(&id);
    }

    /// Calls `visit` for every client, in ascending order of id.
    pub fn each(&self, mut visit: impl FnMut(&ClientEntry)) {
        lock(&self.all).values().for_each(|record| visit(record));
    }

    /// Includes one client's buffer sizes in the recent peaks.
    pub fn record_buffer_sizes(&self, input_len: usize, output_len: usize) {
        self.peaks.input[0].fetch_max(input_len, Ordering::Relaxed);
        self.peaks.output[0].fetch_max(output_len, Ordering::Relaxed);
    }

    /// Returns the largest input and output buffer of any client during the current and the
    /// previous period, in bytes.
    #[must_use]
    pub fn buffers_max(&self) -> (usize, usize) {
        let most = |both: &[AtomicUsize; 2]| {
            both.iter().map(|len| len.load(Ordering::Relaxed)).max().unwrap_or(0)
        };
        (most(&self.peaks.input), most(&self.peaks.output))
    }

    /// Starts a new period for [`Clients::buffers_max`]. Call it every few seconds.
    pub fn begin_period(&self) {
        let (mut input, mut output) = (0, 0);
        self.each(|record| {
            input = input.max(record.input_len());
            output = output.max(record.output_len());
        });
        for (both, now) in [(&self.peaks.input, input), (&self.peaks.output, output)] {
            both[1].store(both[0].swap(now, Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    pub fn get(&self, id: u64) -> Option<Arc<ClientEntry>> {
        lock(&self.all).get(&id).cloned()
    }

    #[must_use]
    pub fn count(&self) -> usize {
        lock(&self.all).len()
    }

    /// Marks every client that matches `is_match` for closing, unregisters it, and returns their
    /// number. These clients execute no further requests.
    pub fn kill(&self, mut is_match: impl FnMut(&ClientEntry) -> bool) -> usize {
        let mut all = lock(&self.all);
        let matching = all.extract_if(.., |_, record| is_match(record));
        let count = matching.map(|(_, record)| record.mark_killed()).count();
        drop(all);
        if count > 0 {
            self.kills.fetch_add(1, Ordering::Release);
        }
        count
    }

    /// Returns a counter that increases whenever clients are killed.
    #[must_use]
    pub fn kills(&self) -> u64 {
        self.kills.load(Ordering::Acquire)
    }

    /// Pauses commands until `until`, for `CLIENT PAUSE`. A new pause never shortens an active one,
    /// and never reduces a pause of all commands to a pause of writes.
    pub fn pause(&self, until: UnixTime, pauses_all: bool, now: Now) {
        let is_active = self.pause_at(now) != Pause::Off;
        let before = self.pause_until.load(Ordering::Relaxed);
        let is_stronger = pauses_all || (is_active && self.is_all_paused.load(Ordering::Relaxed));
        self.is_all_paused.store(is_stronger, Ordering::Relaxed);
        let until = if is_active { until.as_millis().max(before) } else { until.as_millis() };
        self.pause_until.store(until, Ordering::Release);
    }

    /// Ends the pause.
    pub fn unpause(&self) {
        self.pause_until.store(0, Ordering::Release);
    }

    /// Returns which commands are paused at `now`.
    #[inline]
    #[must_use]
    pub fn pause_at(&self, now: Now) -> Pause {
        let until = self.pause_until.load(Ordering::Acquire);
        // This runs for every request, so skip the time conversion if there is no pause.
        if until == 0 || until <= now.unix().as_millis() {
            Pause::Off
        } else if self.is_all_paused.load(Ordering::Relaxed) {
            Pause::All
        } else {
            Pause::Writes
        }
    }
}
