//! Accepts the command line and the configuration file of `redis-server`.
//!
//! Its settings are [read](directives) before the flags are parsed, and [translated](table) into
//! flags of `serve`. They thus override the environment, as an image's defaults require, and yield
//! to Ringhold's own flags. A setting is applied, named in a warning, or refused; never dropped.
//! It is refused only if ignoring it could lose data or weaken access.

mod directives;
pub(crate) mod directory;
pub(crate) mod dump;
mod image;
mod problems;
mod table;
#[cfg(test)]
mod tests;
mod translation;
mod values;
mod variables;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Command;
use ringhold::settings::Settings;

use directives::Line;
pub(crate) use directives::split;
use problems::Problems;
use translation::Surroundings;

const PROGRAMS: [&str; 2] = ["redis-server", "valkey-server"];
/// The variables in which images of Redis take further flags.
const FLAG_VARIABLES: [&str; 3] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"];

/// Looks up an environment variable that is not empty.
type Variables<'a> = &'a dyn Fn(&str) -> Option<OsString>;

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Returns the command line with Ringhold's flags in place of those of Redis, and the warnings.
pub(crate) fn translate(
    words: Vec<OsString>,
    command: &Command,
) -> anyhow::Result<(Vec<OsString>, Vec<String>)> {
    translate_in(words, command, &variable)
}

fn translate_in(
    mut words: Vec<OsString>,
    command: &Command,
    variables: Variables<'_>,
) -> anyhow::Result<(Vec<OsString>, Vec<String>)> {
    let is_program = |word: &OsString| {
        Path::new(word).file_name().is_some_and(|it| PROGRAMS.iter().any(|name| it == *name))
    };
    let second = words.get(1).map(|it| it.to_string_lossy().into_owned()).unwrap_or_default();
    // The official image also takes the arguments without the program's name.
    let is_bare = second.ends_with(".conf")
        || second
            .strip_prefix("--")
            .and_then(|it| it.split([' ', '=']).next())
            .is_some_and(table::is_known);
    let is_stand_in = words.iter().take(2).any(is_program) || is_bare;
    if is_stand_in {
        let count = usize::from(words.get(1).is_some_and(is_program));
        words.splice(1..1 + count, ["serve".into()]);
        if matches!(&words[2..], [only] if only == "-v" || only == "--version") {
            words.splice(1.., ["--version".into()]);
        }
    }
    let is_server = |name: &&OsString| *name == "serve" || *name == "config";
    let Some(subcommand) =
        words.get(1).filter(is_server).and_then(|it| command.find_subcommand(it))
    else {
        return Ok((words, Vec::new()));
    };
    let Line { own, mut directives } = Line::parse(words.split_off(2), subcommand)?;
    let surroundings = Surroundings { own: &own, variables, is_stand_in };
    let mut problems = Problems::default();
    if is_stand_in {
        directives = image::directives(directives, variables, &mut problems);
    } else {
        image::check_unread(&directives, &surroundings, &mut problems);
    }
    let flags = translation::flags_of(&directives, &surroundings, &mut problems);
    for name in FLAG_VARIABLES.into_iter().filter(|it| !is_stand_in && variables(it).is_some()) {
        problems.warn(format!("ignoring {name}: put its flags on the command line"));
    }
    Ok(([words, flags, own].concat(), problems.conclude()?))
}

/// Returns a warning for each thing that a Redis in this place would use and the node does not.
pub(crate) fn leftovers(config: &Settings, plan: &dump::Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut directories = Vec::from_iter(
        config.snapshot_dir.iter().chain(&config.data_dir).filter_map(|it| it.canonicalize().ok()),
    );
    directories.extend(std::env::current_dir());
    directories.sort();
    directories.dedup();
    let handled = Vec::from_iter(plan.handled.iter().filter_map(|path| path.canonicalize().ok()));
    let is_left = |path: &&PathBuf| path.canonicalize().is_ok_and(|it| !handled.contains(&it));
    for directory in directories {
        let paths =
            ["appendonlydir", "appendonly.aof", "dump.rdb"].map(|name| directory.join(name));
        warnings.extend(paths.iter().find(is_left).map(|path| {
            let path = crate::format::escaped(&path.to_string_lossy());
            format!(
                "{path} is not loaded: run `ringhold import {path}` once, and then move it away"
            )
        }));
    }
    warnings
}
