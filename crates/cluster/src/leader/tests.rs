//! Tests of the leader: declaring members dead, arbitrating failure reports, and migrating slots.

mod load;

use std::collections::BTreeSet;

use ringhold_types::id::{Incarnation, MapIdx, Member, NodeId};
use ringhold_types::node::Weight;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use super::target::{Goal, Progress};
use super::{Lead, LeadOut, MigrationOrder};
use crate::failover::Suspicions;
use crate::failover::arbiter::HOLD;
use crate::failover::detector::DETECT;
use crate::failover::proposer::{FailoverProposer, RIGHT};
use crate::map::command::{Batch, Command};
use crate::map::node::{Announcement, NodeName, NodeState};
use crate::map::slot_set::SlotSet;
use crate::map::{ClusterId, FOUNDER, Founding, Map, Settings};
use crate::replication::Want;
use crate::timing::{HEARTBEAT_PERIOD, META_DEAD};

const TERM: u64 = 3;
const TICK: Duration = Duration::from_millis(10);

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(1) }
}

fn announced(nonce: u32) -> Announcement {
    Announcement::of(u128::from(nonce), u64::from(nonce), "peer")
}

/// A leader with its map and a simulated clock.
struct Led {
    map: Map,
    lead: Lead,
    now: Instant,
}

impl Led {
    fn of(nodes: u32) -> Self {
        Self::with_slots(nodes, SLOTS)
    }

    fn with_slots(nodes: u32, slots: u16) -> Self {
        let settings = Settings::STANDARD;
        let founding = Founding { cluster: ClusterId(1), hash_seed: 1, settings, slots };
        let name = |node: u32| NodeName::new(&format!("n{node}")).expect("valid name");
        let mut map = Map::founded(founding, name(1), announced(1));
        for node in 2..=nodes {
            let (name, announced) = (name(node), Box::new(announced(node)));
            let register = Command::Register { name, after: Incarnation(0), announced };
            map.apply(MapIdx(map.idx.0 + 1), TERM, &[register]);
        }
        let now = Instant(1_000_000_000);
        Self { map, lead: Lead::new(now, FOUNDER, TERM), now }
    }

    fn apply(&mut self, command: Command) {
        self.map.apply(MapIdx(self.map.idx.0 + 1), TERM, &[command]);
        self.map.check_invariants();
    }

    /// Advances time while the members in `heard` send heartbeats. Returns the leader's output.
    fn pass(&mut self, time: Duration, heard: &[Member]) -> LeadOut {
        let told: Vec<_> = heard.iter().map(|member| (member.node.0, &[][..])).collect();
        self.listen(time, &told)
    }

    /// Advances time while the given nodes send heartbeats that list their suspects. Returns the
    /// leader's output.
    fn listen(&mut self, time: Duration, told: &[(u32, &[u32])]) -> LeadOut {
        let end = self.now.after(time);
        let mut out = LeadOut::default();
        while self.now < end {
            self.now = self.now.after(TICK);
            for &(node, suspects) in told {
                let suspects = suspects.iter().copied().map(member).collect();
                let unheard = Suspicions { suspects, around: Vec::new() };
                self.lead.hear(self.now, (member(node), unheard), &self.map, &mut out);
            }
            self.lead.tick(self.now, &self.map, BTreeSet::new, &mut out);
        }
        out
    }

    /// Returns whether the leader lets `by` take over from `accused` within one second, while the
    /// given nodes report their suspects.
    fn grants(&mut self, (by, accused): (u32, u32), told: &[(u32, &[u32])]) -> bool {
        let batch = Batch { slots: SlotSet::all(), as_of: self.map.idx };
        let command = Command::TakeOver { batch, by: member(by) };
        let mut out = LeadOut::default();
        let pair = (member(by), member(accused));
        self.lead.accuse(self.now, pair, command.clone(), (&self.map, &mut out));
        out.commands.extend(self.listen(Duration::from_secs(1), told).commands);
        out.commands.contains(&command)
    }

