//! Protocol rules that can be disabled one at a time, to verify that the tests and the simulator
//! detect their absence.
//!
//! Rules can be disabled only in builds with `--cfg ringhold_mutants`. In other builds, [`without`]
//! is false at compile time. docs/design/simulation.md, "Mutants", lists which test detects which
//! rule.

macro_rules! rules {
    ($($(#[$doc:meta])+ $rule:ident,)+) => {
        /// A protocol rule that mutation tests can disable.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rule {
            $($(#[$doc])+ $rule,)+
        }

        #[cfg(ringhold_mutants)]
        impl Rule {
            /// Every rule.
            pub const ALL: &[Self] = &[$(Self::$rule),+];
        }
    };
}

rules! {
    /// A new primary waits until the leases granted to the old primary have expired.
    Fence,
    /// A read requires a lease from every required member.
    ReadLease,
    /// A read on a backup requires a lease from every other replica.
    BackupReadLease,
    /// A backup serves no read while it has uncommitted operations.
    BackupReadCommit,
    /// A read lease is valid only if the holder's map is at least as new as the grantor's.
    LeaseIdx,
    /// No lease is granted while the shards receive a new map and their fence deadlines.
    FenceOrder,
    /// A map counts as applied only once every shard uses it.
    AppliedByShards,
    /// A member becomes required as soon as its addition is proposed.
    PendingAdditions,
    /// A reply waits until the state that it reveals is on every required member.
    OutputGate,
    /// A member holds its clients' requests on moving keys.
    HoldMovingKeys,
    /// A primary refuses moving keys once it copies them.
    RefuseMovingKeys,
    /// A request that was sent before a switch is refused.
    RequestSwitchCount,
    /// A source waits for its earlier intents before it copies.
    CopyAfterIntents,
    /// The client records of a key move with it.
    CopyClientRecords,
    /// A target takes a copy only in the phase that the copy names.
    CopyPhase,
    /// Every member votes on the end of a drain.
    AllMembersDrain,
    /// A member votes once its earlier requests have finished.
    VoteAfterDrain,
    /// A member votes once its copies are committed.
    VoteAfterCopies,
    /// A vote on a move counts only for the phase that it names.
    MoveVotePhase,
    /// A change of any slot's configuration aborts a move.
    FailoverAbortsMove,
    /// A slot counts as copied or swept once its operations are committed.
    WalkCommitGate,
    /// The new primary of a slot continues its sweep.
    SweepAfterFailover,
    /// A round begins after the sweep of the last one.
    SweepBeforeNextMove,
    /// Commands on all keys wait for the end of a round.
    HoldAllKeys,
    /// A read that observed an eviction or an expiry waits until that removal is replicated.
    EvictionGate,
    /// A slot is not modified while a hot-key lease on it is outstanding.
    HotKeyLeases,
    /// The default policy evicts only the entries whose writer has allowed that.
    EvictionConsent,
    /// Only a serving primary evicts entries.
    EvictionPhase,
    /// A suspected member stays required until its removal is committed.
    SuspectCounts,
    /// A write that may have been executed is never redirected.
    InDoubt,
    /// A new primary adopts the longest log.
    LongestLog,
    /// A backup that has seen an epoch rejects messages from older epochs.
    Sealing,
    /// A transfer ends by sending the operations after the commit point.
    TransferTail,
    /// A gap in a transfer invalidates it.
    TransferHole,
    /// A delta applies only to the version of the collection that it was computed from.
    DeltaVersion,
    /// A syncing replica applies the deltas for a collection of which it holds a part.
    DeltaInTransfer,
    /// A resync compares digests unless the slot has the same position and version on both sides.
    ResyncState,
    /// A resync removes the entries of a range that differs.
    ResyncDeletions,
    /// The digest of an entry includes its deadlines.
    ResyncDeadlines,
    /// A member whose links are late or stalled loses its slots.
    SlowMembers,
    /// Stalls that have ended extend the timeouts of failure detection.
    FailoverBackoff,
    /// An acknowledgment is valid only in its own session.
    SessionIds,
    /// A transfer completes only under the transfer id that it started with.
    TransferIds,
    /// An older map does not change a role that a newer primary assigned.
    AuthVer,
    /// Versions derive from the clock, so a reset slot's versions exceed all earlier ones.
    VersionClock,
    /// A restarted process is a new member.
    NewIncarnation,
    /// A registration must name the node's latest incarnation.
    RegisterAfter,
    /// If slots can be reset automatically, no request is served without a metadata lease.
    MetaLease,
    /// A peer that does not reply is suspected, even if its own messages arrive.
    RoundTrip,
    /// Time before a member was known does not count toward its failure timeout.
    TimerAtRegistration,
    /// A member reports failures only while the metadata leader is replying to it.
    ReportNeedsLeader,
    /// A failure report against a responsive member is held while the suspicions on both sides are
    /// counted.
    Arbitration,
    /// A report by the leader's own member is also held, even if the suspect is unresponsive.
    LeaderHold,
    /// A report right after an election is also held, because the leader has received few
    /// heartbeats.
    ElectionHold,
    /// A failure report is dropped when its sender withdraws the suspicion.
    ReportWithdrawal,
    /// A leader that other members suspect steps down.
    LeaderStepDown,
    /// Members that become unresponsive in a mass failure are not declared dead.
    MassFailure,
    /// Failure timers restart when a mass failure ends.
    MassFailureRestart,
    /// A leader that was stalled itself declares no member dead.
    StalledLeader,
    /// A leader's observation of a failure is valid only in its own term.
    TermOnDeath,
    /// Commands from a dead member are ignored.
    SenderAlive,
    /// A metadata log entry commits only once a quorum has it.
    CommitQuorum,
    /// A leader commits entries of earlier terms only together with an entry of its own term.
    CommitOfTerm,
    /// A vote is durable before it is sent.
    VoteOnDisk,
    /// Clients with a near cache are notified of changes.
    InvalidateOnChange,
    /// A slot that a member starts serving is invalidated in near caches.
    InvalidateOnServe,
    /// A repeated blocking pop gets the reply of its first execution.
    Receipts,
    /// A blocked command registers again when its slot gets another primary.
    WakeOnMove,
    /// A primary refuses a request unless its predecessor is recorded or settled.
    ChainOrder,
    /// A woken waiter that does not pop passes the wake-up to the next one.
    PassWakeUp,
    /// Tracking clients drop everything when a slot gets another primary.
    InvalidateOnMove,
    /// The messages of an operation wait for its commit.
    MessageGate,
    /// A message waits for the earlier writes of its connection.
    PublishOrder,
    /// A link between brokers resends the chunks that were lost.
    LinkResend,
    /// A member whose subscriptions may have changed gets every message.
    InterestLease,
    /// A node loads only the snapshot of the member that the slot's in-sync set lists.
    SnapshotOrigin,
    /// A loaded slot is restored only once the whole file has been verified.
    SnapshotVerified,
    /// The reset of a lost slot waits for the nodes that may have a snapshot of it.
    SnapshotWait,
    /// A write log is synced before its node counts on it.
    LogSync,
    /// A lost slot returns from the most complete write log.
    LogRank,
    /// A slot can return from the log of a member that has left it to members with no current one.
    LogReserve,
    /// A replay ends before the transactions that another node's log may lack.
    LogCut,
    /// Writes wait while the transactions before them are unconfirmed for too long.
    LogConfirmationWait,
    /// A member relies on the logs of others only while they confirm its recent changes.
    LogLease,
    /// A command that relies on the replicas waits until their write logs have caught up.
    LogBeforeMap,
    /// Memory is surveyed only after the snapshots are loaded, and also on nodes that look empty.
    SurveyAfterLoad,
    /// A node that stops claims its slots.
    StopClaim,
    /// A completion record is kept until its request is settled.
    RecordUntilSettled,
    /// A request that is sent again makes the later reads of its slot start over.
    RepeatReads,
    /// A transfer carries the completion records of its slot.
    TransferRecords,
    /// A first send is looked up too, because it can arrive after a later one.
    CheckFirstSend,
    /// A write that changes nothing is recorded too.
    RecordUnchanged,
    /// Only the reply to the latest send of a request counts.
    LatestSend,
    /// A reply from a record waits until that record is committed.
    RecordGate,
    /// A backup takes a delegated reply only from a committed operation.
    DelegatedCommit,
    /// A primary sends a delegated reply itself if it has applied a view since the execution.
    DelegatedView,
    /// A plain read waits for a transaction that will write its key.
    ReadsWait,
    /// A plain write waits for a transaction that has locked its key.
    WritesWait,
    /// An attempt that holds locks does not wait for an older one.
    YieldToOlder,
    /// The backups of a slot get its intents.
    ReplicateIntents,
    /// A transfer carries the intents and decisions of its slot.
    TransferIntents,
    /// An intent stays for as long as its attempt runs.
    IntentsWait,
    /// Intents are resolved only after their decision is committed.
    DecisionGate,
    /// A decision carries the completion records of its programs.
    RecordWithDecision,
    /// A program is decided only if no other send of it has been.
    DecideOnce,
    /// An attempt runs, and can be decided, only in the epoch of its anchor in which it began.
    DecideInEpoch,
    /// A command on all keys waits for the intents of other attempts.
    FenceDrains,
    /// An attempt commits only if its fences have held throughout.
    FenceToken,
    /// A decision is forgotten only after its intents are resolved.
    ForgetGate,
    /// An intent keeps the locks of the keys that it has only read.
    ReadLocks,
    /// The reply to a `Prepare` waits until its intent is committed.
    VoteGate,
    /// A read-only transaction waits for those that will write its keys.
    ReadOnlyWaits,
    /// A read-only transaction checks that its slots are unchanged.
    ValidateReads,
    /// A read across slots skips its second round only if no slot has changed since it began.
    UnchangedReads,
    /// A settled request is refused.
    RefuseSettled,
    /// A request that names another epoch of its slot is refused.
    RequestEpoch,
    /// A client's write that is sent again gets the reply of its first execution.
    ClientRecords,
}

#[cfg(ringhold_mutants)]
mod switch {
    use std::any::type_name;
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::Rule;

    thread_local! {
        static WITHOUT: Cell<Option<Rule>> = const { Cell::new(None) };
    }

    /// Disables `rule` on this thread. `None` enables all rules.
    pub fn take_out(rule: Option<Rule>) {
        WITHOUT.with(|without| without.set(rule));
    }

    /// Returns whether `rule` is disabled.
    #[must_use]
    pub fn without(rule: Rule) -> bool {
        WITHOUT.with(|without| without.get() == Some(rule))
    }

    /// Asserts that `test` passes normally and fails with `rule` disabled.
    ///
    /// # Panics
    ///
    /// If either expectation does not hold.
    pub fn fails_without<T: Fn()>(rule: Rule, test: T) {
        fails(rule, type_name::<T>(), 1, |_| test());
    }

    /// Asserts that `run` fails with `rule` disabled for one of the first `seeds_max` seeds.
    ///
    /// # Panics
    ///
    /// If no seed fails, or if the failing seed also fails with the rule enabled.
    pub fn fails_within<T: Fn(u64)>(seeds_max: u64, rule: Rule, run: T) {
        fails(rule, type_name::<T>(), seeds_max, run);
    }

    /// Finds a failing seed and prints it as a row of the table that `.ci/mutants` builds.
    /// `RINGHOLD_RULES` optionally limits the run to a comma-separated list of rules.
    #[expect(clippy::print_stdout, reason = "test-only code that prints a report")]
    fn fails(rule: Rule, name: &str, seeds_max: u64, run: impl Fn(u64)) {
        #[expect(clippy::disallowed_methods, reason = "tests cannot take their own flags")]
        let wanted = std::env::var("RINGHOLD_RULES").unwrap_or_default();
        if !wanted.is_empty() && !wanted.split(',').any(|name| name == format!("{rule:?}")) {
            return;
        }
        take_out(Some(rule));
        let is_failing = |seed: &u64| catch_unwind(AssertUnwindSafe(|| run(*seed))).is_err();
        let seed = (0..seeds_max).find(is_failing);
        take_out(None);
        let seed = seed.unwrap_or_else(|| panic!("{name} does not fail with {rule:?} disabled"));
        // The seed must pass with the rule enabled, or the failure has another cause.
        run(seed);
        let seeds = if seeds_max == 1 { "history".to_owned() } else { (seed + 1).to_string() };
        println!("| `{rule:?}` | {seeds} | `{name}` |");
    }
}

#[cfg(ringhold_mutants)]
pub use switch::{fails_within, fails_without, take_out, without};

/// Always returns false: rules cannot be disabled in this build.
#[cfg(not(ringhold_mutants))]
#[inline]
#[must_use]
pub const fn without(_rule: Rule) -> bool {
    false
}
