//! Tests of the verdicts. Node N is called `nN`, has the address and nonce N and the Raft id 10 +
//! N.

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, NodeState, Registration};
use ringhold_cluster::map::{BootstrapParams, ClusterId, Settings};
use ringhold_cluster::meta::membership::{Membership, RaftId};
use ringhold_types::id::{Incarnation, MapIdx, NodeId};
use ringhold_types::node::Weight;
use ringhold_types::time::Now;

use super::*;
use crate::survey::{LogState, Reply, Stage};

const OURS: ClusterId = ClusterId(5);
const THEIRS: ClusterId = ClusterId(9);

pub(crate) fn name(node: u32) -> NodeName {
    NodeName::new(&format!("n{node}")).expect("the name is valid")
}

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

/// Returns the map of nodes 1 to `count`, in which node 1 holds every slot.
pub(crate) fn map_of(count: u32) -> Map {
    let announced =
        |node: u32| Registration::of(node.into(), u64::from(10 + node), &node.to_string());
    let params =
        BootstrapParams { cluster: OURS, hash_seed: 1, settings: Settings::DEFAULT, slots: 4 };
    let mut map = Map::bootstrap(params, name(1), announced(1));
    for node in 2..=count {
        let (after, announced) = (Incarnation(0), Box::new(announced(node)));
        let register = Command::Register { name: name(node), after, announced };
        map.apply(MapIdx(map.idx.0 + 1), 1, &[register]);
    }
    map
}

/// Returns the status of a leaderless member. Nodes 1 to 3 are the voters.
pub(crate) fn member_status(map: &Map, node: u32) -> NodeStatus {
    let membership =
        Membership { voters: [11, 12, 13].map(RaftId).to_vec(), ..Membership::default() };
    let state = ClusterState {
        address: Arc::from(node.to_string()),
        cluster: map.cluster,
        map_idx: map.idx,
        node_next: map.node_next(),
        member: Some(member(node)),
        has_lease: true,
        log: (node <= 3).then_some(LogState { idx: map.idx, membership }),
        seeds_hash: Some(1),
        ..ClusterState::default()
    };
    let stage = Stage::Running { state: Box::new(state) };
    NodeStatus {
        name: name(node),
        nonce: node.into(),
        raft_id: RaftId(u64::from(10 + node)),
        stage,
    }
}

fn with(mut status: NodeStatus, change: impl FnOnce(&mut ClusterState)) -> NodeStatus {
    let Stage::Running { state } = &mut status.stage else { panic!("the process is starting") };
    change(state);
    status
}

/// Returns the status of a new process of `node` that has no log and is not a member.
fn restarted(map: &Map, node: u32) -> NodeStatus {
    let status = NodeStatus { nonce: 100, raft_id: RaftId(100), ..member_status(map, node) };
    with(status, |state| (state.member, state.log) = (None, None))
}

/// Returns the status of `node` as a member of another cluster that has had `size` nodes.
fn stranger(node: u32, size: u32) -> NodeStatus {
    let status =
        NodeStatus { nonce: 100, raft_id: RaftId(100), ..member_status(&map_of(size), node) };
    with(status, |state| (state.cluster, state.has_leader) = (THEIRS, true))
}

pub(crate) fn finding(address: u32, reply: Reply) -> Finding {
    let address: Arc<str> = Arc::from(address.to_string());
    Finding { target: Arc::clone(&address), address, reply }
}

fn at(address: u32, status: NodeStatus) -> Finding {
    let is_foreign = status.state().is_some_and(|state| state.cluster == THEIRS);
    finding(address, Reply::Status { status, map: is_foreign.then(|| Arc::new(map_of(3))) })
}

struct Case {
    map: Map,
    own: NodeStatus,
    findings: Vec<Finding>,
    long_silent: Vec<Member>,
    recalled_by: Vec<ClusterId>,
}

impl Case {
    /// Node 1 of `count`, which saw nodes 2 and 3 exit.
    fn new(count: u32, findings: impl FnOnce(&Map) -> Vec<Finding>) -> Self {
        let map = map_of(count);
        let own =
            with(member_status(&map, 1), |it| it.witnessed_exits = vec![member(2), member(3)]);
        Self {
            findings: findings(&map),
            map,
            own,
            long_silent: Vec::new(),
            recalled_by: Vec::new(),
        }
    }

    fn two_restarted() -> Self {
        Self::new(3, |map| vec![at(2, restarted(map, 2)), at(3, restarted(map, 3))])
    }

