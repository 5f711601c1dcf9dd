//! What `HOTKEYS` measures: the keys that took most from one moment to another.
//!
//! It is made of the same sample as everything else about load, so that it costs nothing beside; the keys are found as in [`super::hot`],
//! without fading.

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use super::hot::HotKeys;
use super::{Amounts, HotKey, Keys, MEASURES, Measure, add};

/// By what the keys are told: processor time, and bytes.
const BY: [&[Measure]; 2] = [&[Measure::CpuNanos], &[Measure::BytesIn, Measure::BytesOut]];

/// What is to be measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Whether keys are told by processor time, and by bytes.
    pub(crate) metrics: [bool; 2],
    /// So many keys of each.
    pub(crate) count: usize,
    /// It ends by itself after this.
    pub(crate) duration: Option<Duration>,
    /// What was asked for; all that is measured is a sample, and stands for the whole.
    pub(crate) sample: i64,
    /// The slots whose keys are told; `None`: all.
    pub(crate) slots: Option<SlotSet>,
}

/// What was measured.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) plan: Plan,
    pub(crate) is_active: bool,
    pub(crate) began: Now,
    pub(crate) duration: Duration,
    /// Of all requests, and of those on the slots of the plan.
    pub(crate) totals: [Amounts; 2],
    /// The processor time that the process used meanwhile, in microseconds: its own, and the system's.
    pub(crate) cpu: [u64; 2],
    /// The keys that took most, by processor time in nanoseconds, and by bytes; the first first.
    pub(crate) keys: [Vec<HotKey>; 2],
}

#[derive(Debug)]
struct Session {
    plan: Plan,
    began: Now,
    ended: Option<Instant>,
    totals: [Amounts; 2],
    /// What the process had used when it began, and when it had ended.
    cpu_before: [u64; 2],
    cpu_after: Option<[u64; 2]>,
    keys: [HotKeys; 2],
}

impl Session {
    /// When it ended, if it has.
    fn ended(&self, now: Instant) -> Option<Instant> {
        let over = self.plan.duration.map(|duration| self.began.instant.after(duration));
        self.ended.or_else(|| over.filter(|&over| now >= over))
    }
}

/// A session of `HOTKEYS`, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Tracking(Option<Session>);

impl Tracking {
    /// Whether something is measured.
    pub(crate) fn is_active(&self, now: Instant) -> bool {
        self.0.as_ref().is_some_and(|session| session.ended(now).is_none())
    }

    /// Begins to measure, and forgets what was measured before. `cpu_before`: what the process has used up to now, as in [`Told`]. False: something else is measured. What is measured
    /// already goes on: nodes may be asked twice when the map changes.
    pub(crate) fn start(&mut self, plan: Plan, began: Now, cpu_before: [u64; 2]) -> bool {
        if self.is_active(began.instant) {
            return self.0.as_ref().is_some_and(|session| session.plan == plan);
        }
        let (totals, keys) = ([[0.0; MEASURES]; 2], <[HotKeys; 2]>::default());
        let (ended, cpu_after) = (None, None);
        self.0 = Some(Session { plan, began, ended, totals, cpu_before, cpu_after, keys });
        true
    }

    /// Ends it. False: there was nothing to end.
    pub(crate) fn stop(&mut self, now: Instant, cpu: [u64; 2]) -> bool {
        let is_active = self.is_active(now);
        if let Some(session) = self.0.as_mut().filter(|_| is_active) {
            (session.ended, session.cpu_after) = (Some(now), Some(cpu));
        }
        is_active
    }

    /// Forgets it.
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }

    /// Takes what a worker has measured.
    pub(super) fn add(&mut self, now: Instant, sample: &[(Option<Slot>, Amounts)], keys: &Keys) {
        let Some(session) = self.0.as_mut().filter(|session| session.ended(now).is_none()) else {
            return;
        };
        let slots = &session.plan.slots;
        let is_chosen = |slot: Slot| slots.as_ref().is_none_or(|slots| slots.contains(slot));
        for (slot, amounts) in sample {
            add(&mut session.totals[0], amounts);
            if slot.is_some_and(is_chosen) {
                add(&mut session.totals[1], amounts);
            }
        }
        for (key, amounts) in keys.iter().filter(|((_, key), _)| is_chosen(Slot::of_key(key))) {
            for (keys, by) in session.keys.iter_mut().zip(BY) {
                keys.add(key, by.iter().map(|&measure| amounts[measure as usize]).sum());
            }
        }
    }

    /// What was measured up to `now`, when the process has used so much.
    pub(crate) fn told(&mut self, now: Instant, cpu: [u64; 2]) -> Option<Told> {
        let session = self.0.as_mut()?;
        let ended = session.ended(now);
        let after = match ended {
            // If it ended by itself nobody looked then.
            Some(_) => *session.cpu_after.get_or_insert(cpu),
            None => cpu,
        };
        let [user, system] = session.cpu_before;
        Some(Told {
            plan: session.plan.clone(),
            is_active: ended.is_none(),
            began: session.began,
            duration: ended.unwrap_or(now).since(session.began.instant),
            totals: session.totals,
            cpu: [after[0].saturating_sub(user), after[1].saturating_sub(system)],
            keys: session.keys.each_ref().map(|keys| keys.first(session.plan.count)),
        })
    }
}