    /// Carries out the leader's output until there is none left. Returns the number of rounds.
    fn settle(&mut self, heard: &[Member]) -> usize {
        for round in 0..100 {
            let out = self.pass(Duration::from_millis(50), heard);
            if out.commands.is_empty() && out.wishes.is_empty() {
                return round;
            }
            self.obey(out);
        }
        panic!("migration did not converge");
    }

    /// Applies the leader's commands and carries out its orders as the primaries would.
    fn obey(&mut self, out: LeadOut) {
        out.commands.into_iter().for_each(|command| self.apply(command));
        self.fill(|_| true);
        for wish in out.wishes {
            let (batch, by) = (wish.batch, wish.primary);
            self.apply(match wish.want {
                Want::HandOver { to } => Command::HandOver { batch, by, to },
                Want::Remove { victim } => {
                    Command::RemoveReplica { batch, by, victim, is_planned: true }
                }
            });
        }
    }

    /// Completes the pending syncs of the selected slots.
    fn fill(&mut self, is_meant: impl Fn(Slot) -> bool) {
        let slots = self.map.slots().filter(|slot| is_meant(*slot));
        let filled = slots.flat_map(|slot| {
            let config = self.map.slot(slot);
            let by = config.primary.expect("slot has a primary");
            config.filling.iter().map(move |filling| (slot, by, *filling))
        });
        for (slot, by, filling) in filled.collect::<Vec<_>>() {
            let batch = Batch { slots: SlotSet::from_iter([slot]), as_of: self.map.idx };
            let (who, stint) = (filling.member, filling.transfer_id);
            let command = Command::AddReplica { batch, by, who, transfer_id: stint };
            self.map.apply(MapIdx(self.map.idx.0 + 1), TERM, &[command]);
        }
    }

    fn copies(&self, of: Member) -> usize {
        Slot::all().filter(|&slot| self.map.slot(slot).isr.contains(&of)).count()
    }
}

fn ends_any(out: &LeadOut) -> bool {
    out.commands.iter().any(|command| matches!(command, Command::DeclareDead { .. }))
}

#[test]
fn who_is_silent_for_long_is_declared_dead_and_nobody_sooner() {
    let mut led = Led::of(3);
    led.settle(&[FOUNDER, member(2), member(3)]);
    let heard = [FOUNDER, member(2)];
    assert!(!ends_any(&led.pass(META_DEAD - Duration::from_millis(200), &heard)));
    let out = led.pass(Duration::from_millis(350), &heard);
    let expected = Command::DeclareDead { member: member(3), term: Some(TERM) };
    assert!(out.commands.contains(&expected) && led.lead.undeclared().is_empty());
}

#[test]
fn when_many_are_silent_together_an_operator_decides() {
    let mut led = Led::of(3);
    led.settle(&[FOUNDER, member(2), member(3)]);
    let out = led.pass(META_DEAD + Duration::from_secs(1), &[FOUNDER]);
    assert!(!ends_any(&out));
    assert_eq!(led.lead.undeclared(), [member(2), member(3)]);
    led.pass(Duration::from_millis(100), &[FOUNDER, member(2), member(3)]);
    assert_eq!(led.lead.undeclared(), []);
}

/// This happens when two hosts are replaced at once, with the same names and new addresses.
#[test]
fn members_whose_names_are_claimed_are_not_too_many() {
    let mut led = Led::of(5);
    let there = [FOUNDER, member(2), member(3)];
    let mut commands = Vec::new();
    for _ in 0..160 {
        [4, 5].into_iter().for_each(|node| led.lead.note_claim(led.now, member(node)));
        commands.extend(led.pass(Duration::from_millis(100), &there).commands);
    }
    for node in [4, 5] {
        assert!(
            commands.contains(&Command::DeclareDead { member: member(node), term: Some(TERM) })
        );
    }
    led.pass(Duration::from_secs(2), &there);
    assert_eq!(led.lead.undeclared().len(), 2, "a claim expires unless it is repeated");
}

