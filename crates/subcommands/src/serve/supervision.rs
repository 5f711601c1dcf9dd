//! Cooperates with the process that started the node: systemd or `ringhold dev`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::thread::{Builder, park_timeout};
use std::time::Duration;

use ringhold::Membership;
use tracing::warn;

const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Notifies systemd once `/readyz` succeeds, so that `systemctl restart` returns only when the next
/// node can be restarted. Also logs `line` then.
pub(super) fn notify_when_ready(
    membership: Membership,
    line: Option<&'static str>,
) -> io::Result<()> {
    if line.is_none() && std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Ok(());
    }
    notify("STATUS=waiting for slots and replicas\n");
    let wait = move || {
        while !membership.has_been_ready() {
            park_timeout(POLL_PERIOD);
        }
        line.inspect(|line| tracing::info!("{line}"));
        notify("READY=1\nSTATUS=serving\n");
    };
    Builder::new().name("readiness".to_owned()).spawn(wait).map(drop)
}

/// Notifies systemd that a graceful stop has begun.
pub(super) fn notify_stopping() {
    notify("STOPPING=1\nSTATUS=stopping\n");
}

/// Sends one datagram. The `sd-notify` crate cannot reach a socket in the abstract namespace.
fn notify(message: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let send = |address| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address);
    if let Err(error) = socket_address(&name).and_then(send) {
        warn!("cannot notify systemd: {error}; NOTIFY_SOCKET must name its socket");
    }
}

fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}

/// Arranges for this process to receive `SIGTERM` when its parent exits.
#[cfg(target_os = "linux")]
pub(super) fn end_with_parent() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?)
}

/// Arranges for this process to receive `SIGTERM` when its parent exits.
#[cfg(not(target_os = "linux"))]
pub(super) fn end_with_parent() -> io::Result<()> {
    use rustix::process::{Signal, getpid, getppid, kill_process};

    let parent = getppid();
    let wait = move || {
        while getppid() == parent {
            park_timeout(POLL_PERIOD);
        }
        kill_process(getpid(), Signal::TERM)
    };
    Builder::new().name("parent".to_owned()).spawn(wait).map(drop)
}
