//! A connection's user, and the permission check and audit of its commands.

use std::sync::Arc;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::table::{CommandId, Flags};

use super::ConnectionState;
use super::locator::Locator;
use crate::auth::{Denial, Event, KeyAccess, Permission, Target, User};
use crate::authorize::audit::is_administrative;
use crate::authorize::http::Principal;
use crate::encoding::encode_args;
use crate::state::NodeState;
use crate::telemetry::redacted;
use crate::telemetry::slow_log::abbreviated;

/// The user of a connection. By default, it is yet to be looked up.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Login {
    /// `None` until the client has authenticated, and for a node's own requests.
    user: Option<Arc<User>>,
    /// The generation from which `user` was taken.
    generation: u64,
    /// The last generation in which commands need no check.
    unchecked_until: u64,
    /// Whether the client has logged in, and is not just the default user without a password.
    is_explicit: bool,
    is_on_admin_listener: bool,
    /// Whether the current request runs a script for a restricted user.
    has_script: bool,
    /// The import that the connection writes for.
    pub(crate) import: Option<u64>,
    /// Shows that this import is running.
    attachment: Option<Arc<u64>>,
}

impl Login {
    /// Returns the login for requests that need no check. The commands of their scripts are checked
    /// if there is a `user`.
    pub(crate) fn trusted(user: Option<Arc<User>>) -> Self {
        Self {
            has_script: user.is_some(),
            user,
            generation: u64::MAX,
            unchecked_until: u64::MAX,
            ..Self::default()
        }
    }

    /// Returns the login of a client that has authenticated over HTTP.
    pub(crate) fn of(client: &Principal) -> Self {
        let (user, is_on_admin_listener) =
            (Some(Arc::clone(&client.user)), client.is_on_admin_listener);
        Self { user, is_explicit: true, is_on_admin_listener, ..Self::default() }
    }

    /// Returns the login of the embedding program, which is subject only to imports.
    pub(crate) fn embedded() -> Self {
        Self { unchecked_until: 0, ..Self::trusted(None) }
    }

    /// Makes this a connection of `import`.
    pub(crate) fn attach(&mut self, import: Arc<u64>) {
        (self.import, self.generation, self.unchecked_until) = (Some(*import), 0, 0);
        self.attachment = Some(import);
    }

    pub(crate) fn user(&self) -> Option<&User> {
        self.user.as_deref()
    }

    #[inline]
    pub(crate) fn needs_checks(&self, generation: u64) -> bool {
        self.unchecked_until < generation
    }

    /// Returns the namespace that the user is bound to.
    pub(crate) fn bound(&self) -> Option<NamespaceId> {
        self.user()?.bound_namespace()
    }

    /// Returns the command that must precede the current request if it is forwarded.
    pub(crate) fn forwarded_prefix(&self) -> Option<Vec<u8>> {
        let user = self.user().filter(|_| self.has_script)?;
        let rules = user.restrictions.as_ref()?.as_bytes();
        Some(encode_args(&[b"CLUSTER", b"AS-USER", user.name.as_bytes(), rules]))
    }
}

impl ConnectionState {
    /// Makes `user`, whose password has been checked, the user of the connection.
    pub(crate) fn log_in(&mut self, user: Arc<User>) -> Result<(), Failure> {
        if let Some(bound) = user.bound.as_ref().filter(|bound| bound.id.is_none()) {
            return Err(Failure::owned(format!(
                "ERR the user is bound to the namespace {0}, which does not exist: run `ringhold \
                 ns set {0}`",
                bound.name
            )));
        }
        self.set_user(Some(user));
        let login = &mut self.login;
        (login.is_explicit, login.generation, login.unchecked_until) = (true, 0, 0);
        Ok(())
    }

    /// Changes the user. With `None`, the client must log in.
    pub(crate) fn set_user(&mut self, user: Option<Arc<User>>) {
        let was_bound = self.login.bound().is_some();
        self.is_authenticated = user.is_some();
        self.record.rename(|names| names.user = user.as_ref().map(|it| Arc::clone(&it.name)));
        self.login.user = user;
        self.record.inbox.bind(self.login.bound());
        if was_bound || self.login.bound().is_some() {
            self.namespace = self.login.bound().unwrap_or_default();
        }
    }

    /// Adopts the changes to the user. Returns false if the connection must close, because its user
    /// was deleted or disabled, or its keys would silently go to another namespace.
    pub(crate) fn refresh_user(&mut self, node: &NodeState) -> bool {
        let generation = node.users.generation();
        if self.login.generation >= generation {
            return true;
        }
        let user = match self.login.user() {
            Some(user) if self.login.is_explicit => node.users.current(user),
            Some(_) | None => node.users.anonymous(),
        };
        match (self.login.user(), user) {
            (Some(old), Some(new)) if old.bound == new.bound => self.login.user = Some(new),
            (Some(_), Some(_)) => return false,
            (Some(_), None) if self.login.is_explicit => return false,
            (_, user) => self.set_user(user),
        }
        let (login, monitor) = (&mut self.login, Permission::of(CommandId::Monitor, b""));
        let may_monitor = login.user().is_some_and(|it| it.check(monitor, Target::Nothing).is_ok());
        if self.monitor.is_some() && !may_monitor {
            return false;
        }
        let is_checked = node.users.has_admin_listener
            || self.is_sentinel
            || node.users.imports.restricts(login.import)
            || login.user().is_some_and(|it| it.restrictions.is_some() || it.is_anonymous());
        login.generation = generation;
        login.unchecked_until = if is_checked { 0 } else { generation };
        true
    }