    fn own(self, change: impl FnOnce(&mut ClusterState)) -> Self {
        Self { own: with(self.own, change), ..self }
    }

    fn verdict(&self) -> Option<Verdict> {
        let state = self.own.state().expect("the process is running");
        let may_bootstrap = state.seeds_hash.is_some();
        let evidence = MergeEvidence { may_bootstrap, recalled_by: &self.recalled_by };
        let Self { map, own, findings, long_silent, .. } = self;
        Census { map, own, state, findings, long_silent, evidence }.verdict()
    }
}

fn takeover(replicas: Replicas) -> Verdict {
    Verdict::TakeOver { gone: vec![member(2), member(3)], replicas }
}

fn merge(address: &str) -> Verdict {
    Verdict::Merge { address: Arc::from(address) }
}

#[test]
fn survivor_that_saw_the_voters_exit_keeps_its_replicas() {
    assert_eq!(Case::two_restarted().verdict(), Some(takeover(Replicas::Kept)));
}

#[test]
fn survivor_that_was_out_of_contact_discards_its_replicas_after_its_lease() {
    let mut case = Case::two_restarted().own(|state| state.witnessed_exits = vec![member(2)]);
    assert_eq!(case.verdict(), None);
    case = case.own(|state| state.has_lease = false);
    assert_eq!(case.verdict(), Some(takeover(Replicas::Discarded)));
    case.map.settings.is_auto_reset = false;
    assert_eq!(case.verdict(), None, "the operator has asked to decide about resets");
}

#[test]
fn voter_that_may_return_with_its_log_prevents_a_takeover() {
    let down = Case::new(3, |map| vec![at(2, restarted(map, 2)), finding(3, Reply::Refused)]);
    assert_eq!(down.verdict(), None);
    let with_log = |map: &Map| NodeStatus { raft_id: RaftId(13), ..restarted(map, 3) };
    assert_eq!(
        Case::new(3, |map| vec![at(2, restarted(map, 2)), at(3, with_log(map))]).verdict(),
        None
    );
}

#[test]
fn member_that_may_still_run_prevents_a_takeover() {
    let voters = |map: &Map| vec![at(2, restarted(map, 2)), at(3, restarted(map, 3))];
    let with_fourth = |fourth: fn(&Map) -> Finding| {
        Case::new(4, |map| [voters(map), vec![fourth(map)]].concat()).verdict()
    };
    assert_eq!(with_fourth(|_| finding(4, Reply::Unresponsive)), None);
    assert_eq!(
        with_fourth(|map| at(4, with(member_status(map, 4), |it| it.has_leader = true))),
        None
    );
    assert_eq!(with_fourth(|map| at(4, with(member_status(map, 4), |it| it.map_idx.0 += 1))), None);
    assert_eq!(with_fourth(|map| at(4, member_status(map, 4))), Some(takeover(Replicas::Kept)));
}

#[test]
fn member_that_refuses_may_serve_behind_a_firewall_until_its_lease_has_ended() {
    let findings = |map: &Map| {
        vec![at(2, restarted(map, 2)), at(3, restarted(map, 3)), finding(4, Reply::Refused)]
    };
    let mut case = Case::new(4, findings).own(|state| state.has_lease = false);
    assert_eq!(case.verdict(), None);
    case.long_silent = vec![member(4)];
    let gone = [2, 3, 4].map(member).to_vec();
    assert_eq!(case.verdict(), Some(Verdict::TakeOver { gone, replicas: Replicas::Discarded }));
}

#[test]
fn only_the_first_survivor_takes_over() {
    let mut case = Case::new(4, |map| {
        let first =
            with(member_status(map, 1), |it| it.witnessed_exits = vec![member(2), member(3)]);
        vec![at(1, first), at(2, restarted(map, 2)), at(3, restarted(map, 3))]
    });
    case.own = member_status(&case.map, 4);
    assert_eq!(case.verdict(), None);
}

#[test]
fn voters_that_restart_elsewhere_count_as_gone_only_after_a_long_silence() {
    let mut case = Case::new(3, |map| {
        let silent = [2, 3].map(|address| finding(address, Reply::Unresponsive));
        [silent.to_vec(), vec![at(22, restarted(map, 2)), at(23, restarted(map, 3))]].concat()
    });
    assert_eq!(case.verdict(), None);
    case.long_silent = vec![member(2), member(3)];
    assert_eq!(case.verdict(), Some(takeover(Replicas::Kept)));
}

