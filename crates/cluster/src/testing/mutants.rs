//! Rules that can be taken out one at a time, so that tests and the simulator are seen to miss them.
//!
//! Only builds with `--cfg ringhold_mutants` have them; in every other one [`without`] is false at compile time. What misses which
//! rule is in docs/design/simulation.md, "Mutants".

macro_rules! rules {
    ($($(#[$doc:meta])+ $rule:ident,)+) => {
        /// A rule of the protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rule {
            $($(#[$doc])+ $rule,)+
        }

        #[cfg(ringhold_mutants)]
        impl Rule {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$rule),+];
        }
    };
}

rules! {
    /// A new primary waits until what was granted to the old one has run out.
    Fence,
    /// A read needs the lease of every required member.
    ReadLease,
    /// A read lease counts only when the map is as new as its grantor's.
    LeaseIdx,
    /// While shards learn of a map, and how long their fences are, nothing is granted.
    FenceOrder,
    /// A map counts as applied once every shard acts on it.
    AppliedByShards,
    /// A member is required from the proposal of its addition on.
    PendingAdditions,
    /// A reply waits until what it tells is on every required member.
    OutputGate,
    /// A read that saw an eviction, or the end of a time to live, waits for it.
    EvictionGate,
    /// Nothing is changed in a slot while something of it is lent.
    Loans,
    /// Evictions are made only by a serving primary.
    EvictionPhase,
    /// A suspect counts until its removal is committed.
    SuspectCounts,
    /// A write that may have been executed is never redirected.
    InDoubt,
    /// A new primary takes over the longest log.
    LongestLog,
    /// A backup that learned of an epoch takes nothing of older ones.
    Sealing,
    /// A transfer ends with the operations after the commit.
    TransferTail,
    /// A hole in a transfer voids it.
    TransferHole,
    /// An acknowledgement counts in its session only.
    SessionIds,
    /// A transfer ends the stint that it began in.
    Stints,
    /// An older map changes no role that a newer primary gave.
    AuthVer,
    /// Versions are of the clock: those of a slot that begins anew are greater than all before.
    VersionClock,
    /// A restarted process is another member.
    NewIncarnation,
    /// A process registers only after the incarnation that it knows of.
    RegisterAfter,
    /// Nothing is answered without a metadata lease where slots may be reset.
    MetaLease,
    /// Who does not answer is suspected, though it is heard.
    RoundTrip,
    /// Silence before a member was known is none of its.
    ClocksAfresh,
    /// A member accuses only while the metadata leader answers it.
    RightToAccuse,
    /// An accusation of a member that is heard is held, and those who suspect are counted.
    Arbitration,
    /// So is one by the leader's own member, though the leader does not hear the accused.
    LeaderHold,
    /// So is one right after an election, when the leader has heard hardly anybody.
    ElectionHold,
    /// An accusation lapses when its accuser suspects no longer.
    AccusationLapse,
    /// A leader that others suspect gives way.
    Abdication,
    /// Many that fall silent together are not declared dead.
    ManySilent,
    /// Silence counts afresh after that.
    SilenceAfresh,
    /// A leader that was late itself declares nobody dead.
    LateLeader,
    /// What a leader measured counts in its term only.
    TermOnDeath,
    /// A dead member asks for nothing.
    ByAlive,
    /// An entry of the metadata log is committed by a majority.
    CommitQuorum,
    /// A leader commits what earlier ones proposed only with an entry of its own term.
    CommitOfTerm,
    /// A vote is on the disk before it is given.
    VoteOnDisk,
    /// Clients that keep values are told what was changed.
    ChangesTold,
    /// A slot that a member begins to serve counts as changed for them.
    ServingTold,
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

    /// Takes one rule out, for what this thread does; `None`: all hold.
    pub fn take_out(rule: Option<Rule>) {
        WITHOUT.with(|without| without.set(rule));
    }

    /// Whether the rule is taken out.
    #[must_use]
    pub fn without(rule: Rule) -> bool {
        WITHOUT.with(|without| without.get() == Some(rule))
    }

    /// Sees that `test`, which passes, fails without `rule`.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn fails_without<T: Fn()>(rule: Rule, test: T) {
        fails(rule, type_name::<T>(), 1, |_| test());
    }

    /// Sees that `run` fails without `rule` for one of the first `seeds_max` seeds.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn fails_within<T: Fn(u64)>(seeds_max: u64, rule: Rule, run: T) {
        fails(rule, type_name::<T>(), seeds_max, run);
    }

    /// Says what fails as a line of the table that `.ci/mutants` makes. `RINGHOLD_RULES` may name the only rules to try, with commas between.
    #[expect(clippy::print_stdout, reason = "it is for tests, which report")]
    fn fails(rule: Rule, name: &str, seeds_max: u64, run: impl Fn(u64)) {
        #[expect(clippy::disallowed_methods, reason = "tests have no flags of their own")]
        let wanted = std::env::var("RINGHOLD_RULES").unwrap_or_default();
        if !wanted.is_empty() && !wanted.split(',').any(|name| name == format!("{rule:?}")) {
            return;
        }
        take_out(Some(rule));
        let is_failing = |seed: &u64| catch_unwind(AssertUnwindSafe(|| run(*seed))).is_err();
        let seed = (0..seeds_max).find(is_failing);
        take_out(None);
        let seed = seed.unwrap_or_else(|| panic!("{name} does not miss {rule:?}"));
        // With the rule in its place it passes, or it has found something else.
        run(seed);
        let seeds = if seeds_max == 1 { "history".to_owned() } else { (seed + 1).to_string() };
        println!("| `{rule:?}` | {seeds} | `{name}` |");
    }
}

#[cfg(ringhold_mutants)]
pub use switch::{fails_within, fails_without, take_out, without};

/// Whether the rule is taken out.
#[cfg(not(ringhold_mutants))]
#[inline]
#[must_use]
pub const fn without(_rule: Rule) -> bool {
    false
}
