//! Keeps track of the last write log of slots whose other replicas have no current one.
//!
//! When a rack loses power, one node can fail first and leave the in-sync sets. If the remaining
//! replica has a full disk, only the log of the first has the slot. That member stays its *reserve*
//! until an in-sync member has a current log. The slot takes no writes meanwhile, so the reserve
//! can return to the in-sync set if the slot is lost.
//!
//! A member that learns of its removal releases the slot, because a transfer may then replace any
//! part of it. Its log shows that it has seen that map, in case it crashes before the release.
//! One that stops with a snapshot keeps the slot unchanged, and so stays its reserve.
//!
//! A restarted node whose disk takes no new log restores its slots all the same. Their former
//! replicas are then their reserves, and their *sources*: no later log need have any part of them.

use std::collections::BTreeMap;

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::Slot;

use super::slot_set::SlotSet;
use super::write_logs::LogStatus;
use super::{Map, SlotConfig};
use crate::codec::{encoded_enum, encoded_struct};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// The slots that a member has left at one time, and that no other member has logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reserve {
    pub member: Member,
    /// The first map in which it is out of sync.
    pub since: MapIdx,
    pub slots: SlotSet,
    pub cause: Cause,
}
encoded_struct!(Reserve { member, since, slots, cause });

/// Why a reserve has left the in-sync sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It was removed, and may change or drop the slots once it knows.
    Removal,
    /// It stops, and retains the slots for its snapshot.
    Stop,
    /// The slots were restored, and no new log has taken them. It is their source.
    Restore,
}
encoded_enum!(Cause, "cause of a reserve" { 1 => Removal, 2 => Stop, 3 => Restore });

impl Map {
    /// Returns the members whose logs stand in for those of the in-sync members.
    #[must_use]
    pub fn reserves(&self) -> &[Reserve] {
        self.version_6.as_ref().map_or(&[], |it| &it.write_logs.reserves)
    }

    /// Returns whether some slot may yet be loaded from the files of `member`.
    #[must_use]
    pub fn needs_files_of(&self, member: Member) -> bool {
        self.reserves().iter().any(|it| it.member == member)
            || self.configs().any(|(config, _)| config.isr.contains(&member))
    }

    /// Returns whether the live `member` must release slots of which it is a reserve.
    #[must_use]
    pub fn must_release(&self, member: Member) -> bool {
        self.reserves().iter().any(|it| it.member == member && it.cause == Cause::Removal)
    }

    /// Returns whether a log of `member` that has seen map `idx` may lack a part of `slot`.
    #[must_use]
    pub fn may_have_dropped(&self, member: Member, slot: Slot, idx: MapIdx) -> bool {
        self.reserves().iter().any(|it| {
            (it.member, it.cause) == (member, Cause::Removal)
                && it.since <= idx
                && it.slots.contains(slot)
        })
    }

    /// Returns whether the planned removal of `member` would leave the slots of `config` with no
    /// files that have their acknowledged writes.
    pub(crate) fn has_last_files(&self, config: &SlotConfig, member: Member) -> bool {
        self.logs_promptly(member)
            && config.isr.iter().all(|&other| other == member || self.lacks_current_log(other))
            && !self.keeps_unreplaced(member, config)
    }

    /// Returns whether the primary of some slot holds back writes, because no replica logs them.
    #[must_use]
    pub fn has_unlogged_slots(&self) -> bool {
        self.configs().any(|(config, _)| config.primary.is_some() && self.is_unlogged(config))
    }

    /// Returns whether a lost slot must wait until its reserve has released it, or is dead.
    pub(super) fn awaits_reserve(&self, config: &SlotConfig) -> bool {
        self.reserves().iter().any(|it| self.is_alive(it.member)) && self.is_unlogged(config)
    }

    pub(super) fn lacks_current_log(&self, member: Member) -> bool {
        self.write_log(member).is_some_and(|record| record.status != LogStatus::Current)
    }

    /// Returns whether a crash of the in-sync members would find no current log of a slot.
    #[must_use]
    pub fn is_unlogged(&self, config: &SlotConfig) -> bool {
        config.isr.iter().all(|member| self.lacks_current_log(*member))
    }

