//! Tests of discovery, one round at a time. The process under test is node 1.

use ringhold_shard::testing::map_of_release;

use super::*;
use crate::recovery::tests::{finding, map_of, member_status, name};

const START: Instant = Instant(1_000_000_000);

fn params(seeds: &[&str], policy: Policy) -> DiscoveryParams {
    DiscoveryParams {
        name: name(1),
        nonce: 50,
        seeds: seeds.iter().map(|seed| Arc::from(*seed)).collect(),
        expected_seeds: seeds.iter().map(|seed| Arc::from(*seed)).collect(),
        policy,
        log: None,
        joined: None,
        recall_wait: Duration::ZERO,
    }
}

fn starting_status(node: u32) -> NodeStatus {
    let stage = Stage::Starting { rank: 100 + u128::from(node), is_candidate: false };
    NodeStatus { name: name(node), nonce: 100 + u128::from(node), raft_id: RaftId(0), stage }
}

fn starting(address: u32, node: u32) -> Finding {
    finding(address, Reply::Status { status: starting_status(node), map: None })
}

fn offer(address: u32, map: Map) -> Finding {
    let status = member_status(&map, address);
    finding(address, Reply::Status { status, map: Some(Arc::new(map)) })
}

/// Answers every survey with `findings` for a minute. Returns the outcome and the time it took.
fn run(discovery: &mut Discovery, findings: &[Finding]) -> Option<(Outcome, Duration)> {
    (0..12_000).map(|step| Duration::from_millis(5 * step)).find_map(|elapsed| {
        let now = START.after(elapsed);
        match discovery.poll(now) {
            Step::Done(outcome) => return Some((outcome, elapsed)),
            Step::Survey(_) => discovery.on_findings(now, findings),
            Step::Wait => {}
        }
        None
    })
}

/// Returns how long it takes until the process starts alone, or `None` if it keeps waiting.
fn alone_after(params: DiscoveryParams, findings: &[Finding]) -> Option<Duration> {
    let (outcome, elapsed) = run(&mut Discovery::new(START, params), findings)?;
    assert!(matches!(outcome, Outcome::Alone), "{outcome:?}");
    Some(elapsed)
}

fn is_prompt(elapsed: Option<Duration>) -> bool {
    elapsed.is_some_and(|elapsed| elapsed < RETRY_DELAY)
}

#[test]
fn first_node_waits_only_if_its_predecessor_had_peers() {
    assert_eq!(alone_after(params(&[], Policy::Join), &[]), Some(Duration::ZERO));
    let restarted = DiscoveryParams { recall_wait: RECALL_WAIT, ..params(&[], Policy::Join) };
    assert_eq!(alone_after(restarted, &[]), Some(RECALL_WAIT));
}

#[test]
fn every_seed_must_answer_before_a_bootstrap() {
    let params = params(&["2", "3"], Policy::Bootstrap { expected: 2 });
    for reply in [Reply::Refused, Reply::Unreachable, Reply::Unresolved, Reply::Unresponsive] {
        let mut discovery = Discovery::new(START, params.clone());
        assert!(run(&mut discovery, &[starting(2, 2), finding(3, reply)]).is_none());
        assert_eq!(discovery.obstacle(), &Obstacle::SilentSeed { seed: "3".into() });
    }
    assert!(is_prompt(alone_after(params, &[starting(2, 2), starting(3, 3)])));
}

#[test]
fn stale_address_of_a_name_only_delays_a_bootstrap() {
    let after = |reply| {
        let stale = Finding { address: "9".into(), ..finding(2, reply) };
        alone_after(params(&["2"], Policy::Bootstrap { expected: 2 }), &[starting(2, 2), stale])
    };
    assert!(is_prompt(after(Reply::Refused)));
    assert!(after(Reply::Unresponsive) >= Some(PATIENCE));
}

#[test]
fn used_node_neither_bootstraps_nor_lets_others_do_so() {
    let (policy, joined) = (Policy::Bootstrap { expected: 2 }, Some(Joined { cluster: None }));
    let used = DiscoveryParams { name: name(2), nonce: 7, joined, ..params(&["1"], policy) };
    assert_eq!(alone_after(used.clone(), &[starting(1, 1)]), None);
    assert_eq!(alone_after(DiscoveryParams { joined, ..params(&[], Policy::Join) }, &[]), None);

    let status = Discovery::new(START, used).status();
    let mut unused = Discovery::new(START, params(&["2"], policy));
    assert!(run(&mut unused, &[finding(2, Reply::Status { status, map: None })]).is_none());
    assert_eq!(unused.obstacle(), &Obstacle::UsedNode { name: name(2) });
}

