//! Integration tests of the `ringhold` binary. This file tests `ringhold bench` against a mock
//! server: correct replies, wrong replies and invalid flags.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod balancer;
mod bodies;
mod directory;
mod eviction;
mod http_caching;
mod init;
mod key_lists;
mod keys;
mod manual;
mod mission;
mod namespaces;
mod open_files;
mod passwords;
mod profiles;
mod redis_server;
mod released;
mod systemd;
mod users;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::Builder;

use ringhold_testkit::server::exe;
use ringhold_testkit::{Process, any_port, eventually, free_address};
use rustix::process::Signal;

/// The behavior of the mock server.
#[derive(Clone, Copy)]
enum MockBehavior {
    Correct,
    /// Corrupts one byte of every thousandth reply.
    Corrupting,
    /// Closes each connection after a thousand commands.
    Disconnecting,
}

/// Starts a mock RESP server for GET and SET, with a separate store per connection. Returns its
/// address.
fn serve(behavior: MockBehavior) -> String {
    serve_counting(behavior, Arc::default())
}

/// Like [`serve`], and adds each reply to `reply_count`.
fn serve_counting(behavior: MockBehavior, reply_count: Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind(any_port()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let accept = move || {
        for stream in listener.incoming() {
            let reply_count = Arc::clone(&reply_count);
            let talk = move || drop(serve_connection(&stream.unwrap(), behavior, &reply_count));
            Builder::new().spawn(talk).unwrap();
        }
    };
    Builder::new().spawn(accept).unwrap();
    address
}

fn serve_connection(
    stream: &TcpStream,
    behavior: MockBehavior,
    reply_count: &AtomicU64,
) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut input, mut output) = (BufReader::new(stream), stream);
    let mut store = std::collections::BTreeMap::<Vec<u8>, Vec<u8>>::new();
    for count in 1.. {
        let mut line = String::new();
        if input.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let mut args = Vec::new();
        for _ in 0..line[1..].trim().parse().unwrap() {
            line.clear();
            input.read_line(&mut line)?;
            let mut word = vec![0; line[1..].trim().parse::<usize>().unwrap() + 2];
            input.read_exact(&mut word)?;
            word.truncate(word.len() - 2);
            args.push(word);
        }
        let mut reply = if args[0] == b"SET" {
            store.insert(args[1].clone(), args[2].clone());
            b"+OK\r\n".to_vec()
        } else if let Some(value) = store.get(&args[1]) {
            [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
        } else {
            b"$-1\r\n".to_vec()
        };
        match behavior {
            MockBehavior::Corrupting
                if count % 1000 == 0 && reply[0] == b'$' && reply.len() > 9 =>
            {
                let middle = reply.len() / 2;
                reply[middle] ^= 1;
            }
            MockBehavior::Disconnecting if count % 1000 == 0 => return Ok(()),
            MockBehavior::Correct | MockBehavior::Corrupting | MockBehavior::Disconnecting => {}
        }
        output.write_all(&reply)?;
        reply_count.fetch_add(1, Relaxed);
    }
    Ok(())
}

fn bench(flags: &[&str]) -> Output {
    let program = exe();
    Command::new(program).arg("bench").args(flags).env_clear().output().unwrap()
}

/// Runs `ringhold bench` against a mock server and returns the exit code and JSON report.
fn check(behavior: MockBehavior, flags: &[&str]) -> (i32, serde_json::Value) {
    let address = serve(behavior);
    let common = "--protocol resp --connections 1 --keys 500 --preload --warmup 10ms --json";
    let mut all: Vec<&str> = common.split(' ').collect();
    all.extend_from_slice(flags);
    all.extend_from_slice(&["--addr", &address]);
    let output = bench(&all);
    let report = serde_json::from_slice(&output.stdout).unwrap();
    (output.status.code().unwrap(), report)
}

const MIXED: &[&str] = &["--pipeline", "8", "--requests", "5000", "--read-share", "0.8"];

