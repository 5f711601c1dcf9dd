//! Atomic transactions across slots, by two-phase commit with key locks
//! (docs/design/cross-slot.md).
//!
//! A *program* is a `MULTI`, a script, a command with several keys, or a run of a pipeline.
//! Its client's node sends it, exactly
//! once, to the primary of an *anchor* slot. The [`coordinator`] there runs it by
//! [`replay`]. The primary of each slot that it uses locks the keys and stores the calls as an
//! [intent](ringhold_shard::intents). One operation in the anchor's log then decides the attempt
//! and records the reply.

mod composite;
pub(crate) mod coordinator;
pub(crate) mod copies;
pub(crate) mod key_locks;
pub(crate) mod message;
mod pops;
mod primary;
mod program;
mod replay;
mod requests;
mod role;
mod scan_window;
mod slot_hint;
mod survey;
#[cfg(test)]
pub(crate) mod tests;
mod time;

pub(crate) use program::is_indivisible;
pub(crate) use requests::{
    CommitMessage, Submitted, anchor_with_id, is_needed, key_of_id, likely_scope, resubmit, submit,
    submit_run,
};
