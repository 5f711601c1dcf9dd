//! Reads the settings of Redis from a command line and from `redis.conf` files.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Command;
use ringhold_host::text::read_text;
use ringhold_types::text::content_lines;
use ringhold_wire::resp::inline::split_args;

use super::table;
use crate::format::escaped;

/// Maximum number of files, which also ends a cycle of `include` lines.
const FILES_MAX: usize = 64;

/// One setting with its values.
#[derive(Debug)]
pub(super) struct Directive {
    /// The name in lowercase.
    pub(super) name: String,
    pub(super) values: Vec<OsString>,
    /// The file and line or the variable, or `None` on the command line.
    pub(super) place: Option<String>,
}

/// A command line, split by the program that its words are meant for.
#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) own: Vec<OsString>,
    /// Those of files come first, so that a flag overrides them.
    pub(super) directives: Vec<Directive>,
}

impl Line {
    /// Parses the words after the name of `command`.
    pub(super) fn parse(words: Vec<OsString>, command: &Command) -> anyhow::Result<Self> {
        let (mut line, mut flags, mut file_count) = (Self::default(), Vec::new(), 0);
        let is_flag = |word: &OsString| word.as_encoded_bytes().starts_with(b"--");
        let mut words = words.into_iter().peekable();
        let is_file = |word: &OsString| {
            word.as_encoded_bytes().ends_with(b".conf") || Path::new(word).is_file()
        };
        if let Some(path) = words.next_if(|word| !is_flag(word) && is_file(word)) {
            read_file(Path::new(&path), &mut line.directives, &mut file_count)?;
        }
        while let Some(word) = words.next() {
            let text = word.to_string_lossy();
            let flag = text.strip_prefix("--").unwrap_or_default();
            // Compose files often have a flag and its value in one item.
            let (name, value) =
                flag.split_once(['=', ' ']).map_or((flag, None), |it| (it.0, Some(it.1)));
            let is_own =
                command.get_arguments().any(|it| it.get_long() == Some(name) && !it.is_hide_set());
            let path = value.map(OsString::from).or_else(|| words.peek().cloned());
            if let Some(path) =
                path.filter(|path| name == "config" && is_redis_file(Path::new(path)))
            {
                read_file(Path::new(&path), &mut line.directives, &mut file_count)?;
                words.next_if(|_| value.is_none());
            } else if is_own && !(flag.contains(' ') && table::is_known(name))
                || !table::is_known(name)
            {
                line.own.push(word);
            } else {
                let mut values = Vec::from_iter(value.map(OsString::from));
                values.extend(words.next_if(|_| values.is_empty() && name != "save"));
                values.extend(std::iter::from_fn(|| words.next_if(|word| !is_flag(word))));
                flags.push(Directive { name: name.to_owned(), values, place: None });
            }
        }
        for directive in flags {
            add(directive, &mut line.directives, &mut file_count)?;
        }
        Ok(line)
    }
}

/// Splits a line into words as Redis does. Returns `None` if its quotes are unbalanced.
pub(crate) fn split(line: &[u8]) -> Option<Vec<OsString>> {
    let (mut bytes, mut ranges) = (Vec::new(), Vec::new());
    split_args(line, &mut bytes, &mut ranges).ok()?;
    Some(ranges.into_iter().map(|range| OsString::from_vec(bytes[range].to_vec())).collect())
}

/// Returns whether the first setting of a file is one of Redis, and is not TOML.
fn is_redis_file(path: &Path) -> bool {
    // A pipe can be read only once.
    let text = path.is_file().then(|| read_text(path).ok()).flatten().unwrap_or_default();
    let first = content_lines(&text).next().map(|(_, line)| line.to_ascii_lowercase());
    let words = first.as_deref().and_then(|line| line.split_once([' ', '\t']));
    words.is_some_and(|(name, rest)| table::is_known(name) && !rest.trim_start().starts_with('='))
}

pub(super) fn read_file(
    path: &Path,
    directives: &mut Vec<Directive>,
    file_count: &mut usize,
) -> anyhow::Result<()> {
    let name = escaped(&path.to_string_lossy());
    *file_count += 1;
    ensure!(
        *file_count <= FILES_MAX,
        "{name} is one of over {FILES_MAX} files: remove the cycle of `include` lines"
    );
    let text = read_text(path).with_context(|| format!("cannot read {name}"))?;
    for (number, line) in content_lines(&text) {
        let place = format!("{name}, line {number}");
        let mut words = split(line.as_bytes())
            .with_context(|| format!("unbalanced quotes ({place})"))?
            .into_iter();
        let name = words.next().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        add(
            Directive { name, values: words.collect(), place: Some(place) },
            directives,
            file_count,
        )?;
    }
    Ok(())
}

fn add(
    directive: Directive,
    directives: &mut Vec<Directive>,
    file_count: &mut usize,
) -> anyhow::Result<()> {
    match &directive.values[..] {
        [path] if directive.name == "include" => {
            expand(Path::new(path))?.iter().try_for_each(|it| read_file(it, directives, file_count))
        }
        _ => {
            directives.push(directive);
            Ok(())
        }
    }
}

/// Returns the files that a path with wildcards matches, in alphabetical order. There may be none.
fn expand(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let Some(pattern) = path.to_str().filter(|it| it.contains(['*', '?', '[']) && !path.exists())
    else {
        return Ok(vec![path.to_owned()]);
    };
    let options =
        glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    let paths = glob::glob_with(pattern, options)
        .with_context(|| format!("cannot include {}", escaped(pattern)))?;
    Ok(paths.take(FILES_MAX + 1).collect::<Result<_, _>>()?)
}
