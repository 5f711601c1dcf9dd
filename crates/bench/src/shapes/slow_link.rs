//! A TCP proxy that delays both directions without limiting their throughput. Its threads end with
//! their connections or with the process.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread::Builder;
use std::time::Duration;

use crate::clock;

/// Maximum number of reads in transit in one direction. The sender then gets backpressure.
const READS_MAX: usize = 1024;

/// Returns a port that leads to port `target` and adds at least `round_trip`.
pub(super) fn to(target: u16, round_trip: Duration) -> io::Result<u16> {
    if round_trip.is_zero() {
        return Ok(target);
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    let connect = move |near: TcpStream| {
        let far = TcpStream::connect(("127.0.0.1", target))?;
        relay(near.try_clone()?, far.try_clone()?, round_trip / 2)?;
        relay(far, near, round_trip / 2)
    };
    // After a failure the connection closes, and its server dials again.
    Builder::new().spawn(move || listener.incoming().for_each(|it| drop(it.and_then(connect))))?;
    Ok(port)
}

fn relay(mut source: TcpStream, mut target: TcpStream, delay: Duration) -> io::Result<()> {
    target.set_nodelay(true)?;
    let (sender, in_transit) = sync_channel(READS_MAX);
    Builder::new().spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = source.read(&mut buffer)
            && sender.send((clock::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    })?;
    Builder::new().spawn(move || {
        drop(in_transit.iter().try_for_each(|(due, bytes)| {
            clock::wait(due.saturating_duration_since(clock::now()));
            target.write_all(&bytes)
        }));
        drop(target.shutdown(Shutdown::Both));
    })?;
    Ok(())
}
