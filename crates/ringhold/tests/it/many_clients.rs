//! Tests many concurrent clients, with batched socket calls (`io_uring`, where available) and with
//! one system call per client.

use std::io::Read as _;
use std::net::Shutdown;

use ringhold::Node;
use ringhold::settings::IoUring;
use ringhold_testkit::Client;

use crate::settings;

/// Number of clients, chosen to exceed one `io_uring` batch.
const CLIENTS: usize = 70;

/// Request sizes in bytes: small ones, the per-client receive size of a batch, one byte less and
/// one more than that, and more than a single read returns.
const LENGTHS: [usize; 6] = [40, 16 * 1024, 16 * 1024 - 1, 2_000, 16 * 1024 + 1, 70_000];

/// Returns an `ECHO` request of about `len` bytes and its expected reply.
fn echo(len: usize, mark: &str) -> (String, String) {
    let frame = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    // The length prefix has a variable number of digits, so search for the longest payload that
    // fits.
    let payload_len = (0..len)
        .rev()
        .find(|payload_len| 16 + format!("${payload_len}\r\n").len() + payload_len <= len);
    let text =
        frame(&(mark.to_owned() + &".".repeat(payload_len.expect("a payload fits") - mark.len())));
    (format!("*2\r\n$4\r\nECHO\r\n{text}"), text)
}

#[test]
fn each_of_many_clients_gets_its_own_replies_in_order() {
    for io_uring in [IoUring::Used, IoUring::Unused] {
        let mut settings = settings();
        (settings.threads, settings.io_uring) = (1, io_uring);
        let node = Node::start(&settings).expect("the node starts");
        let mut clients: Vec<Client> =
            (0..CLIENTS).map(|_| Client::connect(&node.resp()[0])).collect();
        for round in 0..2 * LENGTHS.len() {
            let mut expected = Vec::new();
            let mut rests = Vec::new();
            for (number, client) in clients.iter_mut().enumerate() {
                let len = LENGTHS[(round + number) % LENGTHS.len()];
                let (request, reply) = echo(len, &format!("{number}/{round}"));
                let requests = [request.as_str(), "PING\r\n", request.as_str()].concat();
                // Split the requests at varying offsets.
                let (first, rest) = requests.split_at(len * (round % 5) / 2);
                client.send(first);
                rests.push(rest.to_owned());
                expected.push([reply.as_str(), "+PONG\r\n", reply.as_str()].concat());
            }
            for (client, rest) in clients.iter_mut().zip(rests) {
                client.send(rest);
            }
            for (client, replies) in clients.iter_mut().zip(expected) {
                client.expect(replies);
            }
        }
        disconnect_all(clients);
        Client::connect(&node.resp()[0]).check("PING\r\n", "+PONG\r\n");
    }
}

/// Disconnects all clients. Every third one closes without reading its reply. The others shut down
/// their write side and must still receive theirs.
fn disconnect_all(mut clients: Vec<Client>) {
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(echo(LENGTHS[number % LENGTHS.len()], &number.to_string()).0);
        if number % 3 > 0 {
            client.stream.shutdown(Shutdown::Write).expect("the socket is connected");
        }
    }
    for (number, mut client) in clients.into_iter().enumerate().filter(|(number, _)| number % 3 > 0)
    {
        client.expect(echo(LENGTHS[number % LENGTHS.len()], &number.to_string()).1);
        assert_eq!(client.stream.read(&mut [0]).expect("the node closes the connection"), 0);
    }
}
