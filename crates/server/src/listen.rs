//! Binds the listeners. Each TCP address gets one socket per worker, and the kernel distributes
//! clients among them.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use socket2::{Domain, Protocol, Socket, Type};

use crate::settings::ListenAddress;

/// Length of the kernel's accept queue for each socket.
pub(super) const BACKLOG: i32 = 4096;

/// The protocol that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerProtocol {
    Http,
    /// RESP that presents the cluster as a single server.
    Resp,
    /// RESP with the Redis Cluster protocol.
    RespCluster,
    /// RESP with only the commands of a Sentinel.
    RespSentinel,
    /// Like `Resp`, for Sentinel clients that insist on a replica.
    RespReplica,
    Memcached,
    /// HTTP for administration, which the control plane serves.
    Admin,
}

impl ListenerProtocol {
    pub(crate) const fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Admin)
    }
}

/// The bound client addresses, with port 0 resolved to the actual port.
#[derive(Clone, Debug, Default)]
pub struct ListenAddresses {
    /// The HTTP listeners.
    pub http: Vec<ListenAddress>,
    /// The RESP listeners in single-server mode.
    pub resp: Vec<ListenAddress>,
    /// The RESP listeners in cluster mode.
    pub resp_cluster: Vec<ListenAddress>,
    /// The HTTP listeners for administration, which are not announced.
    pub admin: Vec<ListenAddress>,
    pub memcached: Vec<ListenAddress>,
    pub sentinel: Vec<ListenAddress>,
    pub replica: Vec<ListenAddress>,
}

/// A listening socket of one worker.
#[derive(Debug)]
pub enum Listener {
    /// One of several sockets that share a TCP port.
    Tcp(TcpListener),
    /// The only socket on its path, owned by one worker.
    Unix(UnixListener),
}

/// A bound address with its listening sockets.
#[derive(Debug)]
pub struct Bound {
    /// The address, with the port that was actually bound.
    pub address: ListenAddress,
    /// One socket per worker, in worker order, for TCP. A single socket for a Unix path.
    pub sockets: Vec<Listener>,
}

impl Bound {
    /// Sets the permissions of a Unix socket.
    ///
    /// # Errors
    ///
    /// The file system refuses the change.
    pub fn set_mode(&self, mode: u32) -> Result<(), ListenError> {
        let ListenAddress::Unix(path) = &self.address else { return Ok(()) };
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode))
            .map_err(|source| ListenError { address: self.address.clone(), source })
    }
}

/// The error returned when a node cannot listen on an address.
#[derive(Debug)]
pub struct ListenError {
    /// The address that could not be bound.
    pub address: ListenAddress,
    /// The underlying I/O error.
    pub source: io::Error,
}

impl fmt::Display for ListenError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "other error kinds have no specific advice")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.source.kind() {
            io::ErrorKind::AddrInUse => write!(
                f,
                "{} is already in use by another process: stop that process or choose another \
                 address with --http, --resp, --resp-cluster, --memcached or --peer",
                self.address
            ),
            io::ErrorKind::PermissionDenied => {
                let remedy = match self.address {
                    ListenAddress::Tcp(_) => "a port above 1023",
                    ListenAddress::Unix(_) => "a directory that this user may write to",
                };
                write!(f, "permission denied to listen on {}: choose {remedy}", self.address)
            }
            io::ErrorKind::AddrNotAvailable => {
                write!(f, "{} is not an address of this machine", self.address)
            }
            _ => write!(f, "cannot listen on {}: {}", self.address, self.source),
        }
    }
}

impl std::error::Error for ListenError {}

/// Binds `address` for `workers` workers.
///
/// # Errors
///
/// [`ListenError`] if the address is in use (even by another Ringhold process), is not local, or is
/// not permitted.
pub fn bind(address: &ListenAddress, workers: usize) -> Result<Bound, ListenError> {
    match address {
        ListenAddress::Tcp(tcp) => bind_tcp(*tcp, workers),
        ListenAddress::Unix(path) => bind_unix(path),
    }
    .map_err(|source| ListenError { address: address.clone(), source })
}

/// Binds the peer listener as one socket that no other process can share. Returns it with its
/// actual address.
///
/// # Errors
///
/// [`ListenError`] if the address is in use, is not local, is not permitted, or is not a TCP
/// address.
pub(crate) fn bind_peer(address: &ListenAddress) -> Result<(TcpListener, SocketAddr), ListenError> {
    let bound = match address {
        ListenAddress::Tcp(tcp) => tcp_socket(*tcp, false).and_then(|socket| {
            let actual = local_address(&socket)?;
            Ok((socket.into(), actual))
        }),
        ListenAddress::Unix(_) => Err(io::Error::other("the peer listener needs a TCP address")),
    };
    bound.map_err(|source| ListenError { address: address.clone(), source })
}

fn bind_tcp(address: SocketAddr, workers: usize) -> io::Result<Bound> {
    // With `SO_REUSEPORT`, a second process would bind silently and take half of the clients. The
    // first socket therefore binds exclusively, which fails if the port is in use, and enables
    // sharing afterward.
    let first = tcp_socket(address, false)?;
    first.set_reuse_port(true)?;
    let actual = local_address(&first)?;
    let others = (1..workers).map(|_| tcp_socket(actual, true));
    let sockets = std::iter::once(Ok(first))
        .chain(others)
        .map(|socket| socket.map(|socket| Listener::Tcp(socket.into())))
        .collect::<io::Result<Vec<_>>>()?;
    Ok(Bound { address: ListenAddress::Tcp(actual), sockets })
}

fn tcp_socket(address: SocketAddr, is_shared: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    if is_shared {
        socket.set_reuse_port(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

fn local_address(socket: &Socket) -> io::Result<SocketAddr> {
    socket
        .local_addr()?
        .as_socket()
        .ok_or_else(|| io::Error::other("the TCP socket has no IP address"))
}

fn bind_unix(path: &Path) -> io::Result<Bound> {
    remove_dead_socket(path)?;
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(Bound {
        address: ListenAddress::Unix(PathBuf::from(path)),
        sockets: vec![Listener::Unix(listener)],
    })
}

/// Removes a stale socket file, such as one left by a killed process.
fn remove_dead_socket(path: &Path) -> io::Result<()> {
    let Ok(found) = std::fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path exists and is not a socket",
        ));
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(io::Error::from(io::ErrorKind::AddrInUse)),
        Err(_) => std::fs::remove_file(path),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn workers_share_a_port_that_cannot_be_bound_again() {
        let any = "127.0.0.1:0".parse().expect("the address is valid");
        let bound = bind_tcp(any, 3).expect("a loopback port is free");
        let ListenAddress::Tcp(address) = bound.address else { panic!("expected a TCP address") };
        let taken = bind_tcp(address, 3).expect_err("the port is in use");
        assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
        let clients: Vec<TcpStream> = (0..200)
            .map(|_| TcpStream::connect(address).expect("the listener accepts connections"))
            .collect();
        let mut accepted = [0; 3];
        while accepted.iter().sum::<usize>() < clients.len() {
            for (listener, accepted) in bound.sockets.iter().zip(&mut accepted) {
                let Listener::Tcp(socket) = listener else { panic!("expected a TCP socket") };
                *accepted += std::iter::from_fn(|| socket.accept().ok()).count();
            }
        }
        assert!(accepted.iter().all(|count| *count > 20), "{accepted:?}");
    }
}