#[test]
fn who_may_serve_without_a_metadata_lease_is_left_to_an_operator() {
    let mut led = Led::of(3);
    let off = Settings { is_auto_reset: false, ..Settings::STANDARD };
    for settings in [off, Settings::STANDARD] {
        led.apply(Command::SetCluster { settings });
        assert!(!ends_any(&led.pass(META_DEAD + Duration::from_secs(1), &[FOUNDER, member(2)])));
        assert_eq!(led.lead.undeclared(), [member(3)]);
    }
}

#[test]
fn a_leader_that_was_late_itself_counts_silence_afresh() {
    let mut led = Led::of(3);
    led.settle(&[FOUNDER, member(2), member(3)]);
    led.pass(META_DEAD - Duration::from_secs(1), &[FOUNDER, member(2)]);
    led.now = led.now.after(Duration::from_secs(4));
    assert!(!ends_any(&led.pass(Duration::from_secs(2), &[FOUNDER, member(2)])));
}

#[test]
fn a_cluster_of_few_slots_shares_out_those_alone() {
    let mut led = Led::with_slots(4, 100);
    let all = [FOUNDER, member(2), member(3), member(4)];
    led.settle(&all);
    assert_eq!(all.map(|node| led.copies(node)), [50; 4]);
    assert_eq!(led.map.slots().count(), 100);
}

#[test]
fn nodes_that_come_get_their_share_and_nodes_that_go_lose_all() {
    let mut led = Led::of(3);
    let all = [FOUNDER, member(2), member(3)];
    led.settle(&all);
    for node in all {
        assert!((10_900..=10_950).contains(&led.copies(node)), "{node} has {}", led.copies(node));
    }
    let (state, weight) = (NodeState::Draining, Weight::ONE);
    led.apply(Command::SetNode { node: NodeId(1), state, weight });
    let steps = led.settle(&all);
    assert!(steps < 10, "slots should move in batches, but took {steps} rounds");
    assert_eq!((led.copies(FOUNDER), led.copies(member(2))), (0, 16_384));
}

#[test]
fn who_is_being_filled_takes_over_from_nobody_but_who_leaves() {
    let mut led = Led::of(2);
    let all = [FOUNDER, member(2)];
    let hands_over = |led: &mut Led| {
        let out = led.pass(Duration::from_millis(50), &all);
        let is_it = out.wishes.iter().any(|wish| matches!(wish.want, Want::HandOver { .. }));
        out.commands.into_iter().for_each(|command| led.apply(command));
        is_it
    };
    assert!(!hands_over(&mut led), "no other node has a replica");
    led.fill(|slot| slot.number() % 2 == 0);
    assert!(!hands_over(&mut led));
    let node = |state| Command::SetNode { node: NodeId(1), state, weight: Weight::ONE };
    led.apply(node(NodeState::Draining));
    assert!(hands_over(&mut led));
    led.apply(node(NodeState::Active));
    assert!(!hands_over(&mut led));
    led.fill(|_| true);
    assert!(hands_over(&mut led));
}

#[test]
fn who_waits_for_slots_is_told_of_the_last_one_and_not_before() {
    let mut led = Led::of(3);
    let all = [FOUNDER, member(2), member(3)];
    let mut progress = Progress::of(led.now, &led.map);
    let total = progress.left(led.now, &led.map, true);
    assert!(total > 0, "two nodes have no slots yet");
    led.pass(HEARTBEAT_PERIOD, &all).commands.into_iter().for_each(|command| led.apply(command));
    led.fill(|_| true);
    // Every slot is fully replicated, but thousands still have their old primary.
    for _ in 0..40 {
        let out = led.pass(HEARTBEAT_PERIOD, &all);
        let wish = out.wishes.into_iter().find(|it| matches!(it.want, Want::HandOver { .. }));
        let Some(MigrationOrder { primary: by, want: Want::HandOver { to }, batch }) = wish else {
            break;
        };
        assert!(progress.left(led.now, &led.map, true) > 0, "hand-overs are still pending");
        led.apply(Command::HandOver { batch, by, to });
    }
    led.settle(&all);
    led.pass(Duration::from_secs(1), &all);
    assert_eq!(progress.left(led.now, &led.map, true), 0);
}

