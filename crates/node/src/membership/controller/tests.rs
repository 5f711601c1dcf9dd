//! Scripted tests of the controller.

mod sick;

use std::sync::Arc;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::failover::Suspicions;
use ringhold_cluster::failover::detector::Beat;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{Announcement, NodeName, NodeState};
use ringhold_cluster::map::{ClusterId, FOUNDER, Founding, Map, Settings};
use ringhold_cluster::meta::membership::{Change, Membership, RaftId};
use ringhold_cluster::meta::message::{Body, MetaMessage};
use ringhold_cluster::meta::{Durability, MetaLog};
use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
use ringhold_types::node::Weight;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Instant;

use super::voters::{Candidate, Presence, changes};
use super::{Controller, Dialled, Identity, Input, Output, Sender};
use crate::membership::peers::Call;

fn name(text: &str) -> NodeName {
    NodeName::new(text).expect("the name is valid")
}

fn register(text: &str, after: u32, nonce: u128) -> Command {
    let announced = Box::new(Announcement::of(nonce, 7, text));
    Command::Register { name: name(text), after: Incarnation(after), announced }
}

/// Returns the map of a newly bootstrapped single-node cluster.
fn founded() -> Map {
    let founding = Founding {
        cluster: ClusterId(1),
        hash_seed: 1,
        settings: Settings::STANDARD,
        slots: SLOTS,
    };
    Map::founded(founding, name("a"), Announcement::of(1, 7, "a"))
}

/// Returns the controller of a process that has received `map` but is not registered.
fn joining(map: &Map) -> Controller {
    let identity = Identity {
        name: name("j"),
        announced: Announcement::of(9, 9, "j"),
        seed: 1,
        durability: Durability::Memory,
    };
    let mut core = Controller::join(Instant(0), identity);
    tell(&mut core, Control::MapWhole { map: Arc::new(map.clone()) });
    core
}

fn tell(core: &mut Controller, control: Control) -> Vec<Output> {
    let mut out = Vec::new();
    let input = Input::Received { from: Sender::Stranger(1), control };
    core.step(Instant(1), input, &mut out);
    out
}

fn told_leader(core: &mut Controller, term: u64, leader: Member) -> Option<Member> {
    tell(core, Control::LeaderIs { term, leader });
    core.leader()
}

const AGAIN: Member = Member { node: FOUNDER.node, incarnation: Incarnation(2) };

#[test]
fn a_leader_that_registers_anew_is_known_by_its_new_incarnation_in_the_same_term() {
    let mut core = joining(&founded());
    assert_eq!(told_leader(&mut core, 4, FOUNDER), Some(FOUNDER));
    assert_eq!(told_leader(&mut core, 4, AGAIN), Some(AGAIN));
    assert_eq!(
        told_leader(&mut core, 4, FOUNDER),
        Some(AGAIN),
        "the old incarnation must not replace the new one"
    );
}

#[test]
fn nobody_follows_a_leader_that_the_map_knows_for_dead() {
    let mut map = founded();
    let mut core = joining(&map);
    assert_eq!(told_leader(&mut core, 4, FOUNDER), Some(FOUNDER));
    map.apply(MapIdx(2), 4, &[register("a", 1, 2)]);
    tell(&mut core, Control::MapWhole { map: Arc::new(map) });
    assert_eq!(core.leader(), None);
    assert_eq!(told_leader(&mut core, 5, FOUNDER), None);
    assert_eq!(told_leader(&mut core, 4, AGAIN), Some(AGAIN));
}

#[test]
fn members_are_told_nothing_that_they_would_not_believe() {
    let mut core = joining(&founded());
    tell(&mut core, Control::LeaderIs { term: 4, leader: FOUNDER });
    for question in [Control::WhoLeads, Control::MapAsk { have: MapIdx(0) }] {
        let mut out = Vec::new();
        let input = Input::Received { from: Sender::Member(FOUNDER), control: question.clone() };
        core.step(Instant(1), input, &mut out);
        assert!(out.is_empty(), "an unregistered process must not reply to members: {out:?}");
        assert_eq!(tell(&mut core, question).len(), 1, "unregistered senders get a reply");
    }
}

#[test]
fn who_is_no_member_yet_passes_no_order_on() {
    let mut core = joining(&founded());
    tell(&mut core, Control::LeaderIs { term: 4, leader: FOUNDER });
    let mut out = Vec::new();
    let command = Command::DeclareDead { member: FOUNDER, term: None };
    core.step(Instant(1), Input::Operate { command }, &mut out);
    assert!(out.is_empty(), "the leader would treat this as a protocol violation: {out:?}");
}

