//! Tests of the network, host, clock and disk models, observed through a machine that records its
//! inputs.

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use crate::clock::HostClock;
use crate::disk::{Disk, DiskFaults};
use crate::host::{HostKind, PauseKind};
use crate::machine::{Address, ConnId, DiskId, Framing, HostId, Input, Machine, Output, Outputs};
use crate::network::NetworkProfile;
use crate::queue::Queue;
use crate::time::{MILLISECOND, Moment, SECOND};
use crate::world::{World, WorldProfile};

const FRAMES: u16 = 1;
const STREAM: u16 = 2;
const DATAGRAMS: u16 = 3;
const FILE: &str = "file";

/// Records its inputs, and on each tick sends a numbered frame on every open outgoing connection.
struct Recorder {
    /// Addresses to connect to at startup.
    dials: Vec<Address>,
    open: Vec<ConnId>,
    sent: u32,
    /// Numbers received, in order, each with its connection.
    received: Vec<(ConnId, u32)>,
    stream: Vec<u8>,
    /// Descriptions of all other inputs.
    events: Vec<String>,
    ticks: Vec<Now>,
    at_start: Vec<u8>,
}

impl Machine for Recorder {
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        match input {
            Input::Start => {
                for (port, framing) in [
                    (FRAMES, Framing::Frames),
                    (STREAM, Framing::Stream),
                    (DATAGRAMS, Framing::Datagrams),
                ] {
                    out.push(Output::Listen { port, framing });
                }
                for (idx, address) in (0..).zip(self.dials.clone()) {
                    out.connect(ConnId(idx), address);
                }
            }
            Input::Tick => {
                self.ticks.push(now);
                for conn in self.open.clone() {
                    self.sent += 1;
                    let mut bytes = out.buffer();
                    bytes.extend_from_slice(&self.sent.to_le_bytes());
                    out.send(conn, bytes);
                }
            }
            Input::Received { conn, bytes } => {
                self.stream.extend_from_slice(bytes);
                while let Some((number, rest)) = self.stream.split_first_chunk() {
                    self.received.push((conn, u32::from_le_bytes(*number)));
                    self.stream = rest.to_vec();
                }
            }
            Input::Opened(conn) => {
                self.open.push(conn);
                self.events.push(format!("opened {}", conn.0));
            }
            Input::Closed(conn) => {
                self.open.retain(|&one| one != conn);
                self.events.push("closed".to_owned());
            }
            Input::Refused(_) => self.events.push("refused".to_owned()),
            Input::Accepted { port, from, .. } => {
                self.events.push(format!("accepted {port} {from}"));
            }
            Input::Synced(id) => self.events.push(format!("synced {}", id.0)),
            Input::DiskFailed(id) => self.events.push(format!("failed {}", id.0)),
            Input::Contents { id, bytes } => {
                self.events.push(format!("read {} {}", id.0, bytes.len()));
            }
        }
    }
}

/// Creates a world of recorders. Each host's first process connects to the addresses listed for it.
fn world(profile: WorldProfile, seed: u64, dials: &[Vec<Address>]) -> World {
    let mut world = World::new(profile, seed);
    for dials in dials {
        let dials = dials.clone();
        let factory = move |birth: &crate::machine::StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Recorder {
                dials: if birth.incarnation == 0 { dials.clone() } else { Vec::new() },
                open: Vec::new(),
                sent: 0,
                received: Vec::new(),
                stream: Vec::new(),
                events: Vec::new(),
                ticks: Vec::new(),
                at_start: birth.disk.read(FILE).unwrap_or_default().to_vec(),
            })
        };
        world.add_host(HostKind::Node, Box::new(factory));
    }
    world
}

fn address(host: u32, port: u16) -> Address {
    Address { host: HostId(host), port }
}

const A: HostId = HostId(0);
const B: HostId = HostId(1);

