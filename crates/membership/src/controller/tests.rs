//! Scripted tests of the controller.

mod partial_failure;

use std::sync::Arc;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::Suspicions;
use ringhold_cluster::failover::detector::HeartbeatMessage;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, NodeState, Registration};
use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use ringhold_cluster::meta::membership::{Change, Membership, RaftId};
use ringhold_cluster::meta::message::{Body, MetaMessage};
use ringhold_cluster::meta::{Durability, MetaLog};
use ringhold_shard::testing::map_of_release;
use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
use ringhold_types::node::Weight;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::{Duration, Instant};

use super::voters::{Candidate, Liveness, changes, configured_count, is_short};
use super::{Controller, Identity, Input, Output, ProbeOutcome, Sender};
use crate::peers::Recall;

fn name(text: &str) -> NodeName {
    NodeName::new(text).expect("the name is valid")
}

fn register(text: &str, after: u32, nonce: u128) -> Command {
    let announced = Box::new(Registration::of(nonce, 7, text));
    Command::Register { name: name(text), after: Incarnation(after), announced }
}

/// Returns the map of a newly bootstrapped single-node cluster.
fn bootstrapped_map() -> Map {
    let bootstrap = BootstrapParams {
        cluster: ClusterId(1),
        hash_seed: 1,
        settings: Settings::DEFAULT,
        slots: SLOTS,
    };
    Map::bootstrap(bootstrap, name("a"), Registration::of(1, 7, "a"))
}

/// Returns the controller of a process that has received `map` but is not registered.
fn joining(map: &Map) -> Controller {
    let identity = Identity {
        name: name("j"),
        announced: Registration::of(9, 9, "j"),
        seed: 1,
        durability: Durability::Memory,
        rebuild_delay: Duration::ZERO,
        stall_allowance: Duration::ZERO,
    };
    let mut controller = Controller::join(Instant(0), identity);
    deliver(&mut controller, Control::MapSnapshot { map: Arc::new(map.clone()) });
    controller
}

fn deliver(controller: &mut Controller, control: Control) -> Vec<Output> {
    let mut out = Vec::new();
    let input = Input::Received { from: Sender::Unregistered(1), control };
    controller.step(Instant(1), input, &mut out);
    out
}

fn announce_leader(controller: &mut Controller, term: u64, leader: Member) -> Option<Member> {
    deliver(controller, Control::LeaderIs { term, leader });
    controller.leader()
}

const REREGISTERED: Member = Member { node: FIRST_MEMBER.node, incarnation: Incarnation(2) };

#[test]
fn leader_incarnation_is_updated_within_a_term() {
    let mut controller = joining(&bootstrapped_map());
    assert_eq!(announce_leader(&mut controller, 4, FIRST_MEMBER), Some(FIRST_MEMBER));
    assert_eq!(announce_leader(&mut controller, 4, REREGISTERED), Some(REREGISTERED));
    assert_eq!(
        announce_leader(&mut controller, 4, FIRST_MEMBER),
        Some(REREGISTERED),
        "the old incarnation must not replace the new one"
    );
}

#[test]
fn message_from_an_outdated_member_ends_the_process() {
    for (version, is_ended) in [(4, true), (5, false)] {
        let (mut controller, mut out) = (joining(&map_of_release("a", version)), Vec::new());
        let (from, control) = (Sender::Member(FIRST_MEMBER), Control::LeaderQuery);
        controller.step(Instant(1), Input::Received { from, control }, &mut out);
        assert_eq!(matches!(out[..], [Output::Outdated { .. }]), is_ended);
    }
}

#[test]
fn dead_leader_is_not_followed() {
    let mut map = bootstrapped_map();
    let mut controller = joining(&map);
    assert_eq!(announce_leader(&mut controller, 4, FIRST_MEMBER), Some(FIRST_MEMBER));
    map.apply(MapIdx(2), 4, &[register("a", 1, 2)]);
    deliver(&mut controller, Control::MapSnapshot { map: Arc::new(map) });
    assert_eq!(controller.leader(), None);
    assert_eq!(announce_leader(&mut controller, 5, FIRST_MEMBER), None);
    assert_eq!(announce_leader(&mut controller, 4, REREGISTERED), Some(REREGISTERED));
}

