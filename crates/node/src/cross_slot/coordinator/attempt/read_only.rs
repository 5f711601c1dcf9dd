//! Runs a read-only program without locks: it reads its slots, and checks that none has changed.
//!
//! After a conflict or a fault, the program queues again and takes locks.

use std::collections::BTreeMap;

use ringhold_cluster::codec::{Encode, Extension};
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::error::Failure;
use ringhold_shard::intents::Locks;
use ringhold_types::id::Epoch;
use ringhold_types::slot::Slot;

use super::{Attempt, GROUP_ROUNDS_MAX, GUESSES_FIRST, Phase, error_text, is_refusal};
use crate::cross_slot::coordinator::Context;
use crate::cross_slot::coordinator::round::{Replies, Requests};
use crate::cross_slot::message::{Header, Reading, SlotCall, decode_reply};
use crate::stats::Counter;

/// The epoch and the last version of each slot when it was read.
pub(super) type Positions = BTreeMap<Slot, (Epoch, u64)>;

impl Attempt {
    /// Runs the program. Returns the reads that it lacks, or else the checks.
    pub(super) fn read(&mut self, ctx: &mut Context<'_>) -> Requests {
        self.replay.begin_run();
        self.replay.begin_program(0, GUESSES_FIRST + self.group[0].arg_count);
        self.group[0].run(&mut self.replay, ctx);
        if !self.replay.has_guessed() {
            self.phase = Phase::Validating;
            let (header, no_calls) = (
                Header::Read { locks: Locks::default(), wants_timing: Extension(None) },
                Vec::<SlotCall>::new().to_bytes(),
            );
            return Requests::Reads(
                self.positions
                    .keys()
                    .map(|&slot| (slot, header.request(slot, &no_calls)))
                    .collect(),
            );
        }
        self.begin_round(Phase::Reading, ctx);
        let slots = self.replay.take_diverged();
        let request = |slot| {
            let (locks, calls) = self.sent_to(slot, ctx);
            let wants_timing = Extension(Some(true));
            (slot, Header::Read { locks, wants_timing }.request(slot, &calls))
        };
        Requests::Reads(slots.into_iter().map(request).collect())
    }

    pub(super) fn on_readings(
        &mut self,
        replies: Replies,
        ctx: &mut Context<'_>,
    ) -> Option<Requests> {
        if let Some(refusal) = replies.bytes.iter().find(|it| is_refusal(it)) {
            self.group[0].fail(&Failure::limit(error_text(refusal)));
            self.group.pop()?.finish(replies.slots.len(), ctx);
            return None;
        }
        let is_valid = replies.slots.into_iter().zip(replies.bytes).all(|(slot, reply)| {
            let Some(Reading { draft, epoch, version, timing }) = decode_reply(&reply) else {
                return false;
            };
            timing.0.into_iter().for_each(|it| self.replay.set_timing(slot, it, ctx.now));
            let earlier = self.positions.insert(slot, (epoch, version));
            self.replay.set_draft(slot, draft);
            self.phase == Phase::Reading
                || earlier == Some((epoch, version))
                || without(Rule::ValidateReads)
        });
        self.replay.advance_time();
        if !is_valid || self.round_count >= GROUP_ROUNDS_MAX {
            self.group[0].is_optimistic = false;
            self.postponed.append(&mut self.group);
        } else if self.phase == Phase::Reading {
            return Some(self.read(ctx));
        } else {
            mark("transaction.validated");
            ctx.counts.add(Counter::AtomicTransactions, 1);
            self.group.pop()?.finish(self.positions.len(), ctx);
        }
        None
    }
}
