//! Connection commands: handshake, authentication, database selection and reset.
#![expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]

use ringhold_wire::resp::Protocol;

use super::transactions::unwatch_all;
use super::{Call, CommandResult};
use crate::args::Args;
use crate::auth::DEFAULT_USER;
use crate::error::Failure;
use crate::number;
use crate::shard::access::ShardLocks;
use crate::state::NodeState;

/// The Redis version that the node reports and whose behavior clients can rely on.
pub(crate) const REDIS_VERSION: &str = "7.2.5";

/// Maximum length of a connection name, in bytes.
const NAME_LEN_MAX: usize = 256;

const WRONG_PASSWORD: Failure =
    Failure::text("WRONGPASS invalid username-password pair or user is disabled.");

/// `PING [message]`
pub(super) fn ping<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> CommandResult {
    let message = call.args.get(1);
    match call.args.len() {
        1 => call.reply().simple("PONG"),
        2 => call.reply().bulk(message),
        _ => return Err(Failure::text("ERR wrong number of arguments for 'ping' command")),
    }
    Ok(())
}

/// `ECHO message`
pub(super) fn echo<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> CommandResult {
    let message = call.args.get(1);
    call.reply().bulk(message);
    Ok(())
}

/// `QUIT`: the connection closes after the reply.
pub(super) fn quit<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> CommandResult {
    call.reply().ok();
    Ok(())
}

/// `RESET`: restores the connection's initial state, except for its ID and library information.
pub(super) fn reset<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> CommandResult {
    unwatch_all(call.session, call.access);
    call.session.reset();
    call.reply().simple("RESET");
    Ok(())
}

/// `SELECT database`
pub(super) fn select<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> CommandResult {
    if call.session.is_cluster_view && call.integer(1)? != 0 {
        return Err(Failure::text("ERR SELECT is not allowed in cluster mode"));
    }
    call.session.namespace = super::parse_database(call.args.get(1))?;
    call.reply().ok();
    Ok(())
}

/// `AUTH [username] password`
pub(super) fn auth<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> CommandResult {
    let (user, password) = match call.args.len() {
        2 => (DEFAULT_USER, call.args.get(1)),
        3 => (call.args.get(1), call.args.get(2)),
        _ => return Err(Failure::SYNTAX),
    };
    if call.args.len() == 2 && !call.node.passwords.are_required() {
        return Err(Failure::text(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        ));
    }
    check_password(call.node, user, password)?;
    call.session.is_authenticated = true;
    call.reply().ok();
    Ok(())
}

fn check_password(node: &NodeState, user: &[u8], password: &[u8]) -> CommandResult {
    let is_valid = !node.passwords.are_required() || node.passwords.accept(password);
    if user == DEFAULT_USER && is_valid { Ok(()) } else { Err(WRONG_PASSWORD) }
}

/// The valid arguments of a `HELLO`.
#[derive(Default)]
struct Hello {
    protocol: Option<Protocol>,
    /// Whether it has a correct password.
    has_password: bool,
    name: Option<Box<str>>,
}

fn parse_hello(args: Args<'_>, node: &NodeState) -> Result<Hello, Failure> {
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
            check_password(node, args.get(idx + 1), args.get(idx + 2))?;
            hello.has_password = true;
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
    parse_hello(args, node).is_ok_and(|hello| hello.protocol.is_some())
}

/// `HELLO [version [AUTH username password] [SETNAME name]]`
pub(super) fn hello<C: ShardLocks>(call: &mut Call<'_, '_, C>) -> CommandResult {
    let Hello { protocol, has_password, name } = parse_hello(call.args, call.node)?;
    let protocol = protocol.unwrap_or(call.session.protocol);
    call.session.is_authenticated |= has_password;
    if !call.session.is_authenticated {
        return Err(Failure::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    call.session.protocol = protocol;
    if let Some(name) = name {
        call.session.record.rename(|names| names.name = name);
    }
    let id = i64::try_from(call.session.record.id).unwrap_or(i64::MAX);
    let mode = if call.session.is_cluster_view { "cluster" } else { "standalone" };
    let mut reply = call.reply();
    reply.map(7);
    for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if protocol == Protocol::Three { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(id);
    for (field, value) in [("mode", mode), ("role", "master")] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.array(0);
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
