//! Decides when a learned rule enters the home, and when it leaves.
//!
//! A rule enters once its transactions have cost as much as its move. It narrows if it holds a
//! cache, and leaves if that is busy or the home is too large. It is then barred for a time that
//! doubles with each reversal. The rule for all keys has [its own reasons](super::gathering).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ringhold_cluster::map::colocation::{Colocation, Obstacle, RULES_MAX, Reason, Rule, RuleSet};
use ringhold_shard::moves::ENTRY_LEN_MAX;
use ringhold_types::id::NodeId;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::{Duration, Instant};

use super::gathering::Gathering;
use crate::colocation::learner::{CacheTest, Learner};
use crate::colocation::samples::{Kind, Sample};
use crate::colocation::size::Size;

/// CPU time of a move apart from its entries.
pub(super) const FIXED_COST: Duration = Duration::from_millis(40);
/// A rule needs this many samples, so that a key which is used once gets none.
const SAMPLES_MIN: u32 = 4;
/// A transaction that waits is exempt from that if it needs no more than this many rules.
const WAITED_RULES_MAX: usize = 8;
/// Least intervals between two estimates of the whole namespace, two searches for new rules, and
/// two searches for caches.
const GATHER_INTERVAL: Duration = Duration::from_millis(250);
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);
const COOLDOWN_MIN: Duration = Duration::from_secs(60);
const COOLDOWN_MAX: Duration = Duration::from_hours(24);
/// For this long after a wait, a move does not give way to scans.
const URGENT_TIME: Duration = Duration::from_secs(30);
/// A rule with fewer transactions per second makes room for a new one.
const IDLE_RATE: f64 = 0.01;
/// A hash tag is slow from this cost of its move on.
const SLOW_TAG_COST: Duration = Duration::from_millis(250);
/// Least interval between two releases of large keys that seem to have shrunk. An estimate can be
/// wrong, and finding a key again holds its clients.
const RELEASE_INTERVAL: Duration = Duration::from_mins(10);

type Learned = BTreeMap<Rule, Reason>;

/// Measurements of one namespace. Each may examine a few thousand entries.
pub(super) trait Census {
    fn is_learning(&self) -> bool;
    /// The home's size, and its limit while it has only some prefixes.
    fn size(&self) -> Size;
    fn limit(&self) -> Size;
    /// Whether the home takes half of a node.
    fn is_half_full(&self) -> bool;
    /// The number of its keys that may be too large to leave.
    fn large_key_count(&self) -> u64;
    /// The sizes of its largest hash tags, and of those in the node's other homes.
    fn tag_sizes(&self) -> Vec<Size>;
    fn other_tag_sizes(&self) -> Vec<Size>;
    /// A rule's keys in the home, and in all other slots.
    fn inside(&self, rule: &Rule) -> Size;
    fn outside(&self, rule: &Rule) -> Size;
    fn all_outside(&self) -> Size {
        self.outside(&Rule::everything())
    }
    /// Whether the node's homes could take `more` and then double.
    fn has_room_for(&self, more: Size) -> bool;
    /// Whether the node's homes are too large, and this one should go.
    fn has_outgrown_node(&self) -> bool;
    /// Whether the home's primary is at its limit, and the ring would serve more.
    fn is_saturated(&self) -> bool;
}

/// Returns the CPU time to find `moving` among `scanned`, to copy it and to sweep.
pub(super) fn move_cost(moving: Size, scanned: Size) -> Duration {
    Duration::from_nanos(12_000 * moving.key_count + 10 * moving.len + 500 * scanned.key_count)
}

#[derive(Clone, Copy, Debug)]
struct Cooldown {
    end: Instant,
    length: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Policy {
    learner: Learner,
    gathering: Gathering,
    gather_at: Instant,
    cooldowns: BTreeMap<Rule, Cooldown>,
    /// Whether a transaction across slots has been seen since the last search.
    has_news: bool,
    search_at: Instant,
    review_at: Instant,
    release_at: Instant,
    /// The bytes of the home when its large keys were last released for filling the node.
    released_len: u64,
    /// The least cost of moving the home since its hash tags were last measured.
    measured_cost: Duration,
    urgent_until: Instant,
    /// Whether the keys that are leaving have outgrown the home.
    pub(super) has_overflowed: bool,
}

impl Policy {
    pub(super) fn observe(&mut self, mut samples: Vec<Sample>, now: Instant) {
        self.gathering.observe(&mut samples, now);
        self.has_news |= samples.iter().any(|it| it.kind >= Kind::Spread);
        if samples.iter().any(|it| it.kind == Kind::Waiting) {
            self.search_at = now;
            self.urgent_until = now.after(URGENT_TIME);
        }
        self.learner.observe(samples, now);
    }

