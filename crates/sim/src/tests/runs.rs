//! Tests of mixes, complete runs, minimization, regression seeds and coverage.

use std::cell::{Cell, OnceCell};

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::check::Anomaly;
use crate::coverage::{Coverage, CoverageSummary, minimum, rare};
use crate::digest::Digest;
use crate::faults::{FaultKind, KindSet};
use crate::history::{Operation, Reply, Value};
use crate::scale::Scale;
use crate::seeds::{RegressionSeed, parse};
use crate::selftest::ENTRIES;
use crate::swarm::{Mix, Mode, Overrides, Profile};
use crate::system::{System, SystemEntry};
use crate::time::Moment;
use crate::workload::{Weights, Workload};
use crate::world::World;

#[test]
fn mixes_differ_and_overrides_change_only_what_they_name() {
    let profile = (ENTRIES[0].make)().profile();
    let draw = |seed, overrides: &Overrides| Mix::draw(seed, &profile, overrides);
    let (mut one_at_a_time, mut kinds) = (0, [0; FaultKind::ALL.len()]);
    for seed in 0..400 {
        let mix = draw(seed, &Overrides::default());
        one_at_a_time += u32::from(mix.mode == Mode::OneAtATime);
        mix.kinds.iter().for_each(|kind| kinds[kind as usize] += 1);
        assert!((3..=7).contains(&mix.nodes));
        let without = KindSet::of(&[FaultKind::Kill]);
        let overrides = Overrides { without, clients: Some(1), ..Overrides::default() };
        let other = draw(seed, &overrides);
        assert_eq!(other.kinds, mix.kinds.without(without));
        assert_eq!((other.clients, other.nodes, other.keys), (1, mix.nodes, mix.keys));
        assert_eq!(other.fault_gap, mix.fault_gap);
    }
    assert!((150..250).contains(&one_at_a_time), "{one_at_a_time} of 400 with one fault at a time");
    for kind in KindSet::COMMON.iter() {
        let seeds = kinds[kind as usize];
        assert!((100..350).contains(&seeds), "{} in {seeds} of 400", kind.name());
    }
    assert_eq!(kinds[FaultKind::Own as usize], 0);
}

#[test]
fn regression_seeds_parse_with_flags_and_comments() {
    let text = "# all of it\n\nregister 17 # a reason\nregister 3 --without kill,disk-full --clients 2\nregister 4 --duration-ms 500 --mode chaos\n";
    let kept = parse(text).unwrap();
    assert_eq!(kept.len(), 3);
    let plain =
        RegressionSeed { system: "register".to_owned(), seed: 17, overrides: Overrides::default() };
    assert_eq!(kept[0], plain);
    assert_eq!(kept[1].overrides.without, KindSet::of(&[FaultKind::Kill, FaultKind::DiskFull]));
    assert_eq!(kept[1].overrides.clients, Some(2));
    assert_eq!(kept[2].overrides.duration_ms, Some(500));
    assert_eq!(kept[2].overrides.mode, Some(Mode::Chaos));
    for (bad, line) in
        [("x", 1), ("\nregister x", 2), ("register 1 --clients", 1), ("register 1 --without no", 1)]
    {
        assert_eq!(parse(bad).unwrap_err().0, line, "{bad}");
    }
}

#[test]
fn fault_kind_names_round_trip() {
    for kind in FaultKind::ALL {
        assert_eq!(FaultKind::from_name(kind.name()), Some(kind));
    }
    assert_eq!(FaultKind::from_name("nothing"), None);
    assert!(!KindSet::COMMON.has(FaultKind::Own));
    assert_eq!(KindSet::COMMON.iter().count(), FaultKind::ALL.len() - 1);
}

#[test]
fn seed_counts_only_if_it_meets_every_requirement() {
    let least =
        Scale { nodes: 3, rate: 500, keys: 200, slots: 16, duration: Duration::from_secs(36) };
    assert_eq!(least.shortfall(), None);
    for (scale, reason) in [
        (Scale { nodes: 2, ..least }, "nodes"),
        (Scale { nodes: 8, ..least }, "nodes"),
        (Scale { rate: 499, ..least }, "operations"),
        (Scale { keys: 199, ..least }, "keys"),
        (Scale { slots: 15, ..least }, "slots"),
        (Scale { duration: Duration::from_millis(35_999), ..least }, "duration"),
    ] {
        assert_eq!(scale.shortfall(), Some(reason));
    }
}

