//! Checks the rules of layout and style that the compiler and clippy do not cover.
//!
//! - Crates depend on each other only as the table in ARCHITECTURE.md allows. deny.toml restricts
//!   third-party I/O crates.
//! - Pure crates are `#![no_std]`, and no further top-level module of any crate joins a cycle.
//! - Rust files start with `//!`, stay within the length limit, wrap their comments, cite only
//!   documents that exist, and have no banned identifier, `FIXME` or machine-specific path.
//! - Tests neither sleep nor bind a fixed port.
//! - Each document has one title and no dead link.

mod cycles;
mod request_path;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};

use anyhow::Context;

use cycles::ModuleGraph;

/// A source file with more lines gets a warning.
const LINES_WARN: usize = 500;
/// A file with more lines fails.
const LINES_MAX: usize = 800;
/// Maximum width of a comment line in characters. Tables and URLs cannot wrap and are exempt.
const COMMENT_WIDTH_MAX: usize = 100;
/// Crates without `std`.
const NO_STD: &[&str] = &["types", "ring", "store", "wire"];
/// Words that identifiers must not contain. docs/glossary.md has the terms to use.
const FORBIDDEN: &[&str] = &["partition", "master", "slave", "resharding", "purge"];
/// Identifiers of the standard library that contain a forbidden word.
const ALLOWED: &[&str] = &["partition_point", "is_partitioned"];
/// Folders that are not checked.
const SKIPPED: &[&str] = &["target", ".git", "node_modules"];

/// The result of a run.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) warnings: Vec<String>,
    pub(crate) failures: Vec<String>,
}

/// Returns the workspace root.
pub(crate) fn root() -> PathBuf {
    let xtask = Path::new(env!("CARGO_MANIFEST_DIR"));
    xtask.parent().unwrap_or(xtask).to_path_buf()
}

/// Checks everything below `root`.
pub(crate) fn run(root: &Path) -> anyhow::Result<Findings> {
    let mut found = Findings::default();
    let mut files = Vec::new();
    let mut modules = BTreeMap::<String, ModuleGraph>::new();
    let mut node_files = Vec::new();
    walk(root, &mut files)?;
    for path in &files {
        let name = path.strip_prefix(root)?.to_string_lossy().into_owned();
        let extension = path.extension().and_then(|extension| extension.to_str());
        match extension {
            Some("rs") => {
                let text = read_to_string(path)?;
                rust_file(&name, &text, &mut found);
                cited_documents(root, &name, &text, &mut found);
                if let Some((folder, path)) = name.split_once("/src/") {
                    modules.entry(folder.to_owned()).or_default().add_file(path, &text);
                }
                node_files
                    .extend(name.strip_prefix("crates/node/src/").map(|it| (it.to_owned(), text)));
            }
            Some("md") => document(path, &name, &read_to_string(path)?, &mut found),
            _ => {}
        }
    }
    found.failures.extend(modules.iter().flat_map(|(folder, graph)| graph.check(folder)));
    found.failures.extend(request_path::check(&node_files));
    for short in NO_STD {
        let lib = root.join("crates").join(short).join("src/lib.rs");
        if lib.exists() && !read_to_string(&lib)?.contains("no_std") {
            found.failures.push(format!("crates/{short}/src/lib.rs: is not #![no_std]"));
        }
    }
    crate_dependencies(root, &mut found)?;
    Ok(found)
}

fn walk(folder: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !path.is_dir() {
            files.push(path);
        } else if !SKIPPED.contains(&name.as_str()) {
            walk(&path, files)?;
        }
    }
    files.sort();
    Ok(())
}

/// Checks one Rust file.
fn rust_file(name: &str, text: &str, found: &mut Findings) {
    if !text.starts_with("//!") {
        found.failures.push(format!("{name}:1: a file must start with `//!`"));
    }
    let is_test = name.contains("/tests/") || name.ends_with("tests.rs");
    let lines = text.lines().count();
    if lines > LINES_MAX {
        found
            .failures
            .push(format!("{name}: {lines} lines, the limit is {LINES_MAX}: split the file"));
    } else if lines > LINES_WARN && !is_test {
        found.warnings.push(format!("warning: {name}: {lines} lines, better under {LINES_WARN}"));
    }
    if name.starts_with("xtask/src/tidy") {
        return; // These files contain the patterns that they forbid.
    }
    for (idx, line) in text.lines().enumerate() {
        let mut fail =
            |problem: &str| found.failures.push(format!("{name}:{}: {problem}", idx + 1));
        let code = code_of(line);
        for word in code.split(|char: char| !char.is_alphanumeric() && char != '_') {
            let lower = word.to_lowercase();
            let is_bad = FORBIDDEN.iter().any(|bad| lower.contains(bad));
            if is_bad && !ALLOWED.contains(&word) {
                fail(&format!("`{word}`: see docs/glossary.md for the word"));
            }
        }
        let is_wrappable =
            line.trim_start().starts_with("//") && !line.contains("://") && !line.ends_with('|');
        if is_wrappable && line.chars().count() > COMMENT_WIDTH_MAX {
            fail("wrap comments at 100 columns");
        }
        if line.contains("FIXME") {
            fail("FIXME: finish the work or remove the mark");
        }
        if line.contains("\"/home/") || line.contains("\"/root/") {
            fail("machine-specific absolute path");
        }
        if is_test && (code.contains("sleep(") || code.contains("park_timeout")) {
            fail("a test must wait for an event instead of sleeping: use `eventually`");
        }
        if is_test && has_fixed_port(line) {
            fail("a test must bind port 0");
        }
    }
}

