//! The applications that [record](super::promises) what they write.

use std::cell::RefCell;
use std::rc::Rc;

use ringhold_types::prng::Prng;
use ringhold_wire::resp::reply::Reply;

use super::promises::{Promises, State, Write};
use crate::cluster::combined::applications::{Hosts, PREFIXES};
use crate::cluster::combined::connection::{Application, Commands};
use crate::cluster::combined::ledger::Ledger;
use crate::cluster::combined::plan::one_of;
use crate::cluster::faults::random_index;
use crate::cluster::replicas::TTL_BEYOND_RUN;

/// The keys that one editor changes in turn.
const KEY_COUNT: usize = 3;
const ACCOUNT_COUNT: usize = 12;
/// The elements of a long push.
const LARGE_COUNT: usize = 300;
/// A value of this many bytes is deleted, so that nothing is evicted.
const VALUE_LEN_MAX: usize = 70_000;

pub(super) fn add_all(hosts: &mut Hosts<'_>, promises: &Rc<RefCell<Promises>>) {
    for _ in 0..3 {
        let promises = Rc::clone(promises);
        hosts.add(100, &[5, 20, 100], move |seed| Editor {
            prng: Prng::new(seed),
            promises: Rc::clone(&promises),
            keys: Vec::new(),
            crash_count: 0,
        });
    }
    for _ in 0..3 {
        let promises = Rc::clone(promises);
        hosts.add(60, &[2, 10], move |seed| Payments {
            prng: Prng::new(seed),
            promises: Rc::clone(&promises),
        });
    }
}

#[derive(Debug)]
struct OpenKey {
    name: String,
    is_list: bool,
    state: State,
}

/// Changes strings and lists of all sizes. It leaves its keys alone after a crash or a failed
/// write, because it no longer knows their state.
#[derive(Debug)]
struct Editor {
    prng: Prng,
    promises: Rc<RefCell<Promises>>,
    keys: Vec<OpenKey>,
    crash_count: usize,
}

impl Editor {
    fn draw_write(&mut self, key: &OpenKey) -> Write {
        let number = self.prng.next_u64();
        let len: usize = key.state.elements.iter().map(String::len).sum();
        let is_large = self.prng.chance(1, 30);
        match self.prng.below(40) {
            _ if len > VALUE_LEN_MAX => Write::Delete,
            0 => Write::Delete,
            1 => Write::Expire,
            _ if key.state.has_ttl && self.prng.chance(1, 4) => Write::Persist,
            2..=5 => Write::Persist,
            6..=15 if key.is_list => Write::Pop,
            6..=9 => Write::Set(number.to_string()),
            _ if key.is_list => {
                let count = if is_large { LARGE_COUNT } else { 1 };
                Write::Push((0..count).map(|idx| format!("{number:0>80}-{idx}")).collect())
            }
            _ => Write::Append(number.to_string().repeat(if is_large { 1000 } else { 1 })),
        }
    }

    fn rename(
        &mut self,
        key: &mut OpenKey,
        commands: &mut Commands,
        ledger: &mut Ledger,
    ) -> Vec<String> {
        let fresh = ledger.new_key(one_of(&mut self.prng, &PREFIXES));
        let tag = key.name.split(['{', '}']).nth(1).unwrap_or(&key.name);
        let target = if self.prng.chance(1, 2) { format!("{fresh}{{{tag}}}") } else { fresh };
        commands.add(&["RENAME", &key.name, &target]);
        let source = std::mem::replace(&mut key.name, target);
        self.record(&source, Write::Delete, ledger);
        self.record(&key.name, Write::Rename(key.state.clone()), ledger);
        vec![source, key.name.clone()]
    }

    fn record(&self, key: &str, write: Write, ledger: &Ledger) {
        let mut promises = self.promises.borrow_mut();
        promises.keys.entry(key.to_owned()).or_default().writes.push((write, ledger.now, None));
    }
}

fn add_command(write: &Write, key: &str, commands: &mut Commands) {
    match write {
        Write::Set(value) => commands.add(&["SET", key, value]),
        Write::Append(tail) => commands.add(&["APPEND", key, tail]),
        Write::Push(elements) => {
            let words = ["RPUSH", key].into_iter().chain(elements.iter().map(String::as_str));
            commands.add(&Vec::from_iter(words));
        }
        Write::Pop => commands.add(&["LPOP", key]),
        Write::Expire => commands.add(&["EXPIRE", key, &TTL_BEYOND_RUN.as_secs().to_string()]),
        Write::Persist => commands.add(&["PERSIST", key]),
        Write::Delete => commands.add(&["DEL", key]),
        Write::Rename(_) => unreachable!("a rename has two keys"),
    }
}

impl Application for Editor {
    /// The keys that it writes.
    type Request = Vec<String>;

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<Vec<String>> {
        let crash_count = self.promises.borrow().crash_count();
        if std::mem::replace(&mut self.crash_count, crash_count) != crash_count {
            self.keys.clear();
        }
        // Some keys rest, so that they show the loss of an old write.
        if self.keys.len() == KEY_COUNT && self.prng.chance(1, 40) {
            self.keys.remove(0);
        }
        while self.keys.len() < KEY_COUNT {
            let name = ledger.new_key(one_of(&mut self.prng, &PREFIXES));
            self.keys.push(OpenKey {
                name,
                is_list: self.prng.chance(2, 3),
                state: State::default(),
            });
        }
        let idx = random_index(&mut self.prng, KEY_COUNT);
        let mut key = self.keys.remove(idx);
        // The rename of a large list is logged as a whole new entry.
        let odds = if key.state.elements.len() >= LARGE_COUNT { 4 } else { 30 };
        let written = if !key.state.elements.is_empty() && self.prng.chance(1, odds) {
            self.rename(&mut key, commands, ledger)
        } else {
            let write = self.draw_write(&key);
            add_command(&write, &key.name, commands);
            key.state = write.applied_to(key.state);
            self.record(&key.name, write, ledger);
            vec![key.name.clone()]
        };
        self.keys.insert(idx, key);
        Some(written)
    }

    fn finish(&mut self, written: Vec<String>, reply: Option<Reply<'_>>, ledger: &mut Ledger) {
        let promises = &mut *self.promises.borrow_mut();
        let has_crashed = promises.crash_count() != self.crash_count;
        for key in &written {
            let history = promises.keys.get_mut(key).expect("the write has been recorded");
            history.is_unknown = written.len() > 1 && has_crashed;
            history.writes.last_mut().expect("it is the last").2 = reply.map(|_| ledger.now);
        }
        self.keys.retain(|key| reply.is_some() || !written.contains(&key.name));
    }
}

/// Moves amounts between accounts in different slots.
#[derive(Debug)]
struct Payments {
    prng: Prng,
    promises: Rc<RefCell<Promises>>,
}

impl Application for Payments {
    type Request = ();

    fn next(&mut self, commands: &mut Commands, ledger: &mut Ledger) -> Option<()> {
        let accounts = &mut self.promises.borrow_mut().accounts;
        accounts.resize_with(ACCOUNT_COUNT, || ledger.new_key("account:"));
        let amount = (1 + self.prng.below(1 << 20)).to_string();
        commands.add(&["MULTI"]);
        for command in ["DECRBY", "INCRBY"] {
            commands.add(&[
                command,
                &accounts[random_index(&mut self.prng, ACCOUNT_COUNT)],
                &amount,
            ]);
        }
        commands.add(&["EXEC"]);
        Some(())
    }

    fn finish(&mut self, (): (), _: Option<Reply<'_>>, _: &mut Ledger) {}
}
