//! Fault profiles for the randomized tests: which faults occur, and how often.

use ringhold_types::prng::Prng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    /// A fault begins only after the cluster has recovered from the previous one.
    OneFault,
    /// Faults overlap.
    Chaos,
    /// Faults overlap, and each seed draws its own [`FaultRates`], so normally rare events can be
    /// frequent.
    Storm,
    /// Like `Storm`, but primaries also evict, and members that are paused or cut off from the
    /// metadata leader are declared dead.
    Outage,
    /// Single faults in quick succession. Proposed commands may be delayed or duplicated.
    Lag,
    /// Like `Storm`, but replication messages are also reordered, as if each had its own stream.
    Reorder,
    /// Connections are reset repeatedly while slots migrate. There are few clients, so missing data
    /// is rarely overwritten.
    Resets,
    /// Live nodes are suspected, sometimes while they receive no maps. Writes are rare, so a
    /// deposed primary seldom learns of it from its backups.
    Refusals,
}

/// A fault that affects a node or a link.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill,
    Pause,
    Cut,
    Reset,
    /// The node cannot reach the map service.
    LeaderUnreachable,
    /// One connection to the node is refused although it is healthy.
    Refusal,
    /// All faults end.
    End,
}

impl Profile {
    /// Returns the faults to choose from uniformly. Repeating an entry increases its weight.
    pub(super) fn faults(self) -> &'static [Fault] {
        use Fault::{Cut, End, Kill, LeaderUnreachable, Pause, Refusal, Reset};
        match self {
            Self::Resets => &[Reset],
            Self::Refusals => &[Refusal, Refusal, LeaderUnreachable, End],
            Self::Outage => &[Kill, Kill, Pause, Cut, Reset, LeaderUnreachable, End],
            Self::OneFault | Self::Chaos | Self::Storm | Self::Lag | Self::Reorder => {
                &[Kill, Kill, Pause, Cut, Reset, End]
            }
        }
    }

    pub(super) fn may_overlap(self) -> bool {
        !matches!(self, Self::OneFault | Self::Lag)
    }
}

/// A delay of up to `max_ms` that occurs with a probability of 1 in `once_in`.
#[derive(Clone, Copy, Debug)]
pub(super) struct RareDelay {
    pub(super) once_in: u64,
    pub(super) max_ms: u64,
}

/// The rates of rare events. A frequency N means a probability of 1 in N.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultRates {
    /// Delay of a message, which also holds up later messages on its connection.
    pub(super) late: RareDelay,
    /// Delay of a replication message that later messages overtake. Frequency 0 means never.
    pub(super) overtaken: RareDelay,
    /// Delay of a new map.
    pub(super) map_late: RareDelay,
    /// Delay of a proposed command.
    pub(super) command_late: RareDelay,
    /// Frequency with which a proposed command is duplicated.
    pub(super) command_twice: u64,
    /// Frequency of slot migrations.
    pub(super) moves: u64,
    /// Frequency of handovers.
    pub(super) hand_over: u64,
    /// Maximum delay in ms before shards are notified of a new connection.
    pub(super) reconnect_ms: u64,
    /// Bytes of state transfer per tick.
    pub(super) transfer_len: isize,
    /// Time between faults in ms: the minimum and the maximum random addition.
    pub(super) faults: (u64, u64),
    /// Minimum time in ms from the end of one fault to the next, in profiles without overlap.
    pub(super) rest_ms: u64,
    /// Frequency of evictions, or 0 for none.
    pub(super) evictions: u64,
    /// Number of clients.
    pub(super) clients: usize,
    /// Frequency with which a client request is a write.
    pub(super) writes: u64,
}

impl FaultRates {
    pub(super) const BASELINE: Self = Self {
        late: RareDelay { once_in: 50, max_ms: 40 },
        overtaken: RareDelay { once_in: 0, max_ms: 0 },
        map_late: RareDelay { once_in: 10, max_ms: 200 },
        command_late: RareDelay { once_in: 20, max_ms: 300 },
        command_twice: 50,
        moves: 20,
        hand_over: 10,
        reconnect_ms: 3,
        transfer_len: 64,
        faults: (200, 600),
        rest_ms: 2_000,
        evictions: 0,
        clients: 12,
        writes: 2,
    };

    /// Draws the rates for one seed.
    pub(super) fn of(profile: Profile, prng: &mut Prng) -> Self {
        let mut any = |of: [u64; 4]| of[usize::try_from(prng.below(4)).expect("few")];
        match profile {
            Profile::OneFault | Profile::Chaos => return Self::BASELINE,
            Profile::Lag => {
                return Self {
                    command_late: RareDelay {
                        once_in: any([2, 2, 5, 20]),
                        max_ms: any([300, 1000, 3000, 3000]),
                    },
                    command_twice: any([2, 5, 20, 50]),
                    faults: (20, 200),
                    rest_ms: any([100, 300, 1000, 2000]),
                    ..Self::BASELINE
                };
            }
            Profile::Resets => {
                return Self {
                    late: RareDelay { once_in: any([2, 3, 5, 10]), max_ms: any([5, 10, 20, 40]) },
                    moves: 2,
                    hand_over: 2,
                    reconnect_ms: any([20, 50, 100, 200]),
                    transfer_len: 16,
                    faults: (5, any([10, 20, 50, 100])),
                    clients: 3,
                    ..Self::BASELINE
                };
            }
            Profile::Refusals => return Self { writes: any([20, 50, 100, 200]), ..Self::BASELINE },
            Profile::Storm | Profile::Reorder | Profile::Outage => {}
        }
        Self {
            late: RareDelay { once_in: any([3, 10, 50, 200]), max_ms: any([5, 40, 300, 2000]) },
            map_late: RareDelay { once_in: any([2, 5, 10, 50]), max_ms: any([20, 200, 500, 2000]) },
            command_late: RareDelay {
                once_in: any([2, 5, 20, 50]),
                max_ms: any([20, 300, 1000, 3000]),
            },
            command_twice: any([2, 5, 20, 50]),
            moves: any([2, 5, 20, 50]),
            hand_over: any([2, 5, 20, 50]),
            reconnect_ms: any([1, 3, 20, 50]),
            transfer_len: isize::try_from(any([16, 16, 16, 64])).expect("few"),
            faults: (any([20, 50, 100, 200]), any([50, 200, 600, 2000])),
            rest_ms: 0,
            overtaken: if profile == Profile::Reorder {
                RareDelay { once_in: any([2, 5, 20, 100]), max_ms: any([2, 20, 200, 2000]) }
            } else {
                RareDelay { once_in: 0, max_ms: 0 }
            },
            evictions: if profile == Profile::Outage { any([2, 10, 50, 200]) } else { 0 },
            ..Self::BASELINE
        }
    }
}
