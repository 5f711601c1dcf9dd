//! Records the commit for `ringhold version`. A build that cannot find one still succeeds.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let commit = given().or_else(packaged).or_else(checked_out).unwrap_or_default();
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
}

/// Returns the commit that the builder names, as for an image or a source archive.
fn given() -> Option<String> {
    let text = std::env::var_os("BUILD_COMMIT")?.into_string().ok()?;
    text.split_whitespace().next().map(str::to_owned)
}

/// Returns the commit that `cargo package` has recorded.
fn packaged() -> Option<String> {
    let text = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    text.split('"').skip_while(|part| *part != "sha1").nth(2).map(str::to_owned)
}

fn checked_out() -> Option<String> {
    // The sources may have been copied into the repository of another project.
    git(&["ls-files", "--error-unmatch", "../../crates/cli/build.rs"])?;
    // The second file grows with every commit on the current branch.
    let paths = ["HEAD", "logs/HEAD"].map(|name| git(&["rev-parse", "--git-path", name]));
    for path in paths.iter().flatten().filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    git(&["rev-parse", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|it| it.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
