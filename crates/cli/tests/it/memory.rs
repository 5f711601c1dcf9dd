//! Tests that a node's resident memory stays near `--memory` under sustained writes.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::exclusive_cpu;

/// The `--memory` limit, in bytes.
const LIMIT: u64 = 64 << 20;
/// Total amount written, as a multiple of the limit.
const WRITE_FACTOR: u64 = 5;
/// Fixed overhead allowed on top of 103 % of the limit, in bytes. The executable's own pages are
/// excluded, because a test build is larger than a release build.
const OVERHEAD_MAX: u64 = 8 << 20;
/// Number of requests sent before reading their replies.
const PIPELINE: usize = 64;

/// A `ringhold serve` process. Dropping it kills the process.
struct Server {
    process: Child,
    resp: SocketAddr,
}

impl Server {
    fn start() -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_ringhold"))
            .args([
                "serve",
                "--http",
                "127.0.0.1:0",
                "--resp",
                "127.0.0.1:0",
                "--resp-cluster",
                "127.0.0.1:0",
                "--peer",
                "127.0.0.1:0",
                "--threads",
                "2",
            ])
            .args(["--memory", &LIMIT.to_string()])
            .env_clear()
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stderr.take().unwrap()).lines();
        let resp =
            lines.find_map(|line| line.unwrap().trim().strip_prefix("RESP").map(str::to_owned));
        let resp = resp.expect("the node logs its address").trim().parse().unwrap();
        Self { process, resp }
    }

    /// Returns a memory field of `/proc/PID/status`, in bytes.
    fn status(&self, field: &str) -> u64 {
        let path = format!("/proc/{}/status", self.process.id());
        let text = std::fs::read_to_string(path).unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let kib = value.expect("the field exists").trim().strip_suffix(" kB").unwrap();
        kib.parse::<u64>().unwrap() * 1024
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Returns a pseudo-random hash of `n`.
fn mixed(n: u64) -> u64 {
    let mut x = n.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    x ^= x >> 32;
    x.wrapping_mul(0xD6E8_FEB8_6659_FD93) >> 16
}

/// Writes `bytes` in total over `keys` distinct keys, with value lengths chosen by `len`.
fn write(address: SocketAddr, keys: u64, bytes: u64, len: impl Fn(u64) -> usize) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let value = "v".repeat(1 << 20);
    let (mut written, mut n) = (0, 0);
    let mut requests = String::new();
    let mut replies = [0; 5 * PIPELINE];
    while written < bytes {
        requests.clear();
        for _ in 0..PIPELINE {
            n += 1;
            let key = format!("key:{:012}", mixed(n) % keys);
            let value = &value[..len(mixed(n + keys))];
            write!(
                requests,
                "*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}\r\n",
                key.len(),
                value.len()
            )
            .unwrap();
            written += u64::try_from(key.len() + value.len()).unwrap();
        }
        stream.write_all(requests.as_bytes()).unwrap();
        stream.read_exact(&mut replies).unwrap();
        assert_eq!(replies, *b"+OK\r\n".repeat(PIPELINE), "every write succeeds");
    }
}

/// Writes several times the memory limit and checks the process's peak resident size.
fn check(keys: u64, len: impl Fn(u64) -> usize) {
    let server = Server::start();
    write(server.resp, keys, WRITE_FACTOR * LIMIT, len);
    let (text, now) = (server.status("RssFile"), server.status("RssAnon"));
    let most = server.status("VmHWM") - text;
    let allowed = LIMIT + LIMIT * 3 / 100 + OVERHEAD_MAX;
    assert!(most <= allowed, "peak {most} bytes, current {now}, allowed {allowed}");
    assert!(now > LIMIT * 3 / 4, "the store should be nearly full: {now} bytes");
}

#[test]
fn memory_stays_near_its_limit_under_small_writes() {
    let _exclusive = exclusive_cpu();
    check(1_000_000, |n| usize::try_from(n % 200).unwrap());
}

#[test]
fn memory_stays_near_its_limit_under_writes_of_every_length() {
    let _exclusive = exclusive_cpu();
    // About one value in three is large enough to be stored in pages.
    check(100_000, |n| {
        let most = if n % 3 == 0 { 60_000 } else { 2000 };
        usize::try_from(n / 3 % most).unwrap()
    });
}
