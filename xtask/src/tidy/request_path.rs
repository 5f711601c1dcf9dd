//! Keeps the shape of the `node` crate: its layers, and small types on the request path.

use std::collections::BTreeMap;

use super::cycles::{ModuleGraph, shipped_code};

/// A module may refer only to those after it. The modules that are not listed come last.
const LAYERS: &str = "dispatch lifecycle session mover cross_slot forward memcache commands write_log snapshot input connection authorize timeouts state";
/// The modules of the request path. Their children form no cycle either.
const PATH: [&str; 4] = ["dispatch", "session", "forward", "input"];
/// Maximum number of methods of a type in those modules, over all files.
const METHODS_MAX: usize = 50;

/// Checks the source files of the crate, by their paths in its `src`.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let graph_of = |parent: &str| {
        let mut graph = ModuleGraph::default();
        files.iter().for_each(|(path, text)| graph.add_child_of(parent, path, text));
        graph
    };
    let rank = |module| LAYERS.split(' ').position(|it| it == module).unwrap_or(usize::MAX);
    let graph = graph_of("");
    let upward = graph.references().filter(|(from, to)| rank(*to) < rank(*from));
    let mut failures = Vec::from_iter(upward.map(|(from, to)| {
        format!(
            "crates/node: `{from}` refers to `{to}`, which is a higher layer: move the item down"
        )
    }));
    for parent in PATH {
        failures
            .extend(graph_of(&format!("{parent}/")).check(&format!("crates/node/src/{parent}")));
    }
    let mut method_counts = BTreeMap::new();
    for (path, text) in files.iter().filter(|(path, _)| !path.contains("tests")) {
        if PATH.iter().any(|it| path.starts_with(it)) {
            let code = shipped_code(text);
            count_methods(&code, &mut method_counts);
            failures.extend(packed(&code).map(|it| {
                format!("crates/node/src/{path}: `{it}` packs values into a tuple: name each, or add a type")
            }));
        }
    }
    let large = method_counts.into_iter().filter(|(_, count)| *count > METHODS_MAX);
    failures.extend(large.map(|(name, count)| {
        format!(
            "crates/node: `{name}` has {count} methods, over {METHODS_MAX}: split off a concept"
        )
    }));
    failures
}

/// Adds the methods in formatted `code` to the counts of their types.
fn count_methods(code: &str, counts: &mut BTreeMap<String, usize>) {
    for block in code.split("\nimpl").skip(1) {
        let (head, rest) = block.split_once('{').unwrap_or_default();
        let head =
            if head.starts_with('<') { head.split_once("> ").unwrap_or_default().1 } else { head };
        let name = head.rsplit(" for ").next().and_then(|it| it.trim().split('<').next());
        let body = rest.split("\n}").next().unwrap_or_default();
        *counts.entry(name.unwrap_or_default().to_owned()).or_default() +=
            body.matches(" fn ").count();
    }
}

/// Returns the tuple patterns that are parameters of a function, or that are bound to a tuple.
fn packed(code: &str) -> impl Iterator<Item = &str> {
    let signatures = code.split("fn ").skip(1).filter_map(|it| it.split(['{', ';']).next());
    let parameters =
        signatures.filter(|it| it.contains(": (")).filter_map(|it| it.split('(').next());
    let bindings = code.split("let (").skip(1).filter_map(|it| {
        let (pattern, value) = it.split(';').next()?.split_once(" =")?;
        let is_names = !pattern.contains(['(', '[']);
        (is_names && value.trim_start().starts_with('(') && value.ends_with(')')).then_some(pattern)
    });
    parameters.chain(bindings)
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_rule_rejects_its_example() {
        let many = format!("\nimpl<'a> Show for A<'a> {{\n{}}}", "    fn f() {}\n".repeat(50));
        for (path, text, expected) in [
            ("session.rs", "use crate::input::A; fn f() { let (a, b) = g(); }", ""),
            ("commands/a.rs", "use crate::session::Session;", "higher layer"),
            ("stats.rs", "use crate::state::NodeState;", "higher layer"),
            ("dispatch/b.rs", "use super::a::A;", "cycle"),
            ("dispatch/b/c.rs", "use crate::dispatch::a::A;", "cycle"),
            ("forward.rs", "fn f((a, b): (u8, u8)) {}", "tuple"),
            ("input.rs", "fn f() { let (a, b) =\n (1, 2); }", "tuple"),
            ("session.rs", &many, "51 methods"),
        ] {
            let other = ("dispatch/a.rs", "use super::b::B;\nimpl A {\n    fn g() {}\n}");
            let found =
                super::check(&[other, (path, text)].map(|it| (it.0.into(), it.1.into()))).concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{text}: {found}"
            );
        }
    }
}