    /// Returns the learner, with its rates as of `now`.
    pub(super) fn learner(&mut self, now: Instant) -> &Learner {
        self.learner.observe(Vec::new(), now);
        &self.learner
    }

    /// Returns the node to which most Redis clients are connected, if there is one.
    pub(super) fn node_of_clients(&self) -> Option<NodeId> {
        self.gathering.node_of_clients()
    }

    pub(super) fn is_urgent(&self, now: Instant) -> bool {
        now < self.urgent_until || self.has_overflowed
    }

    /// Returns the learned rules that `record` should have, or `None` if it keeps its own.
    pub(super) fn revise(
        &mut self,
        record: &Colocation,
        census: &dyn Census,
        now: Instant,
    ) -> Option<Learned> {
        let step = record.next_step();
        let own = record.learned.iter().filter(|it| it.1.is_optional()).map(|it| it.0);
        if step.as_ref().is_some_and(|it| !it.is_inbound()) {
            // A successor finds the keys leaving, and so does a home that fills meanwhile.
            self.has_overflowed |= census.size().exceeds(census.limit());
            return None;
        }
        self.has_overflowed = false;
        if record.is_gathered() {
            return self.must_spread(record, census, now).then(|| self.spread(record, census, now));
        } else if self.may_gather(record, census, now) {
            let mut learned = record.learned.clone();
            learned.retain(|_, reason| reason.is_optional());
            learned.insert(Rule::everything(), Reason::Clients);
            return Some(learned);
        }
        let leaving = match &record.obstacle {
            _ if record.learned.is_empty() => Vec::new(),
            _ if !census.is_learning() => own.collect(),
            Some(Obstacle::LargeKey { rule }) if own.clone().any(|it| it.covers(rule)) => {
                own.filter(|it| it.covers(rule)).collect()
            }
            _ if census.size().exceeds(census.limit()) => {
                self.has_overflowed = true;
                Vec::from_iter(self.least_useful(own, census))
            }
            Some(Obstacle::Memory) => own.filter(|it| record.slot_count(it) < SLOTS).collect(),
            _ => Vec::new(),
        };
        if !leaving.is_empty() {
            let mut learned = record.learned.clone();
            leaving.into_iter().for_each(|rule| self.drop_rule(rule, &mut learned, now));
            return Some(learned);
        }
        if now >= self.review_at && !record.learned.is_empty() {
            self.review_at = now.after(REVIEW_INTERVAL);
            return Some(self.review(record, census, now));
        }
        let may_search = (step.is_none()
            || matches!(record.obstacle, Some(Obstacle::LargeKey { .. })))
            && now >= self.search_at
            && census.is_learning();
        (may_search && std::mem::take(&mut self.has_news))
            .then(|| self.search(record, census, now))?
    }

    fn may_gather(&mut self, record: &Colocation, census: &dyn Census, now: Instant) -> bool {
        if now < self.gather_at {
            return false;
        }
        self.gather_at = now.after(GATHER_INTERVAL);
        census.is_learning()
            && record.preferences.excluded.is_empty()
            && !record.wanted().is_everything()
            && self.cooldowns.get(&Rule::everything()).is_none_or(|it| now >= it.end)
            && self.gathering.is_due(census)
    }

    fn must_spread(&mut self, record: &Colocation, census: &dyn Census, now: Instant) -> bool {
        self.has_overflowed = census.has_outgrown_node();
        self.has_overflowed
            || !census.is_learning()
            || matches!(record.obstacle, Some(Obstacle::LargeKey { .. } | Obstacle::Memory))
            || self.gathering.is_over(census, now)
            || self.has_slow_tags(census)
    }

