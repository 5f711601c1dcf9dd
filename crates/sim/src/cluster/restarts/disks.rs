//! The system `cluster-disks`: disks fail or are slow, and voters return with an older log.
//!
//! The simulated disk has no reserved space, so every write to a full one fails. That may delay
//! failovers, but it must cost no entry, and no node its metadata lease.

use std::collections::BTreeSet;

use ringhold_cluster::meta::disk::{self, Expected};
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::{Action, Restarts, Script, Theme, random_index};
use crate::check::Anomaly;
use crate::cluster::node::{LOG, Node};
use crate::coverage::{Minimum, minimum};
use crate::disk::DiskFaults;
use crate::machine::HostId;
use crate::system::SystemEntry;
use crate::world::World;

/// The entry for `--system`.
pub const ENTRY: SystemEntry = SystemEntry {
    name: "cluster-disks",
    description: "some or all disks are full or slow, or a voter returns with an older log",
    is_correct: true,
    make: || Box::new(Restarts { theme: Theme::Disks, ..Restarts::default() }),
};

const FULL: &str = "disk.full";
const SLOW: &str = "disk.slow";
const FULL_AT_START: &str = "disk.full-at-start";
const OLDER_LOG: &str = "disk.older-log";
/// The cluster loses its only log, so the operator must force a takeover.
const OLDER_SOLE_LOG: &str = "disk.older-sole-log";
/// The scenarios that must reset no slot.
pub(super) const LOSSLESS: [&str; 4] = [FULL, SLOW, FULL_AT_START, OLDER_LOG];

pub(super) const MINIMUMS: &[Minimum] = &[
    minimum(FULL, 20),
    minimum(SLOW, 10),
    minimum(FULL_AT_START, 10),
    minimum(OLDER_LOG, 15),
    minimum(OLDER_SOLE_LOG, 1),
    minimum("log.lease-without-disk", 10),
    minimum("log.progress-reset", 1),
];

/// Duration of a disk fault. It outlasts a metadata lease that begins after the stall.
const FAULT_MS: u64 = 16_000;

/// A step of a scenario on one host.
#[derive(Clone, Copy, Debug)]
pub(super) enum DiskAction {
    Set(DiskFaults),
    CopyLog,
    /// Puts the copy back.
    RestoreLog,
    /// Removes up to this many bytes from the end of the log, but leaves its first record.
    ShortenLog(usize),
    /// Demands that the node holds a metadata lease.
    ExpectLease,
}

/// The state of the running scenario.
#[derive(Debug, Default)]
pub(super) struct DiskScenarios {
    copy: Vec<u8>,
    expected: BTreeSet<HostId>,
}

impl DiskScenarios {
    pub(super) fn perform(&mut self, world: &mut World, host: HostId, action: DiskAction) {
        let log = world.disk_mut(host).read(LOG).expect("the disk is readable").to_vec();
        match action {
            DiskAction::Set(faults) => world.set_disk_faults(host, faults),
            DiskAction::CopyLog => self.copy = log,
            DiskAction::RestoreLog => world.disk_mut(host).restore(LOG, self.copy.clone()),
            DiskAction::ShortenLog(len) => {
                let mut prefixes = (log.len().saturating_sub(len)..log.len()).map(|it| &log[..it]);
                let kept = prefixes.find(|it| disk::recover(it, Expected::default()).is_ok());
                world.disk_mut(host).restore(LOG, kept.unwrap_or(&log).to_vec());
            }
            DiskAction::ExpectLease => self.expected.extend([host]),
        }
    }

    /// Checks the demands of [`DiskAction::ExpectLease`] since the last call.
    pub(super) fn check(&mut self, world: &World) -> Result<(), Anomaly> {
        let lacks_lease = |host: &HostId| {
            let (node, now) =
                (world.host(*host).machine::<Node>(), world.host(*host).local(world.now()));
            node.is_none_or(|it| !it.controller().view().has_meta_lease(now))
        };
        std::mem::take(&mut self.expected).into_iter().find(lacks_lease).map_or(Ok(()), |host| {
            Err(Anomaly { kind: "stopped-by-disk", text: format!("{} {host}", world.now()) })
        })
    }
}

/// Draws a scenario and returns it with its coverage event.
pub(super) fn scenario(
    hosts: &[HostId],
    voters: &[HostId],
    prng: &mut Prng,
) -> (&'static str, Script) {
    let full = DiskFaults { is_full: true, ..DiskFaults::default() };
    let voter = voters[random_index(prng, voters.len())];
    match prng.below(6) {
        0 | 1 => (FULL, faulty(hosts, |_| full, prng)),
        2 => {
            let delay = |prng: &mut Prng| Duration::from_millis(50 + prng.below(1950));
            (
                SLOW,
                faulty(hosts, |it| DiskFaults { delay: delay(it), ..DiskFaults::default() }, prng),
            )
        }
        3 => (
            FULL_AT_START,
            vec![
                (0, Action::Disk(voter, DiskAction::Set(full))),
                (0, Action::Kill(voter)),
                (prng.below(1000), Action::Start(voter)),
                (
                    1000 + prng.below(FAULT_MS),
                    Action::Disk(voter, DiskAction::Set(DiskFaults::default())),
                ),
            ],
        ),
        _ => (
            if voters.len() == 1 { OLDER_SOLE_LOG } else { OLDER_LOG },
            older_log(hosts, voter, prng),
        ),
    }
}

/// Stalls a node for long enough that the cluster has to write to its logs.
fn stall(hosts: &[HostId], host: HostId, prng: &mut Prng) -> Script {
    let min_ms = if hosts.len() == 2 { 3600 } else { 1000 };
    vec![(100, Action::Pause(host)), (min_ms + prng.below(1000), Action::Resume(host))]
}

/// Some or all disks have a fault, during which one node stalls.
fn faulty(hosts: &[HostId], fault: impl Fn(&mut Prng) -> DiskFaults, prng: &mut Prng) -> Script {
    let mut script = stall(hosts, hosts[random_index(prng, hosts.len())], prng);
    let is_everywhere = prng.chance(1, 2);
    for &host in hosts {
        if is_everywhere || prng.chance(1, 2) {
            let repair = Action::Disk(host, DiskAction::Set(DiskFaults::default()));
            script.push((0, Action::Disk(host, DiskAction::Set(fault(prng)))));
            script.push((FAULT_MS + prng.below(2000), repair));
        }
        script.push((FAULT_MS, Action::Disk(host, DiskAction::ExpectLease)));
    }
    script
}

/// A voter restarts without the last entries that it has acknowledged.
fn older_log(hosts: &[HostId], voter: HostId, prng: &mut Prng) -> Script {
    let other = hosts[(voter.idx() + 1) % hosts.len()];
    let shorten = DiskAction::ShortenLog(1 + random_index(prng, 2000));
    let damage = if prng.chance(1, 2) { DiskAction::RestoreLog } else { shorten };
    let mut script = stall(hosts, other, prng);
    script.extend([
        (0, Action::Disk(voter, DiskAction::CopyLog)),
        (10_000, Action::Kill(voter)),
        (10_000, Action::Disk(voter, damage)),
        (10_000 + prng.below(1500), Action::Start(voter)),
    ]);
    script
}
