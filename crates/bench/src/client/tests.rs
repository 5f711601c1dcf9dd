//! Tests the client with replies that arrive in pieces of various sizes.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use super::{Client, Protocol};

/// Parses one write reply and two read replies from a server that sends them in pieces of `piece`
/// bytes.
fn read(
    protocol: Protocol,
    replies: &'static [u8],
    piece: usize,
) -> (bool, Option<Vec<u8>>, Option<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.set_nodelay(true).unwrap();
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            replies.chunks(piece).for_each(|part| stream.write_all(part).unwrap());
            // Closing a socket with unread data sends a reset, which can discard data that was
            // already sent.
            stream.read_to_end(&mut Vec::new()).unwrap();
        });
        let mut client = Client::open(port, protocol).unwrap();
        client.set(b"k", b"v");
        client.get(b"k");
        client.flush().unwrap();
        let is_stored = client.read_stored().unwrap();
        let first = client.read_value().unwrap().map(<[u8]>::to_vec);
        (is_stored, first, client.read_value().unwrap().map(<[u8]>::to_vec))
    })
}

#[test]
fn replies_are_parsed_however_they_are_split() {
    let resp: &[u8] = b"+OK\r\n$5\r\na\r\nbc\r\n$-1\r\n";
    let refused: &[u8] = b"-OOM no room\r\n$-1\r\n$0\r\n\r\n";
    let memcached: &[u8] = b"STORED\r\nVALUE k 0 5\r\na\r\nbc\r\nEND\r\nEND\r\n";
    let found = Some(b"a\r\nbc".to_vec());
    for piece in [1, 3, 7, 100] {
        assert_eq!(read(Protocol::Resp, resp, piece), (true, found.clone(), None));
        assert_eq!(read(Protocol::Resp, refused, piece), (false, None, Some(vec![])));
        assert_eq!(read(Protocol::Memcached, memcached, piece), (true, found.clone(), None));
    }
}
