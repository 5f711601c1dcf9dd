//! What a client keeps of what it has read, as the library's does: when a value can be used is decided by [`Freshness`], which learns from each node what was changed.

use std::collections::BTreeMap;

use ringhold_cluster::codec::Decode as _;
use ringhold_node::client_policy::{Freshness, Reading};
use ringhold_node::shard::invalidation::{Invalidations, Position};
use ringhold_types::time::{Duration, Instant};

use crate::cluster::name_of;
use crate::cluster::node::PORT_CHANGES;
use crate::history::{CallId, Key, Value};
use crate::machine::{Address, ConnId, HostId, Input, Output, Outputs};

/// How long ago a value may have been overwritten, by the client's clock.
const MAX_STALENESS: Duration = Duration::from_millis(400);
/// Between two questions to a node.
const PERIOD: Duration = Duration::from_millis(130);
/// An answer that takes longer is waited for no more.
const PATIENCE: Duration = Duration::from_secs(2);

/// It reads so many keys, which are written more seldom than others: the last ones.
const KEYS: u32 = 4;

/// A value that was read.
#[derive(Clone, Copy, Debug)]
struct Kept {
    value: Value,
    reading: Reading,
    /// Who read it, and when.
    call: CallId,
    sent: Instant,
}

/// A node that is asked what was changed.
#[derive(Debug, Default)]
struct Asked {
    conn: Option<ConnId>,
    is_open: bool,
    since: Option<Position>,
    /// When the question was sent that was not answered yet.
    sent: Option<Instant>,
    next_at: Instant,
}

/// The values.
#[derive(Debug)]
pub(super) struct Near {
    freshness: Freshness,
    kept: BTreeMap<Key, Kept>,
    /// The number of all keys.
    keys: u32,
    /// Index: host.
    nodes: Vec<Asked>,
}

impl Near {
    pub(super) fn new(nodes: u32, keys: u32) -> Self {
        let nodes = (0..nodes).map(|_| Asked::default()).collect();
        Self { freshness: Freshness::new(), kept: BTreeMap::new(), keys, nodes }
    }

    /// Which key is read instead of this one.
    pub(super) fn favourite(&self, key: Key) -> Key {
        Key(self.keys.saturating_sub(1 + key.0 % KEYS))
    }

    /// Uses the value of a key that is kept, if that is new enough.
    pub(super) fn recall(&mut self, key: Key, now: Instant, out: &mut Outputs) -> bool {
        let Some(kept) = self.kept.get(&key) else { return false };
        match self.freshness.age(&kept.reading, now) {
            Some(age) if age < MAX_STALENESS => {}
            Some(_) => {
                out.cover("near.over");
                return false;
            }
            None => {
                out.cover("near.changed");
                self.kept.remove(&key);
                return false;
            }
        }
        let is_long = now.since(kept.sent) >= MAX_STALENESS;
        out.cover(if is_long { "near.used-for-long" } else { "near.used" });
        let (call, value) = (kept.call, kept.value);
        out.push(Output::Recalled { call, key, value, within: MAX_STALENESS });
        true
    }

    /// Begins to read a key.
    pub(super) fn read(&self, key: Key, now: Instant) -> Reading {
        self.freshness.read(name_of(key.0).as_bytes(), now)
    }

    /// Keeps what was read.
    pub(super) fn keep(&mut self, key: Key, value: Value, (call, reading): (CallId, Reading)) {
        let sent = reading.sent();
        self.kept.insert(key, Kept { value, reading, call, sent });
    }

    /// Notes that a write of a key begins or ends.
    pub(super) fn write(&self, key: Key) {
        drop(self.freshness.write(name_of(key.0).as_bytes()));
    }

    /// Asks the nodes whose turn it is.
    pub(super) fn tick(&mut self, now: Instant, conn_next: &mut u32, out: &mut Outputs) {
        for (host, node) in (0..).map(HostId).zip(&mut self.nodes) {
            if node.sent.is_some_and(|sent| now.since(sent) > PATIENCE)
                && let Some(conn) = node.hang_up(now)
            {
                out.push(Output::Close(conn));
            }
            if now < node.next_at || node.sent.is_some() {
                continue;
            }
            node.sent = Some(now);
            match node.conn {
                Some(conn) if node.is_open => node.ask(conn, out),
                Some(_) => {}
                None => {
                    let conn = ConnId(*conn_next);
                    *conn_next += 1;
                    node.conn = Some(conn);
                    out.connect(conn, Address { host, port: PORT_CHANGES });
                }
            }
        }
    }

    /// The node that is asked on a connection.
    fn node(&mut self, conn: ConnId) -> Option<&mut Asked> {
        self.nodes.iter_mut().find(|node| node.conn == Some(conn))
    }

    /// Takes what is about a connection to a node that is asked; false: it is about another one.
    pub(super) fn step(&mut self, now: Instant, input: &Input<'_>, out: &mut Outputs) -> bool {
        match input {
            Input::Opened(conn) => {
                let Some(node) = self.node(*conn) else { return false };
                node.is_open = true;
                // The question is as old as it is when it is sent, not when it was to be.
                node.sent = Some(now);
                node.ask(*conn, out);
            }
            Input::Refused(conn) | Input::Closed(conn) => {
                let Some(node) = self.node(*conn) else { return false };
                node.hang_up(now);
            }
            Input::Received { conn, bytes } => {
                let Some(node) = self.node(*conn) else { return false };
                let news = Invalidations::from_bytes(bytes).expect("nodes speak one language");
                let asked = node.sent.take().expect("a node says something when it is asked");
                if news.is_gap && node.since.is_some() {
                    out.cover("near.gap");
                }
                node.since = Some(news.next);
                node.next_at = now.after(PERIOD);
                self.freshness.learn(asked, &news);
            }
            Input::Start
            | Input::Tick
            | Input::Accepted { .. }
            | Input::Synced(_)
            | Input::DiskFailed(_)
            | Input::Contents { .. } => return false,
        }
        true
    }
}

impl Asked {
    fn ask(&self, conn: ConnId, out: &mut Outputs) {
        let mut bytes = out.buffer();
        if let Some(since) = self.since {
            bytes.extend(since.to_string().bytes());
        }
        out.send(conn, bytes);
    }

    fn hang_up(&mut self, now: Instant) -> Option<ConnId> {
        self.is_open = false;
        self.sent = None;
        self.next_at = now.after(PERIOD);
        self.conn.take()
    }
}
