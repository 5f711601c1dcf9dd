//! Wrong and stepping wall clocks, judged by the replies that a client gets.

mod stalls;

use ringhold_cluster::map::AckMode;
use ringhold_types::time::{Duration, Now};

use crate::cluster::node::{Node, NodeConfig, PORT_RESP, Successor};
use crate::cluster::{GROUPS, SLOTS_FEW, name_of};
use crate::host::HostKind;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Outputs};
use crate::time::MILLISECOND;
use crate::workload::GROUP_LEN;
use crate::world::{World, WorldProfile};

const HOUR_MS: i64 = 3_600_000;
const TTL_MS: i64 = 600_000;
/// The wall time of a correct clock at the start of a run.
const START_MS: i64 = 1_767_225_600_000;
/// Allowance for the initial skew of 100 ms between hosts, and for the time that a request takes.
const ERROR_MAX_MS: u64 = 300;

/// A client that sends one request per connection.
#[derive(Default)]
struct Console {
    target: Option<HostId>,
    request: String,
    reply: String,
    conn_count: u32,
}

impl Machine for Console {
    fn step(&mut self, _: Now, input: Input<'_>, out: &mut Outputs) {
        if let Some(host) = self.target.take() {
            self.conn_count += 1;
            out.connect(ConnId(self.conn_count), Address { host, port: PORT_RESP });
        }
        if let Input::Opened(conn) = input {
            out.send(conn, self.request.clone().into_bytes());
        } else if let Input::Received { bytes, .. } = input {
            self.reply.push_str(std::str::from_utf8(bytes).unwrap());
        }
    }
}

struct Scenario {
    world: World,
    console: HostId,
    /// The true time at which the keys expire.
    deadline_ms: i64,
}

impl Scenario {
    /// Starts one node per clock error. All but the first two join after five seconds.
    fn start(errors_ms: &[i64]) -> Self {
        let mut world = World::new(WorldProfile::calm(), 1);
        let hosts = u32::try_from(errors_ms.len()).unwrap();
        for (idx, error_ms) in errors_ms.iter().enumerate() {
            let config = NodeConfig {
                hosts,
                slots: SLOTS_FEW,
                conditions: Default::default(),
                successor: Successor::SameNode,
                start_delay: Duration::from_secs(if idx < 2 { 0 } else { 5 }),
                name_of: None,
                is_staggered: false,
                ack: AckMode::Strict,
                witness: None,
                deployment: None,
            };
            let host = world.add_host(HostKind::Node, config.into_factory());
            world.jump_wall(host, 1000 * error_ms);
        }
        let console = world.add_host(HostKind::Client, Box::new(|_| Box::<Console>::default()));
        let mut scenario = Self { world, console, deadline_ms: 0 };
        scenario.run(3000);
        scenario
    }

    fn run(&mut self, millis: u64) {
        self.world.run_until(crate::time::Moment(self.world.now().0 + millis * MILLISECOND));
    }

    fn true_ms(&self) -> i64 {
        START_MS + (self.world.now().0 / MILLISECOND).cast_signed()
    }

    fn step_clock(&mut self, host: u32, millis: i64) {
        self.world.jump_wall(HostId(host), 1000 * millis);
        self.run(50);
    }

    /// Sends `command` to `host` once for a key in each of many slots, in place of `KEY`. Returns
    /// the replies, each of which must be one line.
    fn each(&mut self, host: u32, command: &str) -> Vec<String> {
        self.send_each(host, command);
        self.replies(command)
    }

    fn send_each(&mut self, host: u32, command: &str) {
        let key = |group| std::str::from_utf8(name_of(group * GROUP_LEN).as_bytes()).unwrap();
        let lines = (0..GROUPS).map(|group| command.replace("KEY", key(group)) + "\r\n");
        let console = self.world.machine_mut::<Console>(self.console).unwrap();
        (console.target, console.request) = (Some(HostId(host)), lines.collect());
        self.run(100);
    }