/// Creates two hosts, connects the first to the second and runs for 200 ms.
fn pair(port: u16, seed: u64) -> World {
    let mut world = world(WorldProfile::calm(), seed, &[vec![address(1, port)], vec![]]);
    run_for_ms(&mut world, 200);
    world
}

fn run_for_ms(world: &mut World, ms: u64) {
    let until = Moment(world.now().0 + ms * MILLISECOND);
    world.run_until(until);
}

fn recorder(world: &World, host: HostId) -> &Recorder {
    world.host(host).machine().expect("the host runs a recorder")
}

fn numbers(world: &World, host: HostId) -> Vec<u32> {
    recorder(world, host).received.iter().map(|one| one.1).collect()
}

/// Returns whether `numbers` is 1, 2, 3, ... without a gap.
fn is_prefix(numbers: &[u32]) -> bool {
    numbers.iter().copied().eq(1..=u32::try_from(numbers.len()).unwrap())
}

#[test]
fn simultaneous_events_pop_in_insertion_order() {
    let mut queue = Queue::new();
    let mut prng = Prng::new(1);
    let mut expected = Vec::new();
    for idx in 0..1000_u64 {
        let at = Moment(prng.below(20));
        queue.push(at, idx);
        expected.push((at, idx));
    }
    expected.sort_unstable();
    assert_eq!(queue.len(), 1000);
    assert_eq!(queue.pop_until(Moment::ZERO).map(|one| one.0), Some(Moment::ZERO));
    let mut found = vec![expected[0]];
    while let Some(next) = queue.pop_until(Moment::NEVER) {
        found.push(next);
    }
    assert_eq!(found, expected);
    assert!(queue.is_empty());
}

#[test]
fn clock_follows_its_rate_and_is_monotonic() {
    let mut clock = HostClock::exact(1_000_000);
    clock.set_rate(Moment(SECOND), 1_040_000);
    assert_eq!(clock.local(Moment(2 * SECOND)), Instant(2 * SECOND + 40 * MILLISECOND));
    clock.set_rate(Moment(2 * SECOND), 960_000);
    assert_eq!(clock.local(Moment(3 * SECOND)), Instant(3 * SECOND));
    let mut prng = Prng::new(2);
    for _ in 0..1000 {
        let at = Moment(3 * SECOND + prng.below(1000 * SECOND));
        let local = clock.local(at);
        assert!(clock.when(local) <= at, "`when` returns the earliest matching time");
        assert!(clock.local(clock.when(local)) >= local);
    }
}

#[test]
fn wall_clock_jumps_without_the_monotonic_clock() {
    let mut clock = HostClock::exact(50_000_000);
    assert_eq!(clock.read(Moment(SECOND)).unix_micros, 51_000_000);
    clock.jump_wall(-10_000_000);
    let expected = Now { instant: Instant(2 * SECOND), unix_micros: 42_000_000 };
    assert_eq!(clock.read(Moment(2 * SECOND)), expected);
}

#[test]
fn ticks_come_every_ten_milliseconds_of_local_time() {
    let mut world = world(WorldProfile::calm(), 3, &[vec![]]);
    world.run_until(Moment::ZERO);
    world.set_clock_rate(A, 960_000);
    run_for_ms(&mut world, 10_000);
    let ticks = recorder(&world, A).ticks.clone();
    assert!((958..=961).contains(&ticks.len()), "{} ticks on a slow clock", ticks.len());
    let late = |pair: &[Now]| pair[1].instant.since(pair[0].instant);
    assert!(ticks.windows(2).all(|pair| late(pair) < Duration::from_millis(11)));
    assert!(ticks.windows(2).all(|pair| late(pair) > Duration::from_millis(9)));
}

#[test]
fn frames_arrive_whole_once_and_in_order() {
    for (seed, port) in [(1, FRAMES), (2, STREAM), (3, DATAGRAMS)] {
        let mut world = pair(port, seed);
        run_for_ms(&mut world, 3000);
        let numbers = numbers(&world, B);
        assert!(is_prefix(&numbers), "{numbers:?}");
        assert!(numbers.len() > 250, "only {} frames arrived", numbers.len());
    }
}