    /// Makes their former replicas the sources of the slots that have just been restored from the
    /// files of `saved`.
    pub(super) fn keep_sources(&mut self, before: &Self, restored: &SlotSet, saved: Member) {
        let mut sources = BTreeMap::<Member, SlotSet>::new();
        for slot in restored.iter() {
            for &member in &before.slot(slot).isr {
                if member == saved || !before.may_have_dropped(member, slot, before.idx) {
                    sources.entry(member).or_default().insert(slot);
                }
            }
        }
        let since = self.idx;
        let Some(state) = self.version_6_mut() else { return };
        let reserves = &mut state.write_logs.reserves;
        for earlier in reserves.iter_mut() {
            restored.iter().for_each(|slot| earlier.slots.remove(slot));
        }
        for (member, slots) in sources {
            mark("log.source");
            reserves.push(Reserve { member, since, slots, cause: Cause::Restore });
        }
    }

    /// Follows the changes of the in-sync sets since the map `before`.
    pub(super) fn settle_reserves(&mut self, before: &Self) {
        let mut reserves = self.reserves().to_vec();
        if !without(Rule::LogReserve) {
            reserves.extend(self.new_reserves(before));
        }
        for Reserve { member, since, slots, .. } in &mut reserves {
            let is_needed = |slot: &Slot| {
                let config = self.slot(*slot);
                if config.generation != before.slot(*slot).generation {
                    false
                } else if config.isr.contains(member) {
                    self.is_lost(config)
                } else {
                    let old = before.slot(*slot);
                    let has_forfeited =
                        *since < self.idx && old.isr.contains(member) && before.is_lost(old);
                    self.is_unlogged(config) && !has_forfeited
                }
            };
            *slots = slots.iter().filter(is_needed).collect();
        }
        reserves.retain(|it| !it.slots.is_empty() && self.node(it.member.node).is_some());
        self.make_way_for_sources(&reserves);
        reserves.iter().for_each(|reserve| self.recall_reserve(reserve));
        if reserves != self.reserves()
            && let Some(state) = self.version_6_mut()
        {
            state.write_logs.reserves = reserves;
        }
    }

    /// Notes which live reserves keep their slots for a snapshot. It must follow the retentions in
    /// the same map, because a member drops a slot as soon as it no longer retains it.
    pub(super) fn settle_stopping_reserves(&mut self) {
        for idx in 0..self.reserves().len() {
            let Reserve { member, since, ref slots, cause } = self.reserves()[idx];
            let is_kept = (cause == Cause::Stop || since == self.idx)
                && self.is_stopped(member.node)
                && slots.iter().all(|slot| self.retains(member.node, slot));
            let new = if is_kept { Cause::Stop } else { Cause::Removal };
            if new != cause
                && self.is_alive(member)
                && let Some(state) = self.version_6_mut()
            {
                state.write_logs.reserves[idx].cause = new;
            }
        }
    }

    fn new_reserves(&self, before: &Self) -> impl Iterator<Item = Reserve> + use<> {
        let mut left = BTreeMap::<Member, SlotSet>::new();
        for slot in self.changed_since(before) {
            let (old, new) = (before.slot(slot), self.slot(slot));
            if before.is_lost(old) || !self.is_unlogged(new) {
                continue;
            }
            let is_logging =
                |it: &&Member| self.write_log(**it).is_some() && !self.lacks_current_log(**it);
            for &member in old.isr.iter().filter(is_logging) {
                left.entry(member).or_default().insert(slot);
            }
        }
        let since = self.idx;
        left.into_iter().map(move |(member, slots)| Reserve {
            member,
            since,
            slots,
            cause: Cause::Removal,
        })
    }

    /// Empties the in-sync sets of the lost slots whose sources are about to be recalled.
    fn make_way_for_sources(&mut self, reserves: &[Reserve]) {
        for Reserve { member, slots, .. } in reserves.iter().filter(|it| it.cause == Cause::Restore)
        {
            self.change_slots(&self.awaiting(*member, slots), self.idx, |config, _| {
                config.isr.clear();
                true
            });
        }
    }

    /// Returns those of `slots` that are lost, and do not list `member` yet.
    fn awaiting(&self, member: Member, slots: &SlotSet) -> SlotSet {
        let is_awaiting = |slot: &Slot| {
            let config = self.slot(*slot);
            self.is_lost(config) && !config.isr.contains(&member)
        };
        slots.iter().filter(is_awaiting).collect()
    }

    /// Returns a dead member to the in-sync sets of its lost slots.
    fn recall_reserve(&mut self, Reserve { member, slots, .. }: &Reserve) {
        if self.is_alive(*member) {
            return;
        }
        self.change_slots(&self.awaiting(*member, slots), self.idx, |config, _| {
            mark("log.reserve");
            // Its successor may be one of the targets, and could then load nothing.
            config.transfer_targets.clear();
            config.isr.try_push(*member).is_ok()
        });
    }
}
