//! What the write log has promised the applications, and the check of the entries at the end.
//!
//! A key must have the state of its last write that was acknowledged a second before the next
//! crash, or a later one. A transaction is whole or absent if all nodes have crashed.

use std::collections::{BTreeMap, VecDeque};

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_store::entry::{Lookup, RawValue};
use ringhold_store::hash::{HashSeed, KeyHash};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, UnixTime};

use crate::check::Anomaly;
use crate::cluster::combined::DATABASE;
use crate::cluster::node::{HASH_SEED, Node};
use crate::cluster::{newest_map, nodes};
use crate::time::Moment;
use crate::world::World;

/// The writes that a crash may undo.
const LOSS_TIME: Duration = Duration::from_secs(1);
/// How old that second of writes can be if a disk or another node has failed just before. Later
/// writes wait meanwhile.
const LOSS_TIME_AFTER_FAULT: Duration = Duration::from_millis(3200);

/// A list, or a string as its only element. A missing key has no elements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) elements: VecDeque<String>,
    pub(super) has_ttl: bool,
}

/// A command on one key.
#[derive(Clone, Debug)]
pub(super) enum Write {
    Set(String),
    Append(String),
    Push(Vec<String>),
    Pop,
    Expire,
    Persist,
    Delete,
    /// The key gets this state from another.
    Rename(State),
}

impl Write {
    pub(super) fn applied_to(&self, mut state: State) -> State {
        match self {
            Self::Set(value) => return State { elements: [value.clone()].into(), has_ttl: false },
            Self::Append(tail) => {
                let head = state.elements.pop_front().unwrap_or_default();
                state.elements.push_back(head + tail);
            }
            Self::Push(elements) => state.elements.extend(elements.iter().cloned()),
            Self::Pop => drop(state.elements.pop_front()),
            Self::Expire => state.has_ttl = true,
            Self::Persist => state.has_ttl = false,
            Self::Delete => state.elements.clear(),
            Self::Rename(other) => return other.clone(),
        }
        state.has_ttl &= !state.elements.is_empty();
        state
    }
}

/// The writes to one key, each of which began after the last had been acknowledged. Only the last
/// can overlap a crash.
#[derive(Debug, Default)]
pub(super) struct KeyHistory {
    pub(super) writes: Vec<(Write, Moment, Option<Moment>)>,
    /// Whether a rename has overlapped a crash, so that the key may have any state of the other.
    pub(super) is_unknown: bool,
}

impl KeyHistory {
    /// Returns when a write was acknowledged that began a second after that of write `idx`. No
    /// crash may undo both.
    fn outlived_at(&self, idx: usize) -> Option<Moment> {
        let limit = self.writes[idx].2?.after(LOSS_TIME);
        self.writes[idx..].iter().find(|(_, sent_at, _)| *sent_at > limit)?.2
    }
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(super) struct Promises {
    pub(super) keys: BTreeMap<String, KeyHistory>,
    /// Their values add up to 0.
    pub(super) accounts: Vec<String>,
    /// Each with the time before it whose writes it may undo.
    crashes: Vec<(Moment, Duration)>,
    /// Whether the current scenario has no fault but the crash of all nodes at once.
    pub(super) is_clean: bool,
    /// When the current scenario has broken a disk while another had yet to recover. Writes then
    /// wait for a log, and those just before that never reach one, however late the crash is.
    pub(super) second_disk_fault_at: Option<Moment>,
    pub(super) may_split_transactions: bool,
    /// Whether entries with a TTL are logged too.
    pub(super) logs_expiring: bool,
}

impl Promises {
    pub(super) fn note_crash(&mut self, now: Moment) {
        let loss_time = if self.is_clean { LOSS_TIME } else { LOSS_TIME_AFTER_FAULT };
        let unlogged_time = self.second_disk_fault_at.map(|at| Duration::from_nanos(now.0 - at.0));
        self.crashes.push((now, loss_time.max(unlogged_time.unwrap_or_default() + LOSS_TIME)));
    }

    pub(super) fn crash_count(&self) -> usize {
        self.crashes.len()
    }

