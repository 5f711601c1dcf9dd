//! The state of the members' write logs (docs/design/write-log.md).
//!
//! A *sync point* divides the changes of all nodes into those before it and those after it. It is
//! *stable* once every member on which the slots depend has synced its log up to there. Members
//! report their logs only while someone wants a stable point, so most writes never reach the map.
//!
//! Invariant: members that fail together keep the same confirmed point. Only the report of a member
//! that the slots depend on advances it, and not the death of another.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringhold_types::id::{MapIdx, Member};

use super::colocation::Round;
use super::reserves::{Cause, Reserve};
use super::{Map, SlotConfig};
use crate::codec::{encoded_enum, encoded_struct};
use crate::testing::mutants::{Rule, without};

/// Logs that have kept up end within a second of each other. The rest is for their clocks.
const WRITTEN_GAP_MS_MAX: u64 = 3000;

/// How much of a member's replicas its log has, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogStatus {
    /// All but the last second.
    Current,
    /// The disk works, but the writer is late, as beside a long script or the rewrite of an entry.
    Busy,
    /// The disk is slow or fails. No write has relied on another member's log for long.
    Stalled,
    /// Its first base is being written, or it has not reported. A complete file is whole even so.
    #[default]
    Starting,
    /// It lacks older writes, so only an operator may let it be served in place of a better one.
    Behind,
}
encoded_enum!(LogStatus, "log status" {
    1 => Current,
    2 => Stalled,
    3 => Behind,
    4 => Starting,
    5 => Busy,
});

/// What the successor of a member has reported about its files, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// Nothing, so there may be a snapshot.
    #[default]
    Unknown,
    /// There is a write log, but no snapshot.
    OnlyLog,
    /// They cannot be loaded in full.
    Damaged,
}
encoded_enum!(Finding, "finding" { 1 => Unknown, 2 => OnlyLog, 3 => Damaged });

/// What the map knows about the log of one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogRecord {
    pub status: LogStatus,
    /// The last sync point that the member has reported as synced.
    pub synced: u64,
    /// The log cannot end just before this point, because it has joined earlier sections to it.
    pub joined: u64,
    /// The last stable point that it has synced.
    pub confirmed: u64,
    pub finding: Finding,
    /// The Unix time at which a replay of the files that its successor has found would end.
    pub written_ms: u64,
}
encoded_struct!(LogRecord { status, synced, joined, confirmed, finding, written_ms });

impl LogRecord {
    /// Returns a key that sorts the better log first. The log of a member that has failed before
    /// the others would end in the middle of their transactions.
    pub(super) fn rank(self) -> (LogStatus, Reverse<u64>) {
        if without(Rule::LogRank) {
            return (LogStatus::Current, Reverse(0));
        }
        (self.grade(), Reverse(self.confirmed))
    }

    /// Returns the status for a comparison. Why a log was late says nothing about what it has.
    #[must_use]
    pub fn grade(self) -> LogStatus {
        if self.status == LogStatus::Busy { LogStatus::Stalled } else { self.status }
    }
}

/// A member's request about the write logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogChange {
    /// Reports the member's own log, and the point that it needs to become stable.
    Report { status: LogStatus, synced: u64, joined: u64, wanted: u64 },
    /// Asks all members to sync up to `point`.
    Want { point: u64 },
    /// Lets the other replicas go first, because of what the predecessor `saved` has left.
    Defer { saved: Member, finding: Finding, written_ms: u64 },
    /// Ends the member's time as a [reserve](super::reserves) in the maps up to `as_of`.
    Release { as_of: MapIdx },
}
encoded_enum!(LogChange, "log change" {
    1 => Report { status, synced, joined, wanted },
    2 => Want { point },
    3 => Defer { saved, finding, written_ms },
    4 => Release { as_of },
});

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WriteLogs {
    wanted: u64,
    stable: u64,
    /// The live members that log, and the dead ones that an in-sync set still lists.
    records: BTreeMap<Member, LogRecord>,
    pub(super) reserves: Vec<Reserve>,
    /// The sweep that must be repeated, because the logs may lack its deletions.
    pub(super) unlogged_sweep: Option<Round>,
}
encoded_struct!(WriteLogs { wanted, stable, records, reserves, unlogged_sweep });

impl Map {
    /// Returns the record of `member`, or `None` if it has reported no write log.
    #[must_use]
    pub fn write_log(&self, member: Member) -> Option<LogRecord> {
        self.version_6.as_ref()?.write_logs.records.get(&member).copied()
    }

