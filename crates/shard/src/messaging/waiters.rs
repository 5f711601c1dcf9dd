//! The blocked commands, on any node, that wait for the keys of this primary.
//!
//! A change wakes the oldest waiter of each line, which then pops like any other client. A pop is
//! itself a change, so it wakes the next waiter if elements remain. Until a woken waiter has
//! answered, later pops leave it an element.
//!
//! ```text
//!              empty attempt            change
//!   (absent) ────────────────▶ asleep ──────────▶ woken
//!       ▲                        ▲─── empty attempt ─┤
//!       └──── served, canceled or unresponsive ──────┘ passes the wake-up on
//! ```
//!
//! Invariant: if a key has something for a line that has waiters, one of them is woken.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_types::time::Instant;

use super::key_filter::KeyFilter;
use super::push_order::Push;
use super::{KeyId, Party};

/// Time after which an unanswered wake-up passes to the next waiter.
const WAKE_TIMEOUT: Duration = Duration::from_millis(200);

/// Waiters on one key are in the same line if they compete for the same elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Line {
    /// Pops from a collection of this kind.
    Pop(u8),
    /// Reads a stream as a member of the group with this hash.
    Group(u64),
    /// Reads a stream without consuming it, so all waiters are woken together.
    Read,
}

/// A waiter's place in its line: the start of its command, in microseconds, and the waiter.
type Place = (u64, Party);

#[derive(Debug, Default)]
struct Waiting {
    asleep: BTreeSet<Place>,
    woken: BTreeSet<Place>,
    /// The push that has created the key, with the waiter that it has woken.
    push: Option<(Party, Push)>,
}

#[derive(Debug)]
struct Waiter {
    since_us: u64,
    line: Line,
    keys: BTreeSet<KeyId>,
}

#[derive(Debug)]
pub(super) struct Waiters {
    lines: BTreeMap<(KeyId, Line), Waiting>,
    waiters: BTreeMap<Party, Waiter>,
    /// The time of each unanswered wake-up.
    woken_at: BTreeMap<(Party, KeyId), Instant>,
    /// The wake-ups that have yet to be sent.
    pub(super) due: Vec<Party>,
    filter: KeyFilter,
}

impl Waiters {
    pub(super) fn new(filter: KeyFilter) -> Self {
        let (lines, waiters, woken_at, due) = Default::default();
        Self { lines, waiters, woken_at, due, filter }
    }

    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Records that `party` has found `key` empty.
    pub(super) fn register(&mut self, party: Party, since_us: u64, line: Line, key: KeyId) {
        let waiter = Waiter { since_us, line, keys: BTreeSet::new() };
        let waiter = self.waiters.entry(party).or_insert(waiter);
        if waiter.keys.insert(key) {
            self.filter.add(key);
        }
        let waiting = self.lines.entry((key, waiter.line)).or_default();
        waiting.woken.remove(&(waiter.since_us, party));
        waiting.asleep.insert((waiter.since_us, party));
        waiting.push.take_if(|it| it.0 == party);
        self.woken_at.remove(&(party, key));
    }

    /// Returns the push of each line of `key`.
    pub(super) fn pushes(
        &mut self,
        key: KeyId,
    ) -> impl Iterator<Item = &mut Option<(Party, Push)>> {
        self.lines.range_mut((key, Line::Pop(0))..=(key, Line::Read)).map(|it| &mut it.1.push)
    }

    /// Records a change before its wake-up. Returns whether it was the first for a waiter that has
    /// found `key` empty.
    pub(super) fn note_push(
        &mut self,
        key: KeyId,
        is_affected: impl Fn(Line) -> bool,
        push: Push,
    ) -> bool {
        let mut lines = self.lines.range_mut((key, Line::Pop(0))..=(key, Line::Pop(u8::MAX)));
        let Some((_, waiting)) = lines.find(|it| is_affected(it.0.1) && it.1.woken.is_empty())
        else {
            return false;
        };
        waiting.push = waiting.asleep.first().map(|&(_, party)| (party, push));
        true
    }

    /// Returns whether the waiters ahead of `place` need all `len` elements of `key`, and one of
    /// them is on its way.
    pub(super) fn is_claimed(&self, key: KeyId, line: Line, len: usize, place: Place) -> bool {
        let Some(Waiting { asleep, woken, .. }) = self.lines.get(&(key, line)) else {
            return false;
        };
        let is_ahead = |other: &&Place| **other < place;
        let [asleep, woken] =
            [asleep, woken].map(|it| it.iter().take_while(is_ahead).take(len).count());
        woken > 0 && asleep + woken >= len
    }

    pub(super) fn has_woken(&self, key: KeyId) -> bool {
        self.lines.range((key, Line::Pop(0))..=(key, Line::Read)).any(|it| !it.1.woken.is_empty())
    }

    /// Wakes a waiter in each line of `key` that `is_affected`.
    pub(super) fn wake(&mut self, key: KeyId, is_affected: impl Fn(Line) -> bool, now: Instant) {
        let lines = self.lines.range_mut((key, Line::Pop(0))..=(key, Line::Read));
        for ((_, line), waiting) in lines.filter(|((_, line), _)| is_affected(*line)) {
            while let Some(place @ (_, party)) = waiting.asleep.pop_first() {
                waiting.woken.insert(place);
                self.woken_at.insert((party, key), now);
                self.due.push(party);
                if *line != Line::Read {
                    break;
                }
            }
        }
    }

    /// Removes a waiter, and passes its wake-ups on, except for keys that are known to be empty.
    pub(super) fn remove(&mut self, party: Party, empty_keys: &BTreeSet<KeyId>, now: Instant) {
        let Some(Waiter { since_us, line, keys }) = self.waiters.remove(&party) else { return };
        for key in keys {
            self.filter.remove(key);
            self.woken_at.remove(&(party, key));
            let waiting = self.lines.get_mut(&(key, line)).expect("a waiter is in its lines");
            waiting.asleep.remove(&(since_us, party));
            waiting.push.take_if(|it| it.0 == party);
            let was_woken = waiting.woken.remove(&(since_us, party));
            if !waiting.woken.is_empty() {
                continue;
            }
            if waiting.asleep.is_empty() {
                self.lines.remove(&(key, line));
            } else if was_woken
                && line != Line::Read
                && !empty_keys.contains(&key)
                && !without(Rule::PassWakeUp)
            {
                self.wake(key, |it| it == line, now);
            }
        }
    }

    /// Wakes and removes the waiters that match. Those that still exist register again.
    pub(super) fn release(&mut self, is_match: impl Fn(Party, Line) -> bool, now: Instant) {
        let matching = self.waiters.iter().filter(|(party, it)| is_match(**party, it.line));
        for party in Vec::from_iter(matching.map(|(party, _)| *party)) {
            self.due.push(party);
            self.remove(party, &BTreeSet::new(), now);
        }
    }

    /// Removes the waiters that have not responded to a wake-up.
    pub(super) fn tick(&mut self, now: Instant) {
        let late = self.woken_at.iter().filter(|(_, at)| now.since(**at) >= WAKE_TIMEOUT);
        for party in BTreeSet::from_iter(late.map(|((party, _), _)| *party)) {
            // It may already have registered again for another key, which is undone here.
            self.due.push(party);
            self.remove(party, &BTreeSet::new(), now);
        }
    }
}
