//! Remembers which unknown commands clients have sent, so that each can be logged once.

use std::sync::{Mutex, PoisonError};

/// Maximum number of names that are remembered. Further ones are not reported.
const NAMES_MAX: usize = 64;
/// Maximum length of a name in bytes.
const NAME_LEN_MAX: usize = 32;

/// The names of the unknown or disabled commands that a node has received.
#[derive(Debug, Default)]
pub struct UnknownCommands(Mutex<Names>);

#[derive(Debug, Default)]
struct Names {
    all: Vec<String>,
    /// Number of names that [`UnknownCommands::take_new`] has returned.
    taken: usize,
}

impl UnknownCommands {
    /// Records a name. Anything that does not look like a command name is ignored, because it may
    /// be a client's data.
    pub(crate) fn record(&self, name: &[u8]) {
        let is_allowed = |byte: &u8| byte.is_ascii_alphabetic() || b"._-".contains(byte);
        if !(1..=NAME_LEN_MAX).contains(&name.len()) || !name.iter().all(is_allowed) {
            return;
        }
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = names.all.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(name));
        if !is_known && names.all.len() < NAMES_MAX {
            names.all.push(String::from_utf8_lossy(name).to_ascii_uppercase());
        }
    }

    /// Returns the names that were first recorded since the previous call, in upper case.
    pub fn take_new(&self) -> Vec<String> {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let new = names.all[names.taken..].to_vec();
        names.taken = names.all.len();
        new
    }
}

#[cfg(test)]
mod tests {
    use super::{NAMES_MAX, UnknownCommands};

    #[test]
    fn each_plausible_name_is_reported_once_up_to_the_limit() {
        let unknown = UnknownCommands::default();
        for name in ["hset", "HSET", "json.get", "two\nlines", "", "s3cret", &"x".repeat(33)] {
            unknown.record(name.as_bytes());
        }
        assert_eq!(unknown.take_new(), ["HSET", "JSON.GET"]);
        unknown.record(b"Hset");
        assert!(unknown.take_new().is_empty());
        for first in b'a'..=b'z' {
            (b'a'..=b'z').for_each(|second| unknown.record(&[first, second]));
        }
        assert_eq!(unknown.take_new().len(), NAMES_MAX - 2);
    }
}