#[test]
fn unregistered_process_does_not_reply_to_members() {
    let mut controller = joining(&bootstrapped_map());
    deliver(&mut controller, Control::LeaderIs { term: 4, leader: FIRST_MEMBER });
    for query in [Control::LeaderQuery, Control::MapRequest { map_idx: MapIdx(0) }] {
        let mut out = Vec::new();
        let input = Input::Received { from: Sender::Member(FIRST_MEMBER), control: query.clone() };
        controller.step(Instant(1), input, &mut out);
        assert!(out.is_empty(), "an unregistered process must not reply to members: {out:?}");
        assert_eq!(deliver(&mut controller, query).len(), 1, "unregistered senders get a reply");
    }
}

#[test]
fn unregistered_process_does_not_forward_commands() {
    let mut controller = joining(&bootstrapped_map());
    deliver(&mut controller, Control::LeaderIs { term: 4, leader: FIRST_MEMBER });
    let mut out = Vec::new();
    let command = Command::DeclareDead { member: FIRST_MEMBER, term: None };
    controller.step(Instant(1), Input::Operate { command }, &mut out);
    assert!(out.is_empty(), "the leader would treat this as a protocol violation: {out:?}");
}

#[test]
fn message_from_removed_voter_is_not_a_violation() {
    let mut controller = leading();
    let me = controller.log().map(MetaLog::raft_id).expect("the leader has a log");
    let mut is_violation = |from: RaftId, to: RaftId| {
        let body = Body::HeartbeatReply { commit: 0, read: None };
        let message = Box::new(MetaMessage { to, from, term: 1, body });
        let mut out = Vec::new();
        let input =
            Input::Received { from: Sender::Voter(from), control: Control::Raft { message } };
        controller.step(Instant(1), input, &mut out);
        out.iter().any(|output| matches!(output, Output::ProtocolViolation { .. }))
    };
    assert!(!is_violation(RaftId(77), me));
    assert!(is_violation(RaftId(77), RaftId(78)), "a message for another Raft id is a violation");
}

/// Describes a cluster in which each letter is a node. An uppercase letter is a node that is gone.
/// Nodes `u` to `w` share one zone, and `x` to `z` share another.
fn cluster_of(voters: &str, learners: &str, nodes: &str) -> (Membership, Vec<Candidate<'static>>) {
    let ids = |text: &str| text.bytes().map(|it| RaftId(it.into())).collect::<Vec<_>>();
    let membership =
        Membership { voters: ids(voters), learners: ids(learners), ..Membership::default() };
    let candidate = |letter: char| {
        let is_there = letter.is_ascii_lowercase();
        Candidate {
            id: RaftId(u64::from(letter.to_ascii_lowercase())),
            zone: match letter.to_ascii_lowercase() {
                'u'..='w' => "one",
                'x'..='z' => "another",
                _ => "",
            },
            liveness: if is_there { Liveness::Responsive } else { Liveness::Gone },
            is_caught_up: is_there,
        }
    };
    (membership, nodes.chars().map(candidate).collect())
}

/// Asserts the voter changes for a cluster that [`cluster_of`] describes.
fn check_voter_changes(voters: &str, learners: &str, nodes: &str, expected: &[Change]) {
    let (membership, candidates) = cluster_of(voters, learners, nodes);
    assert_eq!(changes(&membership, &candidates, 0), expected, "{voters} {learners}");
}

#[test]
fn voters_are_short_only_while_a_node_can_fill_the_seat() {
    for (voters, nodes, expected) in [
        ("abc", "abcd", false),
        ("abc", "abCd", true),
        ("abc", "abde", true),
        ("abc", "abC", false),
        ("a", "ab", false),
        ("a", "abC", false),
        ("a", "abcd", true),
        ("abcde", "abcDEfG", true),
    ] {
        let (membership, candidates) = cluster_of(voters, "", nodes);
        assert_eq!(is_short(&membership, &candidates, 0), expected, "{voters} of {nodes}");
    }
}

