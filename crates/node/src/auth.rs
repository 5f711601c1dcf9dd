//! Users and their permissions (docs/design/access-control.md).
//!
//! A request is authorized once, on the node of its client and before it is routed. Other nodes
//! trust what is forwarded to them. Only the commands of a script are not known in advance, so the
//! user's rules travel with a forwarded script.
//!
//! [`Users`] merges the users in the cluster map with those in the node's files. Each change has a
//! new *generation*. A connection keeps its [`User`] and looks it up again when the generation has
//! changed, so a request takes no lock, and that of an unrestricted user costs one comparison.

mod command_set;
pub(crate) mod denials;
pub mod file;
pub mod imports;
pub(crate) mod passwords;
pub mod peers;
mod permissions;
pub(crate) mod rules;
mod throttle;
mod users;

pub(crate) use command_set::CATEGORIES;
pub use command_set::Permission;
pub use passwords::{Passwords, PasswordsError};
pub(crate) use permissions::DUMPDB_EQUIVALENTS;
pub use permissions::{Denial, KeyAccess, Target};
pub use rules::{ChannelDefault, User};
pub(crate) use users::LoginError;
pub use users::{LocalUsers, Users};

/// The services of the I/O layer that access control needs.
pub trait AccessHost: std::fmt::Debug + Send + Sync {
    /// Adds an event to the audit log without blocking.
    fn audit(&self, event: &Event<'_>);

    /// Reads the node's ACL file again.
    ///
    /// # Errors
    ///
    /// A message, if there is no such file or it is invalid.
    fn reload(&self) -> Result<(), String>;

    /// Returns cryptographically secure random bytes, if the system has any.
    fn random(&self) -> Option<[u8; 32]>;
}

/// An administrative action or a failed login.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// The user's name.
    pub user: &'a str,
    /// The client's address.
    pub client: &'a str,
    /// The command, or the HTTP method and target.
    pub action: &'a str,
    /// `ok`, `denied`, `failed`, `in-doubt`, or `accepted` if the action completes later.
    pub outcome: &'a str,
}
