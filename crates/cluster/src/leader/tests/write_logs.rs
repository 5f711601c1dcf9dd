//! Drains beside a write log that is not current.

use super::*;
use crate::map::stops::StopScope;

#[test]
fn node_with_the_only_current_log_leaves_only_with_a_snapshot() {
    for is_stop in [false, true] {
        let mut fixture = Fixture::of(2);
        let all @ [leaving, staying] = [FIRST_MEMBER, member(2)];
        let report = |by, status| {
            let change = LogChange::Report { status, synced: 1, joined: 0, wanted: 0 };
            Command::WriteLog { by, change }
        };
        fixture.settle(&all);
        fixture.apply(Command::EnableVersion6);
        let change = SnapshotChange::Set { is_saving: true };
        fixture.apply(Command::Snapshot { by: leaving, change });
        fixture.apply(report(leaving, LogStatus::Current));
        fixture.apply(report(staying, LogStatus::Stalled));
        fixture.apply(if is_stop {
            Command::Stop { by: leaving, scope: StopScope::Member }
        } else {
            Command::SetNode { node: leaving.node, state: NodeState::Leaving, weight: Weight::ONE }
        });
        fixture.settle(&all);
        assert_eq!(fixture.map.holds_no_slots(leaving), is_stop);
        assert!(fixture.map.needs_files_of(leaving) && !fixture.map.must_release(leaving));
        assert!(!fixture.map.may_have_dropped(leaving, Slot::MIN, fixture.map.idx));

        fixture.apply(report(staying, LogStatus::Current));
        fixture.settle(&all);
        assert!(!fixture.map.needs_files_of(leaving));
    }
}
