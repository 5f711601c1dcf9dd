//! Listen addresses that no other test can take.
//!
//! Peers keep dialing a node that has stopped, and a restarted node needs its old port. If all
//! tests shared 127.0.0.1, the kernel could meanwhile give that port to another test. Linux routes
//! all of 127.0.0.0/8 to the loopback interface, so each test has an IP address of its own.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU16, AtomicU32};

/// Returns the loopback address of this thread, and therefore of this test.
#[must_use]
pub fn loopback() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    thread_local! {
        static THREAD_IDX: u32 = NEXT.fetch_add(1, Relaxed) % 1024;
    }
    let offset = std::process::id() % 16_000 * 1024 + THREAD_IDX.with(|idx| *idx);
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 0).to_bits() + offset)
}

/// Returns port 0 of [`loopback`].
#[must_use]
pub fn any_port() -> String {
    format!("{}:0", loopback())
}

/// Returns a new address of [`loopback`] on which nothing listens.
#[must_use]
pub fn free_address() -> String {
    // A bind to port 0 picks from 32768 upward (`ip_local_port_range` in ip(7)).
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    loop {
        let port = NEXT.fetch_add(1, Relaxed);
        // Only a wildcard listener can have the port. The probe uses another address, because a
        // process that another test is spawning would keep it open for a moment.
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return format!("{}:{port}", loopback());
        }
    }
}
