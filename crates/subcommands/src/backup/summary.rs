//! Describes a backup for `ringhold restore --check`.

use std::time::{Duration, UNIX_EPOCH};

use ringhold_control::persistence::backup::Contents;
use serde_json::{Value, json};

use crate::format::{escaped, table};

/// The start of the year 10000, which a date cannot show.
const TIME_MS_END: u64 = 253_402_300_800_000;

/// Returns the description of the intact file called `name`, as JSON and as text.
pub(super) fn describe(name: &str, contents: &Contents) -> (Value, String) {
    let (manifest, entries) = (&contents.manifest, contents.entry_count());
    let time_ms = Some(manifest.time_ms).filter(|it| (1..TIME_MS_END).contains(it));
    let cluster = Some(&manifest.cluster).filter(|it| !it.is_empty());
    let users = manifest.users.as_ref().map(|it| Vec::from_iter(it.keys().cloned()));
    let libraries = contents.library_names();
    let namespaces = contents.entry_counts().map(|it| json!({ "name": it.0, "entries": it.1 }));
    let json = json!({
        "entries": entries, "time_ms": time_ms, "cluster": cluster,
        "namespaces": Value::from_iter(namespaces), "users": users, "libraries": libraries,
        "has_settings": manifest.settings.is_some(),
    });
    let names = |all: Vec<String>| if all.is_empty() { "none".to_owned() } else { all.join(", ") };
    let facts = [
        (
            "taken",
            time_ms.map(|ms| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(ms))),
        ),
        ("cluster", cluster.cloned()),
        ("settings", manifest.settings.as_ref().map(|_| "included".to_owned())),
        ("users", users.map(names)),
        ("libraries", Some(names(libraries))),
    ];
    let facts = facts.map(|(label, value)| {
        format!("{label:11}{}\n", escaped(value.as_deref().unwrap_or("not included")))
    });
    let rows = contents.entry_counts().filter(|it| it.1 > 0);
    let rows = table(["NAMESPACE", "ENTRIES"], rows.map(|it| [escaped(it.0), it.1.to_string()]));
    let (facts, rows) = (facts.concat(), rows.trim_end());
    (json, format!("{name} is intact and has {entries} entries\n{facts}\n{rows}"))
}
