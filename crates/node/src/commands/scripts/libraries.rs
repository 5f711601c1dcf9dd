//! `FUNCTION`. A [proposal](crate::commands::server::proposal) has carried out the subcommands that
//! [change](super::library_change) libraries before they arrive here.

use ringhold_cluster::map::libraries::{Function, Library};
use ringhold_request::error::Failure;
use ringhold_request::glob::Pattern;
use ringhold_script::{FUNCTION_FLAGS, library_name};
use ringhold_wire::rdb;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use crate::commands::server::command::help;
use crate::commands::server::proposal::IN_TRANSACTION;
use crate::commands::{Call, CommandResult, ECHO_LEN_MAX};

const ENGINE: &[u8] = b"LUA";

/// `FUNCTION DELETE | DUMP | FLUSH | HELP | KILL | LIST | LOAD | RESTORE | STATS`
pub(crate) fn function(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    match args.get(1).to_ascii_lowercase().as_slice() {
        b"load" => {
            call.state.changed_count.take().ok_or(IN_TRANSACTION)?;
            call.reply().bulk(library_name(args.get(args.len() - 1))?.as_bytes());
        }
        b"delete" | b"flush" | b"restore" => {
            call.state.changed_count.take().ok_or(IN_TRANSACTION)?;
            call.reply().ok();
        }
        b"dump" => {
            let table = call.node.functions.table();
            let sources = table.libraries.values().map(|library| &*library.source);
            call.reply().bulk(&rdb::libraries::encode(sources));
        }
        b"list" => list(call)?,
        b"stats" => stats(call),
        b"kill" => super::kill(call)?,
        _ => help(call, CommandId::Function),
    }
    Ok(())
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn list(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, mut pattern, mut has_code) = (call.args, None, false);
    let mut idxs = 2..args.len();
    while let Some(idx) = idxs.next() {
        if args.is(idx, "withcode") && !has_code {
            has_code = true;
        } else if args.is(idx, "libraryname") && pattern.is_none() {
            let idx =
                idxs.next().ok_or(Failure::text("ERR library name argument was not given"))?;
            pattern = Some(args.get(idx).to_ascii_lowercase());
        } else {
            return Err(Failure::owned(format!("ERR Unknown argument {}", echo(args.get(idx)))));
        }
    }
    let (pattern, table) = (pattern.as_deref().unwrap_or(b"*"), call.node.functions.table());
    let pattern = Pattern::new(pattern)?;
    let is_listed = |name: &str| pattern.matches(name.to_ascii_lowercase().as_bytes());
    let listed: Vec<_> = table.libraries.iter().filter(|(name, _)| is_listed(name)).collect();
    let mut reply = call.reply();
    reply.array(listed.len());
    for (name, Library { source, functions }) in listed {
        reply.map(3 + usize::from(has_code));
        for text in [b"library_name", name.as_bytes(), b"engine", ENGINE, b"functions"] {
            reply.bulk(text);
        }
        reply.array(functions.len());
        functions.iter().for_each(|function| write_function(function, &mut reply));
        if has_code {
            reply.bulk(b"library_code");
            reply.bulk(source);
        }
    }
    Ok(())
}

fn write_function(Function { name, description, flags }: &Function, reply: &mut Encoder<'_>) {
    reply.map(3);
    [b"name", name.as_bytes(), b"description"].into_iter().for_each(|text| reply.bulk(text));
    match description {
        Some(text) => reply.bulk(text),
        None => reply.null(),
    }
    reply.bulk(b"flags");
    let names = FUNCTION_FLAGS.iter().enumerate().filter(|(bit, _)| flags >> bit & 1 == 1);
    reply.set(names.clone().count());
    names.for_each(|(_, name)| reply.simple(name));
}

/// `FUNCTION STATS`, with the call that has been running longest on this node.
fn stats(call: &mut Call<'_, '_>) {
    let (table, now) = (call.node.functions.table(), call.now.instant);
    let (running, mut reply) = (call.node.scripts.oldest_call(), call.reply());
    reply.map(2);
    reply.bulk(b"running_script");
    if let Some(running) = running {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(running.args().nth(1).unwrap_or_default());
        reply.bulk(b"command");
        reply.array(running.args().count());
        running.args().for_each(|arg| reply.bulk(arg));
        reply.bulk(b"duration_ms");
        reply.unsigned(now.since(running.since).as_millis().try_into().unwrap_or(u64::MAX));
    } else {
        reply.null();
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(ENGINE);
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.unsigned(table.libraries.len() as u64);
    reply.bulk(b"functions_count");
    reply.unsigned(table.libraries.values().map(|it| it.functions.len() as u64).sum());
}

/// Returns the start of an argument, for an error message.
pub(super) fn echo(arg: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&arg[..arg.len().min(ECHO_LEN_MAX)])
}
