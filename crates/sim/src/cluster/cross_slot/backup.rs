//! Reads one [cut](ringhold_node::snapshot::cut) after another, in short rounds with pauses. Each
//! round goes to a random node, and some are sent twice.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringhold_cluster::testing::coverage::mark;
use ringhold_node::snapshot::cut::{Cursor, StepError};
use ringhold_node::snapshot::page::Page;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use super::DATABASE;
use super::client::PLAIN_STEP;
use super::graph::Operation;
use crate::cluster::conditions::Conditions;
use crate::cluster::node::PORT_CONTROL;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE_MAX_MS: u64 = 200;
/// Follows each reply, so that its end is known.
const END: &[u8] = b"+PONG\r\n";

#[derive(Debug)]
pub(super) struct Reader {
    prng: Prng,
    nodes: u32,
    conditions: Rc<Conditions>,
    conn: ConnId,
    /// When the next request is sent, whether or not the last has a reply.
    due: Instant,
    received: Vec<u8>,
    cursor: Cursor,
    /// The number of operations that had their replies before the cut began.
    after: Option<usize>,
    pages: Vec<u8>,
}

impl Machine for Reader {
    #[expect(clippy::wildcard_enum_match_arm, reason = "any other input only passes the time")]
    fn step(&mut self, Now { instant: now, .. }: Now, input: Input<'_>, out: &mut Outputs) {
        match input {
            Input::Received { conn, bytes } if conn == self.conn => self.receive(bytes, now),
            _ if !self.is_active() => {}
            Input::Opened(conn) if conn == self.conn => {
                self.after
                    .get_or_insert_with(|| self.conditions.cross_slot.borrow().operations.len());
                self.received.clear();
                out.send(conn, [&self.cursor.command(&[DATABASE]), &b"PING\r\n"[..]].concat());
            }
            _ if now < self.due => {}
            _ => {
                out.push(Output::Close(self.conn));
                (self.conn.0, self.due) = (self.conn.0 + 1, now.after(REPLY_TIMEOUT));
                let host =
                    self.prng.below(self.nodes.into()).try_into().expect("the bound is a u32");
                out.connect(self.conn, Address { host: HostId(host), port: PORT_CONTROL });
            }
        }
    }
}

impl Reader {
    pub(super) fn new(seed: u64, nodes: u32, conditions: Rc<Conditions>) -> Self {
        let (prng, cursor) = (Prng::new(seed), Cursor::new(seed.into()));
        let (due, received, after, pages) = Default::default();
        Self { prng, nodes, conditions, conn: ConnId(0), due, received, cursor, after, pages }
    }

    fn is_active(&self) -> bool {
        let seen = self.conditions.cross_slot.borrow();
        seen.is_enabled && seen.is_running
    }

    fn receive(&mut self, bytes: &[u8], now: Instant) {
        self.received.extend_from_slice(bytes);
        let Some(reply) = self.received.strip_suffix(END) else { return };
        self.due = now.after(Duration::from_millis(self.prng.below(PAUSE_MAX_MS)));
        if self.prng.chance(1, 8) {
            return;
        }
        match self.cursor.advance(reply) {
            Ok(round) => self.pages.extend(round.pages),
            Err(StepError::Unavailable) => {}
            Err(StepError::Spoiled | StepError::Refused(_)) => {
                mark("cut.spoiled");
                self.start_over();
            }
        }
        self.cursor.round_len = self.prng.below(40_000);
        if self.cursor.is_done() {
            self.check();
            self.start_over();
        }
    }

    fn start_over(&mut self) {
        (self.cursor, self.after, self.pages) = (self.cursor.restarted(), None, Vec::new());
    }

    /// Checks the invariants of the transactions, and adds the counters to the history.
    fn check(&self) {
        mark("cut.checked");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let records = Page::list(&self.pages).flat_map(|it| it.expect("a page is valid").records());
        let entries =
            Vec::from_iter(records.flatten().map(|it| (text(it.key), text(it.value().1))));
        let by_name = BTreeMap::from_iter(
            entries.iter().filter_map(|(key, value)| Some((key.split_once('}')?.1, value))),
        );
        let counter =
            |key: u64| by_name.get(&*format!("k{key}")).and_then(|it| it.parse().ok()).unwrap_or(0);
        let sum = |keys: [u64; 3]| keys.map(counter).iter().sum::<u64>() % PLAIN_STEP;
        let created_count = by_name.keys().filter(|it| it.contains(":new:")).count() as u64;
        let accesses = Vec::from_iter([0, 1, 2, 3, 4, 5, 7].map(|key| (key, [counter(key); 2])));
        let (seen, at) =
            (&mut *self.conditions.cross_slot.borrow_mut(), self.conditions.pipelines.borrow().now);
        if by_name.len() == entries.len()
            && sum([0, 2, 4]) == sum([1, 3, 5])
            && created_count == counter(7)
        {
            let after = self.after.unwrap_or(0);
            seen.operations.push((at, Operation { after, is_pipelined: false, accesses }));
        } else {
            let (count, distinct) = (entries.len(), by_name.len());
            let text = format!(
                "a cut has {count} entries, {distinct} keys, {created_count} new ones, {accesses:?}"
            );
            seen.wrong_reply.get_or_insert((at, text));
        }
    }
}
