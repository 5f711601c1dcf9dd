//! Tests of the requests of a member that has been failed over, and of those to it.

use ringhold_cluster::map::colocation::{ColocationChange, Preferences, Rule};
use ringhold_types::id::NamespaceId;

use super::*;

const ABSENT: Member = Member { node: NodeId(2), incarnation: Incarnation(1) };

impl Fixture {
    /// Starts with a second member, which holds no slots.
    fn with_absent_member() -> Self {
        let mut fixture = Self::new();
        fixture.apply(Command::Register {
            name: NodeName::new("b").expect("valid name"),
            after: Incarnation(0),
            announced: Box::new(Registration::of(2, 2, "b:1")),
        });
        fixture
    }

    fn apply(&mut self, command: Command) {
        let map = Arc::make_mut(&mut self.view.map);
        map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
    }

    fn colocate(&mut self, change: ColocationChange) {
        self.apply(Command::Colocate { namespace: NamespaceId::DEFAULT, change });
    }

    fn switch_without_absent_member(&mut self) {
        let pinned = [Rule::starting_with(b"")].into_iter().collect();
        let preferences = Box::new(Preferences { pinned, ..Preferences::default() });
        self.colocate(ColocationChange::Configure { preferences });
        self.colocate(ColocationChange::Begin { as_of: self.view.map.idx, slot_count: SLOTS });
        for _ in 0..3 {
            let phase_id = self.view.map.colocations().round.as_ref().unwrap().phase_id;
            self.colocate(ColocationChange::Excuse { phase_id, member: ABSENT });
            self.colocate(ColocationChange::Vote { by: FIRST_MEMBER, phase_id, version: 0 });
        }
        assert_eq!(self.view.map.switch_count(NamespaceId::DEFAULT), 1);
    }
}

#[test]
fn request_from_before_a_missed_switch_is_not_sent_again() {
    let mut fixture = Fixture::with_absent_member();
    fixture.view.me = ABSENT;
    fixture.push_direct(0, true);
    fixture.push(1, Dependency::Peers(forwarded(true)), "");
    fixture.push(2, Dependency::Peers(forwarded(false)), "");
    fixture.look();
    fixture.sent = 0;

    fixture.switch_without_absent_member();
    fixture.queue.mark_lost(FIRST_MEMBER);
    fixture.now = fixture.now.after(RETRY_INTERVAL);
    fixture.look();
    assert_eq!(fixture.sent, 0);
    fixture.expect_output("-INDOUBT ;-INDOUBT ;-TRYAGAIN ;");

    fixture.push(3, Dependency::Peers(forwarded(true)), "");
    fixture.look();
    assert_eq!(fixture.sent, 1);
}

#[test]
fn broadcast_reaches_a_member_that_has_been_failed_over_and_does_not_wait_for_it() {
    let mut fixture = Fixture::with_absent_member();
    fixture.now = fixture.now.after(Duration::from_secs(1));
    fixture.push(0, parts(&[Route::Member(ABSENT, Subject::Settings)], Merge::Each), "");
    let mut recipients = Vec::new();
    fixture.queue.poll(context(fixture.now, &fixture.view), |to, _| recipients.push(to));
    assert_eq!(recipients, [ABSENT]);
    fixture.expect_output("*1\r\n-TRYAGAIN the node is unresponsive\r\n");
}
