//! Tests of the clock agreement.

use ringhold_types::id::{Incarnation, NodeId};
use ringhold_types::slot::Slot;

use super::*;
use crate::codec::{Decode as _, Encode as _};
use crate::replication::message::{Position, Stamp};

const START_US: u64 = 1_800_000_000_000_000;
const HOUR_MS: i64 = 3_600_000;

fn member(idx: usize) -> Member {
    Member { node: NodeId(u32::try_from(idx).expect("few nodes")), incarnation: Incarnation(1) }
}

#[derive(Default)]
struct Host {
    sync: ClockSync,
    /// The error of the wall clock.
    error_ms: i64,
    /// The time that both clocks have lost in a pause.
    lost_ms: u64,
    /// The time by which both have jumped ahead.
    gained_ms: u64,
}

/// Members of which the first has started a timeline.
#[derive(Default)]
struct Hosts {
    all: Vec<Host>,
    elapsed_ms: u64,
    /// The delay of the messages that are sent from now on.
    delay_ms: u64,
    /// Messages with their arrival time, sender and receiver.
    in_flight: Vec<(u64, Member, Member, Control)>,
}

impl Hosts {
    fn new(errors_ms: &[i64]) -> Self {
        let host = |&error_ms| Host { error_ms, ..Host::default() };
        let mut hosts = Self { all: errors_ms.iter().map(host).collect(), ..Self::default() };
        hosts.run(10);
        hosts.all[0].sync.start_timeline();
        hosts.run(10);
        hosts
    }

    fn connect(mut self) -> Self {
        let count = self.all.len();
        for (idx, host) in self.all.iter_mut().enumerate() {
            host.sync.set_peers(&(0..count).filter(|&it| it != idx).map(member).collect());
        }
        self.run(100);
        self
    }

    fn true_us(&self) -> u64 {
        START_US + 1000 * self.elapsed_ms
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.elapsed_ms += 10;
            for Host { sync, error_ms, lost_ms, gained_ms } in &mut self.all {
                let local_us = 1000 * (1_000_000 + self.elapsed_ms + *gained_ms - *lost_ms);
                let unix_micros =
                    (START_US - 1_000_000_000 + local_us).saturating_add_signed(*error_ms * 1000);
                sync.read(Now { instant: Instant(1000 * local_us), unix_micros });
            }
            for from in 0..self.all.len() {
                for (to, control) in self.all[from].sync.tick() {
                    let control = Control::from_bytes(&control.to_bytes()).expect("valid message");
                    self.in_flight.push((
                        self.elapsed_ms + self.delay_ms,
                        member(from),
                        to,
                        control,
                    ));
                }
                for (_, from, to, control) in
                    self.in_flight.extract_if(.., |it| it.0 <= self.elapsed_ms)
                {
                    let sync = &mut self.all[to.node.0 as usize].sync;
                    let round_trip = Duration::from_millis(2 * self.delay_ms);
                    let echo = Some(Echo {
                        delayed_count: 0,
                        arrived_at: sync.system.instant,
                        round_trip,
                    });
                    assert!(sync.receive(from, &control, echo));
                }
            }
        }
    }

    /// Checks the errors of every member's deadline clock and wall time.
    #[track_caller]
    fn check(&self, clock_ms: i64, wall_ms: i64) {
        for Host { sync, .. } in &self.all {
            let times = [sync.now(), sync.clock.wall(sync.now())];
            let errors = times.map(|time| millis_between(self.true_us(), time.unix_micros));
            assert_eq!(errors, [clock_ms, wall_ms]);
        }
    }
}

fn transfer_done(clock_us: u64) -> [Message; 1] {
    let (base, tail, stamp) =
        (Position::default(), Default::default(), Stamp { clock_us, version: 0 });
    [Message::new(Slot::MIN, Body::TransferDone { sid: 1, number: 1, base, tail, stamp })]
}

#[test]
fn step_on_a_single_node_moves_only_the_wall_time_at_once() {
    let mut hosts = Hosts::new(&[0]);
    for error_ms in [HOUR_MS, -HOUR_MS, 200, 0] {
        hosts.all[0].error_ms = error_ms;
        hosts.run(10);
        hosts.check(0, error_ms);
    }
}

#[test]
fn wrong_clocks_without_a_majority_have_no_effect() {
    for errors in [&[0, HOUR_MS][..], &[0, -HOUR_MS], &[0, 0, HOUR_MS], &[0, HOUR_MS, -HOUR_MS]] {
        let mut hosts = Hosts::new(errors).connect();
        hosts.check(0, 0);
        hosts.run(5000);
        hosts.check(0, 0);
    }
}

