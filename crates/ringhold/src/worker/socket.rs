//! Socket options for client TCP connections.

use std::time::Duration;

use mio::net::TcpStream;
use socket2::{SockRef, TcpKeepalive};

/// Idle time before the first keepalive probe, as in Redis (`tcp-keepalive 300`).
const KEEPALIVE_TIME: Duration = Duration::from_secs(300);
/// Interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(100);
/// Number of unanswered probes after which the connection is closed.
const KEEPALIVE_RETRIES: u32 = 3;

/// Disables Nagle's algorithm and enables keepalive. Errors are ignored, because the socket works
/// without these options.
pub(super) fn tune(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_TIME)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    drop(socket.set_tcp_nodelay(true));
    drop(socket.set_tcp_keepalive(&keepalive));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_socket_has_keepalive_and_nodelay() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
        let address = listener.local_addr().expect("the listener has an address");
        let client = TcpStream::connect(address).expect("the listener accepts connections");
        tune(&client);
        let socket = SockRef::from(&client);
        assert!(socket.keepalive().expect("the option is readable"));
        assert!(socket.tcp_nodelay().expect("the option is readable"));
        assert_eq!(socket.tcp_keepalive_time().expect("the option is readable"), KEEPALIVE_TIME);
        assert_eq!(
            socket.tcp_keepalive_interval().expect("the option is readable"),
            KEEPALIVE_INTERVAL
        );
        assert_eq!(
            socket.tcp_keepalive_retries().expect("the option is readable"),
            KEEPALIVE_RETRIES
        );
    }
}
