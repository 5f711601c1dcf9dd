//! `CONFIG SET requirepass`, which changes the password of the default user where that is kept.
//!
//! A password from the command line changes until the node stops, as in Redis. Any other is stored
//! with the cluster's users.

use ringhold_cluster::map::Map;
use ringhold_cluster::map::users::UserChange;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_wire::resp::table::CommandId;

use super::config::set_failure;
use super::proposal::IN_TRANSACTION;
use crate::auth::passwords::digest_of;
use crate::auth::{Passwords, Permission, Target, User};
use crate::authorize::change;
use crate::commands::{Call, CommandResult};
use crate::state::NodeState;

pub(super) const NAME: &str = "requirepass";

/// Returns whether the arguments of `CONFIG` set the password, and nothing else.
pub(super) fn is_set_by(args: Args<'_>) -> bool {
    args.len() == 4 && args.is(1, "set") && args.is(2, NAME)
}

pub(super) fn is_stored(node: &NodeState) -> bool {
    !node.users.local().is_password_given
}

/// The permission to change settings must not be enough to take over the default user.
fn check_permission(user: Option<&User>) -> CommandResult {
    let needed = Permission::of(CommandId::Acl, b"setuser");
    user.map_or(Ok(()), |it| it.check(needed, Target::Nothing)).map_err(|_| {
        Failure::text("NOPERM setting requirepass also needs the permission acl|setuser")
    })
}

/// Returns the change of the stored default user.
pub(super) fn plan(
    args: Args<'_>,
    user: Option<&User>,
    map: &Map,
    node: &NodeState,
) -> Result<UserChange, Failure> {
    check_permission(user)?;
    if node.users.get(DEFAULT_USER.as_bytes()).is_none_or(|it| !it.is_enabled) {
        return Err(set_failure(NAME, "the default user is off: turn it on with ACL SETUSER"));
    }
    let rule = match args.get(3) {
        b"" => "nopass".to_owned(),
        password => format!("#{}", hex::encode(digest_of(password))),
    };
    change::set_user(DEFAULT_USER.as_bytes(), &[b"resetpass", rule.as_bytes()], map, node)
}

pub(super) fn set(call: &mut Call<'_, '_>) -> CommandResult {
    let (node, password) = (call.node, call.args.get(3));
    if call.state.changed_count.take().is_none() {
        check_permission(call.state.login.user())?;
        if is_stored(node) || call.access.is_holding() || call.access.transaction.is_some() {
            return Err(IN_TRANSACTION);
        } else if password.is_empty() {
            return Err(set_failure(
                NAME,
                "the node was started with a password: restart it without one",
            ));
        } else if node.latest_view.get().is_some_and(|it| it.map.nodes().count() > 1) {
            return Err(set_failure(
                NAME,
                "each node has its own --requirepass: use --password-file, and SIGHUP after a change",
            ));
        }
        node.users
            .change_local(&node.namespaces, |it| it.passwords = Some(Passwords::of(password)));
    }
    // The client knows the password, so it stays logged in.
    if call.state.login.user().is_some_and(|it| it.name() == DEFAULT_USER)
        && let Some(user) =
            node.users.verify(DEFAULT_USER.as_bytes(), password).filter(|_| !password.is_empty())
    {
        call.state.log_in(user)?;
    }
    call.reply().ok();
    Ok(())
}