#[test]
fn wrong_clock_does_not_take_over_while_the_good_one_restarts() {
    let mut hosts = Hosts::new(&[0, HOUR_MS]).connect();
    hosts.all.iter_mut().for_each(|host| host.sync.set_peers(&BTreeSet::new()));
    hosts.run(5000);
    hosts.check(0, 0);
    hosts.all[0] = Host::default();
    hosts.run(10);
    let mut hosts = hosts.connect();
    hosts.run(5000);
    hosts.check(0, 0);
}

#[test]
fn correction_applies_once_a_majority_has_it() {
    let mut hosts = Hosts::new(&[HOUR_MS; 3]).connect();
    for (idx, wall_ms) in [HOUR_MS, 0, 0].into_iter().enumerate() {
        hosts.all[idx].error_ms = 0;
        hosts.run(20);
        hosts.check(HOUR_MS, wall_ms);
    }
}

#[test]
fn small_correction_in_a_cluster_applies_after_it_has_lasted() {
    let mut hosts = Hosts::new(&[300; 3]).connect();
    hosts.all.iter_mut().for_each(|host| host.error_ms = 0);
    hosts.run(1000);
    hosts.check(300, 300);
    hosts.run(1100);
    hosts.check(300, 0);
}

#[test]
fn synchronized_clocks_are_never_adjusted() {
    let mut hosts = Hosts::new(&[0, 20, -20]).connect();
    hosts.run(5000);
    for Host { sync, .. } in &hosts.all {
        assert_eq!((sync.now(), sync.clock.wall_offset_ms()), (sync.system, 0));
    }
}

#[test]
fn member_catches_up_after_a_pause_that_stopped_its_clocks() {
    let mut hosts = Hosts::new(&[0; 3]).connect();
    hosts.all[0].lost_ms = 60_000;
    hosts.run(600);
    hosts.check(0, 0);
}

#[test]
fn older_timeline_wins() {
    for error_ms in [HOUR_MS, -HOUR_MS] {
        let mut hosts = Hosts::new(&[0, error_ms]);
        hosts.all[1].sync.start_timeline();
        hosts.connect().check(0, 0);
    }
}

#[test]
fn member_that_missed_a_restart_expires_no_entries() {
    // The first member has the old timeline, and the others a new one by their wrong wall clocks.
    for (error_ms, holders, expected_ms) in [
        (-HOUR_MS, 1..3, -HOUR_MS),
        (HOUR_MS, 1..2, HOUR_MS),
        (-HOUR_MS, 0..3, -HOUR_MS),
        (HOUR_MS, 0..3, 0),
        (-HOUR_MS, 0..2, -HOUR_MS),
        (-HOUR_MS, 0..1, 0),
    ] {
        let mut hosts = Hosts::new(&[0, error_ms, error_ms]);
        hosts.all[1].sync.start_timeline();
        for (idx, Host { sync, .. }) in hosts.all.iter_mut().enumerate() {
            sync.holders = holders.clone().map(member).collect();
            sync.is_holder = holders.contains(&idx);
            sync.set_peers(&(1..3).filter(|&it| idx > 0 && it != idx).map(member).collect());
        }
        hosts.run(1000);
        let mut hosts = hosts.connect();
        hosts.run(1000);
        for Host { sync, .. } in &hosts.all {
            let actual_ms = millis_between(hosts.true_us(), sync.now().unix_micros);
            assert_eq!(actual_ms, expected_ms, "{error_ms} ms, replicas on {holders:?}");
        }
    }
}

#[test]
fn majority_of_a_few_neighbors_does_not_keep_its_timeline() {
    let mut hosts = Hosts::new(&[0, -HOUR_MS, -HOUR_MS, 0]);
    hosts.all[1].sync.start_timeline();
    for (idx, Host { sync, .. }) in hosts.all.iter_mut().enumerate() {
        (sync.holders, sync.is_holder) = ((0..4).map(member).collect(), true);
        let half = [[0, 3], [1, 2]].into_iter().find(|it| it.contains(&idx)).unwrap();
        sync.set_peers(&half.into_iter().filter(|&it| it != idx).map(member).collect());
        sync.on_demand = (0..4).filter(|it| !half.contains(it)).map(member).collect();
    }
    hosts.run(1000);
    let mut hosts = hosts.connect();
    hosts.run(2000);
    assert!(hosts.all.iter().all(|it| it.sync.now().unix_micros == hosts.true_us()));
}

