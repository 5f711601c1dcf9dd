//! `ringhold version`: the release, the platform and the commit of this build.

use clap::Args;
use serde_json::json;

use crate::{Exit, print_stdout};

/// The flags of `version`.
#[derive(Args, Clone, Debug)]
pub(crate) struct VersionArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs `ringhold version`.
pub(crate) fn run(args: &VersionArgs, commit: &str) -> anyhow::Result<Exit> {
    let version = env!("CARGO_PKG_VERSION");
    let commit = Some(commit).filter(|commit| !commit.is_empty());
    let target = format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS);
    let line = if args.json {
        json!({ "version": version, "target": target, "commit": commit }).to_string()
    } else {
        format!("ringhold {version} ({target}), commit {:.12}", commit.unwrap_or("unknown"))
    };
    print_stdout(line + "\n")
}
