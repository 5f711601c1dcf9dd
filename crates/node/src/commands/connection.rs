//! Connection commands: handshake, authentication, database selection and reset.
#![expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]

pub(super) mod client;
mod client_filter;
pub(super) mod pubsub;
pub(super) mod tracking;
pub(crate) mod transactions;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::limits::{DEFAULT_USER, REDIS_VERSION};
use ringhold_request::number;
use ringhold_shard::client_registry::ServerRole;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::table::CommandId;

use self::transactions::unwatch_all;
use super::{Call, CommandResult};
use crate::auth::LoginError;
use crate::databases::parse_database;
use crate::state::NodeState;

/// Maximum length of a connection name, in bytes.
const NAME_LEN_MAX: usize = 256;

const WRONG_PASSWORD: Failure =
    Failure::text("WRONGPASS invalid username-password pair or user is disabled.");

/// `PING [message]`
pub(super) fn ping(call: &mut Call<'_, '_>) -> CommandResult {
    let message = call.args.get(1);
    match call.args.len() {
        1 | 2 if call.state.is_in_subscribed_mode() => {
            call.reply().array(2);
            call.reply().bulk(b"pong");
            call.reply().bulk(message);
        }
        // Scripts wait for a start with `PING`.
        1 | 2 if call.node.loading.is_local() && !call.access.is_holding() => {
            return Err(Failure::text(crate::loading::LOADING));
        }
        1 => call.reply().simple("PONG"),
        2 => call.reply().bulk(message),
        _ => return Err(Failure::text("ERR wrong number of arguments for 'ping' command")),
    }
    Ok(())
}

/// `ECHO message`
pub(super) fn echo(call: &mut Call<'_, '_>) -> CommandResult {
    let message = call.args.get(1);
    call.reply().bulk(message);
    Ok(())
}

/// `QUIT`: the connection closes after the reply.
pub(super) fn quit(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply().ok();
    Ok(())
}

/// `RESET`: restores the connection's initial state, except for its ID and library information.
pub(super) fn reset(call: &mut Call<'_, '_>) -> CommandResult {
    unwatch_all(call.state, call.access);
    call.state.end_messaging(&call.node.broker);
    call.state.reset();
    call.state.refresh_user(call.node);
    call.reply().simple("RESET");
    Ok(())
}

/// `SELECT database`
pub(super) fn select(call: &mut Call<'_, '_>) -> CommandResult {
    if call.state.is_cluster_view && call.integer(1)? != 0 {
        return Err(Failure::text("ERR SELECT is not allowed in cluster mode"));
    }
    let database = parse_database(call.args.get(1))?;
    call.state.namespace = call.state.login.bound().unwrap_or(database);
    call.reply().ok();
    Ok(())
}

/// `AUTH [username] password`
pub(super) fn auth(call: &mut Call<'_, '_>) -> CommandResult {
    let (user, password) = match call.args.len() {
        2 => (DEFAULT_USER.as_bytes(), call.args.get(1)),
        3 => (call.args.get(1), call.args.get(2)),
        _ => return Err(Failure::SYNTAX),
    };
    if call.args.len() == 2 && call.node.users.is_default_open() {
        return Err(Failure::text(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        ));
    }
    log_in(user, password, call)?;
    call.reply().ok();
    Ok(())
}

fn log_in(name: &[u8], password: &[u8], call: &mut Call<'_, '_>) -> CommandResult {
    let user = call.node.log_in(name, password, &call.state.record.address);
    let user = user.map_err(|error| match error {
        LoginError::Wrong => WRONG_PASSWORD,
        LoginError::Throttled => Failure::text("ERR too many failed logins: retry later"),
    })?;
    // A transaction keeps the user for whom it was authorized.
    if call.access.is_holding() { Ok(()) } else { call.state.log_in(user) }
}

/// Returns the name under which a command tries to log in.
pub(super) fn login_name(id: CommandId, args: Args<'_>) -> Option<&[u8]> {
    if id == CommandId::Hello {
        return parse_hello(args).ok()?.credentials.map(|(name, _)| name);
    }
    (id == CommandId::Auth)
        .then(|| if args.len() == 2 { DEFAULT_USER.as_bytes() } else { args.get(1) })
}

/// The valid arguments of a `HELLO`.
#[derive(Default)]
struct Hello<'a> {
    protocol: Option<Protocol>,
    /// The user name and password.
    credentials: Option<(&'a [u8], &'a [u8])>,
    name: Option<Box<str>>,
}

fn parse_hello(args: Args<'_>) -> Result<Hello<'_>, Failure> {
    let mut hello = Hello::default();
    if args.len() > 1 {
        hello.protocol = Some(match number::parse_i64(args.get(1)) {
            Some(2) => Protocol::Two,
            Some(3) => Protocol::Three,
            Some(_) => return Err(Failure::text("NOPROTO unsupported protocol version")),
            None => {
                return Err(Failure::text(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        });
    }
    let mut idx = 2;
    while idx < args.len() {
        let (arg, left) = (args.get(idx), args.len() - idx - 1);
        if arg.eq_ignore_ascii_case(b"auth") && left >= 2 {
            hello.credentials = Some((args.get(idx + 1), args.get(idx + 2)));
            idx += 3;
        } else if arg.eq_ignore_ascii_case(b"setname") && left >= 1 {
            hello.name = Some(valid_name(args.get(idx + 1))?);
            idx += 2;
        } else {
            let arg = String::from_utf8_lossy(arg).into_owned();
            return Err(Failure::owned(format!("ERR Syntax error in HELLO option '{arg}'")));
        }
    }
    Ok(hello)
}

/// Returns whether a `HELLO` of an authenticated client succeeds and selects a protocol version.
pub(crate) fn changes_protocol(args: Args<'_>, node: &NodeState) -> bool {
    let is_valid = |(name, password)| node.users.verify(name, password).is_some();
    parse_hello(args).is_ok_and(|it| it.protocol.is_some() && it.credentials.is_none_or(is_valid))
}

/// `HELLO [version [AUTH username password] [SETNAME name]]`
pub(super) fn hello(call: &mut Call<'_, '_>) -> CommandResult {
    let Hello { protocol, credentials, name } = parse_hello(call.args)?;
    let protocol = protocol.unwrap_or(call.state.protocol);
    if let Some((user, password)) = credentials {
        log_in(user, password, call)?;
    }
    if !call.state.is_authenticated {
        return Err(Failure::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    call.state.protocol = protocol;
    if let Some(name) = name {
        call.state.record.rename(|names| names.name = name);
    }
    let id = i64::try_from(call.state.record.id).unwrap_or(i64::MAX);
    let mode = call.state.mode();
    let role = if super::server::sentinel::reported_role(call) == ServerRole::Replica {
        "replica"
    } else {
        "master"
    };
    let zone = super::server::cluster::availability_zone(call.node);
    let mut reply = call.reply();
    reply.map(7 + usize::from(zone.is_some()));
    for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if protocol == Protocol::Three { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(id);
    for (field, value) in [("mode", mode), ("role", role)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.array(0);
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
    Ok(())
}

/// Validates a client-supplied name. Spaces and non-printable characters are rejected because they
/// would break the output of `CLIENT LIST`.
pub(super) fn valid_name(name: &[u8]) -> Result<Box<str>, Failure> {
    let is_valid = name.len() <= NAME_LEN_MAX && name.iter().all(u8::is_ascii_graphic);
    let name = std::str::from_utf8(name).ok().filter(|_| is_valid);
    name.map(Box::from).ok_or(Failure::text(
        "ERR Client names cannot contain spaces, newlines or special characters.",
    ))
}
