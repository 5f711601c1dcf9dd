//! Tests how the HTTP control plane buffers request bodies.

use std::io::Read as _;

use ringhold::settings::Settings;
use ringhold_testkit::Client;

use super::start;

#[test]
fn stalled_large_bodies_do_not_block_other_requests() {
    let node = start();
    let slow: Vec<Client> = (0..20)
        .map(|_| {
            let mut client = Client::connect(&node.http()[0]);
            client.send(
                "POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 16000000\r\n\r\n{",
            );
            client
        })
        .collect();
    let mut client = Client::connect(&node.http()[0]);
    let fields = "HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n";
    for _ in 0..20 {
        client.send(format!("PUT /v1/ns/own {fields}\r\n2\r\n{{}}\r\n0\r\n\r\n"));
        assert!(client.response().0.starts_with("HTTP/1.1 20"));
    }
    drop(slow);
    node.stop();
}

/// Reads the next HTTP/2 frame (RFC 9113, 4.1), skips its payload, and returns its type, flags and
/// stream ID.
fn read_frame(client: &mut Client) -> (u8, u8, u8) {
    let mut head = [0; 9];
    client.stream.read_exact(&mut head).expect("a frame header arrives");
    let len = usize::from(head[1]) << 8 | usize::from(head[2]);
    client.stream.read_exact(&mut vec![0; len]).expect("the whole payload arrives");
    (head[3], head[4], head[8])
}

#[test]
fn http2_error_response_does_not_reset_a_stream_still_sending() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
    // HEADERS frame for `PUT http://localhost/nowhere`, without `END_STREAM`.
    client.send(b"\0\0\x1b\x01\x04\0\0\0\x01\x42\x03PUT\x86\x41\x09localhost\x44\x08/nowhere");
    client.send(b"\0\0\x05\0\0\0\0\0\x01first");
    // Read up to the end of the response: a DATA frame with `END_STREAM`.
    while read_frame(&mut client) != (0, 1, 1) {}
    client.send(b"\0\0\x04\0\x01\0\0\0\x01rest");
    client.send(b"\0\0\x08\x06\0\0\0\0\0pingpong");
    loop {
        let (kind, flags, _) = read_frame(&mut client);
        assert!(kind != 3, "the stream was reset");
        if (kind, flags) == (6, 1) {
            break;
        }
    }
    drop(client);
    node.stop();
}

#[test]
fn client_that_sends_its_whole_body_first_gets_the_refusal() {
    const CHUNK_LEN: usize = 1 << 20;
    const CHUNK_COUNT: usize = 40;
    let settings = Settings { value_len_max: Some(CHUNK_LEN), ..crate::settings() };
    let node = ringhold::Node::start(&settings).unwrap();
    let data = "v".repeat(CHUNK_LEN);
    let sized = (format!("Content-Length: {}", CHUNK_COUNT * CHUNK_LEN), data.clone());
    let chunked = ("Transfer-Encoding: chunked".to_owned(), format!("{CHUNK_LEN:x}\r\n{data}\r\n"));
    for (line, status) in [("PUT /v1/keys/k", 413), ("POST /v1/batch", 413), ("PUT /nowhere", 404)]
    {
        for (field, chunk) in [&sized, &chunked] {
            let mut client = Client::connect(&node.http()[0]);
            client.send(format!("{line} HTTP/1.1\r\nHost: localhost\r\n{field}\r\n\r\n"));
            (0..CHUNK_COUNT).for_each(|_| client.send(chunk));
            let head = client.response().0;
            assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{line}, {field}: {head}");
        }
    }
    node.stop();
}