#[test]
fn a_long_move_is_over_with_its_last_slot() {
    let mut led = Led::with_slots(4, 256);
    let all = [FOUNDER, member(2), member(3), member(4)];
    let fourth = |state| Command::SetNode { node: NodeId(4), state, weight: Weight::ONE };
    led.apply(fourth(NodeState::Draining));
    led.settle(&all);
    led.apply(fourth(NodeState::Active));
    let mut progress = Progress::of(led.now, &led.map);
    let out = led.pass(Duration::from_secs(2), &all);
    led.obey(out);
    // The new replicas are in sync, and the old ones have not been removed yet.
    assert!(progress.left(led.now, &led.map, true) > 0);
    led.settle(&all);
    assert_eq!(progress.left(led.now, &led.map, true), 0);
}

#[test]
fn who_follows_the_changes_of_a_move_counts_as_who_looks_at_all_slots() {
    for dies_in in 0..5 {
        let mut led = Led::with_slots(4, 256);
        let all = [FOUNDER, member(2), member(3), member(4)];
        let (goal, mut progress) = (Goal::of(&led.map), Progress::of(led.now, &led.map));
        let mut counts = BTreeSet::new();
        for round in 0..8 {
            if round == dies_in {
                led.apply(Command::DeclareDead { member: member(4), term: Some(TERM) });
            } else {
                let out = led.pass(HEARTBEAT_PERIOD, &all);
                led.obey(out);
            }
            let left = progress.left(led.now, &led.map, true);
            assert_eq!(
                left,
                goal.moving(&led.map).len(),
                "round {round}, node dies in round {dies_in}"
            );
            let lacks = |slot: &Slot| {
                goal.owners(*slot).iter().any(|owner| !led.map.slot(*slot).isr.contains(owner))
            };
            assert!(progress.missing().map(|(slot, _)| slot).eq(Slot::all().filter(lacks)));
            counts.insert(left);
        }
        assert!(counts.len() > 1, "the count should change");
    }
}

#[test]
fn an_operation_is_not_over_before_the_leader_has_begun() {
    let mut led = Led::of(3);
    let all = [FOUNDER, member(2), member(3)];
    led.settle(&all);
    let (node, state, weight) = (NodeId(3), NodeState::Draining, Weight::ONE);
    led.apply(Command::SetNode { node, state, weight });
    let mut progress = Progress::of(led.now, &led.map);
    for is_led in [false, true, true] {
        led.now = led.now.after(Duration::from_secs(20));
        assert!(progress.left(led.now, &led.map, is_led) > 0, "node 3 still holds slots");
    }
}

#[test]
fn a_leader_whose_node_leaves_gives_way_to_one_that_stays() {
    let mut led = Led::of(3);
    let all = [FOUNDER, member(2), member(3)];
    led.settle(&all);
    let weight = Weight::ONE;
    for node in [NodeId(1), NodeId(2)] {
        led.apply(Command::SetNode { node, state: NodeState::Draining, weight });
    }
    led.pass(TICK, &all);
    let heir =
        |voters: &[Member]| led.lead.heir(led.now, &led.map, || voters.iter().copied().collect());
    assert_eq!(heir(&all), Some(member(3)));
    assert_eq!(heir(&all[..2]), None);
}