#[test]
fn loss_and_duplication_affect_only_datagrams() {
    let mut world = pair(DATAGRAMS, 4);
    world.set_datagram_faults([100, 100, 0]);
    run_for_ms(&mut world, 10_000);
    let mut found = numbers(&world, B);
    assert!(found.is_sorted(), "datagrams must not be reordered");
    let all = found.len();
    found.dedup();
    assert!(all > found.len(), "some datagrams must be duplicated");
    assert!(found.len() < recorder(&world, A).sent as usize - 50, "some datagrams must be lost");
    let mut calm = pair(FRAMES, 4);
    calm.set_datagram_faults([500, 500, 500]);
    run_for_ms(&mut calm, 3000);
    assert!(is_prefix(&numbers(&calm, B)), "datagram faults must not affect frames");
}

#[test]
fn datagrams_can_be_reordered() {
    let mut profile = WorldProfile::calm();
    profile.network.delay_max = Duration::from_millis(100);
    profile.network.reorder_per_mille = 500;
    let mut world = world(profile, 5, &[vec![address(1, DATAGRAMS)], vec![]]);
    run_for_ms(&mut world, 5000);
    let mut found = numbers(&world, B);
    assert!(!found.is_sorted());
    found.sort_unstable();
    found.truncate(found.len() - 40); // some of the last datagrams are still in flight
    assert!(is_prefix(&found), "no datagram may be lost");
}

#[test]
fn cut_is_one_way_and_delayed_frames_arrive_in_order() {
    let mut world =
        world(WorldProfile::calm(), 6, &[vec![address(1, FRAMES)], vec![address(0, FRAMES)]]);
    run_for_ms(&mut world, 500);
    world.cut(A, B);
    run_for_ms(&mut world, 5);
    let (at_b, at_a) = (numbers(&world, B).len(), numbers(&world, A).len());
    run_for_ms(&mut world, 1000);
    assert_eq!(numbers(&world, B).len(), at_b, "nothing may arrive at B");
    assert!(numbers(&world, A).len() > at_a + 80, "frames from B must still arrive");
    world.heal(A, B);
    run_for_ms(&mut world, 1000);
    assert!(numbers(&world, B).len() > at_b + 180, "the delayed frames must arrive");
    assert!(is_prefix(&numbers(&world, B)));
    assert!(is_prefix(&numbers(&world, A)));
}

#[test]
fn stalled_connection_times_out_and_stays_half_open() {
    let mut profile = WorldProfile::calm();
    profile.network.stall_max = Duration::from_millis(500);
    let mut world = world(profile, 7, &[vec![address(1, FRAMES)], vec![]]);
    run_for_ms(&mut world, 200);
    world.cut(A, B);
    world.cut(B, A);
    run_for_ms(&mut world, 2000);
    assert!(recorder(&world, A).events.contains(&"closed".to_owned()));
    assert!(
        !recorder(&world, B).events.contains(&"closed".to_owned()),
        "B sends nothing, so it must not notice"
    );
}

#[test]
fn one_way_cut_blocks_acknowledgments() {
    let mut profile = WorldProfile::calm();
    profile.network.stall_max = Duration::from_millis(500);
    let mut world = world(profile, 8, &[vec![address(1, FRAMES)], vec![]]);
    run_for_ms(&mut world, 200);
    world.cut(B, A);
    run_for_ms(&mut world, 400);
    assert!(numbers(&world, B).len() > 40, "frames from A must still arrive");
    run_for_ms(&mut world, 600);
    assert!(
        recorder(&world, A).events.contains(&"closed".to_owned()),
        "A must time out without acknowledgments"
    );
}

