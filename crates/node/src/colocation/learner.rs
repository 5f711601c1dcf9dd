//! Picks the prefixes that transactions use and that hold no cache.
//!
//! The prefixes of a tag end after a separator, before a number, or with the tag. They form a
//! tree, and the learner takes the shortest ones that qualify. It knows no library's names.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_cluster::map::colocation::{PREFIX_LEN_MAX, Rest, Rule, RuleSet};
use ringhold_types::id::NodeId;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use super::samples::{Kind, Sample};

/// Number of plain requests, and of transactions, that are kept.
const HISTORY_LEN: usize = 256;
/// Time in which the weight of a sample falls to 1/e.
const DECAY_TIME: Duration = Duration::from_secs(10);
/// Maximum number of prefixes of one tag.
const DEPTH_MAX: usize = 8;
/// A prefix with fewer sampled keys is no cache.
const CACHE_KEYS_MIN: usize = 16;
/// A branch is skipped if it has less than this share of its parent's uses by transactions.
const BRANCH_SHARE_MIN: f64 = 0.02;
/// CPU time of each key in a transaction across slots, and of a transaction that has to wait.
const SPREAD_KEY_COST: Duration = Duration::from_micros(50);
const WAITING_COST: Duration = Duration::from_secs(2);
/// Number of prefixes whose cost is remembered. Beyond it, the rarer half is forgotten.
const ACCOUNTS_MAX: usize = 4096;

/// When a prefix counts as a cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheTest {
    /// Transactions make less than this share of its uses.
    share_max: f64,
    /// It has at least this many uses per second.
    rate_min: f64,
}

impl CacheTest {
    pub(crate) const TO_ENTER: Self = Self { share_max: 0.2, rate_min: 0.0 };
    /// An idle queue stays although a dashboard polls it.
    pub(crate) const TO_STAY: Self = Self { share_max: 0.1, rate_min: 200.0 };
    /// Transactions become expensive again only for a cache that takes a tenth of a core.
    pub(crate) const TO_LEAVE: Self = Self { rate_min: 10_000.0, ..Self::TO_STAY };
}

/// What the transactions across slots on one prefix have cost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Account {
    pub(crate) cost: Duration,
    pub(crate) sample_count: u32,
    pub(crate) has_waited: bool,
}

#[derive(Debug)]
struct Observation {
    sample: Sample,
    /// The requests per second that it stands for.
    rate: f64,
}

/// The recent requests of one namespace.
#[derive(Debug, Default)]
pub(crate) struct Learner {
    plain: Vec<Observation>,
    transactions: Vec<Observation>,
    accounts: BTreeMap<Rule, Account>,
    decayed_at: Instant,
}

impl Learner {
    pub(crate) fn observe(&mut self, samples: Vec<Sample>, now: Instant) {
        let elapsed = now.since(std::mem::replace(&mut self.decayed_at, now));
        let factor = (-elapsed.div_duration_f64(DECAY_TIME)).exp();
        self.plain.iter_mut().chain(&mut self.transactions).for_each(|it| it.rate *= factor);
        for sample in samples {
            let weight = u32::try_from(sample.weight).unwrap_or(u32::MAX);
            let is_plain = sample.kind == Kind::Plain || sample.tags.len() < 2;
            if !is_plain && sample.kind != Kind::Local {
                self.charge(&sample, weight);
            }
            let history = if is_plain { &mut self.plain } else { &mut self.transactions };
            history
                .push(Observation { sample, rate: f64::from(weight) / DECAY_TIME.as_secs_f64() });
        }
        let prng = &mut Prng::new(now.0);
        thin_out(&mut self.plain, prng);
        thin_out(&mut self.transactions, prng);
    }

    fn charge(&mut self, sample: &Sample, weight: u32) {
        let has_waited = sample.kind == Kind::Waiting;
        let mut counts = BTreeMap::<_, u32>::new();
        sample
            .tags
            .iter()
            .flat_map(|it| prefixes_of(it))
            .for_each(|it| *counts.entry(it).or_default() += 1);
        for (rule, count) in counts {
            let account = self.accounts.entry(rule).or_default();
            account.cost +=
                if has_waited { WAITING_COST } else { SPREAD_KEY_COST * weight * count };
            account.sample_count = account.sample_count.saturating_add(1);
            account.has_waited |= has_waited;
        }
        if self.accounts.len() > ACCOUNTS_MAX {
            let mut all = Vec::from_iter(std::mem::take(&mut self.accounts));
            all.sort_by_key(|(rule, it)| (u32::MAX - it.sample_count, rule.prefix.len()));
            self.accounts.extend(all.into_iter().take(ACCOUNTS_MAX / 2));
        }
    }

    pub(crate) fn account(&self, rule: &Rule) -> Account {
        self.accounts.get(rule).copied().unwrap_or_default()
    }

    /// Makes the keys of `rule` pay for their next move again.
    pub(crate) fn close_accounts(&mut self, rule: &Rule) {
        self.accounts.retain(|it, _| !rule.covers(it));
    }

