//! `COMMAND`: exposes the command table to cluster-aware clients and shells.

use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::glob::Pattern;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::syntax::{
    Argument, Kind, {self},
};
use ringhold_wire::resp::table::{COMMANDS, Command, CommandId, KeySpec, find};

use crate::commands::{Call, CommandResult};

/// `COMMAND [COUNT | INFO | DOCS | LIST | GETKEYS | GETKEYSANDFLAGS | HELP]`
pub(crate) fn command(call: &mut Call<'_, '_>) -> CommandResult {
    let sub = call.args.get(1).to_ascii_lowercase();
    match sub.as_slice() {
        b"" => info_of_all(call),
        b"count" => {
            let count = i64::try_from(enabled(call).count()).unwrap_or(0);
            call.reply().integer(count);
        }
        b"info" => return info(call),
        b"docs" => return docs(call),
        b"list" => return list(call),
        b"getkeys" => return keys(call, false),
        b"getkeysandflags" => return keys(call, true),
        _ => help(call, CommandId::Command),
    }
    Ok(())
}

/// Appends the `HELP` reply of a command: the syntax and summary of each subcommand.
pub(crate) fn help(call: &mut Call<'_, '_>, id: CommandId) {
    let command = id.command();
    let mut reply = call.reply();
    reply.array(1 + 2 * command.subcommands.len());
    reply.simple(&format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        command.name.to_uppercase()
    ));
    for sub in command.subcommands {
        let syntax = sub.syntax;
        reply.simple(format!("{} {syntax}", sub.short_name().to_uppercase()).trim_end());
        reply.simple(&format!("    {}", sub.summary));
    }
}

fn enabled<'a>(call: &'a Call<'_, '_>) -> impl Iterator<Item = &'static Command> + use<'a> {
    COMMANDS.iter().filter(|command| !call.node.disabled_commands.has(command.id))
}

/// Looks up an enabled command by `name`, which may have the form `command|subcommand`.
fn find_enabled(call: &Call<'_, '_>, name: &[u8]) -> Option<&'static Command> {
    let (name, sub) = match name.iter().position(|byte| *byte == b'|') {
        Some(bar) => (&name[..bar], Some(&name[bar + 1..])),
        None => (name, None),
    };
    let command = find(name).filter(|id| !call.node.disabled_commands.has(*id))?.command();
    match sub {
        Some(sub) => command.subcommand(sub),
        None => Some(command),
    }
}

fn info_of_all(call: &mut Call<'_, '_>) {
    let all: Vec<_> = enabled(call).collect();
    let mut reply = call.reply();
    reply.array(all.len());
    all.iter().for_each(|command| describe(command, &mut reply));
}

fn info(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len() == 2 {
        info_of_all(call);
        return Ok(());
    }
    let (start, requested) = (call.out.bytes.len(), call.args.len() - 2);
    call.reply().array(requested);
    for idx in 2..call.args.len() {
        match find_enabled(call, call.args.get(idx)) {
            Some(command) => describe(command, &mut call.reply()),
            None => call.reply().null(),
        }
        call.check_reply(start)?;
    }
    Ok(())
}

/// Appends the ten-element `COMMAND INFO` entry of a command.
fn describe(command: &Command, reply: &mut Encoder<'_>) {
    let [first, last, step] = key_positions(command.keys);
    reply.array(10);
    reply.bulk(command.name.as_bytes());
    reply.integer(i64::from(command.arity));
    let flags: Vec<_> = command.flags.names().collect();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.simple(flag));
    [first, last, step].into_iter().for_each(|position| reply.integer(position));
    let categories: Vec<_> = command.categories().collect();
    reply.set(categories.len());
    categories.iter().for_each(|category| reply.simple(category));
    reply.set(command.tips.len());
    command.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    reply.set(command.keys.len());
    command.keys.iter().for_each(|spec| describe_keys(spec, reply));
    reply.set(command.subcommands.len());
    command.subcommands.iter().for_each(|sub| describe(sub, reply));
}

