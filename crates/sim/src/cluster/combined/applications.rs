//! The programs that use the database. Each knows which replies it may get.

mod ballast;
mod catalogs;
mod counters;
mod queue;
mod sessions;
mod walks;

use std::cell::RefCell;
use std::rc::Rc;

pub(super) use queue::JOB_LEN;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;
use ringhold_wire::resp::reply::{Item, Reply};

use super::connection::{Application, Connection};
use super::ledger::Ledger;
use super::plan::{Plan, one_of};
use crate::host::HostKind;
use crate::machine::{Machine, StartContext};
use crate::time::Moment;
use crate::world::World;

/// The prefixes of all keys.
pub(super) const PREFIXES: [&str; 3] = ["queue:", "session:", "account:"];
const PRODUCER_COUNT: usize = 3;

/// Adds a random choice of applications, at random rates.
pub(super) fn add_all(world: &mut World, plan: &Plan, ledger: &Rc<RefCell<Ledger>>) {
    let hosts = &mut Hosts::new(world, plan, ledger);
    let list = ledger.borrow_mut().new_key("queue:ready:");
    let growth = if plan.is_filling { (Moment::NEVER, 0) } else { plan.growth };
    let until = plan.growth_end();
    for list in std::iter::repeat_n(list.clone(), PRODUCER_COUNT) {
        hosts.add(100, &[10, 20], move |_| queue::Producer { list: list.clone(), growth, until });
    }
    hosts.add(100, &[10, 30], move |_| queue::Consumer { list: list.clone() });
    let key = ledger.borrow_mut().new_key("queue:count:");
    hosts.add(60, &[2, 5], move |_| counters::Meter::new(key.clone()));
    hosts.add(80, &[5, 30], counters::Transfers::new);
    hosts.add(90, &[5, 20], sessions::Site::new);
    hosts.add(90, &[100], |_| sessions::Subscriber::default());
    hosts.add(50, &[100, 1100], |_| walks::Scanner::default());
    hosts.add(30, &[50, 200], walks::Backups::new);
    hosts.add(60, &[20, 100], catalogs::Catalogs::new);
    if plan.is_filling {
        let len = plan.growth.1;
        hosts.add(100, &[1], move |_| ballast::Ballast::new(len, until));
    }
}

pub(super) struct Hosts<'a> {
    world: &'a mut World,
    plan: &'a Plan,
    ledger: &'a Rc<RefCell<Ledger>>,
    prng: Prng,
}

impl<'a> Hosts<'a> {
    pub(super) fn new(
        world: &'a mut World,
        plan: &'a Plan,
        ledger: &'a Rc<RefCell<Ledger>>,
    ) -> Self {
        Self { world, plan, ledger, prng: Prng::new(!plan.seed) }
    }

    /// In `percent` of the seeds, adds an application that sends at one of these intervals.
    pub(super) fn add<A: Application>(
        &mut self,
        percent: u64,
        intervals_ms: &[u64],
        make: impl Fn(u64) -> A + 'static,
    ) {
        let interval = Duration::from_millis(one_of(&mut self.prng, intervals_ms));
        let (ledger, node_count) = (Rc::clone(self.ledger), self.plan.memory.len() as u64);
        let factory = move |&StartContext { seed, .. }: &StartContext<'_>| -> Box<dyn Machine> {
            Box::new(Connection::new(make(!seed), interval, seed, node_count, Rc::clone(&ledger)))
        };
        if self.prng.chance(percent, 100) {
            self.world.add_host(HostKind::Client, Box::new(factory));
        }
    }
}

fn integers(reply: Reply<'_>) -> Vec<i64> {
    reply
        .items()
        .filter_map(|it| if let Item::Integer(it) = it { Some(it) } else { None })
        .collect()
}

fn strings(reply: Reply<'_>) -> impl Iterator<Item = &str> {
    reply
        .items()
        .filter_map(|it| if let Item::Bulk(it) = it { str::from_utf8(it).ok() } else { None })
}
