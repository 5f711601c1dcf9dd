//! Derives the change of the map that `FUNCTION LOAD`, `DELETE`, `FLUSH` or `RESTORE` asks for.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::history::ChangeId;
use ringhold_cluster::map::libraries::{
    Function, LIBRARIES_LEN_MAX, Libraries, Library, LibraryChange, Removal, stored_len,
};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_script::{Script, library_name};
use ringhold_wire::rdb::{self, RdbError};
use ringhold_wire::resp::table::CommandId;

use super::libraries::echo;
use crate::auth::{Denial, Permission};
use crate::connection::ConnectionState;
use crate::state::NodeState;

/// A library has at least this many bytes: a first line, and a call that registers a function.
const SOURCE_LEN_MIN: usize = 32;

const OTHER_CODE: Failure = Failure::text(
    "NOPERM the library exists with other code, which all users share: use other names, or give \
     this user all keys or +function|flush",
);

/// A parsed request to change the libraries.
#[derive(Debug)]
pub(crate) struct LibraryRequest {
    /// Its condition is that of the last call of [`Self::derive`].
    pub(crate) change: LibraryChange,
    /// The result, if that call found nothing to propose.
    pub(crate) verdict: Option<Result<(), Failure>>,
    on_existing: OnExisting,
    /// Whether the request succeeds if its result is there already. A Redis Cluster client sends
    /// it to every primary.
    is_repeatable: bool,
}

/// What a request does if a library has the name of one that it adds.
#[derive(Clone, Copy, Debug)]
enum OnExisting {
    Replace,
    /// The user may load only the same code again.
    Keep,
    /// Only the error of `FUNCTION LOAD` quotes the name.
    Fail {
        quote: &'static str,
    },
}

impl LibraryRequest {
    /// Parses a command, and runs the top-level code of its libraries. [`Self::derive`] must
    /// follow.
    pub(crate) fn parse(
        id: ChangeId,
        args: Args<'_>,
        state: &ConnectionState,
        node: &NodeState,
    ) -> Result<Self, Failure> {
        let is_restore = args.is(1, "restore");
        let (removal, may_replace, sources) = if args.is(1, "load") {
            let last = args.len() - 1;
            if let Some(idx) = (2..last).find(|&idx| !args.is(idx, "replace")) {
                let option = echo(args.get(idx));
                return Err(Failure::owned(format!("ERR Unknown option given: {option}")));
            }
            (Removal::None, last > 2, vec![Cow::Borrowed(args.get(last))])
        } else if is_restore {
            check_restore_policy(args)?;
            let removal = if args.is(3, "flush") { Removal::All } else { Removal::None };
            (removal, args.is(3, "flush") || args.is(3, "replace"), sources_in(args.get(2))?)
        } else if args.is(1, "delete") {
            let name = &args.get(2)[..args.get(2).len().min(LIBRARIES_LEN_MAX)];
            (Removal::One { name: String::from_utf8_lossy(name).into() }, false, Vec::new())
        } else {
            check_flush_mode(args)?;
            (Removal::All, false, Vec::new())
        };
        let change = LibraryChange { id, as_of: 0, removal, added: define(&sources, node)? };
        let quote = if is_restore { "" } else { "'" };
        let on_existing = match state.login.user() {
            _ if !may_replace => OnExisting::Fail { quote },
            Some(user) if user.check_library_overwrite(args).is_err() => OnExisting::Keep,
            Some(_) | None => OnExisting::Replace,
        };
        Ok(Self { change, verdict: None, on_existing, is_repeatable: state.is_cluster_view })
    }

    /// Makes the change conditional on the libraries of `map`.
    pub(crate) fn derive(&mut self, map: &Map, state: &ConnectionState, node: &NodeState) {
        self.change.as_of = map.libraries().history.ver;
        self.verdict = self.check(map).map(|alters| (!alters).then_some(())).transpose();
        if let Some(user) = state.login.user().filter(|_| self.verdict == Some(Err(OTHER_CODE))) {
            let denial = Denial::Command(Permission::of(CommandId::Function, b"flush"));
            denial.record(user, "toplevel", &state.record.address, node);
        }
    }