    /// Checks a command of the client. `EXEC` checks its whole transaction again, because the user
    /// may have changed.
    pub(crate) fn authorize(
        &mut self,
        id: CommandId,
        args: Args<'_>,
        node: &NodeState,
    ) -> Result<(), Failure> {
        let queue = self.transaction.as_deref();
        // Libraries select database 0 on every connection.
        if id == CommandId::Select
            && args.is(1, "0")
            && queue.is_none()
            && self.login.bound().is_some()
        {
            return Ok(());
        }
        let namespace = queue.and_then(|queue| queue.selected).unwrap_or(self.namespace);
        self.check(id, args, namespace, if queue.is_some() { "multi" } else { "toplevel" }, node)?;
        let is_client = self.is_authenticated && !self.record.is_internal();
        let (imports, import) = (is_client.then_some(&node.users.imports), self.login.import);
        imports.map_or(Ok(()), |it| it.check(import, (id, args), namespace))?;
        let mut has_script = id.runs_script();
        if let Some(queue) = queue.filter(|_| id == CommandId::Exec) {
            for (id, args, locator) in Locator::of(node, self).through(queue) {
                self.check(id, args, locator.namespace, "multi", node)?;
                imports.map_or(Ok(()), |it| it.check(import, (id, args), locator.namespace))?;
                has_script |= id.runs_script();
            }
        }
        self.login.has_script = has_script;
        Ok(())
    }

    /// Returns whether command `id`, which is still arriving, may write to `key`.
    pub(crate) fn may_write(&mut self, id: CommandId, key: &[u8], node: &NodeState) -> bool {
        let is_known = self.refresh_user(node) && self.is_authenticated;
        let (permission, key) =
            (Permission::of(id, b""), Target::Key(self.namespace, key, KeyAccess::Write));
        is_known
            && !self.is_sentinel
            && node.users.imports.admits(self.login.import, self.namespace)
            && self.login.user().is_none_or(|user| user.check(permission, key).is_ok())
    }

    /// Checks one command, and records a refusal under `context`.
    pub(crate) fn check(
        &self,
        id: CommandId,
        args: Args<'_>,
        namespace: NamespaceId,
        context: &'static str,
        node: &NodeState,
    ) -> Result<(), Failure> {
        let Some(user) = self.login.user() else { return Ok(()) };
        if self.is_sentinel {
            return super::sentinel::check(id, args, user);
        }
        if let Err(denial) = user.check_command(id, args, namespace) {
            denial.record(user, context, &self.record.address, node);
            return Err(match denial {
                Denial::Key(_) => Failure::text("NOPERM No permissions to access a key"),
                Denial::Channel(_) => Failure::text("NOPERM No permissions to access a channel"),
                Denial::Command(_) | Denial::Namespace(_) => {
                    Failure::owned(format!("NOPERM {}", denial.message(user, node)))
                }
            });
        }
        if !id.command().flags.has(Flags::NO_AUTH) {
            node.users.count_requests(user, 1);
        }
        let is_confined = node.users.has_admin_listener && !self.login.is_on_admin_listener;
        if is_confined && is_administrative(id.resolve(args.get(1))) {
            return Err(Failure::text(
                "NOPERM this node takes administrative commands only at /v1/commands of its \
                 --admin listener",
            ));
        }
        Ok(())
    }
}

/// Records a command if it is audited. `reply` is empty if it is not known yet.
#[inline(never)]
pub(crate) fn record_command(
    id: CommandId,
    args: Args<'_>,
    reply: &[u8],
    state: &ConnectionState,
    node: &NodeState,
) {
    let command = id.resolve(args.get(1));
    let is_destructive = matches!(command.name, "flushall" | "flushdb" | "swapdb" | "script|flush")
        || matches!(id, CommandId::Function | CommandId::Import) && command.is_write()
        || command.name == "acl|log" && args.is(2, "reset");
    if !(is_administrative(command)
        || is_destructive
        || matches!(id, CommandId::Monitor | CommandId::Sync | CommandId::DumpDb))
    {
        return;
    }
    let outcome = match reply {
        b"" | b"+QUEUED\r\n" => "accepted",
        _ if reply.starts_with(b"-NOPERM") => "denied",
        _ if reply.starts_with(b"-INDOUBT") => "in-doubt",
        [b'-', ..] => "failed",
        _ => "ok",
    };
    // In rules that have parsed, the passwords can be told from the rest.
    let is_parsed = command.name == "acl|setuser" && matches!(outcome, "ok" | "in-doubt");
    let shown = redacted(id, args).enumerate().map(|(idx, hidden)| match args.get(idx) {
        [b'>' | b'<' | b'#' | b'!', ..] => hidden,
        arg => {
            if is_parsed {
                arg
            } else {
                hidden
            }
        }
    });
    let mut action =
        abbreviated(shown, ARGS_MAX, ARG_LEN_MAX).join(&b' ').escape_ascii().to_string();
    if id == CommandId::FlushDb {
        action.extend([" in ", &node.namespaces.name_of(state.namespace)]);
    }
    let user = state.login.user().map_or("(node)", |user| user.name());
    node.audit(&Event { user, client: &state.record.address, action: &action, outcome });
}

/// An action has at most this many arguments, and this many bytes of each.
const ARGS_MAX: usize = 64;

const ARG_LEN_MAX: usize = 128;
