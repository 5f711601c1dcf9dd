//! Logs memcached clients in, and checks each request as its equivalent RESP command.

use ringhold_request::error::Failure;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_wire::memcache::encode::{Exchange, Status};
use ringhold_wire::memcache::{Format, Get, Mode, Operation, Request, Store};
use ringhold_wire::resp::table::CommandId;

use crate::auth::imports::READ_ONLY;
use crate::auth::{Denial, KeyAccess, LoginError, Permission, Target, User};
use crate::commands::CommandResult;
use crate::connection::ConnectionState;
use crate::input::memcache::key_of;
use crate::state::NodeState;

/// The only SASL mechanism (RFC 4616).
pub(super) const MECHANISM: &str = "PLAIN";

const NOT_LOGGED_IN: Failure = Failure::text(
    "NOAUTH log in first, with SASL PLAIN or by setting any key to the user, a space and the \
     password",
);

/// Returns the RESP commands whose permissions `operation` needs. Statistics count the first.
#[inline]
pub(crate) fn equivalents(operation: &Operation) -> &'static [(CommandId, KeyAccess)] {
    use KeyAccess::{Read, ReadWrite, Write};
    match operation {
        Operation::Get(Get { touch, vivify, recache, .. }) => match (touch, vivify.or(*recache)) {
            (None, None) => &[(CommandId::Get, Read)],
            (None, Some(_)) => &[(CommandId::Get, Read), (CommandId::Set, Write)],
            (Some(_), None) => &[(CommandId::GetEx, ReadWrite)],
            (Some(_), Some(_)) => &[(CommandId::GetEx, ReadWrite), (CommandId::Set, Write)],
        },
        Operation::Describe => &[(CommandId::Ttl, Read)],
        Operation::Touch(_) => &[(CommandId::Expire, Write)],
        Operation::Store(Store { mode: Mode::Append | Mode::Prepend, .. }) => {
            &[(CommandId::Append, Write)]
        }
        Operation::Store(_) => &[(CommandId::Set, Write)],
        Operation::Delete(delete) if delete.touch.is_some() => {
            &[(CommandId::Del, Write), (CommandId::Expire, Write)]
        }
        Operation::Delete(_) => &[(CommandId::Del, Write)],
        Operation::Arithmetic(it) => match (it.is_decrement, it.touch) {
            (false, None) => &[(CommandId::IncrBy, ReadWrite)],
            (true, None) => &[(CommandId::DecrBy, ReadWrite)],
            (false, Some(_)) => &[(CommandId::IncrBy, ReadWrite), (CommandId::Expire, Write)],
            (true, Some(_)) => &[(CommandId::DecrBy, ReadWrite), (CommandId::Expire, Write)],
        },
        Operation::Flush => &[(CommandId::FlushDb, Write)],
        Operation::ResetStats => &[(CommandId::Config, Write)],
        Operation::Stats => &[(CommandId::Info, Read)],
        Operation::List(_) => &[(CommandId::Scan, Read), (CommandId::Ttl, Read)],
        Operation::Authenticate => &[(CommandId::Auth, Read)],
        Operation::Version
        | Operation::Noop
        | Operation::Quit
        | Operation::ListMechanisms
        | Operation::Invalid(_) => &[],
    }
}

/// Returns whether a request carries credentials. The text protocol has no command for that, and
/// uses the first `set` instead.
#[inline]
pub(crate) fn is_login(request: &Request, state: &ConnectionState) -> bool {
    matches!(request.operation, Operation::Authenticate)
        || !state.is_authenticated && is_text_set(request)
}

#[inline]
fn is_text_set(request: &Request) -> bool {
    matches!(request.format, Format::Line | Format::Silent)
        && matches!(request.operation, Operation::Store(Store { mode: Mode::Set, .. }))
}