    /// Returns whether the change would alter the libraries of `map`.
    fn check(&self, map: &Map) -> Result<bool, Failure> {
        let (stored, change) = (&map.libraries().libraries, &self.change);
        let changed = change.applied_to(stored);
        if self.is_repeatable && changed == *stored {
            return Ok(false);
        }
        if matches!(&change.removal, Removal::One { name } if !stored.contains_key(name)) {
            return Err(Failure::text("ERR Library not found"));
        }
        let existing = change.added.keys().find(|name| stored.contains_key(*name));
        if let (Some(name), OnExisting::Fail { quote }) = (existing, self.on_existing) {
            return Err(Failure::owned(format!("ERR Library {quote}{name}{quote} already exists")));
        }
        if matches!(self.on_existing, OnExisting::Keep)
            && stored.iter().any(|(name, library)| changed.get(name) != Some(library))
        {
            return Err(OTHER_CODE);
        }
        check_function_names(&changed, &change.added)?;
        check_len(stored_len(&changed))?;
        Ok(changed != *stored)
    }
}

fn check_restore_policy(args: Args<'_>) -> Result<(), Failure> {
    check_arg_count(args, 4)?;
    if args.len() == 4 && !["append", "flush", "replace"].iter().any(|policy| args.is(3, policy)) {
        return Err(Failure::text(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    Ok(())
}

fn check_flush_mode(args: Args<'_>) -> Result<(), Failure> {
    check_arg_count(args, 3)?;
    if args.len() == 3 && !args.is(2, "sync") && !args.is(2, "async") {
        return Err(Failure::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    Ok(())
}

fn check_arg_count(args: Args<'_>, count_max: usize) -> Result<(), Failure> {
    if args.len() > count_max {
        return Err(Failure::owned(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
            echo(args.get(1))
        )));
    }
    Ok(())
}

fn sources_in(payload: &[u8]) -> Result<Vec<Cow<'_, [u8]>>, Failure> {
    let limits = rdb::Limits {
        expanded_len_max: LIBRARIES_LEN_MAX,
        items_max: LIBRARIES_LEN_MAX / SOURCE_LEN_MIN,
    };
    rdb::libraries::decode(payload, limits).map_err(|error| match error {
        RdbError::BadChecksum => Failure::text("ERR DUMP payload version or checksum are wrong"),
        RdbError::TooLarge => too_large(),
        RdbError::Truncated | RdbError::Invalid(_) | RdbError::Unsupported(_) => {
            Failure::owned(format!("ERR the payload is not from FUNCTION DUMP: {error}"))
        }
    })
}

/// Runs each source to find its functions. They share one time limit.
fn define(sources: &[Cow<'_, [u8]>], node: &NodeState) -> Result<Libraries, Failure> {
    check_len(sources.iter().map(|source| source.len()).sum())?;
    let (mut libraries, mut limits) = (Libraries::new(), super::limits_after(0, node));
    for source in sources {
        let name = library_name(source)?;
        let registered = node.scripts.with_engine(|engine| {
            let idx = engine.compile(&Arc::new(Script::of_library(source)), limits)?;
            limits.work_max = limits.work_max.saturating_sub(engine.work());
            let functions = engine.list_functions(idx, limits);
            limits.work_max = limits.work_max.saturating_sub(engine.work());
            functions
        })?;
        let functions = registered.into_iter().map(|it| Function {
            name: String::from_utf8_lossy(&it.name).into(),
            description: it.description.map(Arc::from),
            flags: it.flags,
        });
        let library = Library { source: source.as_ref().into(), functions: functions.collect() };
        if libraries.insert(name.as_str().into(), library).is_some() {
            return Err(Failure::owned(format!("ERR Library '{name}' already exists")));
        }
        check_len(stored_len(&libraries))?;
    }
    Ok(libraries)
}

/// Fails if a function of `added` has the name of another one in `all`, ignoring case.
fn check_function_names(all: &Libraries, added: &Libraries) -> Result<(), Failure> {
    let kept = all.iter().filter(|(name, _)| !added.contains_key(*name));
    let mut functions = kept.chain(added).flat_map(|(_, library)| &library.functions);
    let mut names = BTreeSet::new();
    match functions.find(|function| !names.insert(function.name.to_ascii_lowercase())) {
        Some(Function { name, .. }) => {
            Err(Failure::owned(format!("ERR Function {name} already exists")))
        }
        None => Ok(()),
    }
}

fn check_len(len: usize) -> Result<(), Failure> {
    if len > LIBRARIES_LEN_MAX { Err(too_large()) } else { Ok(()) }
}

fn too_large() -> Failure {
    Failure::limit(format!(
        "ERR the libraries would exceed {} KiB together: shorten the code, or remove one with \
         FUNCTION DELETE",
        LIBRARIES_LEN_MAX / 1024
    ))
}