    /// Returns what is known about the files of the dead `member`.
    #[must_use]
    pub fn finding(&self, member: Member) -> Finding {
        self.write_log(member).unwrap_or_default().finding
    }

    /// Returns the highest sync point that a member has asked for.
    #[must_use]
    pub fn wanted_sync_point(&self) -> u64 {
        self.version_6.as_ref().map_or(0, |it| it.write_logs.wanted)
    }

    /// Returns the highest stable sync point.
    #[must_use]
    pub fn stable_sync_point(&self) -> u64 {
        self.version_6.as_ref().map_or(0, |it| it.write_logs.stable)
    }

    /// Returns whether no log that the slots depend on lacks the changes up to `point`.
    #[must_use]
    pub fn is_stable(&self, point: u64) -> bool {
        point <= self.stable_sync_point() || self.needed_logs().next().is_none()
    }

    /// Returns whether stable points wait for the busy logs, because some slot has no better one.
    /// One command can keep all replicas of its slot busy.
    #[must_use]
    pub fn awaits_busy_logs(&self) -> bool {
        let is_busy = |member: Member| {
            self.write_log(member).is_some_and(|record| record.status == LogStatus::Busy)
                && self.is_alive(member)
        };
        let is_left_to_them = |config: &SlotConfig| {
            config.isr.iter().copied().any(is_busy) && self.is_unlogged(config)
        };
        self.members().any(is_busy) && self.configs().any(|(config, _)| is_left_to_them(config))
    }

    /// Returns whether a live member other than `except` logs the slots of `config` promptly.
    #[must_use]
    pub fn has_current_log(&self, config: &SlotConfig, except: Member) -> bool {
        config.isr.iter().any(|&member| member != except && self.logs_promptly(member))
    }

    /// Returns whether a restarted node can load the slots of `config` from a current log, once
    /// they count as lost.
    #[must_use]
    pub fn has_returned_log(&self, config: &SlotConfig) -> bool {
        config.isr.iter().any(|&member| {
            !self.is_alive(member)
                && self.has_returned(member)
                && self.write_log(member).is_some_and(|record| {
                    record.status == LogStatus::Current && record.finding != Finding::Damaged
                })
        })
    }

    /// Returns whether another node has returned with a log that is as good as that of the dead
    /// `member`, and has later writes. One of the two may be an older copy, as from a volume
    /// snapshot, or both may be behind.
    pub(super) fn has_later_log(&self, config: &SlotConfig, member: Member) -> bool {
        let Some(own) = self.write_log(member) else { return false };
        let gap_ms = if own.status == LogStatus::Behind { 0 } else { WRITTEN_GAP_MS_MAX };
        let is_later = |other: LogRecord| {
            other.finding == Finding::OnlyLog
                && other.grade() <= own.grade()
                && other.written_ms > own.written_ms.saturating_add(gap_ms)
        };
        let mut returned = config.isr.iter().filter(|other| self.has_returned(**other));
        returned.any(|other| self.write_log(*other).is_some_and(is_later))
    }

    /// Returns whether the log of the dead `member` is the latest that a lost slot has had. That is
    /// known only once every replica has returned with its log.
    ///
    /// Disks that are slow together overtake each other, so each log can count as behind. But a
    /// write was accepted only while one of them kept up, and the latest has all that that one had.
    #[must_use]
    pub fn has_latest_log(&self, config: &SlotConfig, member: Member) -> bool {
        let own_ms = self.write_log(member).unwrap_or_default().written_ms;
        let is_no_better = |log: LogRecord| {
            log.finding == Finding::OnlyLog
                && log.status == LogStatus::Behind
                && log.written_ms <= own_ms
        };
        // A member whose files are missing has left the set.
        own_ms > 0
            && config.isr.len() >= usize::from(self.settings.replicas).max(2)
            && config.isr.iter().all(|other| self.write_log(*other).is_some_and(is_no_better))
    }

    /// Returns the status of the log of the node's present process. One that has not reported yet
    /// counts as current.
    pub(super) fn successor_status(&self, member: Member) -> LogStatus {
        let successor = self.node(member.node).map(|record| record.member(member.node));
        let record = successor.and_then(|successor| self.write_log(successor));
        record.map_or(LogStatus::Current, |record| record.status)
    }

