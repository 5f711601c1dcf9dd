//! Tests of the verdicts that a shard's records give.

use ringhold_request::client_request::{ClientRequestId, RETENTION, Tenant};

use super::*;
use crate::client_records::ClientRecord;
use crate::shard::client_records::Finding;
use crate::testing::{later, pair, with_newcomer};

#[test]
fn request_runs_once_and_in_order_and_is_refused_once_it_is_settled() {
    let ((mut shard, _, member), map) = (pair(), with_newcomer().1);
    let (origin, slot) = (Origin { member, worker: 0 }, Slot::MIN);
    let ShardState { store, log, .. } = &mut shard;
    let records = &mut log.records;
    let request = |number, predecessor| Sequence { number, predecessor, ..Sequence::default() };
    assert_eq!(records.check(origin, &request(5, 0)), Verdict::New);
    assert_eq!(records.check(origin, &request(6, 5)), Verdict::Refused);

    for number in [5, 3] {
        records.insert(slot, RequestId { origin, number }, b":1\r\n", store);
    }
    assert_eq!(records.check(origin, &request(5, 0)), Verdict::Executed(b":1\r\n"));
    assert_eq!(records.check(origin, &request(6, 5)), Verdict::New);

    records.settlements.report(origin, Settled::new(6, Vec::from_iter(Some(3..4))), &map);
    records.trim(&map, store);
    assert_eq!(records.check(origin, &request(3, 0)), Verdict::Executed(b":1\r\n"));
    assert_eq!(records.check(origin, &request(5, 0)), Verdict::Refused);
    assert_eq!(records.check(origin, &request(6, 5)), Verdict::New);

    records.settlements.report(origin, Settled::new(6, Vec::new()), &map);
    records.trim(&map, store);
    assert_eq!((records.of_slot(slot).count(), records.settlements.records_len()), (0, 0));
}

#[test]
fn client_record_lasts_a_minute_from_its_own_write() {
    let (mut shard, slot) = (pair().0, Slot::MIN);
    let [first, second] = [1, 2].map(|number| ClientRequestId { name: 7, number, tenant: None });
    for (id, halves) in [(first, 0), (second, 1), (first, 1)] {
        let now = later(RETENTION / 2 * halves);
        shard.log.client_records.insert(
            slot,
            id,
            ClientRecord { reply: b"+", key: None },
            &shard.store,
            now,
        );
    }
    for (halves, finding) in [(2, Finding::Executed(b"+")), (4, Finding::Missing)] {
        shard.log.client_records.tick(&shard.store, &shard.log.mode, later(RETENTION / 2 * halves));
        assert_eq!(shard.find_client_record(slot, second), finding);
    }
    assert_eq!(shard.log.client_records.usage.len(), 0);
}

#[test]
fn client_record_lasts_a_minute_from_a_jump_of_the_clock() {
    let (mut shard, slot, id) = (pair().0, Slot::MIN, ClientRequestId::default());
    let (record, start) = (ClientRecord { reply: b"+", key: None }, later(RETENTION));
    shard.log.client_records.insert(slot, id, record, &shard.store, start);
    shard.tick(start, 1);
    for second in 0..=60 {
        shard.tick(later(RETENTION / 60 * (3600 + second)), 1);
        assert_eq!(shard.find_client_record(slot, id) == Finding::Missing, second == 60);
    }
}

#[test]
fn clock_in_doubt_stops_a_node_without_auto_reset() {
    let (mut map, ..) = with_newcomer();
    map.settings.is_auto_reset = false;
    let view = crate::testing::view_of(&map, ringhold_cluster::map::FIRST_MEMBER);
    let [before, after] = [2, 60].map(|it| later(RETENTION * it).instant);
    view.leases.withhold_meta(false, before);
    assert_eq!([before, after].map(|it| view.has_meta_lease(it)), [true, false]);
    for is_in_doubt in [true, false] {
        view.leases.withhold_meta(is_in_doubt, after);
        assert_eq!(view.has_meta_lease(after), !is_in_doubt);
    }
}

#[test]
fn each_user_gets_a_share_of_the_records_up_to_a_hard_limit() {
    let mut shard = pair().0;
    let counts = Vec::from_iter((0..40).map(|user| {
        let tenant = Some(Tenant { user, namespace: Default::default() });
        let ids = (0..).map(|name| ClientRequestId { name, number: 1, tenant });
        let add = |id: &ClientRequestId| {
            assert_eq!(shard.find_client_record(Slot::MIN, *id), Finding::Missing);
            shard.may_add_client_record(*id) && {
                shard.log.client_records.insert(
                    Slot::MIN,
                    *id,
                    ClientRecord { reply: &[0; 8000], key: None },
                    &shard.store,
                    later(RETENTION),
                );
                true
            }
        };
        ids.take_while(add).count()
    }));
    assert_eq!((&counts[..3], counts.iter().sum()), (&[65, 32, 22][..], 257));
}