#[test]
fn a_word_is_enough_to_declare_dead_who_says_it_who_holds_nothing_and_who_is_silent() {
    let mut led = Led::of(3);
    let all = [FOUNDER, member(2), member(3)];
    led.settle(&all);
    let may_go = |led: &Led, by| led.lead.may_go(led.now, (by, member(3)), &led.map);
    assert!(may_go(&led, member(3)) && !may_go(&led, FOUNDER));
    let (node, weight) = (NodeId(3), Weight::ONE);
    led.apply(Command::SetNode { node, state: NodeState::Draining, weight });
    assert!(!may_go(&led, FOUNDER), "the node still holds slots");
    led.settle(&all);
    assert!(may_go(&led, FOUNDER), "the node holds no slots");
    led.apply(Command::SetNode { node, state: NodeState::Active, weight });
    led.pass(Duration::from_secs(10), &all[..2]);
    assert!(!may_go(&led, FOUNDER), "the node's leases may still be valid");
    led.pass(Duration::from_secs(1), &all[..2]);
    assert!(may_go(&led, FOUNDER));
}

#[test]
fn who_holds_nothing_and_whose_process_has_ended_is_declared_dead_at_once() {
    let mut led = Led::of(3);
    let all = [FOUNDER, member(2), member(3)];
    led.settle(&all);
    let is_declared = |led: &mut Led, heard: &[Member]| {
        led.lead.refused(member(3), &mut LeadOut::default());
        let death = Command::DeclareDead { member: member(3), term: Some(TERM) };
        led.pass(Duration::from_secs(1), heard).commands.contains(&death)
    };
    assert!(!is_declared(&mut led, &all[..2]), "the node may hold the only replicas");
    led.pass(TICK, &all);
    let (node, state, weight) = (NodeId(3), NodeState::Draining, Weight::ONE);
    led.apply(Command::SetNode { node, state, weight });
    led.settle(&all);
    assert!(!is_declared(&mut led, &all), "the node still sends heartbeats");
    assert!(is_declared(&mut led, &all[..2]));
}

#[test]
fn a_slot_whose_every_copy_is_dead_begins_anew_elsewhere() {
    let mut led = Led::of(4);
    led.settle(&[FOUNDER, member(2), member(3), member(4)]);
    for dead in [member(3), member(4)] {
        led.apply(Command::DeclareDead { member: dead, term: None });
    }
    let lost = led.map.slots_where(|config| !config.isr.iter().any(|it| led.map.is_alive(*it)));
    assert!(!lost.is_empty());
    let out = led.pass(Duration::from_millis(50), &[FOUNDER, member(2)]);
    let mut reset = 0;
    for command in &out.commands {
        if let Command::Reset { batch, to, .. } = command {
            assert!(led.map.is_alive(*to) && batch.slots.iter().all(|slot| lost.contains(slot)));
            reset += batch.slots.len();
        }
    }
    assert_eq!(reset, lost.len());
}

/// Returns whether a failure report by member 3 against member 2 is granted. The arguments list the
/// nodes that suspect member 2, that suspect member 3, and that reach member 3 only through a
/// relay.
fn verdict(against_accused: &[u32], against_accuser: &[u32], around_accuser: &[u32]) -> bool {
    let mut led = Led::of(5);
    let all: Vec<Member> = (1..=5).map(member).collect();
    led.settle(&all);
    led.pass(Duration::from_secs(1), &all);
    let (by, accused) = (member(3), member(2));
    let batch = Batch { slots: SlotSet::all(), as_of: led.map.idx };
    let command = Command::TakeOver { batch, by };
    let mut out = LeadOut::default();
    led.lead.accuse(led.now, (by, accused), command.clone(), (&led.map, &mut out));
    assert!(
        out.commands.is_empty() && out.dials.contains(&accused),
        "a report against a responsive member stays pending"
    );
    let end = led.now.after(3 * HOLD);
    let mut is_granted = false;
    while led.now < end {
        led.now = led.now.after(TICK);
        let mut out = LeadOut::default();
        for &told in &all {
            let mut unheard = Suspicions::default();
            if against_accused.iter().any(|&node| member(node) == told) {
                unheard.suspects.push(accused);
            }
            if against_accuser.iter().any(|&node| member(node) == told) {
                unheard.suspects.push(by);
            }
            if around_accuser.iter().any(|&node| member(node) == told) {
                unheard.around.push(by);
            }
            led.lead.hear(led.now, (told, unheard), &led.map, &mut out);
        }
        led.lead.tick(led.now, &led.map, BTreeSet::new, &mut out);
        is_granted |= out.commands.contains(&command);
    }
    is_granted
}