    /// Returns the transactions per second that use `rule`.
    pub(crate) fn rate(&self, rule: &Rule) -> f64 {
        let using =
            self.transactions.iter().filter(|it| it.sample.tags.iter().any(|it| rule.matches(it)));
        using.map(|it| it.rate).sum()
    }

    /// Returns those of `new` that, with `old`, put all keys of some transaction in the home.
    pub(crate) fn useful(&self, new: &RuleSet, old: &RuleSet) -> RuleSet {
        let all = self.transactions.iter().map(|it| &it.sample.tags);
        let local = all.filter(|tags| tags.iter().all(|it| new.matches(it) || old.matches(it)));
        let gained = local.flatten().filter(|it| !old.matches(it));
        gained.filter_map(|it| new.find(it).cloned()).collect()
    }

    /// Returns the requests per second on `rules` by the node of their clients.
    pub(crate) fn rates_by_origin(&self, rules: &RuleSet) -> BTreeMap<NodeId, f64> {
        let mut rates = BTreeMap::new();
        for Observation { sample, rate } in self.plain.iter().chain(&self.transactions) {
            if sample.tags.iter().all(|it| rules.matches(it)) {
                *rates.entry(sample.origin).or_default() += rate;
            }
        }
        rates
    }

    pub(crate) fn tree(&self) -> Tree<'_> {
        let mut root = Tree::default();
        let plain = self.plain.iter().map(|it| (it, 0.0));
        for (seen, transaction_rate) in
            plain.chain(self.transactions.iter().map(|it| (it, it.rate)))
        {
            for tag in &seen.sample.tags {
                prefixes_of(tag).fold(&mut root, |parent, rule| {
                    let node = parent.children.entry(rule).or_default();
                    node.rate += seen.rate;
                    node.transaction_rate += transaction_rate;
                    node.tags.extend((node.tags.len() < CACHE_KEYS_MIN).then_some(&**tag));
                    node
                });
            }
        }
        root
    }
}

/// Merges the lightest observations in pairs. The expected rate of every prefix stays the same.
fn thin_out(history: &mut Vec<Observation>, prng: &mut Prng) {
    while history.len() > HISTORY_LEN {
        history.sort_by(|one, other| other.rate.total_cmp(&one.rate));
        let (Some(lightest), Some(next)) = (history.pop(), history.last_mut()) else { return };
        next.rate += lightest.rate;
        let draw = f64::from(prng.next_u64().to_le_bytes()[0]) / 256.0;
        // A transaction that waits must not be lost among the frequent ones.
        let is_waiting = |it: &Observation| it.sample.kind == Kind::Waiting;
        if is_waiting(&lightest) || !is_waiting(next) && draw * next.rate < lightest.rate {
            next.sample = lightest.sample;
        }
    }
}

/// Returns the prefixes of `tag`, shortest first.
fn prefixes_of(tag: &[u8]) -> impl Iterator<Item = Rule> {
    let ending_at = |(idx, byte): (usize, &u8)| {
        if !byte.is_ascii_alphanumeric() {
            return Some(Rule::starting_with(&tag[..=idx]));
        }
        let starts_number =
            byte.is_ascii_digit() && !tag[..idx].last().is_some_and(u8::is_ascii_digit);
        starts_number.then(|| Rule { prefix: tag[..idx].into(), rest: Rest::Digit })
    };
    let inner = tag.iter().enumerate().take(PREFIX_LEN_MAX - 1).filter_map(ending_at);
    inner.take(DEPTH_MAX - 1).chain([Rule::only(tag)])
}

/// The uses of one prefix, and of the longer ones.
#[derive(Debug, Default)]
pub(crate) struct Tree<'a> {
    rate: f64,
    transaction_rate: f64,
    /// Up to [`CACHE_KEYS_MIN`] of its tags.
    tags: BTreeSet<&'a [u8]>,
    children: BTreeMap<Rule, Self>,
}

impl Tree<'_> {
    pub(crate) fn branch(&self, rule: &Rule) -> Option<&Self> {
        let (found, child) = self.children.iter().find(|it| it.0.covers(rule))?;
        if found == rule { Some(child) } else { child.branch(rule) }
    }

    pub(crate) fn has_cache(&self, test: CacheTest) -> bool {
        self.tags.len() >= CACHE_KEYS_MIN
            && (self.transaction_rate < self.rate * test.share_max && self.rate >= test.rate_min
                || self.children.values().any(|it| it.has_cache(test)))
    }

    /// Returns the shortest prefixes below this one that transactions use, and that neither hold a
    /// cache nor are barred.
    pub(crate) fn pick(&self, test: CacheTest, is_barred: &dyn Fn(&Rule) -> bool) -> Vec<Rule> {
        let mut picked = Vec::new();
        for (rule, child) in &self.children {
            if child.transaction_rate <= self.transaction_rate * BRANCH_SHARE_MIN {
                continue;
            }
            match child.has_cache(test) || is_barred(rule) {
                true => picked.extend(child.pick(test, is_barred)),
                false => picked.push(rule.clone()),
            }
        }
        picked
    }
}
