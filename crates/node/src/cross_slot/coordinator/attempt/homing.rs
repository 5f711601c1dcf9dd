//! Reports the keys of programs to the learner, and lets a long one run in its namespace's home.
//!
//! Each dependent call costs a round, and each round repeats the earlier calls. Waiting for the
//! keys to move is soon cheaper than going on.

use std::collections::BTreeSet;

use ringhold_types::slot::Slot;

use super::{Attempt, Phase};
use crate::colocation::samples::{Kind, Sample, tags_of, weight_of};
use crate::cross_slot::coordinator::Context;
use crate::cross_slot::coordinator::parking::Parking;
use crate::cross_slot::coordinator::round::Requests;
use crate::forward::scatter::redirect;

/// A transaction with this many scripts counts as long if they declare fewer keys than that.
const BULK_SCRIPTS_MIN: usize = 64;

impl Attempt {
    /// Returns the keys of program `idx` in its last run, or before that those which it declares.
    fn keys_of(&self, idx: usize) -> Vec<&[u8]> {
        let submission = &self.group[idx];
        match self.round_count {
            0 => submission.program.declared_keys().collect(),
            _ => self.replay.keys(idx, submission.namespace()),
        }
    }

    /// Spares the first rounds of a program whose scripts most likely depend on each other.
    pub(super) fn leave_if_bulk(&mut self, ctx: &mut Context<'_>) -> Option<Requests> {
        let [only] = &self.group[..] else { return None };
        only.program.commands.iter().filter(|it| it.0.runs_script()).nth(BULK_SCRIPTS_MIN - 1)?;
        let key_count = BTreeSet::from_iter(only.program.declared_keys()).len();
        (key_count < BULK_SCRIPTS_MIN).then(|| self.leave_for_home(ctx))?
    }
    /// Samples the first `count` programs of the last run.
    pub(super) fn sample(&self, count: usize, ctx: &Context<'_>) {
        for idx in 0..count {
            self.offer(idx, Kind::Spread, ctx);
        }
    }

    /// Returns `None` if no rule can help program `idx`.
    fn offer(
        &self,
        idx: usize,
        kind: Kind,
        Context { node, view, .. }: &Context<'_>,
    ) -> Option<()> {
        let submission = &self.group[idx];
        let namespace = submission.namespace();
        let is_wanted = node.samples.are_wanted(namespace, node.layouts(), &view.map);
        (is_wanted && !submission.program.is_run && !self.replay.has_queries()).then(|| {
            let weight =
                weight_of(submission.keys.len().max(self.replay.slot_count() / self.group.len()));
            let sample =
                Sample { kind, weight, origin: submission.send_id().0.node, tags: Vec::new() };
            let keys = || self.keys_of(idx).into_iter().chain(submission.program.script_keys());
            node.samples.offer(namespace, sample, || tags_of(keys()));
        })
    }

    /// Ends the attempt of one program if that can run in the home, now or after a move.
    pub(super) fn leave_for_home(&mut self, ctx: &mut Context<'_>) -> Option<Requests> {
        let namespace = Some(&self.group[0]).filter(|it| it.program.is_portable)?.namespace();
        let (home, now) = (Slot::home_of(namespace), ctx.now.instant);
        let mut keys = self.keys_of(0);
        let key_count = Some(keys.len()).filter(|it| *it > 0 && !self.replay.has_queries())?;
        let has_one_tag = tags_of(keys.iter().copied()).len() == 1;
        keys.retain(|key| ctx.node.layouts().slot_of(namespace, key) != home);
        if keys.is_empty() {
            return (self.id.anchor != home).then(|| {
                self.group[0].reply = redirect::reply(home);
                self.decide(0, ctx)
            });
        } else if has_one_tag && keys.len() == key_count
            || now < ctx.node.samples.no_waits_until.get()
        {
            return None;
        }
        self.offer(0, Kind::Waiting, ctx)?;
        self.group[0].parking = Some(Parking::new(&keys, now));
        Some(self.release(Phase::Parking, ctx))
    }
}