    /// Returns whether a slow hash tag shares its node with another, and so must leave before both
    /// are too large to move.
    fn has_slow_tags(&mut self, census: &dyn Census) -> bool {
        let cost_of = |size| move_cost(size, Size::default());
        let cost = cost_of(census.size());
        self.measured_cost = self.measured_cost.min(cost);
        if cost < self.measured_cost + SLOW_TAG_COST / 2 {
            return false;
        }
        self.measured_cost = cost;
        let is_slow = |size: &Size| cost_of(*size) >= SLOW_TAG_COST;
        match census.tag_sizes().into_iter().filter(is_slow).count() {
            0 => false,
            1 => census.other_tag_sizes().iter().any(is_slow),
            _ => true,
        }
    }

    /// Replaces the rule for all keys with the prefixes that transactions use, as far as they fit.
    fn spread(&mut self, record: &Colocation, census: &dyn Census, now: Instant) -> Learned {
        let mut learned = record.learned.clone();
        self.drop_rule(&Rule::everything(), &mut learned, now);
        self.gathering.close_accounts();
        let picked = self.learner(now).tree().pick(CacheTest::TO_ENTER, &|_| false);
        let used = self.learner.useful(&picked.into_iter().collect(), &record.preferences.pinned);
        for rule in used.iter().take(RULES_MAX.saturating_sub(learned.len())) {
            learned.entry(rule.clone()).or_insert(Reason::Transactions);
        }
        let limit = census.limit().scaled(1, 2);
        let mut kept = Size::default();
        learned.retain(|rule, _| {
            let with_rule = kept + census.inside(rule);
            let fits = !with_rule.exceeds(limit);
            if fits {
                kept = with_rule;
            }
            fits
        });
        learned
    }