#[test]
fn expected_size_counts_nodes_and_not_addresses() {
    let params = params(&["2", "3"], Policy::Bootstrap { expected: 3 });
    let mut discovery = Discovery::new(START, params.clone());
    assert!(run(&mut discovery, &[starting(2, 2), starting(3, 2), starting(4, 1)]).is_none());
    assert_eq!(discovery.obstacle(), &Obstacle::TooFewNodes { present: 2, expected: 3 });
    assert!(is_prompt(alone_after(params, &[starting(2, 2), starting(3, 3)])));
}

#[test]
fn nodes_that_only_call_count_toward_the_expected_size() {
    let mut discovery = Discovery::new(START, params(&["1"], Policy::Bootstrap { expected: 3 }));
    for node in [2, 3] {
        let action = discovery.on_frame(START, &starting_status(node).request()[0]);
        assert!(matches!(action, FrameAction::Reply(_)));
    }
    assert!(matches!(run(&mut discovery, &[starting(1, 1)]), Some((Outcome::Alone, _))));
}

#[test]
fn node_that_knew_a_cluster_bootstraps_only_if_every_peer_is_gone() {
    let policy = Policy::BootstrapIfGone { expected: 1 };
    let params = DiscoveryParams { expected_seeds: Vec::new(), ..params(&["2", "3"], policy) };
    let after = |reply| alone_after(params.clone(), &[starting(2, 2), finding(3, reply)]);
    assert!(is_prompt(after(Reply::Refused)));
    for reply in [Reply::Unreachable, Reply::Unresponsive, Reply::Unresolved] {
        assert_eq!(after(reply), None);
    }
}

#[test]
fn sole_voter_waits_until_its_peer_is_seen_at_a_new_address() {
    let log = LoggedCluster { map: Arc::new(map_of(2)), raft_id: RaftId(11), is_sole_voter: true };
    let with_log = |policy| DiscoveryParams { log: Some(log.clone()), ..params(&["22"], policy) };
    let silent = || finding(2, Reply::Unresponsive);
    assert_eq!(alone_after(with_log(Policy::Join), &[silent()]), None);
    assert!(is_prompt(alone_after(with_log(Policy::Join), &[silent(), starting(22, 2)])));
    assert!(is_prompt(alone_after(with_log(Policy::ForceStart), &[silent()])));
}

#[test]
fn node_with_a_log_ignores_the_cluster_that_a_former_peer_bootstrapped() {
    let log = LoggedCluster { map: Arc::new(map_of(3)), raft_id: RaftId(11), is_sole_voter: false };
    let params = DiscoveryParams { log: Some(log), ..params(&["2", "7"], Policy::Join) };
    let mut other = map_of(7);
    other.cluster = ClusterId(99);
    assert!(is_prompt(alone_after(params.clone(), &[offer(2, other.clone())])));
    let outcome = run(&mut Discovery::new(START, params), &[offer(7, other)]);
    assert!(matches!(outcome, Some((Outcome::Found(_), _))), "the caller reports the conflict");
}

#[test]
fn member_without_a_log_enters_only_the_cluster_that_it_has_joined() {
    let (own, mut other) = (map_of(3), map_of(5));
    other.cluster = ClusterId(99);
    let joined = Some(Joined { cluster: Some(own.cluster) });
    let params = DiscoveryParams { joined, ..params(&["2", "3"], Policy::Join) };
    let mut discovery = Discovery::new(START, params.clone());
    assert!(run(&mut discovery, &[offer(2, other.clone())]).is_none());
    assert_eq!(discovery.obstacle(), &Obstacle::OtherCluster);
    let outcome = run(&mut Discovery::new(START, params), &[offer(2, other), offer(3, own)]);
    assert!(matches!(outcome, Some((Outcome::Found(it), _)) if it.map.cluster != ClusterId(99)));
}

#[test]
fn outdated_member_causes_a_refusal_only_if_its_process_answers() {
    // The seed is node 2, and the outdated process has nonce 1 and the address `old`.
    let map = map_of_release("old", 3);
    let running = Reply::Status { status: member_status(&map, 1), map: None };
    for (reply, is_refused) in [
        (running, true),
        (starting(1, 1).reply, false),
        (Reply::Refused, false),
        (Reply::Unresponsive, false),
    ] {
        let mut discovery = Discovery::new(START, params(&["2"], Policy::Join));
        discovery.on_findings(START, &[offer(2, map.clone())]);
        let Step::Survey(survey) = discovery.poll(START.after(RETRY_DELAY)) else { panic!() };
        assert!(survey.targets.contains(&"old".into()) && !survey.may_end_early);
        discovery.on_findings(START, &[offer(2, map.clone()), finding(1, reply)]);
        assert_eq!(matches!(discovery.poll(START), Step::Done(Outcome::Found(_))), !is_refused);
        assert_eq!(*discovery.obstacle() == Obstacle::Outdated { node: "old".into() }, is_refused);
    }
}