#[test]
fn an_accusation_is_granted_when_more_suspect_the_accused() {
    assert!(verdict(&[3, 4], &[], &[]), "two against one");
    assert!(!verdict(&[3], &[2, 4], &[]), "the reporter is the faulty node");
    assert!(!verdict(&[], &[], &[]), "the reporter has withdrawn its suspicion");
    assert!(verdict(&[3], &[2], &[]), "the first reporter wins a tie");
}

#[test]
fn who_is_reached_only_through_others_is_the_sick_one() {
    assert!(!verdict(&[3], &[2], &[4, 5]), "all but one node reach the reporter through a relay");
}

#[test]
fn who_comes_back_last_after_many_were_silent_has_time_to() {
    let mut led = Led::of(5);
    let all: Vec<Member> = (1..=5).map(member).collect();
    led.settle(&all);
    led.pass(META_DEAD + Duration::from_secs(1), &all[..3]);
    assert!(!led.lead.undeclared().is_empty());
    assert!(!ends_any(&led.pass(Duration::from_secs(5), &all[..4])), "node 4 is back");
    assert!(ends_any(&led.pass(META_DEAD, &all[..4])));
}

#[test]
fn who_has_just_registered_was_not_silent_before() {
    let mut led = Led::of(3);
    let all = [FOUNDER, member(2), member(3)];
    led.pass(META_DEAD, &all);
    let (name, announced) = (NodeName::new("n4").expect("valid name"), Box::new(announced(4)));
    led.apply(Command::Register { name, after: Incarnation(0), announced });
    assert!(!ends_any(&led.pass(Duration::from_secs(1), &all)));
}

#[test]
fn a_leader_that_is_sick_itself_takes_nothing_over() {
    let mut led = Led::of(5);
    led.settle(&(1..=5).map(member).collect::<Vec<_>>());
    // The leader cannot reach nodes 2 and 3, but the other nodes can.
    let told: [(u32, &[u32]); 3] = [(1, &[2, 3]), (4, &[]), (5, &[])];
    led.listen(Duration::from_secs(1), &told);
    assert!(!led.grants((1, 2), &told));
    let told: [(u32, &[u32]); 3] = [(1, &[2, 3]), (4, &[2]), (5, &[2])];
    assert!(led.grants((1, 2), &told), "other nodes cannot reach the suspect either");
}

#[test]
fn a_new_leader_hears_others_before_it_believes_an_accuser() {
    let mut led = Led::of(5);
    led.settle(&(1..=5).map(member).collect::<Vec<_>>());
    led.lead = Lead::new(led.now, FOUNDER, TERM + 1);
    // The reporter is the faulty node.
    let told: [(u32, &[u32]); 5] = [(1, &[]), (2, &[3]), (3, &[2, 4]), (4, &[3]), (5, &[])];
    assert!(!led.grants((3, 2), &told));
}

#[test]
fn a_sick_node_that_has_lost_one_case_does_not_win_the_next() {
    let mut led = Led::of(4);
    let all: Vec<Member> = (1..=4).map(member).collect();
    led.settle(&all);
    led.pass(Duration::from_secs(1), &all);
    let takes_over =
        |by| Command::TakeOver { batch: Batch { slots: SlotSet::all(), as_of: MapIdx(1) }, by };
    let mut out = LeadOut::default();
    let mut accuse = |led: &mut Led, by: u32, accused: u32| {
        let pair = (member(by), member(accused));
        led.lead.accuse(led.now, pair, takes_over(pair.0), (&led.map, &mut out));
    };
    // Node 2 cannot reach nodes 3 and 4, and is the first to report a failure.
    [(2, 3), (3, 2), (4, 2)].into_iter().for_each(|(by, accused)| accuse(&mut led, by, accused));
    let mut granted = led.listen(HOLD, &[(1, &[]), (4, &[2])]).commands;
    assert!(granted.contains(&takes_over(member(4))));
    accuse(&mut led, 2, 3);
    // Node 4 no longer shares any slots with node 2.
    let told: [(u32, &[u32]); 4] = [(1, &[]), (4, &[]), (2, &[3]), (3, &[2])];
    granted.extend(led.listen(Duration::from_secs(1), &told).commands);
    assert!(granted.contains(&takes_over(member(3))) && !granted.contains(&takes_over(member(2))));
}

