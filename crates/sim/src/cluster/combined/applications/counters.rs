//! Counters, whose values show a write that is lost or has run twice.

use std::cmp::Ordering;

use ringhold_cluster::testing::coverage::mark;
use ringhold_request::client_request::{ClientRequestId, KnownMap, SentId};
use ringhold_types::prng::Prng;
use ringhold_wire::resp::reply::Reply;

use super::integers;
use crate::cluster::combined::connection::{Application, Commands};
use crate::cluster::combined::ledger::{Ledger, RETRY_TIME};
use crate::time::Moment;

/// A writer that never pauses.
#[derive(Debug)]
pub(super) struct Meter {
    key: String,
    sent_count: i64,
    value: i64,
}

impl Meter {
    pub(super) fn new(key: String) -> Self {
        Self { key, sent_count: 0, value: 0 }
    }
}

impl Application for Meter {
    /// The number of increments up to this one.
    type Request = i64;
    const DEPTH: usize = 64;

    fn next(&mut self, commands: &mut Commands, _: &mut Ledger) -> Option<i64> {
        commands.add(&["INCR", &self.key]);
        self.sent_count += 1;
        Some(self.sent_count)
    }

    fn finish(&mut self, count: i64, reply: Option<Reply<'_>>, ledger: &mut Ledger) {
        let Some(value) = reply.map(|it| integers(it)[0]) else { return };
        if value > count {
            ledger.report("twice", &format!("{} is {value} after {count} increments", self.key));
        } else if value <= self.value {
            ledger.report_loss(&self.key, &format!("is {value} after {}", self.value));
        }
        self.value = value;
    }
}

/// Transactions on two accounts that have a request id. One is repeated after a failure, and now
/// and then after its reply, as if that had been lost.
#[derive(Debug)]
pub(super) struct Transfers {
    prng: Prng,
    accounts: Option<[String; 2]>,
    /// The value of both accounts after the current transaction.
    balance: i64,
    id: ClientRequestId,
    /// The time and the map of the current transaction's first send.
    first_send: Option<(Moment, Option<KnownMap>)>,
    has_failed: bool,
}

impl Transfers {
    pub(super) fn new(seed: u64) -> Self {
        let id = ClientRequestId { name: seed.into(), number: 0, tenant: None };
        Self {
            prng: Prng::new(seed),
            accounts: None,
            balance: 0,
            id,
            first_send: None,
            has_failed: false,
        }
    }
}

impl Application for Transfers {
    type Request = [String; 2];

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<[String; 2]> {
        if self.first_send.take_if(|it| ledger.now.since(it.0) > RETRY_TIME).is_some() {
            self.accounts = None;
        }
        let accounts = self.accounts.get_or_insert_with(|| {
            self.balance = 0;
            [(); 2].map(|()| ledger.new_key("account:"))
        });
        let since = self.first_send.and_then(|it| it.1).inspect(|_| mark("application.repeated"));
        if self.first_send.is_none() {
            let map = ledger.map.as_ref().map(|it| KnownMap { cluster: it.cluster.0, idx: it.idx });
            self.first_send = Some((ledger.now, map));
            self.id.name += u128::from(std::mem::take(&mut self.has_failed));
            self.id.number += 1;
            self.balance += 1;
        }
        commands.add(&["MULTI"]);
        accounts.iter().for_each(|it| commands.add(&["INCR", it]));
        let start = commands.bytes.len();
        commands.add(&["EXEC"]);
        SentId { id: self.id, since }.wrap_command(&mut commands.bytes, start);
        Some(accounts.clone())
    }

    fn finish(&mut self, accounts: [String; 2], reply: Option<Reply<'_>>, ledger: &mut Ledger) {
        self.has_failed |= reply.is_none();
        let Some(reply) = reply else { return };
        for (account, balance) in accounts.iter().zip(integers(reply)) {
            let text = format!("is {balance} after {} transactions", self.balance);
            match balance.cmp(&self.balance) {
                Ordering::Equal => continue,
                Ordering::Less => ledger.report_loss(account, &text),
                Ordering::Greater => ledger.report("twice", &format!("{account} {text}")),
            }
            self.accounts = None;
        }
        self.first_send.take_if(|_| self.accounts.is_none() || self.prng.chance(2, 3));
    }
}