#[test]
fn coverage_is_the_share_of_seeds() {
    let mut shares = CoverageSummary::default();
    for seed in 0..4 {
        let mut coverage = Coverage::default();
        coverage.count("always");
        if seed == 0 {
            coverage.count("once");
            coverage.count("once");
        }
        shares.add(&coverage);
    }
    assert_eq!(shares.percent("always"), 100);
    assert_eq!(shares.percent("once"), 25);
    assert_eq!(shares.percent("never"), 0);
    let minimums = ["always", "once", "never"].map(|event| minimum(event, 26));
    let missed: Vec<&str> = shares.unmet(&minimums).iter().map(|one| one.event).collect();
    assert_eq!(missed, ["once", "never"]);
    assert!(shares.unmet(&[rare("once", 4), rare("never", 5)]).is_empty());
    assert_eq!(shares.unmet(&[rare("never", 4)]).len(), 1);
}

#[test]
fn workload_has_unique_values_and_every_weighted_operation() {
    let weights = Weights {
        get: 3,
        get_many: 1,
        set: 2,
        set_for: 1,
        delete: 1,
        cas: 2,
        set_many: 1,
        cross_group_percent: 0,
        has_watches: false,
        has_leases: false,
        hot_percent: 0,
    };
    let mut values = std::collections::BTreeSet::new();
    let mut counts = [0; 8];
    for client in 0..3 {
        let mut source = Workload::new(9, client, 40, weights);
        for _ in 0..2000 {
            let (operation, version) = source.next_operation();
            let mut written = Vec::new();
            let kind = match &operation {
                Operation::Get(key) => {
                    let value = Value(u64::from(key.0) + 1);
                    let reply = Reply { value, is_applied: true, version: 5, generation: 1 };
                    source.record_reply(&operation, &reply);
                    0
                }
                Operation::Set(_, value) => {
                    written.push(*value);
                    1
                }
                Operation::SetFor(_, value, ttl) => {
                    assert!(*ttl > Duration::ZERO);
                    written.push(*value);
                    2
                }
                Operation::Delete(_) => 3,
                Operation::GetMany(_) => 7,
                Operation::Cas { key, expected, value } => {
                    assert_eq!((expected.0, version), (u64::from(key.0) + 1, 5));
                    written.push(*value);
                    4
                }
                Operation::Incr(key) => {
                    assert_eq!(key.0 % 4, 3);
                    5
                }
                Operation::SetMany(pairs) => {
                    let groups: Vec<u32> = pairs.iter().map(|pair| pair.0.0 / 8).collect();
                    assert!(
                        groups.windows(2).all(|pair| pair[0] == pair[1]),
                        "the keys must be in one group"
                    );
                    written.extend(pairs.iter().map(|pair| pair.1));
                    6
                }
            };
            counts[kind] += 1;
            assert!(written.into_iter().all(|value| values.insert(value)), "values must be unique");
        }
    }
    assert!(counts.iter().all(|&count| count > 150), "{counts:?}");
}

#[test]
fn digest_depends_on_every_byte_and_the_length() {
    let of = |bytes: &[u8]| {
        let mut digest = Digest::new();
        digest.add_bytes(bytes);
        digest.0
    };
    let mut prng = Prng::new(1);
    for len in 0..40 {
        let bytes: Vec<u8> = (0..len).map(|_| prng.next_u64().to_le_bytes()[0]).collect();
        let mut longer = bytes.clone();
        longer.push(0);
        assert_ne!(of(&bytes), of(&longer));
        for idx in 0..bytes.len() {
            let mut other = bytes.clone();
            other[idx] ^= 1;
            assert_ne!(of(&bytes), of(&other));
        }
    }
}

/// A system that never becomes calm, and whose work ends a second after it is told to stop.
#[derive(Default)]
struct Restless {
    stopped_at: OnceCell<Moment>,
    has_work: Cell<bool>,
}

impl System for Restless {
    fn profile(&self) -> Profile {
        Profile { clients: [0, 0], duration: Duration::ZERO, ..(ENTRIES[0].make)().profile() }
    }

    fn build(&mut self, _: &mut World, _: &Mix) {
        self.has_work.set(true);
    }

    fn is_healed(&self, _: &World) -> bool {
        true
    }

    fn awaits_calm(&self, _: &World) -> bool {
        true
    }

    fn needs_more_time(&self, world: &World) -> bool {
        let stopped_at = *self.stopped_at.get_or_init(|| world.now());
        self.has_work.set(world.now().since(stopped_at) < Duration::from_secs(1));
        self.has_work.get()
    }

    fn at_end(&mut self, _: &World) -> Result<(), Anomaly> {
        let leak = Anomaly { kind: "lock-leak", text: String::new() };
        if self.has_work.get() { Err(leak) } else { Ok(()) }
    }
}

#[test]
fn wait_for_calm_takes_no_time_from_the_work_in_flight() {
    let entry = SystemEntry { make: || Box::<Restless>::default(), ..ENTRIES[0] };
    let report = crate::runner::run(&entry, 1, &Overrides::default(), false);
    assert!(report.anomaly.is_none(), "{:?}", report.anomaly);
}