#[test]
fn a_voter_that_is_no_longer_one_is_not_heard_and_breaks_no_rule() {
    let mut core = leading();
    let me = core.log().map(MetaLog::raft_id).expect("the leader has a log");
    let mut say = |from: RaftId, to: RaftId| {
        let body = Body::HeartbeatAnswer { commit: 0, read: None };
        let message = Box::new(MetaMessage { to, from, term: 1, body });
        let mut out = Vec::new();
        let input =
            Input::Received { from: Sender::Voter(from), control: Control::Raft { message } };
        core.step(Instant(1), input, &mut out);
        out.iter().any(|output| matches!(output, Output::Misbehaved { .. }))
    };
    assert!(!say(RaftId(77), me));
    assert!(say(RaftId(77), RaftId(78)), "a message for another Raft id is a violation");
}

/// Asserts the voter changes for a cluster in which each letter is a node. An uppercase letter is a
/// node that is gone. Nodes `u` to `w` share one zone, and `x` to `z` share another.
fn voters_become(voters: &str, learners: &str, candidates: &str, expected: &[Change]) {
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
            presence: if is_there { Presence::Heard } else { Presence::Gone },
            is_caught_up: is_there,
        }
    };
    let candidates: Vec<Candidate<'_>> = candidates.chars().map(candidate).collect();
    assert_eq!(changes(&membership, &candidates, 0), expected, "{voters} {learners}");
}

fn add(id: char) -> Change {
    Change::AddVoter { id: RaftId(id.into()) }
}

fn learn(id: char) -> Change {
    Change::AddLearner { id: RaftId(id.into()) }
}

fn remove(id: char) -> Change {
    Change::Remove { id: RaftId(id.into()) }
}

#[test]
fn voters_become_three_when_there_are_three_nodes() {
    voters_become("a", "", "ab", &[]);
    voters_become("a", "", "abc", &[learn('b')]);
    voters_become("a", "b", "abc", &[learn('c')]);
    voters_become("a", "bc", "abc", &[add('b'), add('c')]);
    voters_become("abc", "", "abcdef", &[]);
    voters_become("abc", "", "abcdefg", &[learn('d')]);
    voters_become("abc", "de", "abcdefg", &[add('d'), add('e')]);
}

#[test]
fn a_voter_that_is_gone_keeps_its_place_until_another_has_caught_up() {
    voters_become("abc", "", "aBC", &[]);
    voters_become("abc", "", "abC", &[]);
    voters_become("abc", "", "abCd", &[learn('d')]);
    voters_become("abc", "d", "abCd", &[add('d'), remove('c')]);
    voters_become("abc", "d", "aBCd", &[add('d'), remove('b')]);
    voters_become("abcde", "f", "abCDefg", &[add('f'), remove('c')]);
}

/// The third node of three is repeatedly killed and replaced under a new name. The abandoned names
/// must not count toward the cluster size.
#[test]
fn nodes_that_are_gone_do_not_make_voters_five() {
    voters_become("abc", "", "abcDEFGHI", &[]);
    voters_become("abc", "", "abCDEFGHi", &[learn('i')]);
    voters_become("abc", "i", "abCDEFGHi", &[add('i'), remove('c')]);
}

#[test]
fn of_five_voters_three_remain_when_no_more_nodes_are_there() {
    voters_become("abcde", "", "abcdEFG", &[]);
    voters_become("abcde", "", "abcDEFG", &[remove('d'), remove('e')]);
}

#[test]
fn voters_become_fewer_only_for_nodes_that_leave() {
    voters_become("abc", "", "ab", &[remove('c'), remove('b')]);
    voters_become("abcde", "", "abcdef", &[remove('d'), remove('e')]);
}

#[test]
fn voters_are_spread_over_zones() {
    voters_become("u", "", "uvx", &[learn('x')]);
    voters_become("uxa", "", "uvxAb", &[learn('b')]);
    voters_become("uvw", "", "uvw", &[]);
    voters_become("uvw", "", "uvwx", &[learn('x')]);
    voters_become("uvw", "x", "uvwx", &[add('x'), remove('w')]);
    voters_become("uvx", "", "uvwxyz", &[]);
    voters_become("uvx", "a", "uvwxa", &[add('a'), remove('v')]);
    voters_become("uxa", "", "uvwxyab", &[learn('b')]);
}

/// Returns whether the leader registers a second process under the name `b` when probing the
/// current holder ends with `outcome`.
fn takes_name(raft_id: u64, outcome: Dialled) -> bool {
    let mut core = leading();
    admit(&mut core, "b", 2);
    let announced = Box::new(Announcement::of(3, raft_id, "elsewhere"));
    let command = Command::Register { name: name("b"), after: Incarnation(1), announced };
    tell(&mut core, Control::Propose { command, accused: None });
    core.step(Instant(2), Input::Dialled { member: B, outcome }, &mut Vec::new());
    !core.map().is_alive(B)
}

