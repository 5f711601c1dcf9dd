//! Finds dependency cycles among the top-level modules of a crate.

use std::collections::{BTreeMap, BTreeSet};

use super::code_of;

/// The top-level modules that each top-level module refers to.
#[derive(Debug, Default)]
pub(super) struct ModuleGraph(BTreeMap<String, BTreeSet<String>>);

impl ModuleGraph {
    /// Adds the references of one source file. `path` is relative to the crate's `src`.
    ///
    /// Tests and comments may refer to any module, so they do not count.
    pub(super) fn add_file(&mut self, path: &str, text: &str) {
        let module: Vec<&str> = path.trim_end_matches(".rs").split('/').collect();
        if module.contains(&"tests") || module == ["lib"] {
            return;
        }
        let without_tests = text.split("\nmod tests {").next().unwrap_or(text);
        let code: String = without_tests.lines().map(|line| code_of(line) + " ").collect();
        let to_root = "super::".repeat(module.len());
        let paths = code.split("crate::").skip(1).chain(code.split(&to_root).skip(1));
        let targets = paths.flat_map(first_segments).filter(|target| *target != module[0]);
        self.0.entry(module[0].to_owned()).or_default().extend(targets.map(str::to_owned));
    }

    /// Returns the modules of one cycle, with the first repeated at the end.
    pub(super) fn cycle(&self) -> Option<Vec<&str>> {
        let mut acyclic = BTreeSet::new();
        self.0.keys().find_map(|module| self.cycle_from(module, &mut Vec::new(), &mut acyclic))
    }

    fn cycle_from<'g>(
        &'g self,
        module: &'g str,
        path: &mut Vec<&'g str>,
        acyclic: &mut BTreeSet<&'g str>,
    ) -> Option<Vec<&'g str>> {
        if let Some(start) = path.iter().position(|visited| *visited == module) {
            return Some([&path[start..], &[module]].concat());
        }
        if acyclic.contains(module) {
            return None;
        }
        path.push(module);
        let mut targets = self.0.get(module).into_iter().flatten();
        let cycle = targets.find_map(|target| self.cycle_from(target, path, acyclic));
        path.pop();
        acyclic.insert(module);
        cycle
    }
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
            assert_eq!(graph.cycle(), is_cycle.then(|| vec!["a", "b", "a"]), "{path}: {text}");
        }
    }
}