#[test]
fn reset_delivers_only_a_prefix_of_frames_in_flight() {
    let mut lost = 0;
    for seed in 0..200 {
        let mut profile = WorldProfile::calm();
        profile.network.delay_max = Duration::from_millis(100);
        let mut world = world(profile, seed, &[vec![address(1, FRAMES)], vec![]]);
        run_for_ms(&mut world, 1000);
        world.reset_between(A, B);
        run_for_ms(&mut world, 3000);
        let numbers = numbers(&world, B);
        assert!(is_prefix(&numbers), "seed {seed}: {numbers:?}");
        lost += recorder(&world, A).sent - u32::try_from(numbers.len()).unwrap();
        // Even if the reset did not reach A, its later sends trigger another one.
        assert!(recorder(&world, A).events.contains(&"closed".to_owned()), "seed {seed}");
    }
    assert!(lost > 200, "only {lost} frames were lost");
}

#[test]
fn reset_of_an_unaccepted_connection_is_not_reported() {
    for seed in 0..10 {
        let mut world = world(WorldProfile::calm(), seed, &[vec![address(1, FRAMES)], vec![]]);
        world.cut(A, B);
        run_for_ms(&mut world, 100);
        world.heal(A, B);
        world.reset_between(A, B);
        run_for_ms(&mut world, 2000);
        assert_eq!(recorder(&world, A).events, ["closed"], "seed {seed}");
        assert!(recorder(&world, B).events.is_empty(), "seed {seed}");
    }
}

#[test]
fn reset_reaches_the_two_ends_at_different_times() {
    let mut one_sided = 0;
    for seed in 0..50 {
        let mut profile = WorldProfile::calm();
        profile.network.delay_max = Duration::from_millis(100);
        let mut world = world(profile, seed, &[vec![address(1, FRAMES)], vec![]]);
        run_for_ms(&mut world, 1000);
        world.reset_between(A, B);
        let is_closed =
            |world: &World, host| recorder(world, host).events.contains(&"closed".to_owned());
        while !is_closed(&world, A) && !is_closed(&world, B) {
            run_for_ms(&mut world, 1);
        }
        one_sided += u32::from(is_closed(&world, A) != is_closed(&world, B));
    }
    assert!(one_sided > 40, "{one_sided} of 50");
}

#[test]
fn connect_is_refused_after_a_kill_and_hangs_after_power_loss() {
    for (vanishes, expected) in [(false, "refused"), (true, "closed")] {
        let mut world = world(WorldProfile::calm(), 9, &[vec![address(1, FRAMES)], vec![]]);
        // Stop the second host before the connection attempt arrives.
        if vanishes {
            world.vanish(B);
        } else {
            world.kill(B);
        }
        world.run_until(Moment::ZERO);
        if vanishes {
            world.vanish(B);
        } else {
            world.kill(B);
        }
        run_for_ms(&mut world, 20);
        let early = recorder(&world, A).events.clone();
        assert_eq!(early, if vanishes { vec![] } else { vec!["refused"] });
        run_for_ms(&mut world, 1000);
        assert_eq!(recorder(&world, A).events, [expected]);
    }
}

#[test]
fn connect_to_a_port_without_a_listener_is_refused() {
    let world = pair(9, 10);
    assert_eq!(recorder(&world, A).events, ["refused"]);
}

#[test]
fn connect_over_a_cut_link_times_out() {
    let mut world = world(WorldProfile::calm(), 11, &[vec![address(1, FRAMES)], vec![]]);
    world.cut(A, B);
    run_for_ms(&mut world, 999);
    assert!(recorder(&world, A).events.is_empty());
    run_for_ms(&mut world, 2);
    assert_eq!(recorder(&world, A).events, ["closed"]);
}

#[test]
fn kill_closes_connections_but_power_loss_does_not() {
    let mut killed = pair(FRAMES, 12);
    killed.kill(B);
    run_for_ms(&mut killed, 50);
    assert_eq!(recorder(&killed, A).events, ["opened 0", "closed"]);
    let mut vanished = pair(FRAMES, 12);
    vanished.vanish(B);
    run_for_ms(&mut vanished, 4000);
    assert_eq!(recorder(&vanished, A).events, ["opened 0"], "silence");
    vanished.start(B);
    run_for_ms(&mut vanished, 500);
    assert_eq!(
        recorder(&vanished, A).events,
        ["opened 0", "closed"],
        "the restarted host must reset the connection"
    );
    assert!(numbers(&vanished, B).is_empty(), "the new process must not receive old frames");
}