/// Returns the first key position, the last key position and the step, combined over all key
/// specifications.
fn key_positions(keys: &[KeySpec]) -> [i64; 3] {
    let signed = |position: usize| i64::try_from(position).unwrap_or(0);
    match (keys.first(), keys.iter().rfind(|spec| !spec.is_counted)) {
        (Some(first), Some(last)) if !first.is_counted && !first.follows_streams => {
            let end = if last.last < 0 {
                i64::from(last.last)
            } else {
                signed(last.first) + i64::from(last.last)
            };
            [signed(first.first), end, signed(first.step)]
        }
        _ => [0, 0, 0],
    }
}

fn describe_keys(spec: &KeySpec, reply: &mut Encoder<'_>) {
    let field = |reply: &mut Encoder<'_>, name: &str, number: i64| {
        reply.bulk(name.as_bytes());
        reply.integer(number);
    };
    let signed = |position: usize| i64::try_from(position).unwrap_or(0);
    reply.map(3 + usize::from(spec.notes.is_some()));
    if let Some(notes) = spec.notes {
        reply.bulk(b"notes");
        reply.bulk(notes.as_bytes());
    }
    reply.bulk(b"flags");
    reply.set(spec.access.len());
    spec.access.iter().for_each(|flag| reply.simple(flag));
    reply.bulk(b"begin_search");
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(if spec.follows_streams { b"keyword" } else { b"index" });
    reply.bulk(b"spec");
    if spec.follows_streams {
        reply.map(2);
        reply.bulk(b"keyword");
        reply.bulk(b"STREAMS");
        field(reply, "startfrom", signed(spec.first));
    } else {
        reply.map(1);
        field(reply, "index", signed(spec.first));
    }
    reply.bulk(b"find_keys");
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(if spec.is_counted { b"keynum" } else { b"range" });
    reply.bulk(b"spec");
    reply.map(3);
    if spec.is_counted {
        field(reply, "keynumidx", 0);
        field(reply, "firstkey", 1);
        return field(reply, "keystep", signed(spec.step));
    }
    field(reply, "lastkey", i64::from(spec.last));
    field(reply, "keystep", signed(spec.step));
    field(reply, "limit", if spec.follows_streams { 2 } else { 0 });
}

fn docs(call: &mut Call<'_, '_>) -> CommandResult {
    let requested: Vec<_> = if call.args.len() == 2 {
        enabled(call).collect()
    } else {
        (2..call.args.len()).filter_map(|idx| find_enabled(call, call.args.get(idx))).collect()
    };
    let start = call.out.bytes.len();
    call.reply().map(requested.len());
    for command in requested {
        document(command, &mut call.reply());
        call.check_reply(start)?;
    }
    Ok(())
}

fn document(command: &Command, reply: &mut Encoder<'_>) {
    let arguments = syntax::parse(command.syntax);
    reply.bulk(command.name.as_bytes());
    let lists = [!arguments.is_empty(), !command.subcommands.is_empty()];
    reply.map(4 + lists.iter().filter(|is_present| **is_present).count());
    for (field, text) in [
        ("summary", command.summary),
        ("since", command.since),
        ("group", command.group.name()),
        ("complexity", command.complexity),
    ] {
        reply.bulk(field.as_bytes());
        reply.bulk(text.as_bytes());
    }
    if !arguments.is_empty() {
        reply.bulk(b"arguments");
        document_arguments(&arguments, &mut (0..command.keys.len()), reply);
    }
    if !command.subcommands.is_empty() {
        reply.bulk(b"subcommands");
        reply.map(command.subcommands.len());
        command.subcommands.iter().for_each(|sub| document(sub, reply));
    }
}