#[test]
fn stamp_before_the_first_reading_starts_the_timeline() {
    for error_ms in [HOUR_MS, -HOUR_MS] {
        let mut sync = ClockSync::default();
        let unix_micros = START_US.saturating_add_signed(1000 * error_ms);
        sync.read(Now { instant: Instant(1), unix_micros });
        sync.set_peers(&[member(1)].into());
        sync.observe(member(1), &transfer_done(START_US));
        assert_eq!(sync.tick(), [(member(1), Control::Beat { beat: OFFER })]);
        sync.observe(member(2), &transfer_done(unix_micros));
        assert_eq!(sync.now().unix_micros, START_US, "only the first stamp sets the clock");
    }
}

#[test]
fn invalid_readings_and_strangers_are_ignored() {
    let mut hosts = Hosts::new(&[0, 0]).connect();
    let far_us = 2 * START_US;
    let valid = ClockReading { origin_us: 0, clock_us: far_us, wall_us: 0, system_us: 0 };
    for (from, reading) in [
        (7, valid),
        (1, ClockReading { clock_us: u64::MAX, ..valid }),
        (1, ClockReading { origin_us: u64::MAX, ..valid }),
        (1, ClockReading { wall_us: u64::MAX, ..valid }),
    ] {
        let beat = HeartbeatMessage::Clock { reading };
        assert!(hosts.all[0].sync.receive(member(from), &Control::Beat { beat }, None));
        hosts.check(0, 0);
    }
}

#[test]
fn clock_that_a_late_message_has_set_catches_up() {
    let mut hosts = Hosts::new(&[0, 0]).connect();
    let late_us = hosts.true_us() - 35_000;
    hosts.all[1].sync.adopt(late_us);
    hosts.run(1000);
    hosts.check(0, 0);
}

#[test]
fn slow_joins_do_not_move_the_wall_time() {
    for delay_ms in [200, 1500] {
        let mut hosts = Hosts { delay_ms, ..Hosts::new(&[0; 3]) }.connect();
        hosts.run(8000);
        assert!(hosts.all.iter().all(|it| it.sync.clock.wall_offset_ms() == 0), "{delay_ms} ms");
        hosts.delay_ms = 0;
        hosts.run(500);
        hosts.check(0, 0);
    }
}

#[test]
fn late_first_reading_is_soon_followed_by_another() {
    let mut hosts = Hosts { delay_ms: 200, ..Hosts::new(&[0; 2]) }.connect();
    hosts.run(350);
    hosts.delay_ms = 0;
    hosts.run(50);
    hosts.check(0, 0);
}

#[test]
fn members_with_different_system_clocks_do_not_push_each_other_ahead() {
    let mut hosts = Hosts::new(&[0, 30, 60]).connect();
    let true_us = hosts.true_us();
    hosts.all.iter_mut().for_each(|it| it.sync.adopt(true_us));
    let errors = [(); 2].map(|()| {
        hosts.run(30_000);
        millis_between(hosts.true_us(), hosts.all[2].sync.now().unix_micros)
    });
    assert!(errors[0] == errors[1] && errors[0] <= 200, "{errors:?}");
}

#[test]
fn member_whose_clocks_jump_ahead_returns_to_the_majority() {
    let mut hosts = Hosts::new(&[0; 3]).connect();
    hosts.run(2200);
    hosts.all[0].gained_ms = 3_600_000;
    hosts.run(10);
    assert!(hosts.all[0].sync.may_have_jumped());
    hosts.run(600);
    hosts.check(0, 0);
    assert!(!hosts.all[0].sync.may_have_jumped());
}

#[test]
fn jump_is_corrected_while_the_third_node_is_down() {
    let mut hosts = Hosts::new(&[0; 2]).connect();
    hosts.all.iter_mut().for_each(|it| it.sync.node_count = Some(3));
    hosts.all[1].gained_ms = 3_600_000;
    hosts.run(600);
    hosts.check(0, 0);
}

#[test]
fn time_passes_while_all_members_are_suspended() {
    let mut hosts = Hosts::new(&[0; 3]).connect();
    hosts.elapsed_ms += 3_600_000;
    hosts.run(10);
    hosts.check(0, 0);
    assert!(hosts.all.iter().all(|it| !it.sync.may_have_jumped()));
}

#[test]
fn saved_entries_are_loaded_by_the_earlier_of_two_wall_clocks() {
    for errors in [[HOUR_MS, 0], [0, HOUR_MS]] {
        let hosts = Hosts::new(&errors).connect();
        for Host { sync, .. } in &hosts.all {
            assert_eq!(sync.clock.earliest_wall_ms(sync.now()), hosts.true_us() / 1000);
        }
    }
}

#[test]
fn delay_of_a_link_is_not_taken_for_an_error_of_the_clock() {
    let mut hosts = Hosts { delay_ms: 150, ..Hosts::new(&[0; 2]) }.connect();
    hosts.run(1000);
    hosts.check(0, 0);
}
