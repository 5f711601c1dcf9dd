//! `ACL`. A [`super::proposal`] has carried out `SETUSER` and `DELUSER` before they arrive here.

use std::sync::Arc;

use ringhold_request::error::Failure;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_shard::client_registry::ClientEntry;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{CommandId, find};

use super::command;
use crate::auth::denials::Entry;
use crate::auth::{CATEGORIES, Permission, User};
use crate::commands::connection::client;
use crate::commands::{Call, CommandResult};
use crate::connection::ConnectionState;
use crate::connection::login::Login;

const IN_TRANSACTION: Failure = Failure::text("ERR users cannot be changed inside a transaction");

/// `ACL subcommand`
pub(crate) fn acl(call: &mut Call<'_, '_>) -> CommandResult {
    let users = &call.node.users;
    match call.args.get(1).to_ascii_lowercase().as_slice() {
        b"setuser" => {
            call.state.changed_count.take().ok_or(IN_TRANSACTION)?;
            call.reply().ok();
        }
        b"deluser" => {
            let count = call.state.changed_count.take().ok_or(IN_TRANSACTION)?;
            call.reply().unsigned(count as u64);
        }
        b"getuser" => match users.get(call.args.get(2)) {
            Some(user) => write_user(&user, &mut call.reply()),
            None => call.reply().null(),
        },
        b"list" => {
            let line = |user: &Arc<User>| format!("user {} {}", user.name, user.rules());
            write_list(users.table().values().map(line), &mut call.reply());
        }
        b"users" => write_list(users.table().keys(), &mut call.reply()),
        b"whoami" => {
            let name = call.state.login.user().map_or(DEFAULT_USER, User::name).to_owned();
            call.reply().bulk(name.as_bytes());
        }
        b"cat" => categories(call)?,
        b"dryrun" => dry_run(call)?,
        b"genpass" => generate_password(call)?,
        b"log" => log(call)?,
        b"load" => {
            let host =
                users.host.get().filter(|_| !call.access.is_holding()).ok_or(IN_TRANSACTION)?;
            host.reload().map_err(|reason| Failure::owned(format!("ERR {reason}")))?;
            client::check_broadcast(call)?;
            call.reply().ok();
        }
        b"save" => {
            return Err(Failure::text(
                "ERR there is nothing to save: ACL SETUSER stores users in the cluster's metadata, \
                 which --data-dir keeps on disk, and --acl-file is never written",
            ));
        }
        _ => command::help(call, CommandId::Acl),
    }
    Ok(())
}

/// `CLUSTER AS-USER name rules`: restricts the scripts of a forwarded request. It has no reply.
pub(crate) fn as_user(call: &mut Call<'_, '_>) {
    let [name, rules] = [2, 3].map(|idx| String::from_utf8_lossy(call.args.get(idx)));
    let known = call.node.users.get(name.as_bytes());
    let same = known.filter(|user| user.restrictions.as_deref() == Some(&rules));
    let parse = || Arc::new(User::from_stored(&name, &rules).resolve(&call.node.namespaces));
    call.state.login = Login::trusted(Some(same.unwrap_or_else(parse)));
}

fn write_list(texts: impl IntoIterator<Item: AsRef<str>>, reply: &mut Encoder<'_>) {
    let texts = Vec::from_iter(texts);
    reply.array(texts.len());
    texts.iter().for_each(|text| reply.bulk(text.as_ref().as_bytes()));
}

fn write_fields(fields: &[(&str, impl AsRef<str>)], reply: &mut Encoder<'_>) {
    for (name, text) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_ref().as_bytes());
    }
}

fn write_user(user: &User, reply: &mut Encoder<'_>) {
    let mut fields = Vec::from(user.selectors[0].fields());
    fields.extend(user.bound.iter().map(|bound| ("bind", bound.name.clone())));
    reply.map(3 + fields.len());
    reply.bulk(b"flags");
    let state = if user.is_enabled { "on" } else { "off" };
    write_list([state].into_iter().chain(user.passwords.is_none().then_some("nopass")), reply);
    reply.bulk(b"passwords");
    write_list(user.passwords.iter().flat_map(|passwords| passwords.hex_digests()), reply);
    write_fields(&fields, reply);
    reply.bulk(b"selectors");
    reply.array(user.selectors.len() - 1);
    for selector in &user.selectors[1..] {
        let fields = selector.fields();
        reply.map(fields.len());
        write_fields(&fields, reply);
    }
}

