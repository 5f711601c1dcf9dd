//! `ringhold import`: copies, follows or verifies a source.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, bail, ensure};

use super::dialer::{Server, is_url};
use super::file::DataFile;
use super::flags::{CopyArgs, ImportArgs};
use super::follow::protection::Protection;
use super::importer::Importer;
use super::pacer::{Pacer, catch_signals};
use super::servers::Servers;
use super::target::Target;
use super::verifier::Verifier;
use super::{Job, Sink, comparison, follow, input, replay};
use crate::Exit;

enum Source {
    Servers(Servers),
    Files(Vec<DataFile>),
}

impl Source {
    fn read(&self, sink: &mut dyn Sink) -> anyhow::Result<()> {
        match self {
            Self::Servers(servers) => servers.refreshed()?.read(sink),
            Self::Files(files) => replay::read(files, sink),
        }
    }
}

pub(crate) fn run(args: &ImportArgs) -> anyhow::Result<Exit> {
    args.copy.with_databases(None, None)?;
    let seed = is_url(&args.source).then(|| Server::of_url(&args.source, &args.source_access()));
    let seed = seed.transpose()?;
    let (source, infos) = match &seed {
        Some(seed) => {
            let servers = Servers::of_source(seed, args)?;
            let infos = servers.check()?;
            (Source::Servers(servers), infos)
        }
        None if args.follow => bail!("--follow needs a running server: give its URL as the source"),
        None => {
            let name = super::connection::shown(
                args.source.rsplit('@').next().unwrap_or_default().as_bytes(),
            );
            let files = input::open(&args.source);
            (
                Source::Files(files.with_context(|| format!("nothing was imported from {name}"))?),
                Vec::new(),
            )
        }
    };
    let ringhold = Server::of_ringhold(&args.ringhold)?;
    let mut copy = args.copy.with_databases(seed.and_then(|it| it.database), ringhold.database)?;
    let mut target = Target::connect(&ringhold)?;
    ensure!(
        !infos.iter().any(|info| target.is_described_by(info)),
        "the source is the node of --endpoint, or a node of its cluster"
    );
    let is_signaled = catch_signals()?;
    if args.verify && !args.follow {
        return verify(&source, target, &copy, Pacer::new(&copy, is_signaled));
    }
    if let Source::Servers(servers) = &source {
        if !args.allow_eviction {
            comparison::check_eviction(&infos, &copy, args.follow, &mut target)?;
        }
        comparison::warn_of_differences(servers, &infos, &mut target);
    }
    copy.replace |= args.follow;
    // A signal asks a follower to catch up and end, so it interrupts nothing.
    let pacer =
        Pacer::new(&copy, if args.follow { Arc::default() } else { Arc::clone(&is_signaled) });
    let mut importer = Importer::new(Job::new(copy.clone(), pacer, "imported"), target);
    let (Source::Servers(servers), true) = (&source, args.follow) else {
        let result = source.read(&mut importer);
        return conclude(importer, result, None, is_signaled);
    };
    let mut protection = Protection::new(&ringhold, servers.name(), &infos, &copy)?;
    if !args.copy.replace {
        protection.check_first_run()?;
    }
    let result = follow::run(servers, &mut importer, &mut protection, &is_signaled);
    let exit = conclude(importer, result, args.verify.then_some(&source), is_signaled);
    if matches!(exit, Ok(Exit::Done)) {
        let failure = "the cut-over is not confirmed (`ringhold cutover --force` completes it)";
        protection.release().context(failure)?;
    } else {
        protection.abandon();
    }
    exit
}

/// Prints the report, and then compares Ringhold with `compared`.
fn conclude(
    mut importer: Importer,
    result: anyhow::Result<()>,
    compared: Option<&Source>,
    is_signaled: Arc<AtomicBool>,
) -> anyhow::Result<Exit> {
    let copy = importer.job.args.clone();
    let result = result.and_then(|()| importer.finish());
    let result = result.context("the import is incomplete (another run starts over)");
    let exit = importer.job.conclude(result, &mut std::io::stdout())?;
    let Some(source) = compared else { return Ok(exit) };
    is_signaled.store(false, Ordering::Relaxed);
    let pacer = Pacer::new(&copy, is_signaled);
    let verified = verify(source, importer.target, &copy, pacer)?;
    Ok(if exit == Exit::Done { verified } else { exit })
}

fn verify(source: &Source, target: Target, copy: &CopyArgs, pacer: Pacer) -> anyhow::Result<Exit> {
    let mut verifier = Verifier::new(Job::new(copy.clone(), pacer, "verified"), target);
    let result = source.read(&mut verifier).and_then(|()| verifier.finish());
    verifier.job.conclude(result.context("the comparison is incomplete"), &mut std::io::stdout())
}
