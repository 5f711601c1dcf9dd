//! Runs workloads against the sampler, the learner and the policy, in simulated time.

use ringhold_types::id::{NamespaceId, NodeId};

use super::*;
use crate::colocation::samples::{Samples, tags_of};

/// Every rule has the same number of keys, and the home takes a thousand.
struct Sizes(u64, Condition);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Condition {
    #[default]
    Roomy,
    Full,
    Saturated,
    /// The keys are divided among this many hash tags.
    Tagged(u64),
    /// They have one hash tag, and so do those of another home.
    TaggedTwice,
    HalfFull,
}

impl Census for Sizes {
    fn is_learning(&self) -> bool {
        true
    }

    fn size(&self) -> Size {
        Size { key_count: self.0, len: 100 * self.0 }
    }

    fn limit(&self) -> Size {
        Size { key_count: 1000, len: u64::MAX }
    }

    fn is_half_full(&self) -> bool {
        self.1 == Condition::HalfFull
    }

    fn large_key_count(&self) -> u64 {
        0
    }

    fn tag_sizes(&self) -> Vec<Size> {
        let Condition::Tagged(count) = self.1 else { return self.other_tag_sizes() };
        (0..count).map(|_| self.size().scaled(1, count)).collect()
    }

    fn other_tag_sizes(&self) -> Vec<Size> {
        if self.1 == Condition::TaggedTwice { vec![self.size()] } else { Vec::new() }
    }

    fn inside(&self, _: &Rule) -> Size {
        self.size()
    }

    fn outside(&self, _: &Rule) -> Size {
        self.size()
    }

    fn has_room_for(&self, _: Size) -> bool {
        self.1 != Condition::Full
    }

    fn has_outgrown_node(&self) -> bool {
        self.1 == Condition::Full
    }

    fn is_saturated(&self) -> bool {
        self.1 == Condition::Saturated
    }
}

#[derive(Default)]
struct Run {
    policy: Policy,
    record: Colocation,
    now: Instant,
    key_count: u64,
    request_count: u64,
    condition: Condition,
    /// The requests per second of plain Redis clients, and of others.
    client_rates: [u64; 2],
}

impl Run {
    /// Runs each request at its rate per second, with a new number for `#`. Returns the rules.
    fn serve(&mut self, secs: u64, requests: &[(&str, u32)]) -> String {
        let samples = Samples::default();
        for _ in 0..secs {
            for &(keys, rate) in requests {
                for _ in 0..rate {
                    self.request_count += 1;
                    let keys = keys.replace('#', &self.request_count.to_string());
                    let tags = tags_of(keys.split(' ').map(str::as_bytes));
                    let kind = if tags.len() > 1 { Kind::Spread } else { Kind::Plain };
                    samples.add(
                        NamespaceId::DEFAULT,
                        Sample { kind, weight: 1, origin: NodeId(1), tags },
                    );
                }
            }
            for (kind, weight) in
                [Kind::RedisClient, Kind::RingClient].into_iter().zip(self.client_rates)
            {
                if weight > 0 {
                    let sample = Sample { kind, weight, origin: NodeId(1), tags: Vec::new() };
                    samples.add(NamespaceId::DEFAULT, sample);
                }
            }
            self.now = self.now.after(Duration::from_secs(1));
            self.policy.observe(samples.take().into_values().flatten().collect(), self.now);
            if let Some(learned) =
                self.policy.revise(&self.record, &Sizes(self.key_count, self.condition), self.now)
            {
                self.record.learned = learned;
            }
        }
        Vec::from_iter(self.record.learned.keys().map(Rule::to_string)).join(" ")
    }
}

const QUEUE: (&str, u32) = ("app:q:wait app:q:job:#", 200);
const CACHE: (&str, u32) = ("app:page:#", 2000);

#[test]
fn shortest_prefixes_without_a_cache_are_learned() {
    for (requests, rules) in [
        (&[QUEUE][..], "app:*"),
        (&[QUEUE, CACHE], "app:q:*"),
        (&[("todo job#", 200), CACHE], "job[0-9]* todo"),
        (&[("{u:#}a {all}b", 200)], "all u:*"),
        (&[("{u:#}a {u:#}b", 200)], ""),
        (&[("app:page:# index", 100), CACHE], ""),
        (&[(QUEUE.0, 1)], ""),
    ] {
        assert_eq!(Run::default().serve(20, requests), rules, "{requests:?}");
    }
}

#[test]
fn rule_narrows_when_a_cache_appears_and_stays_when_idle() {
    let mut run = Run::default();
    assert_eq!(run.serve(10, &[QUEUE]), "app:*");
    assert_eq!(run.serve(15, &[QUEUE, CACHE]), "app:q:*");
    assert_eq!(run.serve(300, &[("app:q:job:#", 20)]), "app:q:*");
}

#[test]
fn reads_of_the_transactions_own_keys_expel_a_rule_only_if_they_load_a_node() {
    let mut run = Run::default();
    assert_eq!(run.serve(10, &[("inode:# used", 100)]), "inode:* used");
    assert_eq!(run.serve(30, &[("inode:#", 2000)]), "inode:* used");
    assert_eq!(run.serve(10, &[("inode:#", 30_000)]), "used");
}

