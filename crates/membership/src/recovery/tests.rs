//! Tests of the verdicts. Node N is called `nN`, has the address and nonce N and the Raft id 10 +
//! N.

use std::sync::Arc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::{BootstrapParams, ClusterId, Settings};
use ringhold_cluster::meta::membership::{Membership, RaftId};
use ringhold_types::id::{Incarnation, MapIdx, NodeId};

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
    seeds: Seeds,
    is_disposable: bool,
}

impl Case {
    /// Node 1 of `count`, in a cache without directories whose leases have ended.
    fn new(count: u32, findings: impl FnOnce(&Map) -> Vec<Finding>) -> Self {
        let map = map_of(count);
        let own = member_status(&map, 1);
        Self {
            findings: findings(&map),
            map,
            own,
            long_silent: Vec::new(),
            seeds: Seeds::default(),
            is_disposable: true,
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
        let Self { map, own, findings, long_silent, seeds, is_disposable } = self;
        Census { map, own, state, findings, long_silent, seeds, is_disposable: *is_disposable }
            .verdict()
    }
}

fn empty_restart() -> Verdict {
    Verdict::RestartEmpty { gone: vec![member(2), member(3)] }
}

#[test]
fn cache_restarts_empty_once_no_survivor_forbids_it() {
    assert_eq!(Case::two_restarted().verdict(), Some(empty_restart()));
    assert_eq!(Case::two_restarted().own(|state| state.forbids_reset = true).verdict(), None);
    let case = Case::new(4, |map| {
        let fourth = with(member_status(map, 4), |state| state.forbids_reset = true);
        vec![at(2, restarted(map, 2)), at(3, restarted(map, 3)), at(4, fourth)]
    });
    assert_eq!(case.verdict(), None);
}

#[test]
fn any_other_cluster_waits_for_the_operator() {
    let mut case = Case { is_disposable: false, ..Case::two_restarted() };
    assert_eq!(case.verdict(), Some(Verdict::AwaitOperator));
    case.seeds.is_forced = true;
    assert_eq!(case.verdict(), Some(Verdict::AwaitOperator), "a survivor has replicas");

    case.own = with(NodeStatus { nonce: 101, ..case.own }, |state| state.member = None);
    let gone = [1, 2, 3].map(member).to_vec();
    assert_eq!(case.verdict(), Some(Verdict::RestartEmpty { gone }));
    case.seeds.is_forced = false;
    assert_eq!(case.verdict(), Some(Verdict::AwaitOperator));
}

#[test]
fn voter_that_may_return_with_its_log_prevents_a_restart() {
    let down = Case::new(3, |map| vec![at(2, restarted(map, 2)), finding(3, Reply::Refused)]);
    assert_eq!(down.verdict(), None);
    let with_log = |map: &Map| NodeStatus { raft_id: RaftId(13), ..restarted(map, 3) };
    assert_eq!(
        Case::new(3, |map| vec![at(2, restarted(map, 2)), at(3, with_log(map))]).verdict(),
        None
    );
}

#[test]
fn member_that_may_still_run_prevents_a_restart() {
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
    assert_eq!(with_fourth(|map| at(4, member_status(map, 4))), Some(empty_restart()));
}

#[test]
fn member_that_refuses_may_serve_behind_a_firewall_until_its_lease_has_ended() {
    let findings = |map: &Map| {
        vec![at(2, restarted(map, 2)), at(3, restarted(map, 3)), finding(4, Reply::Refused)]
    };
    let mut case = Case::new(4, findings);
    assert_eq!(case.verdict(), None);
    case.long_silent = vec![member(4)];
    let gone = [2, 3, 4].map(member).to_vec();
    assert_eq!(case.verdict(), Some(Verdict::RestartEmpty { gone }));
}

#[test]
fn only_the_first_survivor_starts_the_new_log() {
    let mut case = Case::new(4, |map| {
        let first = member_status(map, 1);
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
    assert_eq!(case.verdict(), Some(empty_restart()));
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
fn survivor_leaves_it_to_the_operator_if_its_peers_have_formed_another_cluster() {
    let case = Case::new(3, |_| vec![at(2, stranger(2, 2)), at(3, stranger(3, 2))]);
    assert_eq!(case.verdict(), None);
}