#[test]
fn prefix_of_frames_sent_before_a_kill_arrives() {
    for seed in 0..50 {
        let mut world = pair(FRAMES, seed);
        world.kill(A);
        run_for_ms(&mut world, 100);
        assert!(is_prefix(&numbers(&world, B)), "seed {seed}");
        assert!(recorder(&world, B).events.contains(&"closed".to_owned()), "seed {seed}");
    }
}

#[test]
fn paused_process_receives_queued_inputs_on_resume() {
    let mut world = pair(FRAMES, 13);
    let before = numbers(&world, B).len();
    let ticks = recorder(&world, B).ticks.len();
    world.pause(B, PauseKind::Between);
    run_for_ms(&mut world, 1000);
    assert_eq!(numbers(&world, B).len(), before);
    assert_eq!(recorder(&world, B).ticks.len(), ticks);
    world.resume(B);
    assert!(numbers(&world, B).len() >= before + 99);
    assert!(is_prefix(&numbers(&world, B)));
    assert_eq!(
        recorder(&world, B).ticks.len(),
        ticks + 1,
        "missed ticks must be coalesced into one"
    );
    let last = recorder(&world, B).ticks[ticks].instant;
    assert!(last.since(recorder(&world, B).ticks[ticks - 1].instant) > Duration::from_millis(900));
}

#[test]
fn pause_within_a_step_delays_its_outputs() {
    let mut world = pair(FRAMES, 14);
    run_for_ms(&mut world, 5);
    world.pause(A, PauseKind::WithinStep);
    let (sent, arrived) = (recorder(&world, A).sent, numbers(&world, B).len());
    run_for_ms(&mut world, 500);
    assert_eq!(recorder(&world, A).sent, sent + 1, "exactly one more step must run");
    assert!(numbers(&world, B).len() <= sent as usize, "the step's output must be held back");
    assert!(numbers(&world, B).len() >= arrived);
    world.resume(A);
    run_for_ms(&mut world, 5);
    assert!(numbers(&world, B).contains(&(sent + 1)));
    assert!(is_prefix(&numbers(&world, B)));
}

#[test]
fn same_seed_gives_the_same_digest() {
    let run = |seed| {
        let mut world = pair(STREAM, seed);
        world.kill(B);
        world.start(B);
        run_for_ms(&mut world, 1000);
        (world.digest(), world.counts())
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1).0, run(2).0);
}

// --- disks ---

fn appended(disk: &mut Disk, bytes: &[u8], prng: &mut Prng) {
    disk.append(FILE, bytes, prng);
}

#[test]
fn crash_keeps_synced_data_and_a_prefix_of_the_rest() {
    let (mut kept_all, mut torn) = (0, 0);
    for seed in 0..500 {
        let mut prng = Prng::new(seed);
        let mut disk = Disk::default();
        let written: Vec<u8> = (0..200).collect();
        let synced = 20 + usize::try_from(prng.below(100)).unwrap();
        appended(&mut disk, &written[..synced], &mut prng);
        let mark = disk.sync_started(FILE);
        appended(&mut disk, &written[synced..], &mut prng);
        assert!(disk.sync_ended(mark));
        let is_host = prng.chance(1, 2);
        if is_host {
            disk.host_died(&mut prng);
        } else {
            disk.process_died(&mut prng);
        }
        let found = disk.read(FILE).unwrap();
        assert!(found.len() >= synced && found.len() <= written.len());
        assert_eq!(found[..synced], written[..synced], "seed {seed}: synced bytes must survive");
        let is_torn = found != &written[..found.len()];
        assert!(!is_torn || is_host, "a process crash must not tear the tail");
        torn += u32::from(is_torn);
        kept_all += u32::from(found == written);
    }
    assert!(torn > 20, "only {torn} torn tails");
    assert!(kept_all > 20, "only {kept_all} complete files");
}