fn add(id: char) -> Change {
    Change::AddVoter { id: RaftId(id.into()) }
}

fn add_learner(id: char) -> Change {
    Change::AddLearner { id: RaftId(id.into()) }
}

fn remove(id: char) -> Change {
    Change::Remove { id: RaftId(id.into()) }
}

#[test]
fn voters_become_three_when_there_are_three_nodes() {
    check_voter_changes("a", "", "ab", &[]);
    check_voter_changes("a", "", "abc", &[add_learner('b')]);
    check_voter_changes("a", "b", "abc", &[add_learner('c')]);
    check_voter_changes("a", "bc", "abc", &[add('b'), add('c')]);
    check_voter_changes("abc", "", "abcdef", &[]);
    check_voter_changes("abc", "", "abcdefg", &[add_learner('d')]);
    check_voter_changes("abc", "de", "abcdefg", &[add('d'), add('e')]);
}

#[test]
fn lost_voter_stays_until_a_replacement_has_caught_up() {
    check_voter_changes("abc", "", "aBC", &[]);
    check_voter_changes("abc", "", "abC", &[]);
    check_voter_changes("abc", "", "abCd", &[add_learner('d')]);
    check_voter_changes("abc", "d", "abCd", &[add('d'), remove('c')]);
    check_voter_changes("abc", "d", "aBCd", &[add('d'), remove('b')]);
    check_voter_changes("abcde", "f", "abCDefg", &[add('f'), remove('c')]);
}

/// The third node of three is repeatedly killed and replaced under a new name. The abandoned names
/// must not count toward the cluster size.
#[test]
fn dead_nodes_do_not_raise_the_voter_count() {
    check_voter_changes("abc", "", "abcDEFGHI", &[]);
    check_voter_changes("abc", "", "abCDEFGHi", &[add_learner('i')]);
    check_voter_changes("abc", "i", "abCDEFGHi", &[add('i'), remove('c')]);
}

#[test]
fn five_voters_shrink_to_three_when_three_nodes_remain() {
    check_voter_changes("abcde", "", "abcdEFG", &[]);
    check_voter_changes("abcde", "", "abcDEFG", &[remove('d'), remove('e')]);
}

#[test]
fn voter_count_shrinks_when_nodes_leave() {
    check_voter_changes("abc", "", "ab", &[remove('c'), remove('b')]);
    check_voter_changes("abcde", "", "abcdef", &[remove('d'), remove('e')]);
}

#[test]
fn voters_are_spread_over_zones() {
    check_voter_changes("u", "", "uvx", &[add_learner('x')]);
    check_voter_changes("uxa", "", "uvxAb", &[add_learner('b')]);
    check_voter_changes("uvw", "", "uvw", &[]);
    check_voter_changes("uvw", "", "uvwx", &[add_learner('x')]);
    check_voter_changes("uvw", "x", "uvwx", &[add('x'), remove('w')]);
    check_voter_changes("uvx", "", "uvwxyz", &[]);
    check_voter_changes("uvx", "a", "uvwxa", &[add('a'), remove('v')]);
    check_voter_changes("uxa", "", "uvwxyab", &[add_learner('b')]);
}

/// Returns whether the leader registers a second process under the name `b` when probing the
/// current holder ends with `outcome`.
fn takes_name(raft_id: u64, outcome: ProbeOutcome) -> bool {
    let mut controller = leading();
    admit(&mut controller, "b", 2);
    let announced = Box::new(Registration::of(3, raft_id, "elsewhere"));
    let command = Command::Register { name: name("b"), after: Incarnation(1), announced };
    deliver(&mut controller, Control::Propose { command, suspect: None });
    controller.step(Instant(2), Input::Probed { member: B, outcome }, &mut Vec::new());
    !controller.map().is_alive(B)
}

#[test]
fn data_directory_owner_replaces_an_unresponsive_member() {
    assert!(takes_name(7, ProbeOutcome::Unresponsive));
    assert!(!takes_name(8, ProbeOutcome::Unresponsive), "the holder may only be partitioned");
    assert!(!takes_name(7, ProbeOutcome::Replied { nonce: 2 }), "the directory was copied");
}

