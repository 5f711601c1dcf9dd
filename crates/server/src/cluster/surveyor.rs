//! Runs surveys ([`ringhold_membership::survey`]) on short-lived threads.
//!
//! Name lookups block, and surveys are rare, so each query gets a thread with blocking sockets.

use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use mio::Waker;
use ringhold_membership::survey::{Finding, REPLY_TIMEOUT, Reply, Survey};
use ringhold_types::limits::NODES_MAX;

use crate::peer::connection::next_frame;
use crate::peer::negotiation::Negotiation;
use crate::peer::rejection::Rejection;
use crate::peer::security::PeerSecurity;
use crate::status::OtherVersion;
use ringhold_host::clock::boot_time;

/// Maximum number of queries that run at once.
const QUERIES_MAX: usize = 32;
/// A query fails if its handshake takes longer, however steadily the bytes arrive.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Client ports, with or without TLS, send nothing first.
const NO_HANDSHAKE: &str = "timed out waiting for the handshake: is this a node's --peer address?";

/// A finding, with the reason in words if no process sent a usable reply.
pub(super) type Report = (Finding, Option<io::Error>);

/// Runs one survey at a time.
#[derive(Debug)]
pub(super) struct Surveyor {
    security: Arc<PeerSecurity>,
    waker: Arc<Waker>,
    sender: SyncSender<Vec<Report>>,
    results: Receiver<Vec<Report>>,
}

/// A unit of work that may block.
enum Job {
    Resolve { target: Arc<str> },
    Query { target: Arc<str>, address: SocketAddr },
}

impl Surveyor {
    /// Creates a surveyor that wakes `waker` when a survey has ended.
    pub(super) fn new(security: Arc<PeerSecurity>, waker: Arc<Waker>) -> Self {
        let (sender, results) = sync_channel(1);
        Self { security, waker, sender, results }
    }

    /// Starts a survey. The previous one must have been taken.
    pub(super) fn start(&self, survey: Survey) {
        let (security, sender) = (Arc::clone(&self.security), self.sender.clone());
        let (waker, targets) = (Arc::clone(&self.waker), survey.targets.clone());
        let spawned = std::thread::Builder::new().name("survey".to_owned()).spawn(move || {
            drop(sender.try_send(run(&Arc::new(survey), &security)));
            drop(waker.wake());
        });
        if spawned.is_err() {
            let unknown = |it: &Arc<str>| report(it, it, Err(failure("cannot start a thread")));
            drop(self.sender.try_send(targets.iter().map(unknown).collect()));
        }
    }

    /// Takes the result of the survey, if it has ended.
    pub(super) fn take(&self) -> Option<Vec<Report>> {
        self.results.try_recv().ok()
    }
}

fn run(survey: &Arc<Survey>, security: &Arc<PeerSecurity>) -> Vec<Report> {
    let resolve = |target: &Arc<str>| Job::Resolve { target: Arc::clone(target) };
    let mut jobs: Vec<Job> = survey.targets.iter().map(resolve).collect();
    let (sender, results) = sync_channel(QUERIES_MAX);
    let (mut reports, mut running_count) = (Vec::new(), 0);
    loop {
        while running_count < QUERIES_MAX
            && let Some(job) = jobs.pop()
        {
            let (Job::Resolve { target } | Job::Query { target, .. }) = &job;
            let target = Arc::clone(target);
            let (survey, security, sender) =
                (Arc::clone(survey), Arc::clone(security), sender.clone());
            let work = move || drop(sender.try_send(job.run(&survey, &security)));
            match std::thread::Builder::new().name("survey".to_owned()).spawn(work) {
                Ok(_) => running_count += 1,
                Err(error) => {
                    reports.push(report(&target, &target, Err((Reply::Unresponsive, error))));
                }
            }
        }
        if running_count == 0 {
            return reports;
        }
        running_count -= 1;
        match results.recv().expect("this thread holds a sender") {
            Err(more) => jobs.extend(more),
            Ok(report) => {
                let is_last = survey.may_end_early && report.0.reply.is_conclusive();
                reports.push(report);
                if is_last {
                    return reports;
                }
            }
        }
    }
}

