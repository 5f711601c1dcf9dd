//! Loopback addresses that refuse or ignore connections, for tests.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use socket2::{Domain, Socket, Type};

/// Returns an address that refuses connections for as long as the socket lives.
pub fn refusing() -> (SocketAddr, Socket) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket can be created");
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).expect("a port is free");
    let address = socket.local_addr().ok().and_then(|address| address.as_socket());
    (address.expect("the socket is bound"), socket)
}

/// Returns an address that drops connection requests, because its accept queue is full.
pub fn unresponsive() -> (SocketAddr, (Socket, TcpStream)) {
    let (address, socket) = refusing();
    socket.listen(0).expect("the socket can listen");
    (address, (socket, TcpStream::connect(address).expect("the queue holds one connection")))
}