#[test]
fn member_reports_leased_after_its_shards_apply_the_setting() {
    let mut controller = leading();
    for is_auto_reset in [false, true] {
        let settings = Settings { is_auto_reset, ..Settings::DEFAULT };
        controller.step(
            Instant(1),
            Input::Operate { command: Command::SetCluster { settings } },
            &mut Vec::new(),
        );
    }
    controller.step(Instant(100_000_000), Input::Tick { is_low_on_memory: false }, &mut Vec::new());
    assert!(
        !controller.map().is_leased(FIRST_MEMBER),
        "the shards have not applied the setting yet"
    );
    while controller.view().map.idx < controller.map().idx {
        apply_view(&mut controller);
    }
    apply_view(&mut controller);
    controller.step(Instant(200_000_000), Input::Tick { is_low_on_memory: false }, &mut Vec::new());
    assert!(controller.map().is_leased(FIRST_MEMBER));
}

#[test]
fn three_replicas_get_five_voters_from_five_nodes_on() {
    let count = |voters| configured_count(Settings { replicas: 3, voters, ..Settings::DEFAULT });
    for (nodes, voters, expected) in
        [("abcde", 0, vec![add_learner('d')]), ("abcd", 0, vec![]), ("abcde", 3, vec![])]
    {
        let (membership, candidates) = cluster_of("abc", "", nodes);
        assert_eq!(changes(&membership, &candidates, count(voters)), expected, "{nodes}");
    }
}

#[test]
fn messages_of_a_replaced_log_and_of_outdated_candidates_are_ignored() {
    let mut map = bootstrapped_map();
    let announced = Box::new(Registration::of(9, 9, "j"));
    map.apply(
        MapIdx(2),
        1,
        &[Command::Register { name: name("j"), after: Incarnation(0), announced }],
    );
    let map = map.for_replacement_log(FIRST_MEMBER.node);
    let kind = ringhold_cluster::meta::message::Vote::Real;
    let request = |idx| Body::VoteRequest { idx, log_term: 2, commit: 0, commit_term: 0, kind };
    for (body, is_ignored) in [
        (Body::Heartbeat { commit: 2, read: None }, true),
        (Body::Heartbeat { commit: 0, read: None }, false),
        (request(map.idx.0 - 1), true),
        (request(map.idx.0), false),
    ] {
        let message = Box::new(MetaMessage { to: RaftId(9), from: RaftId(7), term: 3, body });
        let (from, control, mut out) =
            (Sender::Voter(RaftId(7)), Control::Raft { message }, Vec::new());
        joining(&map).step(Instant(2), Input::Received { from, control }, &mut out);
        assert_eq!(out.is_empty(), is_ignored, "{out:?}");
    }
}

#[test]
fn lost_learner_is_removed() {
    check_voter_changes("abc", "d", "abcD", &[remove('d')]);
    check_voter_changes("abc", "d", "abc", &[remove('d')]);
}

/// Registers a node named `text` in the cluster that `controller` leads.
fn admit(controller: &mut Controller, text: &str, nonce: u128) {
    let mut out = Vec::new();
    let input = Input::Operate { command: register(text, 0, nonce) };
    controller.step(Instant(1), input, &mut out);
}

/// Runs `ticks` ticks and returns the recalled nodes in order.
fn recalled_nodes(controller: &mut Controller, from: u64, ticks: u64) -> Vec<u32> {
    let mut out = Vec::new();
    for tick in 0..ticks {
        controller.step(
            Instant(from + tick * 10_000),
            Input::Tick { is_low_on_memory: false },
            &mut out,
        );
    }
    let nodes = out.iter().filter_map(|output| {
        if let Output::Recall { node } = output { Some(node.0) } else { None }
    });
    nodes.collect()
}

/// Returns the controller of a node that has bootstrapped a cluster and leads it.
fn leading() -> Controller {
    let identity = Identity {
        name: name("a"),
        announced: Registration::of(1, 7, "a"),
        seed: 1,
        durability: Durability::Memory,
        rebuild_delay: Duration::ZERO,
        stall_allowance: Duration::ZERO,
    };
    let settings = Settings::DEFAULT;
    let bootstrap = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    Controller::bootstrap(Instant(0), identity, bootstrap, &mut Vec::new())
}

