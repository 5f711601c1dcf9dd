//! Tests that a request which the process has no memory for is refused without effect.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_request::output::Output;
use ringhold_store::budget::Budget;
use ringhold_types::memory::ProcessMemory;

use super::World;
use crate::session::Abort;

/// A process with this many bytes available.
#[derive(Debug)]
pub(super) struct Available(AtomicUsize);

impl Available {
    pub(super) const fn new() -> Self {
        Self(AtomicUsize::new(usize::MAX))
    }

    pub(super) fn set(&self, len: usize) {
        self.0.store(len, Relaxed);
    }
}

impl ProcessMemory for Available {
    fn reserve(&self, len: usize) -> bool {
        len <= self.available()
    }

    fn release(&self) {}

    fn note_growth(&self, _: usize) {}

    fn available(&self) -> usize {
        self.0.load(Relaxed)
    }

    fn spare(&self) -> u64 {
        u64::MAX
    }
}

#[test]
fn large_request_needs_spare_memory_and_a_small_one_does_not() {
    static PROCESS: Available = Available::new();
    let mut world = World::resp();
    world.node.budget = Budget::within(&world.node.geometry, &PROCESS);
    for number in 0..2000 {
        world.run(&format!("SADD set {number:01000}"));
        world.run(&format!("SET {number:01000} v"));
    }
    for command in ["SMEMBERS set", "DUMP set", "KEYS *", "COPY set copy", "SUNIONSTORE union set"]
    {
        PROCESS.set(0);
        let count = world.run("DBSIZE");
        assert!(world.run(command).starts_with("-OOM the node has too little memory"), "{command}");
        assert_eq!([world.run("DBSIZE"), world.run("SCARD set")], [count, ":2000".into()]);
        PROCESS.set(10 << 20);
        assert!(!world.run(command).starts_with('-'), "{command}");
    }
}

#[cfg(feature = "scripts")]
#[test]
fn heap_of_a_script_grows_as_far_as_the_process_has_memory() {
    use ringhold_script::{Hooks, Scripts};
    use ringhold_types::time::Duration;

    let mut world = World::resp();
    let hooks = Hooks { reserve: |len| len <= 20 << 20, ..Hooks::default() };
    world.node.scripts = Scripts::new(hooks, Duration::from_secs(10));
    let script = "t={}redis.call('incr','k');for/i=1,ARGV[1]/do/t[i]=('x'):rep(2^20+i)end";
    let script = format!("local/{script}").replace('/', "\t");
    assert!(world.run(&format!("EVAL {script} 0 25")).starts_with("-OOM the node has too little"));
    assert!(world.run("EVAL return#('x'):rep(15*2^20) 0").starts_with("-OOM"));
    assert_eq!([world.run(&format!("EVAL {script} 0 14")), world.run("GET k")], ["$-1", "$1 1"]);
}

#[test]
fn long_command_is_received_only_as_far_as_the_process_has_memory() {
    static PROCESS: Available = Available(AtomicUsize::new(30 << 20));
    let element = format!("$4000\r\n{}\r\n", "e".repeat(4000));
    let queued = format!("*3\r\n$5\r\nRPUSH\r\n$1\r\nk\r\n{element}");
    let (end, start) = (&element[100..], &element[..100]);
    for (head, part) in [
        ("*9000\r\n$5\r\nRPUSH\r\n$1\r\nk\r\n".to_owned(), element.clone()),
        (
            format!("MULTI\r\n{}", queued.strip_suffix(end).unwrap()),
            format!("{end}*3\r\n$5\r\nRPUSH\r\n$1\r\nk\r\n{start}"),
        ),
    ] {
        let mut world = World::resp();
        world.node.budget = Budget::within(&world.node.geometry, &PROCESS);
        world.run_batch(head.as_bytes());
        let is_read = |_: &usize| {
            world.run_batch(part.as_bytes());
            world.one.0.read_allowance(&world.node) > 0
        };
        let len = (0..8000).take_while(is_read).count() * part.len();
        assert!((14 << 20..16 << 20).contains(&len), "{len} bytes after {head:.9}");
        assert!(world.one.0.lacks_memory(&world.node));
        world.one.0.abort_request(Abort::NoMemory, &world.node, &mut Output::default());
        assert_eq!(world.node.stats.error_codes(), [("OOM".into(), 1)].into());
    }
}