impl Job {
    /// Returns the job's report, or the jobs that follow from it.
    fn run(self, survey: &Survey, security: &PeerSecurity) -> Result<Report, Vec<Self>> {
        match self {
            Self::Resolve { target } => match target.to_socket_addrs() {
                Ok(addresses) => {
                    let is_wanted =
                        |it: &SocketAddr| !survey.skipped.contains(&it.to_string().into());
                    let query = |address| Self::Query { target: Arc::clone(&target), address };
                    Err(addresses.filter(is_wanted).take(NODES_MAX).map(query).collect())
                }
                Err(error) => Ok(report(&target, &target, Err((Reply::Unresolved, error)))),
            },
            Self::Query { target, address } => {
                Ok(report(&target, &address.to_string(), query(address, &survey.request, security)))
            }
        }
    }
}

type Failure = (Reply, io::Error);

fn failure(reason: &'static str) -> Failure {
    (Reply::Unresponsive, io::Error::other(reason))
}

fn report(target: &Arc<str>, address: &str, outcome: Result<Reply, Failure>) -> Report {
    let (reply, error) = match outcome {
        Ok(Reply::OtherVersion { version }) => {
            let error = io::Error::other(OtherVersion { theirs: version });
            (Reply::OtherVersion { version }, Some(error))
        }
        Ok(reply) => (reply, None),
        Err((reply, error)) => (reply, Some(error)),
    };
    (Finding { target: Arc::clone(target), address: Arc::from(address), reply }, error)
}

fn query(
    address: SocketAddr,
    request: &[Vec<u8>],
    security: &PeerSecurity,
) -> Result<Reply, Failure> {
    let mut stream = TcpStream::connect_timeout(&address, REPLY_TIMEOUT).map_err(|error| {
        let kind = error.kind();
        let reply = if kind == io::ErrorKind::ConnectionRefused {
            Reply::Refused
        } else if kind == io::ErrorKind::TimedOut {
            Reply::Unresponsive
        } else {
            Reply::Unreachable
        };
        (reply, error)
    })?;
    exchange(&mut stream, request, security).map_err(|error| (Reply::Unresponsive, error))
}

/// Authenticates, sends the request and returns the reply.
fn exchange(
    stream: &mut TcpStream,
    request: &[Vec<u8>],
    security: &PeerSecurity,
) -> io::Result<Reply> {
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let (mut input, mut output) = (Vec::new(), Vec::new());
    let mut negotiation = Negotiation::dialer(security)?;
    let deadline = boot_time().after(HANDSHAKE_TIMEOUT);
    let mut tunnel = loop {
        read(stream, &mut input, NO_HANDSHAKE)?;
        // The process runs but may be busy. Giving up now would waste its work and ask for more.
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let outcome = negotiation.advance(&mut input, &mut output);
        let written = stream.write_all(&std::mem::take(&mut output));
        let established = outcome.map_err(io::Error::other)?;
        written?;
        match established {
            Some(established) => break established.tunnel,
            None if boot_time() >= deadline => return Err(io::Error::other(NO_HANDSHAKE)),
            None => {}
        }
    };
    for frame in request {
        output.extend(u32::try_from(frame.len()).map_err(io::Error::other)?.to_le_bytes());
        output.extend(frame);
    }
    if let Some(tunnel) = &mut tunnel {
        let plain = std::mem::take(&mut output);
        let mut rest = &plain[..];
        while !rest.is_empty() {
            rest = &rest[tunnel.write(&mut output, &[IoSlice::new(rest)])?..];
        }
    }
    stream.write_all(&output)?;
    let invalid = || io::Error::other("the reply is not a Ringhold peer message");
    loop {
        if let Some((frame, _)) = next_frame(&input).map_err(|_| invalid())? {
            return Reply::from_frame(frame).map_err(|_| invalid());
        }
        let mut received = Vec::new();
        read(stream, &mut received, "timed out waiting for the reply")?;
        match &mut tunnel {
            Some(tunnel) => tunnel
                .decrypt(&received, &mut input)
                .map_err(|it| io::Error::other(Rejection::Tls(it)))?,
            None => input.extend(received),
        }
    }
}

/// Appends the next bytes from `stream` to `input`. `timeout_message` is the error message for a
/// timeout.
fn read(
    stream: &mut TcpStream,
    input: &mut Vec<u8>,
    timeout_message: &'static str,
) -> io::Result<()> {
    let mut scratch = [0; 4000];
    match stream.read(&mut scratch) {
        Ok(0) => Err(io::Error::other("connection closed by peer")),
        Ok(len) => {
            input.extend_from_slice(&scratch[..len]);
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::Error::other(timeout_message))
        }
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
        Err(error) => Err(error),
    }
}
