//! `ringhold serve`: runs a cache node until it receives a stop signal.

mod banner;
mod directory;
mod events;
mod flags;
mod headings;
mod memory;
mod open_files;
pub(crate) mod rows;
mod stand_in;
mod stop;
mod supervision;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ringhold::settings::Settings;
use ringhold::{MembershipEnd, Node};
use ringhold_control::backups::OnFailure;
use ringhold_node::state::Shutdown;
use tracing::{error, info, warn};

use crate::log::Log;
use crate::redis_server::directory::claim;
use crate::redis_server::{dump, leftovers};
use crate::{Exit, startup};
use banner::{announce, log_start};
use events::{Event, Events};
pub(crate) use flags::{ServeArgs, check, settings};
use stand_in::{PidFile, StandInArgs};
use stop::leave;

/// Runs a node until it receives a stop signal.
///
/// # Errors
///
/// Fails if the settings are invalid or the node cannot start. The message names the fix.
pub(crate) fn run(mut args: ServeArgs, warnings: &[String]) -> anyhow::Result<Exit> {
    startup::begin()?;
    // A file that cannot be read is reported below, in the log format that the flags select.
    args.log = args.log.or_file(&args.read_file().unwrap_or_default());
    let is_json = args.log.is_json();
    let log = Log::install(args.log, &mut args.stand_in.logfile)?;
    let has_file = args.stand_in.logfile.is_some();
    warnings.iter().for_each(|warning| warn!("{warning}"));
    match serve(args, &log) {
        // Every line of a JSON log must be JSON, including the last.
        Err(failure) if is_json => {
            error!("{failure:#}");
            Ok(Exit::NotDone)
        }
        Err(failure) if has_file => {
            error!("{failure:#}");
            Err(failure)
        }
        outcome => outcome,
    }
}

fn serve(args: ServeArgs, log: &Log) -> anyhow::Result<Exit> {
    let is_json = args.log.is_json();
    if args.ends_with_parent {
        supervision::end_with_parent().context("cannot watch the parent process")?;
    }
    // Nobody is left to send a second signal to a node whose parent has exited.
    let mut on_failure = if args.ends_with_parent { OnFailure::GiveUp } else { OnFailure::Retry };
    let config = args.config().map(Path::to_owned);
    let stand_in = args.stand_in.clone();
    let is_fresh = args.is_fresh();
    let mut settings = settings(&args)?;
    settings.stall_allowance = Duration::from_secs(args.stall_allowance.into());
    // The parsed command line is large, and this function runs until the node stops.
    drop(args);
    settings.redis.on_log_level = Some(crate::log::set_redis_level);
    stand_in.check_password(&settings)?;
    check(&settings, config.as_deref())?;
    let redis_dir = stand_in.redis_dir.as_deref();
    let _claim = redis_dir.map(|dir| claim(dir, &mut settings)).transpose()?;
    directory::prepare(&settings)?;
    if is_fresh {
        directory::set_aside(&settings)?;
    }
    directory::check_snapshot(&settings)?;
    let data = directory::describe(&settings);
    let plan = stand_in.plan_load(&settings)?;
    leftovers(&settings, &plan).iter().for_each(|warning| warn!("{warning}"));
    let events = Events::install(&mut settings)?;
    open_files::fit_connections(&mut settings);
    stand_in.announce_memory(&settings);
    let (node, _pid_file) = start(&mut settings, plan, &stand_in)?;
    directory::record_name(&settings);
    if is_json || stand_in.logfile.is_some() {
        log_start(&node, &settings, &data);
    } else {
        // The banner bypasses the queue, and must not overtake the warnings of the start.
        log.flush();
        announce(&node, &settings, &data);
    }
    supervision::notify_when_ready(
        node.membership(),
        stand_in.as_redis.map(|_| "Ready to accept connections tcp"),
    )?;
    events::watch(node.membership())?;
    let ended = await_stop(&node, &settings, &events, &mut on_failure);
    // A node that another cluster has displaced has the only copy of its entries, and saves them.
    if let Some(why) =
        ended.as_ref().filter(|it| !matches!(***it, MembershipEnd::CalledBack { .. }))
    {
        return Err(anyhow!("{why}"));
    }
    supervision::notify_stopping();
    info!(
        "stopping: handing over slots and finishing requests in flight; send a second signal to \
         stop immediately"
    );
    let deadline = std::thread::Builder::new()
        .name("drain".to_owned())
        .spawn(move || leave(node, &settings, on_failure))?;
    while !deadline.is_finished() {
        if matches!(events.next_within(Duration::from_millis(20)), Some(Event::Stop)) {
            return Ok(Exit::NotDone);
        }
    }
    let is_stopped = deadline.join().map_err(|_| anyhow!("the drain thread panicked"))?;
    match ended {
        Some(why) => Err(anyhow!("{why}")),
        None => Ok(if is_stopped { Exit::Done } else { Exit::NotDone }),
    }
}