#[test]
fn bench_passes_against_a_correct_server() {
    let (code, report) = check(MockBehavior::Correct, MIXED);
    assert_eq!(code, 0, "{report}");
    assert_eq!(report["hit_ratio"], 1.0);
    assert!(report["stored"].as_u64().unwrap() > 500);
    assert!(report["latency_us"]["p50"].as_f64().unwrap() > 0.0);
}

#[test]
fn wrong_replies_are_counted_and_fail_the_run() {
    let (code, report) = check(MockBehavior::Corrupting, MIXED);
    assert_eq!(code, 1);
    assert!(report["wrong"].as_u64().unwrap() >= 1, "{report}");
}

#[test]
fn lost_connections_are_counted_and_reopened() {
    let (code, report) =
        check(MockBehavior::Disconnecting, &["--pipeline", "8", "--requests", "5000"]);
    assert_eq!(code, 1);
    assert!(report["errors"]["unanswered"].as_u64().unwrap() >= 1, "{report}");
    assert!(report["answers"].as_u64().unwrap() >= 5000);
}

#[test]
fn bench_fails_when_the_server_is_gone() {
    let listener = TcpListener::bind(any_port()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    Builder::new().name("server".into()).spawn(move || drop(listener.accept())).unwrap();
    let flags = "--protocol resp --connections 1 --keys 500 --preload --requests 9 --addr";
    let output = bench(&[&flags.split(' ').collect::<Vec<_>>()[..], &[&address]].concat());
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && text.contains("cannot reconnect to"), "{text}");
}

#[test]
fn bench_skips_an_endpoint_that_is_down() {
    let list = format!("{},{}", free_address(), serve(MockBehavior::Correct));
    let output = bench(&["--protocol", "resp", "--requests", "100", "--endpoint", &list]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn open_loop_sends_at_the_requested_rate() {
    // A pause of the host distorts a run, whereas wrong pacing distorts all of them.
    // The rate is one that an unoptimized build reaches with a small share of a core.
    let rates = [(); 3].map(|()| {
        let (code, report) =
            check(MockBehavior::Correct, &["--rate", "200", "--duration", "500ms"]);
        assert_eq!(code, 0, "{report}");
        report["throughput"].as_f64().unwrap()
    });
    assert!(rates.iter().any(|rate| (100.0..225.0).contains(rate)), "{rates:?}");
}

#[test]
fn interrupted_bench_still_prints_its_report() {
    let reply_count = Arc::<AtomicU64>::default();
    let address = serve_counting(MockBehavior::Correct, Arc::clone(&reply_count));
    let (output, stdout) = std::io::pipe().unwrap();
    let mut load = Process::spawn(
        Command::new(exe())
            .args(["bench", "--protocol", "resp", "--warmup", "10ms", "--json", "--addr", &address])
            .args(["--connections", "1", "--keys", "500", "--preload", "--duration", "1h"])
            .stdout(stdout),
    );
    eventually("the measurement phase catches SIGINT", || {
        let caught = u64::from_str_radix(&load.status("SigCgt"), 16).unwrap();
        caught & (1 << (Signal::INT.as_raw() - 1)) != 0
    });
    // A measurement without any reply is a failure.
    let before = reply_count.load(Relaxed);
    eventually("replies are measured", || reply_count.load(Relaxed) > before + 100);
    load.signal(Signal::INT);
    let (code, log) = load.await_exit();
    let report: serde_json::Value = serde_json::from_reader(output).unwrap();
    assert_eq!(code, Some(0), "{report} {log}");
    assert_eq!(report["wrong"], 0);
}

#[test]
fn bad_flags_are_explained() {
    for (flags, word) in [
        ("--threads 9 --connections 2", "--threads"),
        ("--value-len 9-3", "ends before"),
        ("--read-share 2", "--read-share"),
        ("--key-pattern key", "%0Nd"),
        ("--keys 1000 --key-pattern k%02d", "allows only 100 keys"),
        ("--protocol memcached --password x", "password"),
        ("--endpoint nowhere", "HOST:PORT"),
        ("--duration soon", "unit"),
    ] {
        let output = bench(&flags.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(2), "{flags}");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(text.contains(word), "{flags}: {text}");
    }
}