#[test]
fn dead_nodes_are_recalled_round_robin() {
    let mut controller = leading();
    ["b", "c", "d"]
        .into_iter()
        .zip(2..)
        .for_each(|(name, nonce)| admit(&mut controller, name, nonce));
    assert_eq!(recalled_nodes(&mut controller, 10_000, 3), [], "no node is missing");
    for node in [2, 4] {
        let member = Member { node: NodeId(node), incarnation: Incarnation(1) };
        // Include the term, as the leader does in its own declarations.
        let term = controller.log().map(MetaLog::term);
        let command = Command::DeclareDead { member, term };
        controller.step(Instant(50_000), Input::Operate { command }, &mut Vec::new());
    }
    assert_eq!(recalled_nodes(&mut controller, 60_000, 5), [2, 4, 2, 4, 2]);
}

#[test]
fn only_a_standalone_node_with_the_name_accepts_a_recall() {
    let mut controller = leading();
    let recall = |name_: &str, cluster| Recall {
        cluster: ClusterId(cluster),
        name: name(name_),
        peers: vec!["b".into()],
    };
    assert!(controller.may_accept_recall(&recall("a", 2)));
    assert!(!controller.may_accept_recall(&recall("b", 2)), "the recall is for another name");
    assert!(
        !controller.may_accept_recall(&recall("a", 1)),
        "the recall is from the node's own cluster"
    );
    admit(&mut controller, "b", 2);
    assert!(!controller.may_accept_recall(&recall("a", 2)), "the cluster has another member");
}

const B: Member = Member { node: NodeId(2), incarnation: Incarnation(1) };

/// Reports that the shards have applied the newest view of `controller`.
fn apply_view(controller: &mut Controller) -> Vec<Output> {
    let mut out = Vec::new();
    controller.step(Instant(1), Input::Applied { idx: controller.view().map.idx }, &mut out);
    out
}

/// When the first of two nodes drains, the second must become a voter. If its process ended before
/// it had persisted anything, it would restart with a new Raft id, and a two-voter quorum would be
/// lost.
#[test]
fn learner_without_acknowledged_entries_is_not_promoted() {
    let mut controller = leading();
    let mine = controller.log().map(MetaLog::raft_id).expect("the leader has a log");
    let announced = Box::new(Registration::of(2, 8, "b"));
    let state = NodeState::Draining;
    let commands = [
        Command::Register { name: name("b"), after: Incarnation(0), announced },
        Command::SetNode { node: FIRST_MEMBER.node, state, weight: Weight::ONE },
    ];
    for command in commands {
        controller.step(Instant(1), Input::Operate { command }, &mut Vec::new());
    }
    for tick in 1..100 {
        let now = Instant(tick * 10_000_000);
        let control =
            Control::MetaBeat { id: tick, suspicions: Suspicions::default(), map_idx: MapIdx(0) };
        controller.step(now, Input::Received { from: Sender::Member(B), control }, &mut Vec::new());
        controller.step(now, Input::Tick { is_low_on_memory: false }, &mut Vec::new());
    }
    let membership = controller.log().expect("the leader has a log").membership();
    assert_eq!((&membership.voters, &membership.learners), (&vec![mine], &vec![RaftId(8)]));
}

/// Returns a leader with a second member, `b`, whose shards have not yet applied the map that adds
/// a third.
fn publishing() -> Controller {
    let mut controller = leading();
    apply_view(&mut controller);
    admit(&mut controller, "b", 2);
    apply_view(&mut controller);
    admit(&mut controller, "c", 3);
    assert_eq!(controller.view().map.members().count(), 3);
    controller
}

fn beat(controller: &mut Controller, beat: HeartbeatMessage) -> Vec<Output> {
    let mut out = Vec::new();
    let input = Input::Received { from: Sender::Member(B), control: Control::Beat { beat } };
    controller.step(Instant(1), input, &mut out);
    out
}