#[test]
fn data_that_survives_a_host_crash_is_durable() {
    let mut prng = Prng::new(5);
    let mut disk = Disk::default();
    appended(&mut disk, b"0123456789", &mut prng);
    disk.host_died(&mut prng);
    let found = disk.read(FILE).unwrap().to_vec();
    disk.host_died(&mut prng);
    assert_eq!(disk.read(FILE).unwrap(), found);
}

#[test]
fn file_replacement_is_atomic() {
    let (mut old, mut new) = (0, 0);
    for seed in 0..100 {
        let mut prng = Prng::new(seed);
        let mut disk = Disk::default();
        appended(&mut disk, b"old", &mut prng);
        let mark = disk.sync_started(FILE);
        assert!(disk.sync_ended(mark));
        disk.replace_started(FILE, b"new contents".to_vec());
        disk.host_died(&mut prng);
        match disk.read(FILE).unwrap() {
            b"old" => old += 1,
            b"new contents" => new += 1,
            other => panic!("neither the old nor the new contents: {other:?}"),
        }
    }
    assert!(old > 20 && new > 20, "{old} old, {new} new");
    let mut disk = Disk::default();
    disk.replace_started(FILE, b"new".to_vec());
    assert!(disk.replace_ended(FILE));
    assert_eq!(disk.read(FILE).unwrap(), b"new");
}

#[test]
fn full_disk_breaks_the_file_until_it_is_replaced() {
    let mut prng = Prng::new(6);
    let mut disk = Disk::default();
    disk.faults = DiskFaults { is_full: true, ..DiskFaults::default() };
    appended(&mut disk, b"0123456789", &mut prng);
    let mark = disk.sync_started(FILE);
    assert!(!disk.sync_ended(mark));
    disk.replace_started(FILE, b"new".to_vec());
    assert!(!disk.replace_ended(FILE), "a replacement must fail on a full disk");
    disk.faults = DiskFaults::default();
    appended(&mut disk, b"more", &mut prng);
    let mark = disk.sync_started(FILE);
    assert!(!disk.sync_ended(mark), "the file must stay broken");
    disk.replace_started(FILE, b"new".to_vec());
    assert!(disk.replace_ended(FILE));
    assert_eq!(disk.read(FILE).unwrap(), b"new");
}

#[test]
fn unreadable_disk_fails_reads_and_slow_disk_delays_syncs() {
    let mut disk = Disk::default();
    disk.faults.is_unreadable = true;
    assert!(disk.read(FILE).is_err());
    disk.faults = DiskFaults { is_slow: true, ..DiskFaults::default() };
    assert_eq!(disk.read(FILE), Ok(&[][..]));
    assert_eq!(disk.sync_time(Duration::from_millis(1)), Duration::from_millis(100));
}

/// Appends, syncs, reads and replaces a file at startup.
struct Writer {
    events: Vec<String>,
}

impl Machine for Writer {
    fn step(&mut self, _now: Now, input: Input<'_>, out: &mut Outputs) {
        match input {
            Input::Start => {
                out.push(Output::Append { file: FILE, bytes: b"12345".to_vec() });
                out.push(Output::Sync { file: FILE, id: DiskId(1) });
                out.push(Output::Read { file: FILE, id: DiskId(2) });
                out.push(Output::Replace { file: FILE, bytes: b"1".to_vec(), id: DiskId(3) });
                out.push(Output::Read { file: FILE, id: DiskId(4) });
            }
            Input::Synced(id) => self.events.push(format!("synced {}", id.0)),
            Input::Contents { id, bytes } => {
                self.events.push(format!("read {} {}", id.0, bytes.len()));
            }
            Input::DiskFailed(id) => self.events.push(format!("failed {}", id.0)),
            Input::Tick | Input::Opened(_) | Input::Refused(_) | Input::Accepted { .. } => {}
            Input::Closed(_) | Input::Received { .. } => {}
        }
    }
}