/// Starts the node, and loads the file of Redis if that is due.
fn start(
    settings: &mut Settings,
    plan: dump::Plan,
    stand_in: &StandInArgs,
) -> anyhow::Result<(Node, Option<PidFile>)> {
    // Until the startup ends, a signal ends the process without a snapshot.
    settings.holds_clients =
        plan.has_load() || settings.snapshot_dir.is_some() || stand_in.pidfile.is_some();
    settings.is_preloading = plan.has_load();
    let node = stand_in.start_node(settings)?;
    // A second start has failed by now, and left the file of the first alone.
    let pid_file = stand_in.write_pid();
    plan.run(&node)?;
    startup::end();
    node.admit_clients();
    Ok((node, pid_file))
}

/// Waits until the node must stop, and handles `SIGHUP` meanwhile.
///
/// Returns the reason if the node's membership ended. Returns `None` on a signal or `SHUTDOWN`, or
/// when the cluster has released the node.
///
/// A node that could not save its only copy refuses one signal, and sets `on_failure` so that the
/// next forces the stop. `SHUTDOWN` forces it only with an option.
fn await_stop(
    node: &Node,
    settings: &Settings,
    events: &Events,
    on_failure: &mut OnFailure,
) -> Option<Arc<MembershipEnd>> {
    const REFUSAL: &str = "This node has the only copy of its entries, so it keeps serving";
    loop {
        match events.next() {
            Event::Ended(why) => {
                // A signal that coincides with the end is the first one, and forces nothing.
                let is_signaled = events.take_pending_stop();
                return why.filter(|_| !is_signaled);
            }
            Event::Reload => reload(node, settings),
            Event::Stop if *on_failure == OnFailure::GiveUp => return None,
            Event::Stop => {
                let failure = node.check_save().err()?;
                error!(
                    "not stopping: {failure}. {REFUSAL}: the next signal stops it even if they \
                     cannot be saved"
                );
                *on_failure = OnFailure::GiveUp;
            }
            Event::Shutdown(Shutdown::IfSaved) => {
                let failure = node.check_save().err()?;
                error!("not stopping: {failure}. {REFUSAL}: SHUTDOWN FORCE gives them up");
            }
            Event::Shutdown(Shutdown::Forced) => {
                *on_failure = OnFailure::GiveUp;
                return None;
            }
        }
    }
}

/// Reloads the password file and the certificate, and logs the result.
fn reload(node: &Node, settings: &Settings) {
    match (settings.acl_file.as_ref().or(settings.password_file.as_ref()), node.reload_passwords())
    {
        (None, _) => info!("received SIGHUP: no passwords to reload without --password-file"),
        (Some(path), Ok(())) => info!("reloaded the passwords from {}", path.display()),
        (Some(_), Err(failure)) => error!("{failure}; keeping the previous passwords"),
    }
    if let Err(failure) = node.reload_tls() {
        error!("{failure}; keeping the previous TLS certificate");
    }
}