/// A shard that has already computed its fence would miss a lease granted now, and the lease holder
/// would not learn of the new map.
#[test]
fn no_lease_is_granted_while_shards_apply_a_map() {
    let mut controller = publishing();
    let request = HeartbeatMessage::Request { id: 1, idx: MapIdx(1), is_low_on_memory: false };
    assert!(beat(&mut controller, request).is_empty());
    assert_eq!(controller.view().leases.granted_until(B.node), Instant(0));
    let newest = controller.view().map.idx;
    let is_reply = |output: &Output| {
        let reply = HeartbeatMessage::Reply { id: 1, idx: newest };
        matches!(output, Output::Send { control: Control::Beat { beat }, .. } if *beat == reply)
    };
    assert!(
        apply_view(&mut controller).iter().any(is_reply),
        "the deferred reply carries the new map index"
    );
    assert!(controller.view().leases.granted_until(B.node) > Instant(0));
}

#[test]
fn member_that_refuses_connections_is_no_target_for_redirects() {
    let mut controller = publishing();
    apply_view(&mut controller);
    let idx = controller.view().map.idx;
    beat(&mut controller, HeartbeatMessage::Request { id: 1, idx, is_low_on_memory: false });
    assert!(controller.view().leases.has_applied(B, idx));
    controller.step(Instant(1), Input::Refused { member: B }, &mut Vec::new());
    assert!(!controller.view().leases.has_applied(B, idx));
}

/// Otherwise, a shard that has not yet seen another member take over its slot would keep serving
/// it.
#[test]
fn lease_is_valid_only_after_shards_apply_the_grantors_map() {
    let mut controller = publishing();
    let mut out = Vec::new();
    controller.step(Instant(1), Input::Tick { is_low_on_memory: false }, &mut out);
    let requested = out.iter().find_map(|output| {
        let Output::Send {
            control: Control::Beat { beat: HeartbeatMessage::Request { id, .. } },
            ..
        } = output
        else {
            return None;
        };
        Some(*id)
    });
    let (id, idx) = (requested.expect("a tick sends lease requests"), controller.view().map.idx);
    beat(&mut controller, HeartbeatMessage::Reply { id, idx });
    assert_eq!(controller.view().leases.held_until(B), Instant(0));
    apply_view(&mut controller);
    assert!(controller.view().leases.held_until(B) > Instant(0));
}

/// This happens when a virtual machine is paused together with its clock: earlier lease requests
/// are older than they appear.
#[test]
fn clock_jump_invalidates_leases() {
    let mut controller = publishing();
    apply_view(&mut controller);
    let request = |controller: &mut Controller, at| {
        let mut out = Vec::new();
        controller.step(Instant(at), Input::Tick { is_low_on_memory: false }, &mut out);
        let id_of = |output: &Output| {
            let Output::Send {
                control: Control::Beat { beat: HeartbeatMessage::Request { id, .. } },
                ..
            } = output
            else {
                return None;
            };
            Some(*id)
        };
        out.iter().find_map(id_of).expect("a tick sends lease requests")
    };
    let idx = controller.view().map.idx;
    let id = request(&mut controller, 1);
    beat(&mut controller, HeartbeatMessage::Reply { id, idx });
    assert!(controller.view().leases.held_until(B) > Instant(0));
    controller.step(Instant(2), Input::ClockJumped, &mut Vec::new());
    assert_eq!(controller.view().leases.held_until(B), Instant(0));
    beat(&mut controller, HeartbeatMessage::Reply { id, idx });
    assert_eq!(
        controller.view().leases.held_until(B),
        Instant(0),
        "replies to earlier requests are ignored"
    );
    let id = request(&mut controller, 3);
    beat(&mut controller, HeartbeatMessage::Reply { id, idx });
    assert!(controller.view().leases.held_until(B) > Instant(0));
}

/// Each test must fail when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use ringhold_cluster::testing::mutants::{Rule, fails_without};

    fails_without(Rule::FenceOrder, no_lease_is_granted_while_shards_apply_a_map);
    fails_without(Rule::AppliedByShards, lease_is_valid_only_after_shards_apply_the_grantors_map);
}
