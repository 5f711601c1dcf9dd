//! Entries with a TTL, and a subscriber to their removals. Each key is written once.

use std::collections::BTreeSet;

use ringhold_cluster::testing::coverage::mark;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;
use ringhold_wire::resp::reply::{Item, Reply};

use super::strings;
use crate::cluster::combined::DATABASE;
use crate::cluster::combined::connection::{Application, Commands};
use crate::cluster::combined::ledger::Ledger;
use crate::cluster::faults::random_index;

/// A TTL that outlasts every run, but not the error of a wrong clock.
const LONG_TTL_MS: u64 = 600_000;
const SHORT_TTL_MS_MAX: u64 = 3000;
/// An entry may expire early by a tenth of its TTL, because clocks drift, and by this much, because
/// a clock that was cut off from the others catches up.
const SKEW_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) enum Request {
    LogIn { key: String, ttl_ms: u64 },
    Visit { key: String },
}

#[derive(Debug)]
pub(super) struct Site {
    prng: Prng,
}

impl Site {
    pub(super) fn new(seed: u64) -> Self {
        Self { prng: Prng::new(seed) }
    }
}

impl Application for Site {
    type Request = Request;
    const DEPTH: usize = 8;

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<Request> {
        let prng = &mut self.prng;
        let known = ledger.sessions.get(random_index(prng, ledger.sessions.len()));
        if let Some(key) = known.filter(|_| prng.chance(1, 2)) {
            commands.add(&["GET", key]);
            return Some(Request::Visit { key: key.clone() });
        }
        let ttl_ms = if prng.chance(1, 8) { LONG_TTL_MS } else { 1 + prng.below(SHORT_TTL_MS_MAX) };
        let key = ledger.new_key("session:");
        let lifetime_min = Duration::from_millis(ttl_ms * 9 / 10).saturating_sub(SKEW_MAX);
        ledger.deadlines.insert(key.clone(), ledger.now.after(lifetime_min));
        commands.add(&["SET", &key, "user", "PX", &ttl_ms.to_string()]);
        Some(Request::LogIn { key, ttl_ms })
    }

    fn finish(&mut self, request: Request, reply: Option<Reply<'_>>, ledger: &mut Ledger) {
        match (request, reply.map(|it| it.head)) {
            (Request::LogIn { key, ttl_ms: LONG_TTL_MS }, Some(_)) => ledger.sessions.push(key),
            (Request::Visit { key }, Some(Item::Null)) => ledger.report_loss(&key, "is missing"),
            _ => {}
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Subscriber {
    removed: BTreeSet<String>,
}

impl Application for Subscriber {
    type Request = std::convert::Infallible;

    fn greet(&mut self, commands: &mut Commands) {
        commands.add(&["PSUBSCRIBE", &format!("__keyevent@{}__:*", DATABASE.0)]);
    }

    fn next(&mut self, _: &mut Commands, _: &mut Ledger) -> Option<Self::Request> {
        None
    }

    fn finish(&mut self, request: Self::Request, _: Option<Reply<'_>>, _: &mut Ledger) {
        match request {}
    }

    fn on_message(&mut self, message: Reply<'_>, ledger: &mut Ledger) {
        let [_, _, channel, key] = Vec::from_iter(strings(message))[..] else { return };
        let Some(&deadline) = ledger.deadlines.get(key) else { return };
        mark("application.expired");
        if channel.ends_with(":expired") && ledger.now < deadline {
            ledger.report("expired-early", &format!("{key} should last until {deadline}"));
        } else if !self.removed.insert(key.to_owned()) && ledger.lost_slots.is_empty() {
            ledger.report("event-twice", &format!("{channel} is the second removal of {key}"));
        }
    }
}