    fn replies(&mut self, command: &str) -> Vec<String> {
        let reply =
            std::mem::take(&mut self.world.machine_mut::<Console>(self.console).unwrap().reply);
        assert_eq!(reply.lines().count(), GROUPS as usize, "{command}: {reply}");
        reply.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn expect(&mut self, host: u32, command: &str, expected: i64) {
        for reply in self.each(host, command) {
            let number: i64 = reply[1..].parse().unwrap_or_else(|_| panic!("{command}: {reply}"));
            let error_max = if expected < 2 { 0 } else { ERROR_MAX_MS };
            assert!(number.abs_diff(expected) <= error_max, "{command}: {number}, not {expected}");
        }
    }

    fn write(&mut self, host: u32) {
        self.deadline_ms = self.true_ms() + TTL_MS;
        assert!(self.each(host, &format!("SET KEY v PX {TTL_MS}")).iter().all(|it| it == "+OK"));
    }

    /// Checks that the keys have kept their remaining time, and that absolute times are those of a
    /// clock with the given error.
    #[track_caller]
    fn check(&mut self, host: u32, error_ms: i64) {
        self.expect(host, "PTTL KEY", self.deadline_ms - self.true_ms());
        self.expect(host, "PEXPIRETIME KEY", self.deadline_ms + error_ms);
        let at_ms = self.true_ms() + error_ms + 60_000;
        self.each(host, &format!("SET KEY:at v PXAT {at_ms}"));
        self.expect(host, "PTTL KEY:at", at_ms - error_ms - self.true_ms());
        self.expect(host, &format!("PEXPIREAT KEY:at {}", at_ms - 61_000), 1);
        self.expect(host, "EXISTS KEY:at", 0);
    }

    fn primary_count(&self, host: u32) -> usize {
        let controller = self.world.host(HostId(host)).machine::<Node>().unwrap().controller();
        controller.map().slots_where(|config| config.primary == controller.me()).iter().count()
    }
}

#[test]
fn single_node_follows_steps_at_once_and_keeps_remaining_times() {
    let mut scenario = Scenario::start(&[0]);
    scenario.write(0);
    scenario.each(0, "SET KEY:short v PX 10");
    let mut error_ms = 0;
    for step_ms in [HOUR_MS, -2 * HOUR_MS, HOUR_MS] {
        scenario.step_clock(0, step_ms);
        error_ms += step_ms;
        scenario.check(0, error_ms);
        scenario.expect(0, "EXISTS KEY:short", 0);
    }
}

#[test]
fn node_that_boots_in_1970_expires_keys_on_time() {
    let error_ms = 30 * 24 * HOUR_MS - START_MS;
    let mut scenario = Scenario::start(&[error_ms]);
    scenario.write(0);
    scenario.step_clock(0, -error_ms);
    scenario.check(0, 0);
}

#[test]
fn node_with_a_wrong_clock_joins_and_takes_over_slots() {
    for error_ms in [HOUR_MS, -HOUR_MS] {
        let mut scenario = Scenario::start(&[0, 0, error_ms]);
        scenario.write(0);
        scenario.run(12_000);
        assert!(scenario.primary_count(2) > 50);
        (0..3).for_each(|host| scenario.check(host, 0));
        // Deadlines that the wrong node sets are right on the others.
        scenario.write(2);
        scenario.world.kill(HostId(2));
        scenario.run(5000);
        scenario.check(0, 0);
    }
}

#[test]
fn clock_that_steps_on_a_running_member_has_no_effect() {
    for step_ms in [HOUR_MS, -HOUR_MS] {
        let mut scenario = Scenario::start(&[0; 3]);
        scenario.run(12_000);
        scenario.write(0);
        scenario.step_clock(1, step_ms);
        scenario.check(1, 0);
        // With one right and one wrong clock left, the time stays as it was.
        scenario.world.kill(HostId(0));
        scenario.run(5000);
        scenario.check(2, 0);
    }
}

#[test]
fn clocks_are_corrected_one_after_another() {
    for error_ms in [HOUR_MS, -HOUR_MS] {
        let mut scenario = Scenario::start(&[error_ms; 3]);
        scenario.run(12_000);
        scenario.write(0);
        for (host, expected_ms) in (0..).zip([error_ms, 0, 0]) {
            scenario.step_clock(host, -error_ms);
            scenario.check(host, expected_ms);
        }
        // A restarted process begins with the corrected clock and adopts the cluster's.
        scenario.world.kill(HostId(0));
        scenario.run(2000);
        scenario.world.start(HostId(0));
        scenario.run(12_000);
        assert!(scenario.primary_count(0) > 50);
        scenario.check(0, 0);
    }
}