#[test]
fn disk_requests_complete_in_order() {
    let mut world = World::new(WorldProfile::calm(), 15);
    let host =
        world.add_host(HostKind::Node, Box::new(|_| Box::new(Writer { events: Vec::new() })));
    run_for_ms(&mut world, 50);
    let writer: &Writer = world.host(host).machine().unwrap();
    assert_eq!(writer.events, ["synced 1", "read 2 5", "synced 3", "read 4 1"]);
    world.set_disk_faults(host, DiskFaults { is_full: true, ..DiskFaults::default() });
    world.kill(host);
    world.start(host);
    run_for_ms(&mut world, 50);
    let writer: &Writer = world.host(host).machine().unwrap();
    assert_eq!(writer.events[0], "failed 1");
    assert_eq!(writer.events[2], "failed 3");
}

#[test]
fn restarted_process_sees_synced_data() {
    let mut world = pair(FRAMES, 16);
    assert!(recorder(&world, B).at_start.is_empty());
    let mut prng = Prng::new(1);
    world.disk_mut(B).append(FILE, b"kept", &mut prng);
    let mark = world.disk_mut(B).sync_started(FILE);
    assert!(world.disk_mut(B).sync_ended(mark));
    world.vanish(B);
    world.start(B);
    assert_eq!(recorder(&world, B).at_start[..4], *b"kept");
}

/// Exits on its third tick.
struct Quitter {
    ticks: u32,
}

impl Machine for Quitter {
    fn step(&mut self, _now: Now, input: Input<'_>, out: &mut Outputs) {
        if matches!(input, Input::Tick) {
            self.ticks += 1;
            if self.ticks == 3 {
                out.push(Output::Exit);
            }
        }
    }
}

#[test]
fn process_that_exits_is_restarted() {
    let mut world = World::new(WorldProfile::calm(), 17);
    let host = world.add_host(HostKind::Node, Box::new(|_| Box::new(Quitter { ticks: 0 })));
    run_for_ms(&mut world, 3000);
    assert!(world.host(host).incarnation() >= 4, "{}", world.host(host).incarnation());
}

/// Requests wake-ups between ticks and records when it is stepped.
struct Sleeper {
    woken: Vec<Instant>,
}

impl Machine for Sleeper {
    fn step(&mut self, now: Now, _input: Input<'_>, out: &mut Outputs) {
        self.woken.push(now.instant);
        out.push(Output::WakeAt(now.instant.after(Duration::from_millis(3))));
        out.push(Output::WakeAt(now.instant.after(Duration::from_millis(2))));
    }
}

#[test]
fn machine_wakes_at_the_earliest_requested_time() {
    let mut world = World::new(WorldProfile::calm(), 18);
    let host =
        world.add_host(HostKind::Node, Box::new(|_| Box::new(Sleeper { woken: Vec::new() })));
    run_for_ms(&mut world, 1000);
    let sleeper: &Sleeper = world.host(host).machine().unwrap();
    let longest = sleeper.woken.windows(2).map(|pair| pair[1].since(pair[0])).max();
    assert!(longest < Some(Duration::from_micros(2300)), "{longest:?}");
    assert!(sleeper.woken.len() > 430);
}

#[test]
fn network_delays_stay_within_the_profile() {
    let profile = NetworkProfile { spike_per_mille: 0, ..NetworkProfile::calm() };
    let mut network = crate::network::Network::new(profile, Prng::new(1));
    network.host_added();
    network.host_added();
    for _ in 0..1000 {
        let delay = network.delay(A, B);
        assert!((50_000..=500_000).contains(&delay));
        assert!(network.delay(A, A) <= 50_000);
    }
    network.slow(A, B, Duration::from_millis(7));
    assert!(network.delay(A, B) >= 7 * MILLISECOND);
    assert!(network.delay(B, A) <= 500_000, "the reverse link must be unaffected");
}
