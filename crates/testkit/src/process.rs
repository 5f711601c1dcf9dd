//! A child process and its log.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::{DEADLINE, eventually, now};

/// Maximum number of unread log lines. Further lines are dropped, so that the process never blocks.
const LINES_MAX: usize = 4096;

/// A child process. Dropping it kills the process, and prints its unread log if the test failed.
#[derive(Debug)]
pub struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    /// Starts `command`, and collects its standard error as the log.
    pub fn spawn(command: &mut Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().expect("the program starts");
        let log = BufReader::new(child.stderr.take().expect("the log is piped")).lines();
        let (sender, lines) = sync_channel(LINES_MAX);
        let forward = move || log.map_while(Result::ok).for_each(|it| drop(sender.try_send(it)));
        std::thread::Builder::new().spawn(forward).expect("the thread starts");
        Self { child, lines }
    }

    /// Returns the process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns a field of `/proc/PID/status` (proc(5)).
    #[must_use]
    pub fn status(&self, field: &str) -> String {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.id()));
        let text = text.expect("the process exists");
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.expect("the field exists").trim().to_owned()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    /// Sends SIGSTOP and waits until all threads have stopped.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        let id = WaitId::Pid(Pid::from_child(&self.child));
        waitid(id, WaitIdOptions::STOPPED).expect("the process is a child");
    }

    /// Kills the process and waits for its exit.
    pub fn kill(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }

    /// Waits for the process to exit. Returns its exit code and its unread log.
    #[track_caller]
    pub fn await_exit(&mut self) -> (Option<i32>, String) {
        let poll = || self.child.try_wait().expect("the process is a child");
        let status = eventually("the process exits", poll);
        (status.code(), self.lines().map(|line| line + "\n").collect())
    }

    /// Reads the log until it ends or [`DEADLINE`] passes.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let deadline = now() + DEADLINE;
        std::iter::from_fn(move || {
            self.lines.recv_timeout(deadline.checked_duration_since(now())?).ok()
        })
    }

    /// Reads the log until a line contains `part`, and returns that line.
    #[track_caller]
    pub fn await_line(&self, part: &str) -> String {
        let mut before = Vec::new();
        for line in self.lines() {
            if line.contains(part) {
                return line;
            }
            before.push(line);
        }
        panic!("no `{part}` in {before:#?}");
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "the test runner shows this with the failure")]
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            self.lines.try_iter().for_each(|line| eprintln!("{line}"));
        }
    }
}
