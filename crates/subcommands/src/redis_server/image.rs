//! Combines the settings that an image takes besides its command: the [variables], the files that
//! are mounted for Bitnami's image, and the variables with flags. Later ones override earlier ones.

use std::path::{Path, PathBuf};

use anyhow::anyhow;

use super::directives::{Directive, read_file};
use super::problems::Problems;
use super::translation::{Surroundings, has_own_files, is_empty_quote};
use super::{Variables, variables};

/// Returns the image's settings, followed by those of its `command`.
pub(super) fn directives(
    command: Vec<Directive>,
    variables: Variables<'_>,
    problems: &mut Problems,
) -> Vec<Directive> {
    let mut all = variables::directives(variables, problems);
    let (whole, mut overrides) = mounted_files(variables);
    if let Some(Some((name, path))) = problems.check(variables::find("OVERRIDES_FILE", variables)) {
        if may_exist(path.as_ref()) {
            overrides = vec![path.into()];
        } else {
            problems.warn(format!("ignoring {name}, because its file does not exist"));
        }
    }
    for path in whole.iter().chain(&overrides) {
        problems.check(read_file(path, &mut all, &mut 0));
    }
    for directive in all.extract_if(.., |it| it.name == "dir" && !may_move_to(it)) {
        let why = "the directory is missing, or the node's files are in the working directory";
        problems.warn(directive.warning(why));
    }
    let flags = ["ARGS", "EXTRA_FLAGS"].map(|it| problems.check(variables::flags(it, variables)));
    let flags = Vec::from_iter(flags.into_iter().flatten().flatten().chain(command));
    keep_password(&mut all, variables, problems);
    keep_saving(&mut all, &flags, problems);
    let is_bitnami = !overrides.is_empty()
        || all.iter().any(|it| it.name == "save")
        || std::env::current_dir().is_ok_and(|it| it.starts_with("/bitnami"));
    if is_bitnami && whole.is_empty() {
        // That image keeps an append-only file unless it is told otherwise.
        let place = Some("the default of Bitnami's image".to_owned());
        all.insert(0, Directive { name: "appendonly".into(), values: vec!["yes".into()], place });
    }
    all.into_iter().chain(flags).collect()
}

/// Keeps a mounted file from silently removing or replacing the password of a variable.
fn keep_password(all: &mut Vec<Directive>, variables: Variables<'_>, problems: &mut Problems) {
    let Ok(Some((name, password))) = variables::find("PASSWORD", variables) else { return };
    let is_removal = |it: &mut Directive| it.name == "requirepass" && it.words().is_empty();
    for directive in all.extract_if(.., is_removal) {
        problems.warn(directive.warning(&format!("{name} is set")));
    }
    if all.iter().rfind(|it| it.name == "requirepass").is_some_and(|it| it.values != [password]) {
        problems.warn(format!("ignoring {name}, because a mounted file has another password"));
    }
}

/// Keeps the image's settings from hiding the entries that the node has saved.
fn keep_saving(all: &mut Vec<Directive>, flags: &[Directive], problems: &mut Problems) {
    let dir = all.iter().chain(flags).rfind(|it| it.name == "dir").and_then(|it| it.values.first());
    if has_own_files(dir.map_or_else(|| Path::new("."), Path::new)) {
        let why = "the node has saved entries: delete its files to start empty";
        all.extract_if(.., |it| is_saving_off(it)).for_each(|it| problems.warn(it.warning(why)));
    }
}

fn is_saving_off(directive: &Directive) -> bool {
    directive.name == "save" && directive.words().iter().all(|it| is_empty_quote(it))
}

/// Names the mounted files and the variables that `serve` does not read. It does not start if they
/// may restrict access in a way that its own flags do not.
pub(super) fn check_unread(
    read: &[Directive],
    surroundings: &Surroundings<'_>,
    problems: &mut Problems,
) {
    let (whole, overrides) = mounted_files(surroundings.variables);
    let has_passwords = ["password-file", "acl-file"].iter().any(|it| surroundings.has(it))
        || read.iter().any(|it| it.name == "requirepass");
    for path in whole.iter().chain(&overrides).map(|it| it.to_string_lossy()) {
        let problem = anyhow!("`serve` does not read {path}: run `redis-server`, or unmount it");
        match read.iter().filter_map(|it| it.place.as_ref()).find(|it| it.starts_with(&*path)) {
            Some(_) => {}
            None if has_passwords => problems.warn(problem.to_string()),
            None => problems.refuse(&problem),
        }
    }
    for (name, flag) in
        problems.check(variables::restrictions(surroundings.variables)).into_iter().flatten()
    {
        let problem = anyhow!("`serve` does not read {name}: unset it, and use --{flag}");
        let is_replaced = match flag {
            "password-file" => has_passwords,
            // The image sets the variable of this flag.
            "resp" => surroundings.has_flag(flag),
            _ => surroundings.has(flag),
        };
        if is_replaced {
            problems.warn(problem.to_string());
        } else {
            problems.refuse(&problem);
        }
    }
}

/// Returns the files that replace the whole configuration, and those that add to it.
fn mounted_files(variables: Variables<'_>) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let (mut whole, mut overrides) = (Vec::new(), Vec::new());
    // Only the image sets this variable. Elsewhere, the files would be those of another server.
    let Some(root) = variables("BITNAMI_ROOT_DIR") else { return (whole, overrides) };
    for product in ["redis", "valkey"] {
        let base = Path::new(&root).join(product);
        let paths = ["mounted-etc", "etc"].map(|it| base.join(format!("{it}/{product}.conf")));
        whole.extend(paths.into_iter().find(|it| may_exist(it)));
        overrides.extend(Some(base.join("mounted-etc/overrides.conf")).filter(|it| may_exist(it)));
    }
    (whole, overrides)
}

/// A file in a directory that this user may not search must cause an error, and not be skipped.
fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

/// Returns whether `dir` exists and leaves no entries behind. Release 0.3.0 has stored its files
/// in the working directory, whatever these settings said.
fn may_move_to(dir: &Directive) -> bool {
    dir.values
        .iter()
        .map(Path::new)
        .all(|it| it.is_dir() && (has_own_files(it) || !has_own_files(".".as_ref())))
}
