//! The users that the cluster stores. Their rules are opaque here, and hold digests of passwords.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::Map;
use super::encoding::decode_table;
use crate::codec::{Decode, Encode, Malformed, Reader, encoded_struct};

/// Maximum number of users. With the next two limits, they take at most a quarter of a snapshot.
pub const USERS_MAX: usize = 500;
/// Maximum length of a user's name, in bytes.
pub const USER_NAME_LEN_MAX: usize = 128;
/// Maximum length of a user's rules, in bytes.
pub const RULES_LEN_MAX: usize = 8192;

/// The stored users.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct UserTable {
    /// The number of changes so far.
    pub ver: u64,
    /// The rules of each user, by name.
    pub rules: BTreeMap<Arc<str>, Arc<str>>,
}

/// A conditional change of the stored users.
#[derive(Clone, PartialEq, Eq)]
pub struct UserChange {
    /// The change applies only to this version, so a delayed copy cannot undo a later change.
    pub as_of: u64,
    pub names: Vec<Arc<str>>,
    /// The new rules of those users, or `None` to delete them.
    pub rules: Option<Arc<str>>,
}

encoded_struct!(UserChange { as_of, names, rules });

impl UserTable {
    /// Returns whether the users are as `change` leaves them.
    #[must_use]
    pub fn reflects(&self, change: &UserChange) -> bool {
        change.names.iter().all(|name| self.rules.get(name) == change.rules.as_ref())
    }
}

impl Map {
    pub(super) fn change_users(&mut self, UserChange { as_of, names, rules }: &UserChange) {
        let mut table = UserTable { ver: as_of.saturating_add(1), rules: self.users.rules.clone() };
        for name in names {
            match rules {
                Some(rules) => table.rules.insert(Arc::clone(name), Arc::clone(rules)),
                None => table.rules.remove(name),
            };
        }
        let is_valid = table.rules.len() <= USERS_MAX
            && names.iter().all(|name| name.len() <= USER_NAME_LEN_MAX)
            && rules.as_ref().is_none_or(|rules| rules.len() <= RULES_LEN_MAX);
        // An outdated node would not enforce the rules.
        if is_valid && *as_of == self.users.ver && self.node_below(2).is_none() {
            self.upgrade();
            self.users = Arc::new(table);
        }
    }
}

impl Encode for UserTable {
    fn encode(&self, out: &mut Vec<u8>) {
        self.ver.encode(out);
        self.rules.encode(out);
    }
}

impl Decode for UserTable {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self { ver: u64::decode(reader)?, rules: decode_table(reader, USERS_MAX)? })
    }
}

impl fmt::Debug for UserTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserTable").field("ver", &self.ver).finish_non_exhaustive()
    }
}

impl fmt::Debug for UserChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserChange").field("names", &self.names).finish_non_exhaustive()
    }
}
