//! `IMPORT`: the steps of `ringhold import --follow` and `ringhold cutover`. All but `ATTACH` are
//! [proposals](super::proposal).

use std::collections::BTreeSet;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::imports::{IMPORTS_MAX, Import, Imports, Phase, Step};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::number::parse_u64;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::resp::table::CommandId;

use super::proposal::IN_TRANSACTION;
use crate::auth::{KeyAccess, Permission, Target, User};
use crate::commands::{Call, CommandResult};
use crate::connection::ConnectionState;
use crate::databases::parse_database;

/// Maximum length of the name of a source, in bytes.
const SOURCE_LEN_MAX: usize = 256;

/// `IMPORT BEGIN | ATTACH | CUTOVER | STOP | END | HELP`
pub(crate) fn import(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.is(1, "help") {
        super::command::help(call, CommandId::Import);
        return Ok(());
    } else if call.args.is(1, "attach") {
        let id = id_of(call.args)?;
        check_access(
            call.node.users.imports.all().by_id.get(&id),
            call.args,
            call.state.login.user(),
        )?;
        call.state.login.attach(call.node.users.imports.attach(id));
    } else {
        call.state.changed_count.take().ok_or(IN_TRANSACTION)?;
    }
    call.reply().ok();
    Ok(())
}

/// Returns the imports that `map` must have after a command.
pub(super) fn plan(args: Args<'_>, state: &ConnectionState, map: &Map) -> Result<Imports, Failure> {
    let (id, user) = (id_of(args)?, state.login.user());
    let step = match args.get(1).to_ascii_lowercase().as_slice() {
        b"begin" => {
            let phase = first_phase(id, state.login.import, map.imports())?;
            Step::Begin(with_tenant(parse(args, user, phase)?, user, map.imports()))
        }
        b"cutover" => Step::Advance(Phase::Ending),
        b"stop" => Step::Advance(Phase::Stopped),
        _ => Step::End,
    };
    let after = map.imports().after(id, step);
    check_access(after.by_id.get(&id).or_else(|| map.imports().by_id.get(&id)), args, user)?;
    // An import that starts over deletes the keys that it did not find at first.
    let overlaps = |other| after.by_id.get(&id).is_some_and(|own| overlap(own, other));
    if let Some((_, other)) = after.by_id.iter().find(|it| *it.0 != id && overlaps(it.1)) {
        return Err(Failure::owned(format!(
            "ERR the import from {} has one of these databases: end it with `ringhold cutover`, or \
             choose others with --db",
            other.source
        )));
    }
    if after.by_id.len() > IMPORTS_MAX {
        return Err(Failure::owned(format!(
            "ERR the cluster has {IMPORTS_MAX} imports: end some with `ringhold cutover`"
        )));
    }
    Ok(after)
}

/// Returns the phase in which import `id` begins: that of the `attached` one, which it continues.
fn first_phase(id: u64, attached: Option<u64>, imports: &Imports) -> Result<Phase, Failure> {
    let Some(attached) = attached.filter(|_| !imports.by_id.contains_key(&id)) else {
        return Ok(Phase::Following);
    };
    let phase = imports.by_id.get(&attached).map(|it| it.phase).filter(|it| *it != Phase::Stopped);
    phase.ok_or(Failure::text("ERR the import of this connection has ended: use a new connection"))
}

/// Adds the name of a user who is limited to some databases to the source, so that the
/// `ringhold cutover` of others can leave the import alone.
fn with_tenant(mut import: Import, user: Option<&User>, imports: &Imports) -> Import {
    let is_tenant =
        |user: &&User| (0..DATABASES).any(|it| !may_import(user, b"begin", NamespaceId(it)));
    // A run replaces only an earlier one whose source is equal.
    let is_rerun =
        imports.by_id.values().any(|it| it.source == import.source && overlap(it, &import));
    if let Some(user) = user.filter(is_tenant).filter(|_| !is_rerun) {
        import.source = format!("{}{}", import.source, tenant_suffix(user)).into();
    }
    import
}

fn tenant_suffix(user: &User) -> String {
    format!(" (user {})", user.name)
}

fn overlap(one: &Import, other: &Import) -> bool {
    one.namespaces.iter().any(|it| other.namespaces.contains(it))
}

/// Returns the fields of `INFO imports`, with the user's databases as the client numbers them.
pub(super) fn describe(call: &Call<'_, '_>) -> Vec<(String, String)> {
    let (bound, user) = (call.state.login.bound(), call.state.login.user());
    let own_suffix = user.map(tenant_suffix).unwrap_or_default();
    let info = Permission::of(CommandId::Info, b"");
    let is_visible = |id| user.is_none_or(|it| it.check(info, Target::Namespace(id)).is_ok());
    let name_of = |id: &NamespaceId| match bound {
        Some(bound) => (bound == *id).then(|| "0".to_owned()),
        None => is_visible(*id).then(|| id.0.to_string()),
    };
    let field = |(id, Import { source, namespaces, phase })| {
        let databases = Vec::from_iter(namespaces.iter().filter_map(name_of)).join("+");
        let state = match phase {
            Phase::Following => "following",
            Phase::Ending => "ending",
            Phase::Stopped => "stopped",
        };
        let source = source.strip_suffix(&own_suffix).unwrap_or(&source);
        let value = format!("state={state},databases={databases},source={source}");
        (!databases.is_empty()).then(|| (format!("import_{id}"), value))
    };
    let mut fields =
        Vec::from_iter(call.node.users.imports.all().by_id.into_iter().filter_map(field));
    let view = call.node.latest_view.get();
    for (id, phase) in view.iter().flat_map(|view| view.map.ended_imports()) {
        let outcome = if phase == Phase::Stopped { "abandoned" } else { "completed" };
        fields.extend(name_of(&id).map(|name| (format!("last_import_db{name}"), outcome.into())));
    }
    fields
}

fn id_of(args: Args<'_>) -> Result<u64, Failure> {
    parse_u64(args.get(2)).ok_or(Failure::text("ERR the id of an import must be a number"))
}

fn parse(args: Args<'_>, user: Option<&User>, phase: Phase) -> Result<Import, Failure> {
    let is_valid = |it: &&str| it.len() <= SOURCE_LEN_MAX && !it.contains(char::is_control);
    let source = str::from_utf8(args.get(3)).ok().filter(is_valid).ok_or_else(|| {
        Failure::owned(format!("ERR the source must be text of at most {SOURCE_LEN_MAX} bytes"))
    })?;
    let bound = user.and_then(|user| user.bound_namespace());
    let namespace = |text| parse_database(text).map(|it| bound.unwrap_or(it));
    let namespaces: BTreeSet<_> = args.from(4).values().map(namespace).collect::<Result<_, _>>()?;
    let namespaces = Vec::from_iter(namespaces);
    Ok(Import { source: source.into(), namespaces, phase })
}

/// Requires the access that emptying the import's namespaces would need.
fn check_access(import: Option<&Import>, args: Args<'_>, user: Option<&User>) -> CommandResult {
    let Some((import, user)) = import.zip(user) else { return Ok(()) };
    if import.namespaces.iter().all(|id| may_import(user, args.get(1), *id)) {
        return Ok(());
    }
    Err(Failure::text("NOPERM the user needs write access to all keys of the imported databases"))
}

fn may_import(user: &User, subcommand: &[u8], namespace: NamespaceId) -> bool {
    let permission = Permission::of(CommandId::Import, subcommand);
    user.check(permission, Target::AllKeys(namespace, KeyAccess::Write)).is_ok()
}
