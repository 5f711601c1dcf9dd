//! The ACL file: lines of the form `user NAME RULE…`, as in Redis.

use std::collections::BTreeMap;

use ringhold_cluster::map::users::USERS_MAX;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_types::text::content_lines;

use super::rules::{ChannelDefault, User, parse_name};

/// The users that an ACL file defines.
#[derive(Clone, Debug, Default)]
pub struct AclFile(pub(crate) BTreeMap<String, User>);

impl AclFile {
    /// Parses a file. Blank lines and `#` comment lines are skipped.
    ///
    /// # Errors
    ///
    /// A message with the line number. It quotes nothing that could be a password.
    pub fn parse(text: &str, channels: ChannelDefault) -> Result<Self, String> {
        let mut file = Self::default();
        for (number, line) in content_lines(text) {
            file.add(line, channels).map_err(|reason| format!("line {number}: {reason}"))?;
        }
        if file.0.is_empty() {
            return Err("it defines no user: write `user NAME on >PASSWORD role=admin`".to_owned());
        }
        Ok(file)
    }

    /// Returns whether the default user needs no password.
    #[must_use]
    pub fn admits_anyone(&self) -> bool {
        self.0.get(DEFAULT_USER).is_some_and(User::is_open)
    }

    /// Adds the user of one line.
    ///
    /// # Errors
    ///
    /// A message that quotes nothing that could be a password.
    pub fn add(&mut self, line: &str, channels: ChannelDefault) -> Result<(), String> {
        let mut words = line.split_whitespace().map(str::as_bytes);
        let (Some(b"user"), Some(name)) = (words.next(), words.next()) else {
            return Err("expected `user NAME RULE...`".to_owned());
        };
        let user =
            parse_name(name).and_then(|name| User::initial(name, channels).with(words, channels));
        let user = user.map_err(|error| format!("error in {error}"))?;
        if self.0.len() == USERS_MAX {
            return Err(format!("there are more than {USERS_MAX} users"));
        }
        let earlier = self.0.insert(user.name().to_owned(), user);
        earlier.map_or(Ok(()), |user| Err(format!("user {} is defined twice", user.name)))
    }
}
