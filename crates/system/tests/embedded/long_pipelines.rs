//! Tests clients that write a whole pipeline before they read any reply.

use std::io::{BufRead, BufReader, Read};

use ringhold::Node;
use ringhold::settings::Settings;
use ringhold_testkit::embedded::named;

use crate::cluster::{await_all, replicated};
use crate::routing::resp;

const VALUE_LEN: usize = 100_000;

fn start(settings: Settings, pipeline_len_max: usize) -> Node {
    let mut config = settings;
    config.pipeline_len_max = Some(pipeline_len_max);
    Node::start(&config).expect("the node starts")
}

/// Returns `count` rounds of `SET`, `GET` and `INCR`, with about [`VALUE_LEN`] bytes each way.
fn pipeline(count: usize) -> String {
    let value = "v".repeat(VALUE_LEN);
    let round = |number: usize| {
        let key = number % 10;
        format!(
            "*3\r\n$3\r\nSET\r\n$2\r\nk{key}\r\n${VALUE_LEN}\r\n{value}\r\nGET k{key}\r\nINCR n\r\n"
        )
    };
    (0..count).map(round).collect()
}

/// Reads one reply and returns its first line, or an empty string at the end of the stream.
fn reply(reader: &mut impl BufRead) -> String {
    let mut line = String::new();
    reader.read_line(&mut line).expect("the node replies");
    if line.starts_with('$') {
        reader.read_exact(&mut vec![0; VALUE_LEN + 2]).expect("the value follows");
    }
    line.trim_end().to_owned()
}

fn check_completes(node: &Node, count: usize) {
    let mut client = resp(node);
    client.send(pipeline(count));
    let mut reader = BufReader::new(&client.stream);
    for number in 1..=count {
        let expected = ["+OK".to_owned(), format!("${VALUE_LEN}"), format!(":{number}")];
        assert_eq!([(); 3].map(|()| reply(&mut reader)), expected);
    }
}

#[test]
fn pipeline_within_the_limit_completes_on_one_node() {
    let node = start(named("a", &[]), 64 << 20);
    check_completes(&node, 600);
    node.stop();
}

#[test]
fn pipeline_within_the_limit_completes_on_three_nodes() {
    let first = start(named("a", &[]), 64 << 20);
    let others = ["b", "c"].map(|name| start(named(name, &[&first]), 64 << 20));
    await_all(&[&first, &others[0], &others[1]], "three nodes", |seen| replicated(seen, 3));
    check_completes(&first, 600);
    others.into_iter().chain([first]).for_each(Node::stop);
}

#[test]
fn commands_beyond_the_limit_each_get_an_error_and_are_not_executed() {
    let (node, count) = (start(named("a", &[]), 1 << 20), 600);
    let mut client = resp(&node);
    client.send(pipeline(count));
    let mut reader = BufReader::new(&client.stream);
    let replies: Vec<String> = (0..3 * count).map(|_| reply(&mut reader)).collect();
    let (done, rejected) = replies.split_at(replies.partition_point(|it| !it.starts_with('-')));
    assert!(!done.is_empty() && !rejected.is_empty(), "{} were executed", done.len());
    assert!(rejected.iter().all(|error| error.contains("--max-pipeline")), "{:?}", rejected.last());
    assert_eq!(reader.read(&mut [0]).expect("the connection is closed in order"), 0);
    resp(&node).check("INCR n\r\n", &format!(":{}\r\n", done.len() / 3 + 1));
    node.stop();
}

#[test]
fn client_that_reads_while_it_writes_has_no_limit() {
    let (node, count) = (start(named("a", &[]), 1 << 20), 600);
    let mut client = resp(&node);
    let mut reader = BufReader::new(client.stream.try_clone().expect("the socket can be shared"));
    std::thread::scope(|scope| {
        scope.spawn(|| client.send(pipeline(count)));
        let last = (0..3 * count).map(|_| reply(&mut reader)).fold(String::new(), |_, next| next);
        assert_eq!(last, format!(":{count}"));
    });
    node.stop();
}