/// Appends the argument descriptions in the format of Redis 7.2. `specs` holds the indices of the
/// key specifications not yet assigned to an argument.
fn document_arguments(arguments: &[Argument], specs: &mut Range<usize>, reply: &mut Encoder<'_>) {
    reply.array(arguments.len());
    for argument in arguments {
        let is_group = !argument.parts.is_empty();
        let flags = [(argument.is_optional, "optional"), (argument.is_multiple, "multiple")];
        let flags: Vec<&str> =
            flags.iter().filter(|(is_set, _)| *is_set).map(|row| row.1).collect();
        let spec = if argument.kind == Kind::Key { specs.next() } else { None };
        let texts = [
            ("name", Some(argument.name.as_str())),
            ("type", Some(argument.kind.name())),
            ("display_text", (!is_group).then_some(argument.name.as_str())),
            ("token", argument.token),
        ];
        let texts = texts.iter().filter_map(|(field, text)| Some((field, (*text)?)));
        let others = [spec.is_some(), !flags.is_empty(), is_group];
        reply.map(texts.clone().count() + others.iter().filter(|is_present| **is_present).count());
        for (field, text) in texts {
            reply.bulk(field.as_bytes());
            reply.bulk(text.as_bytes());
        }
        if let Some(spec) = spec {
            reply.bulk(b"key_spec_index");
            reply.integer(i64::try_from(spec).unwrap_or(0));
        }
        if !flags.is_empty() {
            reply.bulk(b"flags");
            reply.set(flags.len());
            flags.iter().for_each(|flag| reply.simple(flag));
        }
        if is_group {
            reply.bulk(b"arguments");
            document_arguments(&argument.parts, specs, reply);
        }
    }
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn list(call: &mut Call<'_, '_>) -> CommandResult {
    let filter = match call.args.len() {
        2 => None,
        5 if call.args.is(2, "filterby") => Some((call.args.get(3), call.args.get(4))),
        _ => return Err(Failure::SYNTAX),
    };
    let mut names: Vec<&Command> = Vec::new();
    for command in enabled(call) {
        names.extend(std::iter::once(command).chain(command.subcommands));
    }
    if let Some((kind, arg)) = filter {
        let kind = kind.to_ascii_lowercase();
        match kind.as_slice() {
            b"module" => names.clear(),
            b"aclcat" => names.retain(|command| {
                command
                    .categories()
                    .any(|category| category.as_bytes()[1..].eq_ignore_ascii_case(arg))
            }),
            b"pattern" => {
                let text = arg.to_ascii_lowercase();
                let pattern = Pattern::new(&text)?;
                names.retain(|command| pattern.matches(command.name.as_bytes()));
            }
            _ => return Err(Failure::SYNTAX),
        }
    }
    // As in Redis, the reply is an array in both RESP2 and RESP3.
    let mut reply = call.reply();
    reply.array(names.len());
    names.iter().for_each(|command| reply.bulk(command.name.as_bytes()));
    Ok(())
}

/// `COMMAND GETKEYS command [argument …]`. Includes each key's access flags if `are_flags_wanted`.
fn keys(call: &mut Call<'_, '_>, are_flags_wanted: bool) -> CommandResult {
    let requested: Args<'_> = call.args.from(2);
    let command = find_enabled(call, requested.get(0))
        .ok_or(Failure::text("ERR Invalid command specified"))?;
    let command = command.subcommand(requested.get(1)).unwrap_or(command);
    if command.keys.is_empty() {
        return Err(Failure::text("ERR The command has no key arguments"));
    }
    if !command.accepts_arity(requested.len()) {
        return Err(Failure::text("ERR Invalid number of arguments specified for command"));
    }
    let key_idxs: Vec<usize> = requested.key_idxs(command).collect();
    if key_idxs.is_empty() && !command.id.runs_script() {
        return Err(Failure::text("ERR Invalid arguments specified for command"));
    }
    let access = |arg: usize| {
        // As in Redis, the flags of `SET` depend on its arguments: it reads only with `GET`.
        let is_get = |idx: usize| requested.is(idx, "get");
        if command.id == CommandId::Set {
            let does_read = (3..requested.len()).any(is_get);
            return if does_read { &["RW", "access", "update"][..] } else { &["OW", "update"] };
        }
        if command.id.has_store_option() && arg > 1 {
            return &["OW", "update"];
        }
        command.keys.iter().rfind(|spec| spec.first <= arg).map_or(&[][..], |spec| spec.access)
    };
    let mut reply = call.reply();
    reply.array(key_idxs.len());
    for arg in key_idxs {
        if are_flags_wanted {
            reply.array(2);
        }
        reply.bulk(requested.get(arg));
        if are_flags_wanted {
            reply.set(access(arg).len());
            access(arg).iter().for_each(|flag| reply.simple(flag));
        }
    }
    Ok(())
}