#[test]
fn who_has_the_directory_of_a_silent_member_takes_its_name_at_once() {
    assert!(takes_name(7, Dialled::Silent));
    assert!(!takes_name(8, Dialled::Silent), "the holder may only be partitioned");
    assert!(!takes_name(7, Dialled::Answered { nonce: 2 }), "the directory was copied");
}

#[test]
fn a_member_says_when_it_acts_on_the_need_of_a_metadata_lease() {
    let mut core = leading();
    for is_auto_reset in [false, true] {
        let settings = Settings { is_auto_reset, ..Settings::STANDARD };
        core.step(
            Instant(1),
            Input::Operate { command: Command::SetCluster { settings } },
            &mut Vec::new(),
        );
    }
    core.step(Instant(100_000_000), Input::Tick { is_short: false }, &mut Vec::new());
    assert!(!core.map().is_leased(FOUNDER), "the shards have not applied the setting yet");
    while core.view().map.idx < core.map().idx {
        act(&mut core);
    }
    act(&mut core);
    core.step(Instant(200_000_000), Input::Tick { is_short: false }, &mut Vec::new());
    assert!(core.map().is_leased(FOUNDER));
}

#[test]
fn a_learner_that_is_gone_makes_room() {
    voters_become("abc", "d", "abcD", &[remove('d')]);
    voters_become("abc", "d", "abc", &[remove('d')]);
}

/// Registers a node named `text` in the cluster that `core` leads.
fn admit(core: &mut Controller, text: &str, nonce: u128) {
    let mut out = Vec::new();
    let input = Input::Operate { command: register(text, 0, nonce) };
    core.step(Instant(1), input, &mut out);
}

/// Runs `ticks` ticks and returns the recalled nodes in order.
fn called(core: &mut Controller, from: u64, ticks: u64) -> Vec<u32> {
    let mut out = Vec::new();
    for tick in 0..ticks {
        core.step(Instant(from + tick * 10_000), Input::Tick { is_short: false }, &mut out);
    }
    let nodes = out
        .iter()
        .filter_map(|output| if let Output::Call { node } = output { Some(node.0) } else { None });
    nodes.collect()
}

/// Returns the controller of a node that has bootstrapped a cluster and leads it.
fn leading() -> Controller {
    let identity = Identity {
        name: name("a"),
        announced: Announcement::of(1, 7, "a"),
        seed: 1,
        durability: Durability::Memory,
    };
    let settings = Settings::STANDARD;
    let founding = Founding { cluster: ClusterId(1), hash_seed: 1, settings, slots: SLOTS };
    Controller::found(Instant(0), identity, founding, &mut Vec::new())
}

#[test]
fn nodes_that_are_gone_are_called_in_turn() {
    let mut core = leading();
    ["b", "c", "d"].into_iter().zip(2..).for_each(|(name, nonce)| admit(&mut core, name, nonce));
    assert_eq!(called(&mut core, 10_000, 3), [], "no node is missing");
    for node in [2, 4] {
        let member = Member { node: NodeId(node), incarnation: Incarnation(1) };
        // Include the term, as the leader does in its own declarations.
        let term = core.log().map(MetaLog::term);
        let command = Command::DeclareDead { member, term };
        core.step(Instant(50_000), Input::Operate { command }, &mut Vec::new());
    }
    assert_eq!(called(&mut core, 60_000, 5), [2, 4, 2, 4, 2]);
}

#[test]
fn only_who_is_alone_and_has_the_name_follows_a_call() {
    let mut core = leading();
    let call = |name_: &str, cluster| Call {
        cluster: ClusterId(cluster),
        name: name(name_),
        peers: vec!["b".into()],
    };
    assert!(core.may_follow(&call("a", 2)));
    assert!(!core.may_follow(&call("b", 2)), "the recall is for another name");
    assert!(!core.may_follow(&call("a", 1)), "the recall is from the node's own cluster");
    admit(&mut core, "b", 2);
    assert!(!core.may_follow(&call("a", 2)), "the cluster has another member");
}

const B: Member = Member { node: NodeId(2), incarnation: Incarnation(1) };

/// Reports that the shards have applied the newest view of `core`.
fn act(core: &mut Controller) -> Vec<Output> {
    let mut out = Vec::new();
    core.step(Instant(1), Input::Applied { idx: core.view().map.idx }, &mut out);
    out
}