/// Checks that every `docs/...md` that a Rust file cites exists.
fn cited_documents(root: &Path, name: &str, text: &str, found: &mut Findings) {
    let words = text.split(|it: char| !it.is_alphanumeric() && !"/-_.".contains(it));
    for word in words.map(|word| word.trim_end_matches('.')) {
        let is_document =
            word.starts_with("docs/") && word.ends_with(".md") && !word.contains("..");
        if is_document && !root.join(word).exists() {
            found.failures.push(format!("{name}: cites {word}, which does not exist"));
        }
    }
}

/// Returns a line without its comment and without the contents of its string literals.
fn code_of(line: &str) -> String {
    let (mut code, mut is_text, mut previous) = (String::new(), false, ' ');
    for char in line.chars() {
        if char == '"' && previous != '\\' {
            is_text = !is_text;
        } else if !is_text {
            code.push(char);
            if code.ends_with("//") {
                break;
            }
        }
        previous = char;
    }
    code
}

/// Returns whether a line binds a port other than 0.
fn has_fixed_port(line: &str) -> bool {
    let Some((_, rest)) = line.split_once("bind(") else { return false };
    let Some((_, port)) = rest.split_once("127.0.0.1:") else { return false };
    port.starts_with(|char: char| ('1'..='9').contains(&char))
}

/// Checks the title and the links of one Markdown file.
fn document(path: &Path, name: &str, text: &str, found: &mut Findings) {
    let mut is_code = false;
    let mut titles = 0;
    for (idx, line) in text.lines().enumerate() {
        if line.starts_with("```") {
            is_code = !is_code;
        }
        if is_code {
            continue;
        }
        titles += usize::from(line.starts_with("# "));
        for part in line.split("](").skip(1) {
            let target = part.split(')').next().unwrap_or_default();
            if !target.contains(':') && !link_resolves(path, text, target) {
                found.failures.push(format!("{name}:{}: `{target}` does not exist", idx + 1));
            }
        }
    }
    if titles != 1 {
        found.failures.push(format!("{name}: {titles} titles (`# ...`), expected one"));
    }
}

/// Returns whether a relative link in the document `text` at `path` leads to a file or heading.
fn link_resolves(path: &Path, text: &str, target: &str) -> bool {
    let folder = path.parent().unwrap_or(path);
    match target.split_once('#') {
        None => folder.join(target).exists(),
        Some(("", anchor)) => has_heading(text, anchor),
        Some((file, anchor)) => {
            read_to_string(folder.join(file)).is_ok_and(|text| has_heading(&text, anchor))
        }
    }
}

/// Returns whether `text` has a heading with this anchor, as GitHub derives it.
fn has_heading(text: &str, anchor: &str) -> bool {
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title
            .chars()
            .filter(|it| it.is_alphanumeric() || matches!(it, '-' | '_'))
            .eq(anchor.chars())
    })
}

/// Checks the dependencies between our crates against the table in ARCHITECTURE.md.
fn crate_dependencies(root: &Path, found: &mut Findings) -> anyhow::Result<()> {
    let table = dependency_table(&read_to_string(root.join("ARCHITECTURE.md"))?);
    let cargo = std::process::Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(root)
        .output()?;
    let metadata: serde_json::Value =
        serde_json::from_slice(&cargo.stdout).context("cargo metadata")?;
    for package in metadata["packages"].as_array().context("packages")? {
        let from = short(package["name"].as_str().unwrap_or_default());
        let Some(allowed) = table.get(from) else {
            found.failures.push(format!("{from}: is not in the table of ARCHITECTURE.md"));
            continue;
        };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let to = short(dependency["name"].as_str().unwrap_or_default());
            let is_ours = dependency["path"].is_string();
            if is_ours && !allowed.iter().any(|one| one == to) {
                found.failures.push(format!(
                    "{from} uses {to}: the table in ARCHITECTURE.md does not allow that"
                ));
            }
        }
    }
    Ok(())
}

fn short(package: &str) -> &str {
    package.strip_prefix("ringhold-").unwrap_or(package)
}

/// Parses the rows ``| `crate` | ... | `a` `b` |`` into the crates that each crate may use.
fn dependency_table(text: &str) -> BTreeMap<String, Vec<String>> {
    let mut table = BTreeMap::new();
    for line in text.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        if let [from, _, uses] = cells[..] {
            let uses = uses.split_whitespace().map(|one| one.trim_matches('`').to_owned());
            table.insert(from.trim_matches('`').to_owned(), uses.collect());
        }
    }
    table
}