    /// Returns the rule that saves least per byte, among those whose removal would help.
    fn least_useful<'r>(
        &self,
        rules: impl Iterator<Item = &'r Rule>,
        census: &dyn Census,
    ) -> Option<&'r Rule> {
        let worth = |rule| {
            let kib = u32::try_from(census.inside(rule).len >> 10).unwrap_or(u32::MAX);
            (rule, (self.learner.rate(rule) + IDLE_RATE) / f64::from(kib))
        };
        rules.map(worth).min_by(|one, other| one.1.total_cmp(&other.1)).map(|it| it.0)
    }

    fn drop_rule(&mut self, rule: &Rule, learned: &mut Learned, now: Instant) {
        learned.remove(rule);
        self.learner.close_accounts(rule);
        self.bar(rule, now);
    }

    fn bar(&mut self, rule: &Rule, now: Instant) {
        self.cooldowns.retain(|_, it| now < it.end.after(COOLDOWN_MAX.min(16 * it.length)));
        let length =
            self.cooldowns.get(rule).map_or(COOLDOWN_MIN, |it| COOLDOWN_MAX.min(2 * it.length));
        self.cooldowns.insert(rule.clone(), Cooldown { end: now.after(length), length });
    }

    /// Narrows the rules that hold a cache, and releases the large keys that have shrunk.
    fn review(&mut self, record: &Colocation, census: &dyn Census, now: Instant) -> Learned {
        let mut learned = record.learned.clone();
        let tree = self.learner(now).tree();
        let has_cache = |(rule, reason): (_, &Reason)| {
            let branch = tree.branch(rule).filter(|it| it.has_cache(CacheTest::TO_STAY))?;
            let parts = || branch.pick(CacheTest::TO_STAY, &|_| false);
            reason.is_optional().then(|| (rule, parts(), branch.has_cache(CacheTest::TO_LEAVE)))
        };
        for (rule, parts, is_busy) in Vec::from_iter(record.learned.iter().filter_map(has_cache)) {
            let others = learned.keys().filter(|it| *it != rule);
            let kept = RuleSet::from_iter(others.chain(record.preferences.pinned.iter()).cloned());
            let parts = self.learner.useful(&parts.into_iter().collect(), &kept);
            if parts.is_empty() && !is_busy {
                continue;
            }
            self.drop_rule(rule, &mut learned, now);
            let parts = parts.iter().take(RULES_MAX.saturating_sub(learned.len()));
            learned.extend(parts.map(|it| (it.clone(), Reason::Transactions)));
        }
        if self.must_release(&learned, census, now) {
            learned.retain(|_, reason| *reason != Reason::LargeKey);
        }
        learned
    }

    /// Returns whether the large keys should try to leave again. If one has shrunk, all are
    /// released, and the next rounds find the others again.
    fn must_release(&mut self, learned: &Learned, census: &dyn Census, now: Instant) -> bool {
        let large = learned.iter().filter(|(_, reason)| **reason == Reason::LargeKey);
        let sizes = Vec::from_iter(large.map(|(rule, _)| census.inside(rule)));
        let large_count = sizes.len() as u64;
        // Several large keys would fill one node, so those that can move must, however slowly.
        // The others get their next try once the home has grown.
        let len = census.size().len;
        self.released_len = self.released_len.min(len);
        if large_count > 1
            && len < large_count * ENTRY_LEN_MAX as u64
            && len > self.released_len + self.released_len / 16
            && census.is_half_full()
        {
            self.released_len = len;
            return true;
        }
        let is_large_tag = |size: &&Size| {
            size.key_count > 1 && move_cost(**size, Size::default()) >= SLOW_TAG_COST / 4
        };
        let found_count =
            census.large_key_count() + sizes.iter().filter(is_large_tag).count() as u64;
        if found_count >= large_count || now < self.release_at {
            return false;
        }
        self.release_at = now.after(RELEASE_INTERVAL);
        true
    }

    /// Adds the rules that have paid for their move, and fit.
    fn search(
        &mut self,
        record: &Colocation,
        census: &dyn Census,
        now: Instant,
    ) -> Option<Learned> {
        self.search_at = now.after(SEARCH_INTERVAL);
        let (old, limit) = (record.wanted(), census.limit().scaled(1, 2));
        let (mut size, mut paid) = (census.size(), Vec::new());
        for rule in self.candidates(record, now).iter().take(RULES_MAX) {
            let moving = census.outside(rule);
            if moving.exceeds(limit) {
                // A part of it may fit.
                self.bar(rule, now);
                self.has_news = true;
            } else if !(size + moving).exceeds(limit)
                && self.learner.account(rule).cost >= move_cost(moving, Size::default())
            {
                size = size + moving;
                paid.push(rule.clone());
            }
        }
        let new = Some(self.learner.useful(&paid.into_iter().collect(), &old))
            .filter(|it| !it.is_empty())?;
        let scan_cost = move_cost(Size::default(), census.all_outside());
        if new.iter().map(|it| self.learner.account(it).cost).sum::<Duration>()
            < FIXED_COST + scan_cost
        {
            return None;
        }
        let mut learned = record.learned.clone();
        learned.retain(|rule, _| !new.covers(rule));
        if learned.len() + new.iter().count() > RULES_MAX {
            learned.retain(|rule, reason| {
                *reason == Reason::LargeKey || self.learner.rate(rule) >= IDLE_RATE
            });
        }
        for rule in new.iter() {
            let has_waited = self.learner.account(rule).has_waited;
            learned.insert(
                rule.clone(),
                if has_waited { Reason::LongTransaction } else { Reason::Transactions },
            );
        }
        Some(learned).filter(|it| it.len() <= RULES_MAX)
    }

    fn candidates(&self, record: &Colocation, now: Instant) -> RuleSet {
        let is_barred = |rule: &Rule| {
            record.preferences.excluded.overlaps(rule)
                || self.cooldowns.iter().any(|(barred, it)| now < it.end && rule.covers(barred))
        };
        let old = record.wanted();
        let mut picked = self.learner.tree().pick(CacheTest::TO_ENTER, &is_barred);
        picked.retain(|it| !old.covers(it));
        let waited_count = picked.iter().filter(|it| self.learner.account(it).has_waited).count();
        picked.retain(|rule| {
            let account = self.learner.account(rule);
            account.sample_count >= SAMPLES_MIN
                || account.has_waited && waited_count <= WAITED_RULES_MAX
        });
        self.learner.useful(&picked.into_iter().collect(), &old)
    }
}
