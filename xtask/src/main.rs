//! Development commands: `cargo xtask tidy`, `gen`, `system` and `bench`.

mod api;
mod compatibility;
mod tidy;

use std::io::Write;
use std::process::{Command, ExitCode};

use anyhow::Context;

const USAGE: &str = "usage: cargo xtask tidy
       cargo xtask gen [--check]
       cargo xtask system [ARGUMENT OF CARGO TEST...]
       cargo xtask bench [NAME [FLAG...]]";

fn main() -> anyhow::Result<ExitCode> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["tidy"] => tidy(),
        ["gen"] => generate(false),
        ["gen", "--check"] => generate(true),
        ["system", ref args @ ..] => system(args),
        ["bench", ref args @ ..] => bench(args),
        _ => {
            writeln!(std::io::stderr(), "{USAGE}")?;
            Ok(ExitCode::from(2))
        }
    }
}

/// Runs the system tests against the release build.
fn system(args: &[&str]) -> anyhow::Result<ExitCode> {
    if cargo("build --release", &[])? == ExitCode::FAILURE {
        return Ok(ExitCode::FAILURE);
    }
    // Selecting the server too gives the dependencies the features with which they were just built.
    let test = "test --release -p ringhold-cli -p ringhold-system --features system";
    let all = "--test embedded --test processes --test simulated --test stalls";
    cargo(&format!("{test} {}", if args.contains(&"--test") { "" } else { all }), args)
}

/// Runs the benchmark crate with the `dist` profile.
fn bench(args: &[&str]) -> anyhow::Result<ExitCode> {
    cargo("run --quiet --profile dist --package ringhold-bench --", args)
}

fn cargo(line: &str, args: &[&str]) -> anyhow::Result<ExitCode> {
    let mut command = Command::new(env!("CARGO"));
    // `cargo run` sets these, and the build script of `ring` runs again whenever they change.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|it| name.to_string_lossy().starts_with(it))
        {
            command.env_remove(name);
        }
    }
    let status =
        command.args(line.split_whitespace()).args(args).current_dir(tidy::root()).status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Writes the generated files, or with `is_check` only checks that they are current.
fn generate(is_check: bool) -> anyhow::Result<ExitCode> {
    let (root, mut code) = (tidy::root(), ExitCode::SUCCESS);
    for (file, text) in
        [(compatibility::PATH, compatibility::text()), (api::PATH, api::text(&root)?)]
    {
        let path = root.join(file);
        let present = std::fs::read_to_string(&path).unwrap_or_default();
        if present == text {
            continue;
        }
        if !is_check {
            std::fs::write(&path, text).with_context(|| path.display().to_string())?;
            continue;
        }
        let differs =
            text.lines().zip(present.lines()).find(|(generated, present)| generated != present);
        let (generated, present) = differs.unwrap_or(("(more lines)", "(end of file)"));
        writeln!(
            std::io::stderr(),
            "{file}: run `cargo xtask gen`. The first difference:\n- {present}\n+ {generated}"
        )?;
        code = ExitCode::FAILURE;
    }
    Ok(code)
}

fn tidy() -> anyhow::Result<ExitCode> {
    let found = tidy::run(&tidy::root())?;
    for line in found.warnings.iter().chain(&found.failures) {
        writeln!(std::io::stderr(), "{line}")?;
    }
    Ok(if found.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
