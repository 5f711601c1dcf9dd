//! Atomic transactions across slots, by two-phase commit with key locks
//! (docs/design/cross-slot.md).
//!
//! A *program* is a `MULTI`, a script or a multi-key write. Its client's node sends it, exactly
//! once, to the primary of an *anchor* slot. The [`crate::cross_slot::coordinator`] there runs it by
//! [`replay`]. The primary of each slot that it uses locks the keys and stores the calls as an
//! [intent](ringhold_shard::intents). One operation in the anchor's log then decides the attempt
//! and records the reply.

pub(crate) mod composite;
pub(crate) mod coordinator;
pub(crate) mod message;
pub(crate) mod primary;
pub(crate) mod program;
pub(crate) mod replay;
pub(crate) mod survey;

use ringhold_shard::intents::FixedTime;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

/// The part that a session has in a transaction across slots.
#[derive(Debug)]
pub(crate) enum Role {
    /// It runs a program in the hope that this slot is all that it needs.
    Trial(Slot),
    /// That program has called on another slot, and is being rolled back.
    Strayed,
    /// It has a program for the coordinator.
    Submitted(program::Program),
    /// It runs a program on the coordinator, without access to any entry.
    Replay(replay::Replay),
    /// It runs a call of an intent.
    Participant(CallContext),
    /// It runs a command on all keys of a fenced member.
    Survey,
}

/// What makes the draft of a call and its resolution agree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallContext {
    /// The slot to which a command on all keys is confined.
    pub(crate) slot: Slot,
    pub(crate) time: FixedTime,
    pub(crate) number: u64,
    /// The command of the program, which names the keyspace event.
    pub(crate) id: CommandId,
    /// Whether the transaction has committed, so that no limit of this node may refuse the call.
    pub(crate) is_committed: bool,
}
