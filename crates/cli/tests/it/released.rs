//! Compatibility: the files of all releases open, and the names of the last one work.

mod data;
mod starts;
mod surface;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringhold_testkit::Folder;
use ringhold_testkit::server::exe;
use serde_json::Value;

fn releases() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let paths = fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
    let releases: Vec<_> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    releases
}

/// Returns the file `name` of each release that has one.
pub(crate) fn recorded(name: &str) -> Vec<PathBuf> {
    let paths = Vec::from_iter(releases().iter().map(|it| it.join(name)).filter(|it| it.exists()));
    assert!(!paths.is_empty(), "{name}");
    paths
}

/// Returns the lines of the `changed.txt` beside `record`: what the changelog lists as changed.
fn changed_beside(record: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(record.with_file_name("changed.txt")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn released_flags_routes_fields_metrics_and_commands_exist() {
    let current = surface::collect(Path::new(exe()));
    for path in recorded("surface.txt") {
        let recorded = fs::read_to_string(&path).unwrap();
        let changed = changed_beside(&path);
        let is_missing = |line: &&str| {
            !current.contains(*line)
                && !changed.contains(*line)
                && !surface::is_hidden_alias(Path::new(exe()), line)
        };
        let missing: Vec<&str> = recorded.lines().filter(is_missing).collect();
        assert!(missing.is_empty(), "lost since {}: {missing:#?}", path.display());
    }
}

#[test]
#[ignore = "records a release; see tests/released/README.md"]
fn record_release() {
    let path = |name| PathBuf::from(std::env::var_os(name).expect(name));
    let (exe, release) = (path("RINGHOLD_RECORD_EXE"), path("RINGHOLD_RECORD_TO"));
    let lines = surface::collect(&exe);
    let text: String = lines.into_iter().map(|line| line + "\n").collect();
    fs::write(release.join("surface.txt"), text).unwrap();
    data::record(&exe, &release);
}

/// Splits an `api.txt` into the lines of each item.
fn api_items(text: &str) -> BTreeMap<&str, BTreeSet<&str>> {
    let items = text.split("\n## ").skip(1).filter_map(|item| item.split_once('\n'));
    // rustdoc ends the first line of a long item with a label such as "Show 55 fields".
    let without_label =
        |line| str::split_once(line, "{Show ").map_or(line, |(head, _)| &line[..=head.len()]);
    items.map(|(name, body)| (name, body.lines().map(without_label).collect())).collect()
}

/// `cargo xtask gen --check` keeps the current `api.txt` equal to the code.
#[test]
fn released_rust_api_exists() {
    let current = api_items(include_str!("../../../ringhold/api.txt"));
    for path in recorded("api.txt") {
        let recorded = fs::read_to_string(&path).unwrap();
        let changed = changed_beside(&path);
        for (name, lines) in api_items(&recorded).into_iter().filter(|it| !changed.contains(it.0)) {
            let now = current.get(name).unwrap_or_else(|| panic!("{name} was removed"));
            let missing: Vec<_> = lines.difference(now).collect();
            assert!(missing.is_empty(), "{name} lost {missing:#?}");
            // A new variant breaks a `match`, and a new field a struct literal, unless the
            // release already ruled those out.
            let is_open = lines.iter().any(|line| {
                line.starts_with("#[non_exhaustive]") || line.contains("/* private fields */")
            });
            let added: Vec<_> = now.difference(&lines).filter(|it| it.starts_with(' ')).collect();
            assert!(is_open || added.is_empty(), "exhaustive {name} gained {added:#?}");
        }
    }
}

#[test]
fn released_cargo_features_and_chart_values_exist() {
    let manifest = include_str!("../../../ringhold/Cargo.toml");
    let features = manifest.split_once("[features]").unwrap().1.split_once("\n[").unwrap().0;
    for path in recorded("features.txt") {
        for line in fs::read_to_string(path).unwrap().lines() {
            let (name, implied) = line.split_once(':').unwrap();
            let (_, rest) = features.split_once(&format!("\n{name} = [")).expect(name);
            let list = rest.split_once(']').unwrap().0;
            assert!(
                implied.split_whitespace().all(|it| list.contains(&format!("\"{it}\""))),
                "{line}"
            );
        }
    }
    let current = value_paths(include_str!("../../../../deploy/helm/ringhold/values.yaml"));
    for path in recorded("values.yaml") {
        let missing = &value_paths(&fs::read_to_string(path).unwrap()) - &current;
        assert!(missing.is_empty(), "the chart lost {missing:?}");
    }
}

/// Returns the dotted path of each key in YAML that is indented by two spaces.
fn value_paths(yaml: &str) -> BTreeSet<String> {
    let (mut paths, mut path) = (BTreeSet::new(), Vec::new());
    for (key, _) in yaml.lines().filter_map(|line| line.split('#').next()?.split_once(':')) {
        path.truncate((key.len() - key.trim_start().len()) / 2);
        path.push(key.trim_start());
        paths.insert(path.join("."));
    }
    paths
}

#[test]
fn released_config_file_sets_every_key() {
    for release in releases() {
        let (file, directory) = (release.join("config.toml"), Folder::default());
        fs::write(directory.join("secret"), "0123456789abcdef0123\n").unwrap();
        let mut command = Command::new(exe());
        command.args(["config", "--json", "--config"]).arg(&file);
        let output = command.current_dir(&*directory).env_clear().output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let settings: Value = serde_json::from_slice(&output.stdout).unwrap();
        for line in fs::read_to_string(file).unwrap().lines() {
            // The file uses only the TOML values that are also JSON.
            let (key, value) = line.split_once(" = ").unwrap();
            assert_eq!(settings[key]["value"], value.parse::<Value>().unwrap(), "{key}");
        }
    }
}
