//! Runs a command whose reads are tracked, whose writes have events, or that may block.
//!
//! The shards of its keys stay locked throughout. No change can then fall between a read and its
//! registration, and the events of a key are in the order of its changes.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_cluster::codec::Decode;
use ringhold_request::error::Failure;
use ringhold_shard::messaging::KeyId;
use ringhold_shard::messaging::caller::Caller;
use ringhold_shard::messaging::events::EventClasses;
use ringhold_shard::observer::{Capture, KeyOutcome};
use ringhold_shard::{Key, ShardState};
use ringhold_store::collection::Kind;
use ringhold_store::entry::Lookup;
use ringhold_wire::resp::table::{CommandId, Flags, Group};

use super::atomic::LockScope;
use super::collections::blocking;
use super::collections::streams::SideEffect;
use super::event_names::Facts;
use super::{Call, CommandResult, event_names};

/// `CLUSTER AS-CLIENT caller [MONITORED]`, which has no reply.
pub(super) fn as_client(call: &mut Call<'_, '_>) -> CommandResult {
    let caller = Caller::from_bytes(call.args.get(2)).map_err(|_| Failure::SYNTAX)?;
    call.state.messaging().caller = Some(caller);
    call.state.is_monitored = call.args.is(3, "monitored");
    Ok(())
}

#[inline(never)]
pub(super) fn run(id: CommandId, call: &mut Call<'_, '_>) -> CommandResult {
    let (command, classes) = (id.resolve(call.args.get(1)), call.node.broker.active_events());
    let caller = call.state.caller().unwrap_or_default();
    let is_read = command.flags.has(Flags::READONLY) || command.name == "cluster|key-export";
    // A read by a group edits the stream, and must not wake the other readers.
    let is_quiet =
        command.group == Group::Stream && !matches!(id, CommandId::XAdd | CommandId::XGroup);
    let is_grouped =
        call.node.broker.has_prefixes() && call.args.key_idxs(command).nth(1).is_some();
    let is_captured = command.is_write()
        && (is_quiet
            || is_grouped
            || classes != EventClasses::default()
            || caller.skips_own_writes);
    let is_observed = is_captured
        || caller.attempt.is_some()
        || is_read && (caller.tracks_reads || classes.has(b'm'));
    // The commands that a script calls are observed one by one.
    if !is_observed || command.keys.is_empty() || id.runs_script() {
        return super::run(id, call);
    }
    let has_patterns = matches!(id, CommandId::Sort | CommandId::SortRo);
    let scope = if has_patterns { LockScope::AllShards } else { LockScope::Command(id) };
    call.atomically(scope, |call| {
        let keys = call.observed_keys(id);
        let missing = keys.iter().filter(|(_, key)| call.kind_of(*key).is_none());
        let mut missing = BTreeSet::from_iter(missing.map(|(_, key)| key.id()));
        let party = call.state.messaging.as_ref().map(|it| it.party(caller.client));
        if is_captured {
            let capture = Capture {
                skipped: party.filter(|_| caller.skips_own_writes),
                is_quiet,
                ..Capture::default()
            };
            for (_, key) in &keys {
                call.access.write(key.at.slot, |it, _| {
                    it.replace_capture(Some(Box::new(capture.clone())))
                });
            }
        }
        let side_effect = classes.has(b't').then(|| SideEffect::of(id, call.args)).flatten();
        let counts_before = call.side_effect_counts(side_effect, &keys);
        let start = call.out.bytes.len();
        let result = match caller.attempt {
            Some(attempt) => blocking::run_attempt(id, (caller.client, attempt), call),
            None => super::run(id, call),
        };
        let mut outcomes = call.end_captures(&keys);
        let (id, unix_ms) = (call.context().map_or(id, |it| it.id), call.wall_time().unix_ms());
        for &(idx, key) in &keys {
            if let Some(reader) = party.filter(|_| is_read && caller.tracks_reads) {
                call.access.write(key.at.slot, |shard, _| shard.track(reader, key, call.now));
            }
            let facts =
                Facts { id, args: call.args, idx, unix_ms, reply: &call.out.bytes[start..] };
            call.access.write(key.at.slot, |shard, _| {
                let was_missing = missing.remove(&key.id());
                match outcomes.get(&key.id()) {
                    Some(outcome) => announce(facts, *outcome, was_missing, key, shard),
                    None if was_missing && is_read => shard.announce((b'm', "keymiss"), key),
                    None if result.is_ok() && !was_missing && facts.announces_no_change() => {
                        announce(facts, KeyOutcome::Written { has_ttl: false }, false, key, shard);
                    }
                    None => {}
                }
            });
            if !facts.announces_repeated_keys() {
                outcomes.remove(&key.id());
            }
        }
        call.announce_side_effect(side_effect, &keys, counts_before);
        result
    })
}