#[test]
fn excluded_prefix_is_never_covered() {
    for (prefix, rules) in [("app:page:", "app:q:*"), ("app:q:job:", ""), ("a", "")] {
        let mut run = Run::default();
        run.record.preferences.excluded =
            [Rule::starting_with(prefix.as_bytes())].into_iter().collect();
        assert_eq!(run.serve(20, &[QUEUE]), rules);
    }
}

#[test]
fn rule_leaves_a_full_home_and_does_not_return_while_it_is_large() {
    let mut run = Run::default();
    assert_eq!(run.serve(10, &[QUEUE]), "app:*");
    run.key_count = 1001;
    assert_eq!(run.serve(1, &[QUEUE]), "");
    run.key_count = 900;
    (0..100).for_each(|_| assert_eq!(run.serve(1, &[QUEUE]), ""));
}

#[test]
fn namespace_gathers_once_its_redis_clients_have_paid_for_the_move() {
    for (client_rates, key_count, secs, rules) in [
        ([5000, 0], 100, 1, "*"),
        ([5000, 2000], 100, 1, "*"),
        ([5000, 6000], 100, 600, ""),
        ([0, 5000], 100, 600, ""),
        ([1, 0], 100, 600, ""),
        ([5000, 0], 1_000_000, 60, ""),
        ([5000, 0], 1_000_000, 120, "*"),
    ] {
        let mut run = Run { client_rates, key_count, ..Run::default() };
        assert_eq!(run.serve(secs, &[]), rules, "{client_rates:?} on {key_count} keys");
    }
}

#[test]
fn namespace_stays_spread_without_room_or_with_an_exclusion() {
    let mut full = Run { client_rates: [5000, 0], condition: Condition::Full, ..Run::default() };
    assert_eq!(full.serve(60, &[]), "");
    let mut run = Run { client_rates: [5000, 0], ..Run::default() };
    run.record.preferences.excluded = [Rule::starting_with(b"page:")].into_iter().collect();
    assert_eq!(run.serve(60, &[]), "");
}

#[test]
fn outgrown_namespace_spreads_and_keeps_the_prefixes_of_its_transactions() {
    let mut run = Run { client_rates: [5000, 0], ..Run::default() };
    assert_eq!(run.serve(20, &[QUEUE, CACHE]), "*");
    run.condition = Condition::Full;
    assert_eq!(run.serve(1, &[QUEUE, CACHE]), "app:q:*");
    run.condition = Condition::Roomy;
    assert_eq!(run.serve(55, &[QUEUE, CACHE]), "app:q:*");
    assert_eq!(run.serve(10, &[QUEUE, CACHE]), "* app:q:*");
}

#[test]
fn whole_namespace_stays_when_idle_and_spreads_for_other_clients() {
    let mut run = Run { client_rates: [5000, 0], ..Run::default() };
    assert_eq!(run.serve(5, &[]), "*");
    for (client_rates, rules) in [([0, 0], "*"), ([2000, 5000], "*"), ([100, 5000], "")] {
        run.client_rates = client_rates;
        assert_eq!(run.serve(60, &[]), rules, "{client_rates:?}");
    }
}

#[test]
fn saturated_namespace_spreads_until_its_load_has_halved() {
    let mut run = Run { client_rates: [400_000, 0], ..Run::default() };
    assert_eq!(run.serve(60, &[]), "*");
    run.condition = Condition::Saturated;
    assert_eq!(run.serve(20, &[]), "*");
    assert_eq!(run.serve(20, &[]), "");
    run.condition = Condition::Roomy;
    assert_eq!(run.serve(600, &[]), "");
    run.client_rates = [100_000, 0];
    assert_eq!(run.serve(60, &[]), "*");
}

#[test]
fn namespace_spreads_before_several_hash_tags_are_too_large_to_move() {
    for (condition, key_count, rules) in [
        (Condition::Tagged(1), 1_000_000, "*"),
        (Condition::Tagged(2), 30_000, "*"),
        (Condition::Tagged(2), 60_000, ""),
        (Condition::Tagged(100), 1_000_000, "*"),
        (Condition::TaggedTwice, 30_000, ""),
    ] {
        let mut run = Run { client_rates: [5000, 0], condition, ..Run::default() };
        assert_eq!(run.serve(5, &[]), "*");
        run.key_count = key_count;
        assert_eq!(run.serve(1, &[]), rules, "{key_count} keys, {condition:?}");
    }
}

#[test]
fn large_hash_tag_stays_until_it_shrinks_and_is_not_released_again_soon() {
    let kept = Learned::from([(Rule::only(b"orders"), Reason::LargeKey)]);
    let mut run = Run { key_count: 900, ..Run::default() };
    run.record.learned = kept.clone();
    assert_eq!(run.serve(1, &[]), "");
    run.record.learned = kept;
    assert_eq!(run.serve(590, &[]), "orders");
    run.key_count = 1_000_000;
    assert_eq!(run.serve(60, &[]), "orders");
    run.key_count = 900;
    assert_eq!(run.serve(10, &[]), "");
}

#[test]
fn hash_tags_that_fill_a_node_are_released_once_for_each_growth() {
    let kept = Learned::from([b"a", b"b"].map(|tag| (Rule::only(tag), Reason::LargeKey)));
    let mut run = Run { condition: Condition::HalfFull, ..Run::default() };
    for (key_count, rules) in [(900_000, ""), (900_000, "a b"), (1_000_000, "")] {
        run.record.learned = kept.clone();
        run.key_count = key_count;
        assert_eq!(run.serve(20, &[]), rules, "{key_count}");
    }
}