#[test]
fn a_leader_that_two_suspect_gives_way_to_one_that_fewer_do() {
    let mut led = Led::of(5);
    led.settle(&(1..=5).map(member).collect::<Vec<_>>());
    let told: [(u32, &[u32]); 5] = [(1, &[]), (2, &[1]), (3, &[1, 2]), (4, &[]), (5, &[])];
    led.listen(Duration::from_secs(1), &told);
    let voters = || (1..=3).map(member).collect();
    assert_eq!(led.lead.heir(led.now, &led.map, voters), Some(member(3)));
}

/// In a cluster of two nodes, the second stops receiving messages but can still send.
#[test]
fn a_deaf_node_does_not_take_all_slots_and_die_with_them() {
    let mut led = Led::of(2);
    let (well, deaf) = (FOUNDER, member(2));
    led.settle(&[well, deaf]);
    let began = led.now;
    let mut accusers = [(well, FailoverProposer::default()), (deaf, FailoverProposer::default())];
    for _ in 0..200 {
        led.now = led.now.after(TICK);
        let (now, silence) = (led.now, led.now.since(began));
        let mut out = LeadOut::default();
        for (me, accuser) in &mut accusers {
            // A peer that sends heartbeats but does not reply to them is suspected later.
            let (other, patience, right_until) = match *me == deaf {
                true => (well, DETECT, began.after(RIGHT)),
                false => (deaf, DETECT + 2 * HEARTBEAT_PERIOD, Instant(u64::MAX)),
            };
            let suspects: Vec<Member> =
                [other].into_iter().filter(|_| silence > patience).collect();
            let at = (*me, &led.map);
            for (accused, command) in accuser.accuse(now, at, suspects.iter().copied(), right_until)
            {
                led.lead.accuse(now, (*me, accused), command, (&led.map, &mut out));
            }
            let unheard = Suspicions { suspects, around: Vec::new() };
            led.lead.hear(now, (*me, unheard), &led.map, &mut out);
        }
        led.lead.tick(now, &led.map, BTreeSet::new, &mut out);
        let granted = out.commands.into_iter().filter(|command| command.by().is_some());
        granted.collect::<Vec<_>>().into_iter().for_each(|command| led.apply(command));
    }
    assert_eq!((led.copies(well), led.copies(deaf)), (usize::from(SLOTS), 0));
}

/// Checks that each test fails when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use crate::testing::mutants::{Rule, fails_without};

    fails_without(Rule::RightToAccuse, a_deaf_node_does_not_take_all_slots_and_die_with_them);
    fails_without(Rule::Arbitration, an_accusation_is_granted_when_more_suspect_the_accused);
    fails_without(Rule::AccusationLapse, an_accusation_is_granted_when_more_suspect_the_accused);
    fails_without(Rule::LeaderHold, a_leader_that_is_sick_itself_takes_nothing_over);
    fails_without(Rule::ElectionHold, a_new_leader_hears_others_before_it_believes_an_accuser);
    fails_without(Rule::Abdication, a_leader_that_two_suspect_gives_way_to_one_that_fewer_do);
    fails_without(Rule::ManySilent, when_many_are_silent_together_an_operator_decides);
    fails_without(Rule::SilenceAfresh, who_comes_back_last_after_many_were_silent_has_time_to);
    fails_without(Rule::LateLeader, a_leader_that_was_late_itself_counts_silence_afresh);
    fails_without(Rule::ClocksAfresh, who_has_just_registered_was_not_silent_before);
}