    /// `accepted` has the slots whose loss an operator has accepted.
    pub(super) fn check(&self, world: &World, accepted: &SlotSet) -> Result<(), Anomaly> {
        let is_accepted = |key: &str| {
            accepted.contains(Slot::of_key(key.as_bytes()))
                || accepted.contains(Slot::home_of(DATABASE))
        };
        for (key, history) in self.keys.iter().filter(|it| !it.1.is_unknown && !is_accepted(it.0)) {
            let found = state_of(key, world);
            let allowed = self.allowed_states(history);
            if !allowed.contains(&found) {
                let sketch = |it: &State| {
                    let len: usize = it.elements.iter().map(String::len).sum();
                    (it.elements.len(), len, it.has_ttl)
                };
                let text = format!(
                    "{key} has (elements, bytes, TTL) {:?} instead of one of {:?}; it was last \
                     written at {:?}, and the crashes were {:?}",
                    sketch(&found),
                    Vec::from_iter(allowed.iter().map(sketch)),
                    history.writes.last().map(|it| (it.1, it.2)),
                    self.crashes
                );
                return Err(Anomaly { kind: "log-lost", text });
            }
        }
        let balance = |key: &String| {
            state_of(key, world)
                .elements
                .front()
                .map_or(0, |it| it.parse().unwrap_or(i64::MAX / 64))
        };
        let sum: i64 = self.accounts.iter().map(balance).sum();
        if sum != 0 && !self.may_split_transactions && accepted.is_empty() {
            let text = format!("the accounts add up to {sum}; the crashes were {:?}", self.crashes);
            return Err(Anomaly { kind: "log-split", text });
        }
        Ok(())
    }

    fn allowed_states(&self, history: &KeyHistory) -> Vec<State> {
        let mut current = State::default();
        let mut allowed = vec![State::default()];
        for (idx, (write, sent_at, acknowledged_at)) in history.writes.iter().enumerate() {
            let outlived_at = history.outlived_at(idx);
            let may_undo = |&(at, loss_time): &(Moment, Duration)| {
                at >= *sent_at
                    && acknowledged_at.is_none_or(|it| at <= it.after(loss_time))
                    && outlived_at.is_none_or(|outlived_at| at <= outlived_at)
            };
            let is_overlapped = |(at, _): &(Moment, Duration)| {
                at >= sent_at && acknowledged_at.is_none_or(|it| *at <= it)
            };
            current = write.applied_to(current);
            if idx + 1 == history.writes.len() && self.crashes.iter().any(is_overlapped) {
                // It may have run on the recovered state.
                self.add_unlogged(&mut allowed);
                allowed
                    .extend(Vec::from_iter(allowed.iter().map(|it| write.applied_to(it.clone()))));
            } else if acknowledged_at.is_some() && !self.crashes.iter().any(may_undo) {
                allowed.clear();
            }
            allowed.push(current.clone());
        }
        self.add_unlogged(&mut allowed);
        allowed
    }

    fn add_unlogged(&self, allowed: &mut Vec<State>) {
        if !self.logs_expiring && allowed.iter().any(|state| state.has_ttl) {
            allowed.push(State::default());
        }
    }
}

/// Returns whether no transaction and no move of keys is in progress.
pub(super) fn is_at_rest(world: &World) -> bool {
    let has_attempts =
        |node: &Node| node.shards().read_each().any(|shard| shard.open_attempts().next().is_some());
    newest_map(world).is_some_and(|map| map.colocations().round.is_none())
        && !nodes(world).any(has_attempts)
}

/// Returns the state of `key` on its primary.
fn state_of(key: &str, world: &World) -> State {
    let map = newest_map(world).expect("the cluster is healthy");
    // The nodes disagree on the slot while the map of a switch is on its way.
    let is_at_home =
        map.home(DATABASE).is_some() || map.colocations().is_at_home(DATABASE, key.as_bytes());
    let slot = if is_at_home { Slot::home_of(DATABASE) } else { Slot::of_key(key.as_bytes()) };
    let is_primary = |node: &&Node| map.slot(slot).primary == node.controller().me();
    let node = nodes(world).find(is_primary).expect("every slot has a primary");
    let at = KeyHash { slot, hash: HashSeed::new(HASH_SEED).hash(key.as_bytes()) };
    let shard = node.shards().read(node.shards().shard_of(at.slot));
    let Lookup::Hit(entry) = shard.store().peek(DATABASE, key.as_bytes(), at, UnixTime(0)) else {
        return State::default();
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let elements = match entry.collection(UnixTime(0)) {
        Some(list) => list.iter().map(|it| text(&it.name[..])).collect(),
        None => {
            [text(&entry.value().map(RawValue::into_bytes).expect("no value is damaged"))].into()
        }
    };
    State { elements, has_ttl: entry.deadlines().hard.is_some() }
}
