//! Finds dependency cycles among the top-level modules of a crate.

use std::collections::{BTreeMap, BTreeSet};

use super::code_of;

/// The modules that are still in a cycle. This list may only shrink.
const KNOWN: &[(&str, &str)] = &[
    ("crates/membership", "controller discovery entry peers recovery survey"),
    ("crates/shard", "client_registry messaging"),
    ("crates/sim", "check clock faults history machine swarm system workload"),
    (
        "crates/store",
        "adapt budget entry evict expiry ghost handles item journal large namespace segment \
         shard sizing spare table usage",
    ),
];

/// The top-level modules that each top-level module refers to.
#[derive(Debug, Default)]
pub(super) struct ModuleGraph(BTreeMap<String, BTreeSet<String>>);

impl ModuleGraph {
    /// Adds the references of one source file. `path` is relative to the crate's `src`.
    ///
    /// Tests and comments may refer to any module, so they do not count.
    pub(super) fn add_file(&mut self, path: &str, text: &str) {
        self.add_child_of("", path, text);
    }

    /// Like [`Self::add_file`], for the graph of the modules in the folder `parent`.
    pub(super) fn add_child_of(&mut self, parent: &str, path: &str, text: &str) {
        let Some(path) = path.strip_prefix(parent) else { return };
        let module: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        if module.contains(&"tests") || module == ["lib"] || module == ["main"] {
            return;
        }
        let code = shipped_code(text);
        let root = format!("crate::{}", parent.replace('/', "::"));
        let to_root = "super::".repeat(module.len());
        let paths = code.split(&root).skip(1).chain(code.split(&to_root).skip(1));
        let targets = paths.flat_map(first_segments).filter(|target| *target != module[0]);
        self.0.entry(module[0].to_owned()).or_default().extend(targets.map(str::to_owned));
    }

    pub(super) fn references(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flat_map(|(from, all)| all.iter().map(|to| (from.as_str(), to.as_str())))
    }

    /// Returns the modules that refer to themselves through others.
    fn cyclic(&self) -> BTreeSet<&str> {
        self.0.keys().map(String::as_str).filter(|module| self.reaches_itself(module)).collect()
    }

    fn reaches_itself(&self, start: &str) -> bool {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![start]);
        while let Some(module) = pending.pop() {
            let targets = self.0.get(module).into_iter().flatten().map(String::as_str);
            pending.extend(targets.filter(|target| seen.insert(*target)));
        }
        seen.contains(start)
    }

    /// Compares the cycles of the crate in `folder` with [`KNOWN`], and describes the differences.
    pub(super) fn check(&self, folder: &str) -> Vec<String> {
        let known = KNOWN.iter().filter(|(name, _)| *name == folder);
        let known: BTreeSet<&str> = known.flat_map(|(_, modules)| modules.split(' ')).collect();
        let cyclic = self.cyclic();
        let added = cyclic.difference(&known).map(|module| {
            format!(
                "{folder}: `{module}` is in a module cycle: move what the modules share below them"
            )
        });
        let removed = known.difference(&cyclic).map(|module| {
            format!("{folder}: `{module}` has left its cycle: remove it from {}", file!())
        });
        added.chain(removed).collect()
    }
}

/// Returns a source file without its tests, comments and strings.
pub(super) fn shipped_code(text: &str) -> String {
    let without_tests = text.split("\nmod tests {").next().unwrap_or(text);
    without_tests.lines().map(|line| code_of(line) + "\n").collect()
}

/// Returns the first segment of the path that `code` starts with, or of each path in a `{...}`.
fn first_segments(code: &str) -> Vec<&str> {
    fn identifier(code: &str) -> &str {
        let mut words = code.trim_start().split(|it: char| !it.is_alphanumeric() && it != '_');
        words.next().unwrap_or_default()
    }

    if !code.starts_with('{') {
        return vec![identifier(code)];
    }
    let (mut segments, mut depth) = (Vec::new(), 0);
    for (at, char) in code.char_indices() {
        depth += i32::from(char == '{') - i32::from(char == '}');
        if depth == 0 {
            break;
        }
        if depth == 1 && matches!(char, '{' | ',') {
            segments.push(identifier(&code[at + 1..]));
        }
    }
    segments
}

#[cfg(test)]
mod tests {
    use super::ModuleGraph;

    #[test]
    fn listed_module_must_still_be_in_a_cycle() {
        let mut graph = ModuleGraph::default();
        graph.add_file("messaging.rs", "use crate::client_registry::A;");
        assert!(graph.check("crates/shard")[0].contains("`client_registry` has left its cycle"));
        graph.add_file("client_registry.rs", "use crate::messaging::B;");
        assert!(graph.check("crates/shard").is_empty());
    }

    #[test]
    fn only_references_in_code_form_a_cycle() {
        for (path, text, is_cycle) in [
            ("b.rs", "use crate::c::C;", false),
            ("b.rs", "use crate::a::A;", true),
            ("b.rs", "use crate::{c::{C, D}, a};", true),
            ("b.rs", "use crate::{c::{C, a}};", false),
            ("b.rs", "use super::a::A;", true),
            ("b/inner.rs", "use super::a::A;", false),
            ("b/inner.rs", "fn f() { super::super::a::f() }", true),
            ("b.rs", "/// See [`crate::a`].", false),
            ("b.rs", "#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}", false),
            ("b/tests.rs", "use crate::a::A;", false),
        ] {
            let mut graph = ModuleGraph::default();
            graph.add_file("a.rs", "use crate::b::B;");
            graph.add_file(path, text);
            assert_eq!(graph.check("new").len(), if is_cycle { 2 } else { 0 }, "{path}: {text}");
        }
    }
}
