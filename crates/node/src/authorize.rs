//! Checks clients against the [users](crate::auth), and records denials and administrative actions.

pub mod audit;
pub mod change;
pub mod http;

use std::sync::Arc;

use crate::auth::denials::Refused;
use crate::auth::passwords::digest_of;
use crate::auth::rules::User;
use crate::auth::{Denial, Event, LoginError};
use crate::state::NodeState;
use crate::telemetry::lock;

impl NodeState {
    /// Checks the credentials of the client at `address`, and records a failure.
    pub(crate) fn log_in(
        &self,
        name: &[u8],
        password: &[u8],
        address: &str,
    ) -> Result<Arc<User>, LoginError> {
        let (user, digest, now) = (self.users.get(name), digest_of(password), self.telemetry.now());
        // An unknown name is not recorded, because it may be a password in the wrong field.
        let known = user.as_ref().map(|user| Arc::clone(&user.name));
        let mut throttle = lock(&self.users.throttle);
        let source = throttle.source(address, known.clone(), now);
        let (error, is_new) = match user.filter(|user| user.accepts(&digest)) {
            _ if throttle.is_blocked(&source, now) => (LoginError::Throttled, false),
            Some(user) => return Ok(user),
            None => (LoginError::Wrong, throttle.add(source, &digest, now)),
        };
        drop(throttle);
        let user = known.as_deref().unwrap_or("(unknown)");
        record_login(self, user, address);
        if is_new {
            self.audit(&Event { user, client: address, action: "login", outcome: "denied" });
        }
        Err(error)
    }
}

impl Denial<'_> {
    fn reason_and_object(self, node: &NodeState) -> (&'static str, String) {
        let text =
            |name: &[u8]| String::from_utf8_lossy(&name[..name.len().min(OBJECT_LEN_MAX)]).into();
        match self {
            Self::Command(permission) => ("command", permission.name().to_owned()),
            Self::Namespace(id) => ("database", node.namespaces.name_of(id)),
            Self::Key(key) => ("key", text(key)),
            Self::Channel(name) => ("channel", text(name)),
        }
    }

    /// Explains the refusal, in the words that Redis clients match.
    #[must_use]
    pub fn message(self, user: &User, node: &NodeState) -> String {
        let (reason, object) = self.reason_and_object(node);
        let verb = if reason == "command" { "run" } else { "access" };
        format!(
            "User {} has no permissions to {verb} the '{}' {reason}",
            user.name,
            object.escape_debug()
        )
    }

    /// Adds the refusal to the log.
    #[cold]
    pub fn record(self, user: &User, context: &'static str, address: &str, node: &NodeState) {
        let (reason, object) = self.reason_and_object(node);
        add(node, Refused { reason, context, object, user: user.name().to_owned() }, address);
    }
}

pub(crate) fn record_login(node: &NodeState, user: &str, address: &str) {
    let (object, user) = ("AUTH".to_owned(), user.to_owned());
    add(node, Refused { reason: "auth", context: "toplevel", object, user }, address);
}

/// Bytes of a key that are kept.
const OBJECT_LEN_MAX: usize = 256;

fn add(node: &NodeState, refused: Refused, address: &str) {
    let now_ms = node.clock.wall(node.clock.at(node.telemetry.now())).unix_micros / 1000;
    node.users.denials.add(refused, address, now_ms);
}
