//! `HOTKEYS` sessions, which find the most expensive keys over a period of time.
//!
//! A session uses the same samples as all other load statistics, so it adds no measurement cost.
//! Keys are ranked as in [`super::hot`], but without decay.

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use super::hot::HotKeys;
use super::{Amounts, HotKey, MEASURES, Measure, SampledKeys, add};

/// The key rankings: by CPU time and by bytes.
const RANKINGS: [&[Measure]; 2] = [&[Measure::CpuNanos], &[Measure::BytesIn, Measure::BytesOut]];

/// Options of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrackingOptions {
    /// Whether to report keys by CPU time and by bytes, respectively.
    pub(crate) metrics: [bool; 2],
    /// Number of keys to report per ranking.
    pub(crate) count: usize,
    /// Time after which the session stops automatically.
    pub(crate) duration: Option<Duration>,
    /// The requested sampling ratio. It has no effect: measurements are always sampled and scaled
    /// up.
    pub(crate) sample: i64,
    /// The slots whose keys are tracked. `None` means all slots.
    pub(crate) slots: Option<SlotSet>,
}

/// Results of a session.
#[derive(Debug)]
pub(crate) struct TrackingReport {
    pub(crate) options: TrackingOptions,
    pub(crate) is_active: bool,
    pub(crate) started_at: Now,
    pub(crate) duration: Duration,
    /// Totals for all requests, and for requests on the selected slots.
    pub(crate) totals: [Amounts; 2],
    /// User and system CPU time that the process used during the session, in microseconds.
    pub(crate) cpu: [u64; 2],
    /// The top keys by CPU time in nanoseconds and by bytes, in descending order.
    pub(crate) keys: [Vec<HotKey>; 2],
}

#[derive(Debug)]
struct Session {
    options: TrackingOptions,
    started_at: Now,
    ended: Option<Instant>,
    totals: [Amounts; 2],
    /// CPU time of the process at the start and at the end of the session.
    cpu_before: [u64; 2],
    cpu_after: Option<[u64; 2]>,
    keys: [HotKeys; 2],
}

impl Session {
    /// Returns the time at which the session ended, or `None` if it is still active.
    fn ended(&self, now: Instant) -> Option<Instant> {
        let deadline =
            self.options.duration.map(|duration| self.started_at.instant.after(duration));
        self.ended.or_else(|| deadline.filter(|&deadline| now >= deadline))
    }
}

/// The current or most recent `HOTKEYS` session, if any.
#[derive(Debug, Default)]
pub(crate) struct Tracking(Option<Session>);

impl Tracking {
    /// Returns whether a session is active.
    pub(crate) fn is_active(&self, now: Instant) -> bool {
        self.0.as_ref().is_some_and(|session| session.ended(now).is_none())
    }

    /// Starts a session and discards the previous results. `cpu_before` is the process's CPU time
    /// so far, in the format of [`TrackingReport`].
    ///
    /// Returns false if a session with different options is active. An active session with the same
    /// options continues, because a node may receive the command twice when the map changes.
    pub(crate) fn start(
        &mut self,
        options: TrackingOptions,
        started_at: Now,
        cpu_before: [u64; 2],
    ) -> bool {
        if self.is_active(started_at.instant) {
            return self.0.as_ref().is_some_and(|session| session.options == options);
        }
        let (totals, keys) = ([[0.0; MEASURES]; 2], <[HotKeys; 2]>::default());
        let (ended, cpu_after) = (None, None);
        self.0 = Some(Session { options, started_at, ended, totals, cpu_before, cpu_after, keys });
        true
    }

    /// Stops the session. Returns false if none was active.
    pub(crate) fn stop(&mut self, now: Instant, cpu: [u64; 2]) -> bool {
        let is_active = self.is_active(now);
        if let Some(session) = self.0.as_mut().filter(|_| is_active) {
            (session.ended, session.cpu_after) = (Some(now), Some(cpu));
        }
        is_active
    }

    /// Discards the session and its results.
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }

    /// Adds a worker's samples to the active session.
    pub(super) fn add(
        &mut self,
        now: Instant,
        sample: &[(Option<Slot>, Amounts)],
        keys: &SampledKeys,
    ) {
        let Some(session) = self.0.as_mut().filter(|session| session.ended(now).is_none()) else {
            return;
        };
        let slots = &session.options.slots;
        let is_chosen = |slot: Slot| slots.as_ref().is_none_or(|slots| slots.contains(slot));
        for (slot, amounts) in sample {
            add(&mut session.totals[0], amounts);
            if slot.is_some_and(is_chosen) {
                add(&mut session.totals[1], amounts);
            }
        }
        for (namespace, key, amounts) in
            keys.iter().filter(|(_, key, _)| is_chosen(Slot::of_key(key)))
        {
            for (keys, by) in session.keys.iter_mut().zip(RANKINGS) {
                keys.add(namespace, key, by.iter().map(|&measure| amounts[measure as usize]).sum());
            }
        }
    }

    /// Returns the results up to `now`, given the process's current CPU time `cpu`.
    pub(crate) fn report(&mut self, now: Instant, cpu: [u64; 2]) -> Option<TrackingReport> {
        let session = self.0.as_mut()?;
        let ended = session.ended(now);
        let after = match ended {
            // If the session timed out, the CPU time was not read at that moment, so use the
            // current value.
            Some(_) => *session.cpu_after.get_or_insert(cpu),
            None => cpu,
        };
        let [user, system] = session.cpu_before;
        Some(TrackingReport {
            options: session.options.clone(),
            is_active: ended.is_none(),
            started_at: session.started_at,
            duration: ended.unwrap_or(now).since(session.started_at.instant),
            totals: session.totals,
            cpu: [after[0].saturating_sub(user), after[1].saturating_sub(system)],
            keys: session.keys.each_ref().map(|keys| keys.top(session.options.count)),
        })
    }
}
