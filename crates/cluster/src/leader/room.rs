//! Keeps transfers from filling their receivers with entries that may not be evicted
//! (docs/design/migration.md, "Room for clients").
//!
//! A member that is full of such entries refuses writes to all of its slots, which is worse than
//! a missing replica of some. Each member reports how much of them its slots hold. A slot whose new
//! replica would take its receiver beyond [`FILL_PERCENT_MAX`] waits, whatever caused the transfer.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::{MapIdx, Member};
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Instant};

use super::migration::MigrationPlan;
use super::{FILL_PERCENT_MAX, REPORT_REQUEST_INTERVAL};
use crate::balancer::report::{LoadReport, ProtectedSlot};
use crate::map::Map;
use crate::map::slot_set::SlotSet;
use crate::testing::coverage::mark;

/// The error of the reported sizes, in percent of a memory limit.
const ERROR_PERCENT: u64 = 3;
/// How long a new plan waits for recent reports. A late one still stops the transfers that run.
const SURVEY_TIME_MAX: Duration = Duration::from_secs(2);

/// For each receiver, the slots that it may not get for now.
pub(super) type Withheld = BTreeMap<Member, SlotSet>;

#[derive(Debug)]
struct Usage {
    limit: u64,
    /// `None` if the member may evict everything.
    slots: Option<Vec<ProtectedSlot>>,
    /// Whether it has arrived since the plan was made. A small cache fills between two reports.
    is_recent: bool,
}

/// One metadata leader's knowledge of the entries that may not be evicted.
#[derive(Debug, Default)]
pub(super) struct Room {
    usages: BTreeMap<Member, Usage>,
    planned_at: Instant,
    requested_at: Option<Instant>,
    /// The map of the last decision, and whether it awaited reports. `None` if it is outdated.
    decided: Option<(MapIdx, bool)>,
    /// The members that are too full for a slot of the plan.
    pub(super) full: Vec<Member>,
}

impl Room {
    pub(super) fn on_new_plan(&mut self, now: Instant) {
        self.usages.values_mut().for_each(|it| it.is_recent = false);
        (self.planned_at, self.requested_at, self.decided) = (now, None, None);
    }

    pub(super) fn record_report(&mut self, member: Member, report: &LoadReport) {
        let usage = Usage { limit: report.limit, slots: report.protected.clone(), is_recent: true };
        self.usages.insert(member, usage);
        self.decided = None;
    }

    /// Returns the transfers of `plan` that must wait, unless there is no news. Adds the members
    /// whose load report is needed to `requests`.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        map: &Map,
        plan: &MigrationPlan,
        requests: &mut Vec<Member>,
    ) -> Option<Withheld> {
        let missing = self.missing_reports(now, map, plan);
        let is_waiting = !missing.is_empty();
        if is_waiting && self.requested_at.is_none_or(|at| now.since(at) >= REPORT_REQUEST_INTERVAL)
        {
            self.requested_at = Some(now);
            requests.extend(missing);
        }
        if self.decided.replace((map.idx, is_waiting)) == Some((map.idx, is_waiting)) {
            return None;
        }
        self.usages.retain(|member, _| map.is_alive(*member));
        if is_waiting {
            let mut withheld = Withheld::new();
            for (slot, member) in plan.incoming(map).filter(|it| !is_running(map, *it)) {
                withheld.entry(member).or_default().insert(slot);
            }
            return Some(withheld);
        }
        let has_protected = self.usages.values().any(|it| it.slots.is_some());
        let withheld = if has_protected { self.excess(map, plan) } else { Withheld::new() };
        self.full = Vec::from_iter(withheld.keys().copied());
        Some(withheld)
    }

    /// Returns the holders of slots whose entries are unknown, or may have grown.
    fn missing_reports(&self, now: Instant, map: &Map, plan: &MigrationPlan) -> Vec<Member> {
        let is_due = now.since(self.planned_at) < SURVEY_TIME_MAX && !plan.eligible().is_empty();
        if !is_due {
            return Vec::new();
        }
        let is_known =
            |it: &Member| self.usages.get(it).is_some_and(|it| it.is_recent || it.slots.is_none());
        let is_asked = |it: &Member| {
            plan.eligible().contains(it) || map.is_alive(*it) && super::is_leaving(map, *it)
        };
        let primaries = BTreeSet::from_iter(map.configs().filter_map(|it| it.0.primary));
        primaries.into_iter().filter(|it| is_asked(it) && !is_known(it)).collect()
    }

    /// Returns the transfers that do not fit their receivers.
    fn excess(&self, map: &Map, plan: &MigrationPlan) -> Withheld {
        let (mut withheld, mut incoming) = (Withheld::new(), Vec::from_iter(plan.incoming(map)));
        if incoming.is_empty() {
            return withheld;
        }
        let lens = self.slot_lens();
        let mut held = sums(&lens, Slot::all().map(|it| (it, &map.slot(it).isr[..])));
        let planned = sums(&lens, plan.targets().map(|(slot, owners)| (slot, &owners[..])));
        let percent_max = self.percent_max(map, &held, &planned);
        incoming.sort_by_key(|it| !is_running(map, *it));
        for (slot, member) in incoming {
            // Otherwise each report could stop a transfer that the last one has started.
            let slack = if is_running(map, (slot, member)) { ERROR_PERCENT } else { 0 };
            let (len, held) = (lens[slot.index()], held.entry(member).or_default());
            let len_max = (self.limit(map, member) / 100).saturating_mul(percent_max + slack);
            if len == 0 || held.saturating_add(len) <= len_max {
                *held += len;
            } else {
                mark("transfer.no-room");
                withheld.entry(member).or_default().insert(slot);
            }
        }
        withheld
    }

    /// Returns how full a receiver may get. Clients may have filled the cluster further than a
    /// transfer would. A node that returns then gets its share, and is as full as those that stay.
    fn percent_max(&self, map: &Map, held: &Sums, planned: &Sums) -> u64 {
        let percent = |member: Member, len: u64| len / (self.limit(map, member) / 100).max(1);
        let unchanged = planned.iter().filter_map(|(member, len)| {
            let before = held.get(member).map_or(0, |it| percent(*member, *it));
            Some(percent(*member, *len)).filter(|it| *it <= before.saturating_add(1))
        });
        // A node that has loaded its snapshot can be over its limit.
        unchanged.max().unwrap_or(0).saturating_add(ERROR_PERCENT).clamp(FILL_PERCENT_MAX, 125)
    }

    /// Returns the largest size that any member has reported for each slot.
    fn slot_lens(&self) -> Vec<u64> {
        let mut lens = vec![0; SLOTS.into()];
        for slot in self.usages.values().filter_map(|it| it.slots.as_ref()).flatten() {
            let len = &mut lens[slot.slot.index()];
            *len = slot.len.max(*len);
        }
        lens
    }

    fn limit(&self, map: &Map, member: Member) -> u64 {
        let announced = || map.node(member.node).map_or(0, |it| it.announced.memory);
        self.usages.get(&member).map_or_else(announced, |it| it.limit)
    }
}

/// Bytes per member.
type Sums = BTreeMap<Member, u64>;

fn sums<'m>(lens: &[u64], holders: impl Iterator<Item = (Slot, &'m [Member])>) -> Sums {
    let mut sums = Sums::new();
    for (slot, members) in holders {
        for member in members {
            let sum = sums.entry(*member).or_default();
            *sum = sum.saturating_add(lens[slot.index()]);
        }
    }
    sums
}

fn is_running(map: &Map, (slot, member): (Slot, Member)) -> bool {
    map.slot(slot).transfer_id_of(member).is_some()
}
