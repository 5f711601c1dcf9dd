//! Socket options for client TCP connections.

use std::time::Duration;

use mio::net::TcpStream;
use socket2::{SockRef, TcpKeepalive};

/// Number of unanswered probes after which the connection is closed.
const KEEPALIVE_RETRIES: u32 = 3;

/// Disables Nagle's algorithm and enables keepalive. Errors are ignored, because the socket works
/// without these options.
pub(super) fn tune(stream: &TcpStream, keepalive_secs: u64) {
    let (socket, time) = (SockRef::from(stream), Duration::from_secs(keepalive_secs));
    drop(socket.set_tcp_nodelay(true));
    if keepalive_secs > 0 {
        let interval = (time / KEEPALIVE_RETRIES).max(Duration::from_secs(1));
        let keepalive = TcpKeepalive::new().with_time(time).with_interval(interval);
        drop(socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_RETRIES)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_socket_has_keepalive_and_nodelay() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
        let address = listener.local_addr().expect("the listener has an address");
        let client = TcpStream::connect(address).expect("the listener accepts connections");
        tune(&client, 300);
        let socket = SockRef::from(&client);
        assert!(socket.keepalive().expect("the option is readable"));
        assert!(socket.tcp_nodelay().expect("the option is readable"));
        assert_eq!(
            socket.tcp_keepalive_time().expect("the option is readable"),
            Duration::from_secs(300)
        );
        assert_eq!(
            socket.tcp_keepalive_interval().expect("the option is readable"),
            Duration::from_secs(100)
        );
        assert_eq!(
            socket.tcp_keepalive_retries().expect("the option is readable"),
            KEEPALIVE_RETRIES
        );
    }
}
