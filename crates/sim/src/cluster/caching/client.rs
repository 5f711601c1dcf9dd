//! A client of the caching workload, with one pipeline in flight.

use std::fmt::Write as _;
use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant, Now};

use super::{DATABASE, DOCUMENT_COUNT, Event, TAG_COUNT};
use crate::cluster::conditions::Conditions;
use crate::cluster::node::PORT_RESP;
use crate::cluster::tag_of;
use crate::machine::{Address, ConnId, HostId, Input, Machine, Output, Outputs};
use crate::workload::GROUP_LEN;

/// Time without all replies after which the client reconnects.
const TIMEOUT: Duration = Duration::from_millis(300);
const PAUSE_MAX_MS: u32 = 20;
const PIPELINE_MAX: u32 = 6;
/// Documents get other field names after this many revisions, so that dictionaries age.
const REVISIONS_PER_STYLE: u64 = 8;

pub(super) fn name_of(document: u32) -> String {
    format!("{{{}}}document{document}", tag_of(document % TAG_COUNT * GROUP_LEN).0)
}

fn text_of(document: u32, revision: u64) -> String {
    let mut names = Prng::new(revision / REVISIONS_PER_STYLE);
    let mut values = Prng::new(revision << 32 | u64::from(document));
    let fields =
        (0..8 + document).map(|_| format!(",{:x}:{}", names.next_u64(), values.below(100)));
    format!("{revision}{}", fields.collect::<String>())
}

#[derive(Debug)]
enum Request {
    Read(Vec<u32>),
    Write(u32, u64),
}

#[derive(Debug)]
pub(super) struct Client {
    node: HostId,
    prng: Prng,
    conditions: Rc<Conditions>,
    conn: ConnId,
    is_idle: bool,
    /// The requests in flight. The first pipeline of a connection only selects the database.
    requests: Vec<Request>,
    input: String,
    /// When the client sends its next pipeline, or gives up on the current one.
    due: Instant,
}

impl Machine for Client {
    fn step(&mut self, now: Now, input: Input<'_>, out: &mut Outputs) {
        if matches!(input, Input::Opened(conn) if conn == self.conn) {
            self.send(0, format!("SELECT {}\r\n", DATABASE.0), out);
        } else if let Input::Received { conn, bytes } = input
            && conn == self.conn
        {
            self.input.push_str(&String::from_utf8_lossy(bytes));
            if !self.input.ends_with("+PONG\r\n") {
                return;
            }
            self.is_idle = !self.requests.is_empty() || self.input.starts_with("+OK");
            self.conditions.documents.borrow_mut().unchecked = Some(Event::Received(self.parse()));
        } else if now.instant < self.due {
            return;
        } else if self.is_idle {
            let count = 1 + self.below(PIPELINE_MAX);
            self.send(count, String::new(), out);
        } else {
            out.push(Output::Close(self.conn));
            self.conn.0 += 1;
            out.connect(self.conn, Address { host: self.node, port: PORT_RESP });
        }
        let pause = Duration::from_millis(self.below(PAUSE_MAX_MS).into());
        self.due = now.instant.after(if self.is_idle { pause } else { TIMEOUT });
        out.push(Output::WakeAt(self.due));
    }

    fn tick_stride(&self) -> u32 {
        10
    }
}

impl Client {
    pub(super) fn new(node: HostId, seed: u64, conditions: Rc<Conditions>) -> Self {
        let (is_idle, requests, input, due) = Default::default();
        Self {
            node,
            prng: Prng::new(seed),
            conditions,
            conn: ConnId(0),
            is_idle,
            requests,
            input,
            due,
        }
    }

    fn below(&mut self, bound: u32) -> u32 {
        u32::try_from(self.prng.below(bound.into())).expect("the bound is a u32")
    }

    /// Sends `count` requests after `text`. Half of them use one of a few popular documents.
    fn send(&mut self, count: u32, mut text: String, out: &mut Outputs) {
        let conditions = Rc::clone(&self.conditions);
        let log = &mut *conditions.documents.borrow_mut();
        let popular = self.below(3);
        self.requests.clear();
        for _ in 0..count {
            let document =
                if self.prng.chance(1, 2) { popular } else { self.below(DOCUMENT_COUNT) };
            let (name, old) = (name_of(document), log.latest.get(&document).copied().unwrap_or(0));
            let (command, request) = match self.below(4) {
                0 => {
                    // With a condition, a write that arrives late cannot lower the revision.
                    let condition = if old == 0 {
                        "NX".to_owned()
                    } else {
                        format!("IFEQ {}", text_of(document, old))
                    };
                    (
                        format!("SET {name} {} {condition}", text_of(document, old + 1)),
                        Request::Write(document, old + 1),
                    )
                }
                1 => {
                    let all = [0, 1, 5, 6].map(|it| (document + it) % DOCUMENT_COUNT);
                    (format!("MGET {}", all.map(name_of).join(" ")), Request::Read(all.into()))
                }
                _ => (format!("GET {name}"), Request::Read(vec![document])),
            };
            // An inline command would never take the fast loops.
            _ = write!(text, "*{}\r\n", command.split(' ').count());
            command.split(' ').for_each(|it| _ = write!(text, "${}\r\n{it}\r\n", it.len()));
            self.requests.push(request);
        }
        out.send(self.conn, (text + "PING\r\n").into_bytes());
        (self.is_idle, self.input) = (false, String::new());
        log.pipeline_count += 1;
        log.unchecked = Some(Event::Sent);
    }

    fn parse(&self) -> Result<Vec<(u32, u64)>, String> {
        let is_head = |it: &&str| it.starts_with(['*', '$']) && *it != "$-1";
        let mut lines = self.input.lines().filter(|it| !is_head(it)).peekable();
        let mut found = Vec::new();
        for request in &self.requests {
            match request {
                _ if lines
                    .next_if(|it| it.starts_with('-') && !it.contains("damaged"))
                    .is_some() => {}
                &Request::Write(document, revision) => {
                    found.extend(
                        lines.next().filter(|it| *it == "+OK").map(|_| (document, revision)),
                    );
                }
                Request::Read(documents) => {
                    for (&document, line) in documents.iter().zip(&mut lines) {
                        let revision =
                            line.split(',').next().and_then(|it| it.parse().ok()).unwrap_or(0);
                        if line != "$-1" && line != text_of(document, revision) {
                            return Err(format!("document {document} reads {line}"));
                        }
                        found.push((document, revision));
                    }
                }
            }
        }
        Ok(found)
    }
}
