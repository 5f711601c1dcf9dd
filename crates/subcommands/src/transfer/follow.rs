//! `ringhold import --follow`: copies a source, and then keeps Ringhold equal to it.
//!
//! Each primary of the source has a [`Follower`]. Its [`link`] receives a snapshot and the
//! replication stream on a thread of its own, so that a slow target does not fill the source's
//! buffers. This thread loads the snapshots and applies the commands.
//!
//! A command can go wrong: Ringhold lacks or refuses it, its outcome is lost with a node, or its
//! key has expired on Ringhold's clock before the command arrived. One mechanism repairs all of
//! these. The [`ledger`] marks the command's keys as stale, and they are read from the source
//! again, together with the offset of the stream at that moment. Commands on such a key are skipped
//! up to that offset, and pass the mark on to their other keys.
//!
//! A source that refuses replication is followed by keyspace notifications, each of which marks its
//! key as stale.
//!
//! Until the cut-over, the [`protection`] keeps other clients from writing to the copy.

mod batch;
mod effect;
mod follower;
mod ledger;
mod libraries;
mod link;
mod mirror;
mod notification;
pub(super) mod protection;
mod quiet;
mod repair;
mod samples;
mod spool;
mod status;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::importer::Importer;
use super::pacer::now;
use super::report::Report;
use super::servers::Servers;
use follower::Follower;
use mirror::Mirror;
use protection::Protection;
use status::Status;

/// Interval between measurements of the lag, and checks for the cut-over.
const POLL_PERIOD: Duration = Duration::from_millis(200);
/// Interval between checks of the source's layout and of Ringhold's losses.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// The longest wait for input. A link ends it early.
const IDLE_PERIOD: Duration = Duration::from_millis(20);
/// How long the slots of a resharded source must stay in place before it is copied again.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Follows until `is_signaled` is set and Ringhold has caught up with the source of that moment, or
/// until `ringhold cutover` has run and Ringhold has caught up with a source that nobody writes.
pub(super) fn run(
    servers: &Servers,
    importer: &mut Importer,
    protection: &mut Protection,
    is_signaled: &AtomicBool,
) -> anyhow::Result<()> {
    importer.job.args.check_distinct_targets()?;
    let (mut mirror, status) = (Mirror::new(importer, protection)?, Status::start()?);
    let mut servers = servers.clone();
    while !follow(&mut servers, &mut mirror, &status, is_signaled)? {
        servers = settled(&servers, &mirror, &status)?;
        mirror.importer.job.report.restart();
        mirror.is_used = true;
    }
    mirror.finish();
    Ok(())
}

/// Returns false if slots have moved. The streams of two primaries have no common order, so the
/// deletion of a moved key could overtake its creation.
fn follow(
    servers: &mut Servers,
    mirror: &mut Mirror<'_>,
    status: &Status,
    is_signaled: &AtomicBool,
) -> anyhow::Result<bool> {
    let start = |slots| Follower::start(servers, slots, mirror);
    let mut followers: Vec<_> = servers.primaries.keys().map(start).collect::<Result<_, _>>()?;
    let (mut poll_at, mut check_at, mut ending_since) = (now(), now(), None::<Instant>);
    let mut has_noted_writes = false;
    loop {
        let mut is_busy = false;
        for follower in &mut followers {
            is_busy |= follower.step(mirror, status)?;
        }
        let is_done = followers.iter().all(Follower::has_reached_goal);
        if is_done || now() >= check_at {
            // A source that is down for a while keeps its last layout.
            let current = servers.refreshed().unwrap_or_else(|_| servers.clone());
            if !std::mem::replace(servers, current).has_same_slots(servers) {
                return Ok(false);
            }
            check_target(mirror)?;
            check_at = now() + CHECK_PERIOD;
        }
        if is_done || now() >= poll_at {
            let is_asked = mirror.protection.is_asked_to_end()?;
            if ending_since.is_none() && (is_asked || is_signaled.load(Ordering::Relaxed)) {
                status.note("ending once Ringhold has caught up; a second signal aborts");
                ending_since = Some(now());
                followers.iter_mut().for_each(|it| it.refresh_streams(mirror));
            }
            followers.iter_mut().for_each(Follower::check_deletions);
            let quiet_at = followers.iter().filter_map(|it| it.writes.quiet_at()).max();
            let is_written =
                !is_signaled.load(Ordering::Relaxed) && quiet_at.is_some_and(|at| now() < at);
            if is_written
                && ending_since.is_some()
                && !std::mem::replace(&mut has_noted_writes, true)
            {
                status
                    .note("the cut-over waits until the source has had no write for some seconds");
            }
            let since = ending_since.filter(|_| !is_written);
            followers.iter_mut().try_for_each(|it| it.poll(servers, since, is_busy))?;
            if followers.iter().all(Follower::is_loaded) {
                mirror.check_leftovers()?;
            }
            status.update(followers.iter().map(Follower::lag), &mirror.importer.job.report);
            poll_at = now() + POLL_PERIOD;
        }
        // The poll may have found a reason to copy again.
        if is_done && followers.iter().all(Follower::has_reached_goal) {
            followers.iter().for_each(|it| it.finish(&mut mirror.importer.job.report));
            return if servers.primaries.len() > 1 {
                servers.check().map(|_| true)
            } else {
                Ok(true)
            };
        }
        if !is_busy {
            std::thread::park_timeout(IDLE_PERIOD);
        }
    }
}

/// Fails as soon as Ringhold has dropped keys, so that nobody cuts over to an incomplete copy.
fn check_target(mirror: &mut Mirror<'_>) -> anyhow::Result<()> {
    let (Importer { target, job, .. }, mut losses) = (&mut *mirror.importer, Report::new(""));
    target.report_losses(&job.pacer, &mut losses)?;
    if losses.has_failures() {
        target.report_losses(&job.pacer, &mut job.report)?;
    }
    ensure!(!losses.has_failures(), "Ringhold has evicted or lost keys");
    Ok(())
}

/// Waits for the end of a resharding, and returns the new layout.
fn settled(servers: &Servers, mirror: &Mirror<'_>, status: &Status) -> anyhow::Result<Servers> {
    status.note("slots of the source have moved: copying it again once they stay in place");
    let mut earlier = servers.clone();
    loop {
        mirror.importer.job.pacer.wait_until(now() + SETTLE_TIME)?;
        let later = earlier.refreshed()?;
        if later.has_same_slots(&earlier) && later.check().is_ok() {
            return Ok(later);
        }
        earlier = later;
    }
}