/// Returns whether an anonymous client begins with a `set` of a user's name and one more word. It
/// must then be routed and checked as a login, or its password would be stored as a value.
pub(crate) fn is_optional_login(
    exchange: Exchange<'_>,
    state: &ConnectionState,
    node: &NodeState,
) -> bool {
    let names_user = |(name, password): (&[u8], &[u8])| {
        !password.contains(&b' ') && node.users.get(name).is_some()
    };
    is_anonymous(state)
        && state.command == u16::MAX
        && is_text_set(exchange.request)
        && split_at(b' ', exchange.value()).is_some_and(names_user)
}

/// Returns whether the client is served only because logging in is optional.
#[inline]
pub(crate) fn is_anonymous(state: &ConnectionState) -> bool {
    state.login.user().is_some_and(User::is_anonymous)
}

/// Checks a client's request before it is routed. The connection's user must be up to date.
pub(crate) fn admit(
    exchange: Exchange<'_>,
    state: &ConnectionState,
    node: &NodeState,
) -> CommandResult {
    let is_login = is_login(exchange.request, state);
    let operation = if is_login { &Operation::Authenticate } else { &exchange.request.operation };
    let commands = equivalents(operation);
    if !(state.is_authenticated || is_login || commands.is_empty()) {
        return Err(NOT_LOGGED_IN);
    }
    if let Some((id, _)) = commands.iter().find(|(id, _)| node.disabled_commands.has(*id)) {
        let name = id.command().name;
        return Err(Failure::owned(format!("ERR disabled by --disable-command {name}")));
    }
    // A flush and a reset are authorized and audited when they run as RESP commands.
    if is_login || matches!(operation, Operation::Flush | Operation::ResetStats) {
        return Ok(());
    }
    let key = key_of(exchange);
    if let (Err(denial), Some(user)) = (check(operation, &key, state), state.login.user()) {
        denial.record(user, "memcached", &state.record.address, node);
        return Err(Failure::owned(format!("NOPERM {}", denial.message(user, node))));
    }
    if node.users.imports.protects(state.namespace)
        && commands.iter().any(|it| it.1 != KeyAccess::Read)
    {
        return Err(READ_ONLY);
    }
    if let Some(user) = state.login.user().filter(|_| !commands.is_empty()) {
        node.users.count_requests(user, 1);
    }
    Ok(())
}

/// Checks the permissions of the connection's user for `operation` on `key`.
pub(crate) fn check<'k>(
    operation: &Operation,
    key: &'k [u8],
    state: &ConnectionState,
) -> Result<(), Denial<'k>> {
    let Some(user) = state.login.user() else { return Ok(()) };
    equivalents(operation).iter().try_for_each(|&(id, access)| {
        let key = Target::Key(state.namespace, key, access);
        user.check(
            Permission::of(id, b""),
            if operation.is_keyed() { key } else { Target::Nothing },
        )
    })
}

/// Executes a request for which [`is_login`] is true.
pub(super) fn log_in(
    exchange: Exchange<'_>,
    state: &mut ConnectionState,
    node: &NodeState,
    out: &mut Vec<u8>,
) -> CommandResult {
    let is_sasl = matches!(exchange.request.operation, Operation::Authenticate);
    let credentials = match is_sasl {
        true if exchange.key() != MECHANISM.as_bytes() => None,
        // The first field names a user to act for. It is ignored, as in memcached.
        true => split_at(0, exchange.value()).and_then(|(_, rest)| split_at(0, rest)),
        false => split_at(b' ', exchange.value()),
    };
    let (name, password) = credentials.ok_or(NOT_LOGGED_IN)?;
    let name = if name.is_empty() { DEFAULT_USER.as_bytes() } else { name };
    let user = node.log_in(name, password, &state.record.address).map_err(|error| {
        Failure::text(match error {
            LoginError::Wrong => "WRONGPASS the user or password is wrong, or the user is disabled",
            LoginError::Throttled => "WRONGPASS too many failed logins: retry later",
        })
    })?;
    state.log_in(user)?;
    if is_sasl {
        exchange.message("Authenticated", out);
    } else {
        exchange.status(Status::Done(0), out);
    }
    Ok(())
}

fn split_at(separator: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|&byte| byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}
