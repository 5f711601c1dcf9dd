//! The libraries of `FUNCTION LOAD`: their first line, and the functions that they register.

use std::sync::atomic::Ordering;

use ringhold_request::error::Failure;
use ringhold_wire::resp::inline::split_args;

use super::source::{Kind, SHEBANG_LEN_MAX};
use super::{Script, Shebang};

/// The flags of a function, from bit 0 of [`Function::flags`] on.
pub const FUNCTION_FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A function that a library has registered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Function {
    pub name: Vec<u8>,
    pub description: Option<Vec<u8>>,
    /// A bit for each of the [`FUNCTION_FLAGS`].
    pub flags: u8,
}

impl Shebang {
    /// Converts the flags of a [`Function`].
    #[must_use]
    pub fn of_function(flags: u8) -> Self {
        Self {
            is_no_writes: flags & 1 != 0,
            allows_oom: flags & 1 << 1 != 0,
            is_no_cluster: flags & 1 << 3 != 0,
        }
    }
}

impl Script {
    /// Wraps the source of a library, whose first line [`library_name`] has accepted.
    #[must_use]
    pub fn of_library(source: &[u8]) -> Self {
        let line_len = source.iter().take_while(|&&byte| byte != b'\n').count();
        Self::of_kind(Kind::Library, source, line_len)
    }

    /// Returns the functions of a library that may touch undeclared keys, or `None` if any may.
    #[must_use]
    pub fn straying_functions(&self) -> Option<std::collections::BTreeSet<Box<[u8]>>> {
        crate::key_analysis::straying_functions(self.code())
    }

    /// Sets whether engines may keep this library compiled.
    pub fn set_current(&self, is_current: bool) {
        self.is_cached.store(is_current, Ordering::Relaxed);
    }
}

/// Returns the name in a first line such as `#!lua name=counters`.
///
/// # Errors
///
/// The error reply if the line is missing or invalid.
pub fn library_name(source: &[u8]) -> Result<String, Failure> {
    const INVALID: Failure = Failure::text("ERR Invalid library metadata");
    if !source.starts_with(b"#!") {
        return Err(Failure::text("ERR Missing library metadata"));
    }
    let len = source.iter().take(SHEBANG_LEN_MAX).position(|&byte| byte == b'\n').ok_or(INVALID)?;
    let (mut text, mut ranges, mut name) = (Vec::new(), Vec::new(), None);
    split_args(&source[..len], &mut text, &mut ranges).map_err(|_| INVALID)?;
    let mut words = ranges.into_iter().map(|range| String::from_utf8_lossy(&text[range]));
    let first = words.next().unwrap_or_default();
    for word in words {
        let Some((_, value)) = word.split_once('=').filter(|it| it.0.eq_ignore_ascii_case("name"))
        else {
            return Err(Failure::owned(format!("ERR Invalid metadata value given: {word}")));
        };
        if name.replace(value.to_owned()).is_some() {
            return Err(Failure::text(
                "ERR Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    let name = name.ok_or(Failure::text("ERR Library name was not given"))?;
    check_name("Library", name.as_bytes())?;
    match first.trim_start_matches("#!") {
        engine if engine.eq_ignore_ascii_case("lua") => Ok(name),
        engine => Err(Failure::owned(format!("ERR Engine '{engine}' not found"))),
    }
}

/// Checks the functions that a library has registered. Their names ignore case.
pub(super) fn check_functions(functions: &[Function]) -> Result<(), Failure> {
    if functions.is_empty() {
        return Err(Failure::text("ERR No functions registered"));
    }
    let mut names = std::collections::BTreeSet::new();
    for Function { name, .. } in functions {
        check_name("Function", name)?;
        if !names.insert(name.to_ascii_lowercase()) {
            return Err(Failure::text("ERR Function already exists in the library"));
        }
    }
    Ok(())
}

fn check_name(subject: &str, name: &[u8]) -> Result<(), Failure> {
    if name.is_empty() || !name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err(Failure::owned(format!(
            "ERR {subject} names can only contain letters, numbers, or underscores(_) and must be \
             at least one character long"
        )));
    }
    Ok(())
}