/// When the first of two nodes drains, the second must become a voter. If its process ended before
/// it had persisted anything, it would restart with a new Raft id, and a two-voter quorum would be
/// lost.
#[test]
fn who_has_acknowledged_nothing_of_the_log_gets_no_vote() {
    let mut core = leading();
    let mine = core.log().map(MetaLog::raft_id).expect("the leader has a log");
    let announced = Box::new(Announcement::of(2, 8, "b"));
    let state = NodeState::Draining;
    let commands = [
        Command::Register { name: name("b"), after: Incarnation(0), announced },
        Command::SetNode { node: FOUNDER.node, state, weight: Weight::ONE },
    ];
    for command in commands {
        core.step(Instant(1), Input::Operate { command }, &mut Vec::new());
    }
    for tick in 1..100 {
        let now = Instant(tick * 10_000_000);
        let control =
            Control::MetaBeat { id: tick, unheard: Suspicions::default(), have: MapIdx(0) };
        core.step(now, Input::Received { from: Sender::Member(B), control }, &mut Vec::new());
        core.step(now, Input::Tick { is_short: false }, &mut Vec::new());
    }
    let membership = core.log().expect("the leader has a log").membership();
    assert_eq!((&membership.voters, &membership.learners), (&vec![mine], &vec![RaftId(8)]));
}

/// Returns a leader with a second member, `b`, whose shards have not yet applied the map that adds
/// a third.
fn publishing() -> Controller {
    let mut core = leading();
    act(&mut core);
    admit(&mut core, "b", 2);
    act(&mut core);
    admit(&mut core, "c", 3);
    assert_eq!(core.view().map.members().count(), 3);
    core
}

fn beat(core: &mut Controller, beat: Beat) -> Vec<Output> {
    let mut out = Vec::new();
    let input = Input::Received { from: Sender::Member(B), control: Control::Beat { beat } };
    core.step(Instant(1), input, &mut out);
    out
}

/// A shard that has already computed its fence would miss a lease granted now, and the lease holder
/// would not learn of the new map.
#[test]
fn nothing_is_granted_while_shards_learn_of_a_map() {
    let mut core = publishing();
    let ask = Beat::Ask { id: 1, idx: MapIdx(1), is_short: false };
    assert!(beat(&mut core, ask).is_empty());
    assert_eq!(core.view().leases.granted_until(B.node), Instant(0));
    let newest = core.view().map.idx;
    let is_answer = |output: &Output| {
        let answer = Beat::Answer { id: 1, idx: newest };
        matches!(output, Output::Send { control: Control::Beat { beat }, .. } if *beat == answer)
    };
    assert!(act(&mut core).iter().any(is_answer), "the deferred reply carries the new map index");
    assert!(core.view().leases.granted_until(B.node) > Instant(0));
}

/// Otherwise, a shard that has not yet seen another member take over its slot would keep serving
/// it.
#[test]
fn a_lease_of_who_knows_a_newer_map_counts_when_the_shards_know_it() {
    let mut core = publishing();
    let mut out = Vec::new();
    core.step(Instant(1), Input::Tick { is_short: false }, &mut out);
    let asked = out.iter().find_map(|output| {
        let Output::Send { control: Control::Beat { beat: Beat::Ask { id, .. } }, .. } = output
        else {
            return None;
        };
        Some(*id)
    });
    let (id, idx) = (asked.expect("a tick sends lease requests"), core.view().map.idx);
    beat(&mut core, Beat::Answer { id, idx });
    assert_eq!(core.view().leases.held_until(B), Instant(0));
    act(&mut core);
    assert!(core.view().leases.held_until(B) > Instant(0));
}

/// This happens when a virtual machine is paused together with its clock: earlier lease requests
/// are older than they appear.
#[test]
fn who_cannot_trust_its_clock_earns_its_leases_anew() {
    let mut core = publishing();
    act(&mut core);
    let ask = |core: &mut Controller, at| {
        let mut out = Vec::new();
        core.step(Instant(at), Input::Tick { is_short: false }, &mut out);
        let id_of = |output: &Output| {
            let Output::Send { control: Control::Beat { beat: Beat::Ask { id, .. } }, .. } = output
            else {
                return None;
            };
            Some(*id)
        };
        out.iter().find_map(id_of).expect("a tick sends lease requests")
    };
    let idx = core.view().map.idx;
    let id = ask(&mut core, 1);
    beat(&mut core, Beat::Answer { id, idx });
    assert!(core.view().leases.held_until(B) > Instant(0));
    core.step(Instant(2), Input::ClockJumped, &mut Vec::new());
    assert_eq!(core.view().leases.held_until(B), Instant(0));
    beat(&mut core, Beat::Answer { id, idx });
    assert_eq!(
        core.view().leases.held_until(B),
        Instant(0),
        "replies to earlier requests are ignored"
    );
    let id = ask(&mut core, 3);
    beat(&mut core, Beat::Answer { id, idx });
    assert!(core.view().leases.held_until(B) > Instant(0));
}

/// Each test must fail when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use ringhold_cluster::testing::mutants::{Rule, fails_without};

    fails_without(Rule::FenceOrder, nothing_is_granted_while_shards_learn_of_a_map);
    fails_without(
        Rule::AppliedByShards,
        a_lease_of_who_knows_a_newer_map_counts_when_the_shards_know_it,
    );
}