impl<'a> Call<'a, '_> {
    /// Returns the keys of the command with their indices, in the order of their events. The
    /// destination of `MOVE` has index 2.
    fn observed_keys(&self, id: CommandId) -> Vec<(usize, Key<'a>)> {
        let idxs = self.args.key_idxs(id.resolve(self.args.get(1)));
        let mut keys = Vec::from_iter(idxs.map(|idx| (idx, self.key(idx))));
        if let Some((namespace, idx)) = self.locator().foreign_key(id, self.args) {
            keys.retain(|(idx, _)| *idx != 2);
            keys.push((2, self.key_in(namespace, self.args.get(idx))));
        }
        if event_names::moves_list_element(id) {
            keys.reverse();
        }
        keys
    }

    /// Broadcasts the changes that the shards of `keys` have captured, and returns their outcomes.
    fn end_captures(&mut self, keys: &[(usize, Key<'_>)]) -> BTreeMap<KeyId, KeyOutcome> {
        let (mut outcomes, mut unsent) = (BTreeMap::new(), Vec::new());
        for (_, key) in keys {
            if let Some(capture) = self.access.write(key.at.slot, |it, _| it.replace_capture(None))
            {
                outcomes.extend(capture.outcomes);
                unsent.extend(capture.unsent);
            }
        }
        if !unsent.is_empty() {
            self.node.broker.broadcast_changes(unsent, self.now.instant);
        }
        outcomes
    }

    /// Returns the [count](SideEffect::count_in) of each key that holds a stream.
    fn side_effect_counts(
        &self,
        effect: Option<SideEffect<'_>>,
        keys: &[(usize, Key<'_>)],
    ) -> BTreeMap<KeyId, u64> {
        let Some(effect) = effect else { return BTreeMap::new() };
        let counts = keys.iter().filter_map(|&(_, key)| {
            self.access.read(key.at.slot, |shard| {
                let Lookup::Hit(entry) = shard.peek(key, self.now) else { return None };
                let view = entry.collection(shard.clock(key.at.slot, self.now))?;
                (view.kind() == Kind::Stream).then(|| (key.id(), effect.count_in(view)))
            })
        });
        counts.collect()
    }

    /// Publishes `effect` once for each key whose count has increased.
    fn announce_side_effect(
        &mut self,
        effect: Option<SideEffect<'_>>,
        keys: &[(usize, Key<'_>)],
        mut before: BTreeMap<KeyId, u64>,
    ) {
        let Some(event) = effect.map(SideEffect::event) else { return };
        let mut after = self.side_effect_counts(effect, keys);
        for &(_, key) in keys {
            if after.remove(&key.id()).unwrap_or(0) > before.remove(&key.id()).unwrap_or(0) {
                self.access.write(key.at.slot, |shard, _| shard.announce(event, key));
            }
        }
    }
}

fn announce(
    facts: Facts<'_>,
    outcome: KeyOutcome,
    was_missing: bool,
    key: Key<'_>,
    shard: &mut ShardState,
) {
    if facts.is_silent() {
        return;
    }
    if matches!(outcome, KeyOutcome::Written { .. }) && (was_missing || facts.recreates_key()) {
        shard.announce((b'n', "new"), key);
    }
    facts.events(outcome).into_iter().for_each(|event| shard.announce(event, key));
}