/// `ACL CAT [category]`
fn categories(call: &mut Call<'_, '_>) -> CommandResult {
    match (call.args.len(), CATEGORIES.iter().find(|name| call.args.is(2, name))) {
        (2, _) => write_list(CATEGORIES, &mut call.reply()),
        (3, Some(name)) => {
            write_list(Permission::in_category(name).map(Permission::name), &mut call.reply());
        }
        (3, None) => {
            return Err(Failure::owned(format!("ERR Unknown category '{}'", quoted(call, 2))));
        }
        _ => return Err(Failure::SYNTAX),
    }
    Ok(())
}

/// `ACL DRYRUN user command [arg …]`
fn dry_run(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, node) = (call.args.from(3), call.node);
    let missing =
        |what, idx| Failure::owned(format!("ERR {what} '{}' not found", quoted(call, idx)));
    let user = node.users.get(call.args.get(2)).ok_or_else(|| missing("User", 2))?;
    let id = find(args.get(0)).ok_or_else(|| missing("Command", 3))?;
    if !id.resolve(args.get(1)).accepts_arity(args.len()) {
        return Err(Failure::arity(id.resolve(args.get(1))));
    }
    let namespace = user.bound_namespace().unwrap_or(call.state.namespace);
    match user.check_command(id, args, namespace) {
        Ok(()) => call.reply().ok(),
        Err(denial) => call.reply().bulk(denial.message(&user, node).as_bytes()),
    }
    Ok(())
}

/// `ACL GENPASS [bits]`
fn generate_password(call: &mut Call<'_, '_>) -> CommandResult {
    let bits = if call.args.len() == 2 { 256 } else { call.integer(2)? };
    let (Ok(bits @ 1..=4096), ..=3) = (usize::try_from(bits), call.args.len()) else {
        return Err(Failure::text("ERR ACL GENPASS takes a number of bits from 1 to 4096"));
    };
    let random = |_| Some(hex::encode(call.node.users.host.get()?.random()?));
    let digits: Option<String> = (0..bits.div_ceil(256)).map(random).collect();
    let digits = digits.ok_or(Failure::text("ERR the system provides no random bytes"))?;
    call.reply().bulk(&digits.as_bytes()[..bits.div_ceil(4)]);
    Ok(())
}

/// `ACL LOG [count | RESET]`
fn log(call: &mut Call<'_, '_>) -> CommandResult {
    let count = match call.args.len() {
        2 => 10,
        3 if call.args.is(2, "reset") => {
            call.node.users.denials.clear();
            call.reply().ok();
            return Ok(());
        }
        3 => usize::try_from(call.integer(2)?).unwrap_or(0),
        _ => return Err(Failure::SYNTAX),
    };
    let (entries, now) = (call.node.users.denials.newest(count), call.now);
    let (now_ms, mut reply) = (call.node.clock.wall(now).unix_micros / 1000, call.reply());
    reply.array(entries.len());
    for Entry { refused, id, count, address, created_ms, updated_ms } in entries {
        // Libraries parse this like a line of `CLIENT LIST`, so it needs all fields.
        let (record, mut info) =
            (ClientEntry::new(0, address.into(), "".into(), now.unix()), String::new());
        record.rename(|names| names.user = Some(refused.user.as_str().into()));
        record.describe(now, size_of::<ConnectionState>(), &mut info);
        reply.map(10);
        reply.bulk(b"count");
        reply.unsigned(count);
        write_fields(&[("reason", refused.reason), ("context", refused.context)], &mut reply);
        write_fields(&[("object", refused.object), ("username", refused.user)], &mut reply);
        reply.bulk(b"age-seconds");
        reply.double(now_ms.saturating_sub(updated_ms) as f64 / 1000.0);
        write_fields(&[("client-info", info)], &mut reply);
        for (name, number) in [
            ("entry-id", id),
            ("timestamp-created", created_ms),
            ("timestamp-last-updated", updated_ms),
        ] {
            reply.bulk(name.as_bytes());
            reply.unsigned(number);
        }
    }
    Ok(())
}

fn quoted(call: &Call<'_, '_>, idx: usize) -> String {
    let arg = call.args.get(idx);
    arg[..arg.len().min(crate::commands::ECHO_LEN_MAX)].escape_ascii().to_string()
}
