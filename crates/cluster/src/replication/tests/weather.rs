//! What goes wrong, and how often.

use ringhold_types::prng::Prng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    /// A fault begins when the one before is over and healed.
    OneFault,
    /// They overlap.
    Chaos,
    /// The same, and what is rare elsewhere may be common: each seed has its own [`Weather`].
    Storm,
    /// The same; primaries evict, and who is not heard by the metadata leader, or stands still, is declared dead.
    Outage,
    /// One at a time, one soon after the other, and what members ask of the metadata may be late, or come twice.
    Lag,
    /// A storm in which the messages about a slot overtake each other, as if each had a stream of its own.
    Reorder,
    /// Connections are reset again and again while slots move, and few clients write over what is missing.
    Resets,
    /// Nodes that live are taken for dead, also while they get no maps; few writes tell them that they were deposed.
    Refusals,
}

/// What may happen to a node, or between two.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill,
    Pause,
    Cut,
    Reset,
    /// It does not reach who keeps the map.
    Unheard,
    /// A connection to it is refused, and nothing else is wrong.
    Refusal,
    /// All faults end.
    End,
}

impl Profile {
    /// Each is as likely as the others.
    pub(super) fn faults(self) -> &'static [Fault] {
        use Fault::{Cut, End, Kill, Pause, Refusal, Reset, Unheard};
        match self {
            Self::Resets => &[Reset],
            Self::Refusals => &[Refusal, Refusal, Unheard, End],
            Self::Outage => &[Kill, Kill, Pause, Cut, Reset, Unheard, End],
            Self::OneFault | Self::Chaos | Self::Storm | Self::Lag | Self::Reorder => {
                &[Kill, Kill, Pause, Cut, Reset, End]
            }
        }
    }

    pub(super) fn may_overlap(self) -> bool {
        !matches!(self, Self::OneFault | Self::Lag)
    }
}

/// How often things happen that are rare in a network and a cluster at rest: once in so many times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Weather {
    /// A message is late, by up to so many ms; what is behind it on its connection waits.
    pub(super) late: (u64, u64),
    /// So is a message about a slot, and what is behind it does not wait; 0: never.
    pub(super) overtaken: (u64, u64),
    /// So is a new map.
    pub(super) map_late: (u64, u64),
    /// So is what a member asks of the metadata.
    pub(super) command_late: (u64, u64),
    /// What a member asks of the metadata comes twice.
    pub(super) command_twice: u64,
    /// A slot is moved.
    pub(super) moves: u64,
    /// A slot is handed over.
    pub(super) hand_over: u64,
    /// Shards hear of a new connection after up to so many ms.
    pub(super) reconnect_ms: u64,
    /// Bytes of slots' data that are sent with each tick.
    pub(super) transfer_len: isize,
    /// Between two faults, in ms: at least this, and up to so much more.
    pub(super) faults: (u64, u64),
    /// From the end of one fault to the next, in ms, where they do not overlap.
    pub(super) rest_ms: u64,
    /// A primary evicts something; 0: never.
    pub(super) evictions: u64,
    /// How many clients there are.
    pub(super) clients: usize,
    /// A client writes.
    pub(super) writes: u64,
}

impl Weather {
    pub(super) const CALM: Self = Self {
        late: (50, 40),
        overtaken: (0, 0),
        map_late: (10, 200),
        command_late: (20, 300),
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

    /// That of one seed.
    pub(super) fn of(profile: Profile, prng: &mut Prng) -> Self {
        let mut any = |of: [u64; 4]| of[usize::try_from(prng.below(4)).expect("few")];
        match profile {
            Profile::OneFault | Profile::Chaos => return Self::CALM,
            Profile::Lag => {
                return Self {
                    command_late: (any([2, 2, 5, 20]), any([300, 1000, 3000, 3000])),
                    command_twice: any([2, 5, 20, 50]),
                    faults: (20, 200),
                    rest_ms: any([100, 300, 1000, 2000]),
                    ..Self::CALM
                };
            }
            Profile::Resets => {
                return Self {
                    late: (any([2, 3, 5, 10]), any([5, 10, 20, 40])),
                    moves: 2,
                    hand_over: 2,
                    reconnect_ms: any([20, 50, 100, 200]),
                    transfer_len: 16,
                    faults: (5, any([10, 20, 50, 100])),
                    clients: 3,
                    ..Self::CALM
                };
            }
            Profile::Refusals => return Self { writes: any([20, 50, 100, 200]), ..Self::CALM },
            Profile::Storm | Profile::Reorder | Profile::Outage => {}
        }
        Self {
            late: (any([3, 10, 50, 200]), any([5, 40, 300, 2000])),
            map_late: (any([2, 5, 10, 50]), any([20, 200, 500, 2000])),
            command_late: (any([2, 5, 20, 50]), any([20, 300, 1000, 3000])),
            command_twice: any([2, 5, 20, 50]),
            moves: any([2, 5, 20, 50]),
            hand_over: any([2, 5, 20, 50]),
            reconnect_ms: any([1, 3, 20, 50]),
            transfer_len: isize::try_from(any([16, 16, 16, 64])).expect("few"),
            faults: (any([20, 50, 100, 200]), any([50, 200, 600, 2000])),
            rest_ms: 0,
            overtaken: if profile == Profile::Reorder {
                (any([2, 5, 20, 100]), any([2, 20, 200, 2000]))
            } else {
                (0, 0)
            },
            evictions: if profile == Profile::Outage { any([2, 10, 50, 200]) } else { 0 },
            ..Self::CALM
        }
    }
}