    pub(crate) fn logs_promptly(&self, member: Member) -> bool {
        self.is_alive(member)
            && self.write_log(member).is_some_and(|record| record.status == LogStatus::Current)
    }

    pub(super) fn has_unlogged_sweep(&self) -> bool {
        self.version_6.as_ref().is_some_and(|it| it.write_logs.unlogged_sweep.is_some())
    }

    /// Returns the logs that a stable point waits for.
    fn needed_logs(&self) -> impl Iterator<Item = (Member, LogRecord)> {
        let records = self.version_6.iter().flat_map(|it| &it.write_logs.records);
        let awaits_busy = self.awaits_busy_logs();
        let is_needed = move |member: Member, record: &LogRecord| {
            record.status == LogStatus::Busy && awaits_busy && self.is_alive(member)
                || self.logs_promptly(member)
        };
        records
            .filter(move |(member, log)| is_needed(**member, log) && !self.holds_no_slots(**member))
            .map(|(member, record)| (*member, *record))
    }

    pub(super) fn change_write_logs(&mut self, by: Member, change: LogChange) {
        let is_alive = self.is_alive(by);
        let Some(logs) = self.write_logs_mut().filter(|_| is_alive) else { return };
        match change {
            LogChange::Report { status, synced, joined, wanted } => {
                let record = logs.records.entry(by).or_default();
                // A report that was overtaken by a later one must not vouch for the log again.
                if synced >= record.synced {
                    record.status = status;
                    record.synced = synced;
                }
                record.joined = record.joined.max(joined);
                logs.wanted = logs.wanted.max(wanted).max(joined);
                self.advance_stable_point(by);
            }
            LogChange::Want { point } => logs.wanted = logs.wanted.max(point),
            LogChange::Defer { saved, finding, written_ms }
                if saved.node == by.node && saved != by =>
            {
                // A member without a log may have left a damaged snapshot.
                let record = logs.records.entry(saved).or_default();
                record.finding = record.finding.max(finding);
                record.written_ms = record.written_ms.max(written_ms);
            }
            LogChange::Defer { .. } => {}
            LogChange::Release { as_of } => {
                logs.reserves
                    .retain(|it| it.member != by || it.since > as_of || it.cause == Cause::Stop);
            }
        }
    }

    fn advance_stable_point(&mut self, reporter: Member) {
        let needed = Vec::from_iter(self.needed_logs());
        let mut stable = self.stable_sync_point();
        if needed.iter().any(|(member, _)| *member == reporter) {
            let synced = needed.iter().map(|(_, log)| log.synced).min().unwrap_or(0);
            if needed.iter().all(|(_, log)| log.joined <= synced) {
                stable = stable.max(synced);
            }
        } else if needed.is_empty() {
            stable = stable.max(self.write_log(reporter).map_or(0, |it| it.synced));
        }
        let members = Vec::from_iter(self.members());
        let Some(logs) = self.write_logs_mut() else { return };
        logs.stable = stable;
        for member in members {
            if let Some(record) = logs.records.get_mut(&member)
                && record.joined <= stable
            {
                record.confirmed = record.synced.min(stable);
            }
        }
    }

    /// Makes the members report again after a death. One that has failed too, unnoticed so far,
    /// must not have a point confirmed that the dead member lacks.
    pub(super) fn forget_unconfirmed_points(&mut self) {
        let records = self.write_logs_mut().into_iter().flat_map(|it| it.records.values_mut());
        records.for_each(|record| record.synced = record.confirmed);
    }

    /// Returns whether a change of the map can begin or end a reserve.
    pub(super) fn may_need_reserves(&self) -> bool {
        let mut members = self.version_6.iter().flat_map(|it| it.write_logs.records.keys());
        !self.reserves().is_empty() || members.any(|member| self.lacks_current_log(*member))
    }

    /// Removes the records of the logs that no slot can return from.
    pub(super) fn settle_write_logs(&mut self) {
        let members = self.version_6.iter().flat_map(|it| it.write_logs.records.keys().copied());
        let obsolete = members.filter(|&member| {
            !self.is_alive(member) && self.holds_no_slots(member) && !self.needs_files_of(member)
        });
        for member in Vec::from_iter(obsolete) {
            self.write_logs_mut().and_then(|logs| logs.records.remove(&member));
        }
    }

    pub(super) fn write_logs_mut(&mut self) -> Option<&mut WriteLogs> {
        Some(&mut self.version_6_mut()?.write_logs)
    }
}