#[test]
fn joiner_looks_again_if_only_other_joiners_have_its_map() {
    let mut case = Case::new(3, |map| vec![at(2, restarted(map, 2)), finding(3, Reply::Refused)]);
    case.own = restarted(&case.map, 1);
    assert_eq!(case.verdict(), Some(Verdict::Rediscover));
    case.findings.push(at(3, member_status(&case.map, 3)));
    assert_eq!(case.verdict(), None);
}

#[test]
fn cluster_of_several_nodes_merges_only_if_the_seeds_lead_both_ways() {
    let verdict = |size, ours: &[ClusterId], theirs: &[ClusterId]| {
        let other = with(stranger(7, size), |state| state.found_at_seeds = theirs.to_vec());
        let case = Case::new(2, |_| vec![at(7, other)]);
        case.own(|it| (it.has_leader, it.found_at_seeds) = (true, ours.to_vec())).verdict()
    };
    assert_eq!(verdict(3, &[THEIRS], &[OURS]), Some(merge("7")));
    assert_eq!(verdict(3, &[THEIRS], &[]), None);
    assert_eq!(verdict(3, &[], &[OURS]), None);
    assert_eq!(verdict(2, &[THEIRS], &[OURS]), None, "of two equal clusters the older one stays");
}

#[test]
fn node_moved_to_another_cluster_on_purpose_causes_no_merge() {
    // Node 2 was restarted with the seeds of a larger cluster.
    let left_behind = Case::new(3, |_| vec![at(2, stranger(2, 5))]);
    assert_eq!(left_behind.own(|state| state.has_leader = true).verdict(), None);
    // Or of a smaller one, and its old cluster recalls it.
    let mut moved = Case::new(2, |_| vec![at(7, stranger(7, 5))]);
    moved.own = with(member_status(&moved.map, 2), |state| state.has_leader = true);
    moved.recalled_by = vec![THEIRS];
    assert_eq!(moved.verdict(), None);
}

#[test]
fn recalled_first_node_merges_and_the_nodes_that_joined_it_follow() {
    let mut first = Case::new(2, |_| vec![at(7, stranger(7, 3))])
        .own(|state| (state.has_leader, state.seeds_hash) = (true, None));
    assert_eq!(first.verdict(), None);
    first.recalled_by = vec![THEIRS];
    assert_eq!(first.verdict(), Some(merge("7")));

    let watching = with(stranger(7, 3), |state| state.recalled_at_seeds = vec![OURS]);
    (first.findings, first.recalled_by) = (vec![at(7, watching)], Vec::new());
    assert_eq!(first.verdict(), Some(merge("7")), "the node restarted at another address");

    let merged = with(stranger(1, 3), |state| state.abandoned = Some(OURS));
    let mut second = Case::new(2, |_| vec![at(1, merged)]);
    second.own = member_status(&second.map, 2);
    assert_eq!(second.verdict(), Some(merge("1")));
}

#[test]
fn survivor_joins_the_cluster_that_its_restarted_peers_have_formed() {
    let case = Case::new(3, |_| vec![at(2, stranger(2, 2)), at(3, stranger(3, 2))]);
    let verdict = case.own(|state| state.found_at_seeds = vec![THEIRS]).verdict();
    assert!(matches!(verdict, Some(Verdict::Merge { .. })), "{verdict:?}");
}

#[test]
fn removed_node_keeps_the_cluster_that_it_has_started_since() {
    let mut theirs = map_of(3);
    let remove =
        Command::SetNode { node: NodeId(1), state: NodeState::Leaving, weight: Weight::ONE };
    theirs.apply(MapIdx(9), 1, &[remove]);
    let reply = Reply::Status { status: stranger(2, 3), map: Some(Arc::new(theirs)) };
    let mut case = Case::new(1, |_| vec![finding(2, reply)])
        .own(|state| (state.has_leader, state.seeds_hash) = (true, None));
    case.recalled_by = vec![THEIRS];
    assert_eq!(case.verdict(), None);
}

#[test]
fn cluster_with_a_random_id_counts_as_older_than_any_with_a_timed_one() {
    let timed = |unix_micros| ClusterId::new(Now { unix_micros, ..Now::default() }, u128::MAX);
    assert!(ClusterId(0xA637 << 112) < timed(0) && timed(0) < timed(1000));
}
