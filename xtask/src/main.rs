//! Development commands: `cargo xtask tidy`, `cargo xtask gen` and `cargo xtask bench`.

mod api;
mod compatibility;
mod tidy;

use std::io::Write;
use std::process::{Command, ExitCode};

use anyhow::Context;

const USAGE: &str = "usage: cargo xtask tidy
       cargo xtask gen [--check]
       cargo xtask bench [NAME [FLAG...]]";

fn main() -> anyhow::Result<ExitCode> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["tidy"] => tidy(),
        ["gen"] => generate(false),
        ["gen", "--check"] => generate(true),
        ["bench", ref args @ ..] => bench(args),
        _ => {
            writeln!(std::io::stderr(), "{USAGE}")?;
            Ok(ExitCode::from(2))
        }
    }
}

/// Runs the benchmark crate with the `dist` profile.
fn bench(args: &[&str]) -> anyhow::Result<ExitCode> {
    let status = Command::new(env!("CARGO"))
        .args(["run", "--quiet", "--profile", "dist", "--package", "ringhold-bench", "--"])
        .args(args)
        .current_dir(tidy::root())
        .status()?;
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
