//! Generates a text listing of the `ringhold` library's public API, so that API changes show up in
//! diffs.
//!
//! The listing is extracted from rustdoc's HTML, which shows the declaration of each item.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

/// Path of the listing, relative to the workspace root.
pub(crate) const PATH: &str = "crates/ringhold/api.txt";

/// Returns the listing: every public item, sorted by path, with its methods and trait
/// implementations.
pub(crate) fn text(root: &Path) -> anyhow::Result<String> {
    let target =
        std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), Into::into);
    let pages = target.join("doc/ringhold");
    // Existing pages may have been built with private items included.
    if pages.exists() {
        std::fs::remove_dir_all(&pages)?;
    }
    let status = Command::new(env!("CARGO"))
        .args(["doc", "--quiet", "--lib", "--no-deps", "--locked"])
        .args(["--package", "ringhold", "--package", "ringhold-client"])
        .current_dir(root)
        .env_remove("RUSTDOCFLAGS")
        .status()?;
    ensure!(status.success(), "cargo doc failed");
    let read = |page: &str| {
        let path = pages.join(page);
        std::fs::read_to_string(&path).with_context(|| path.display().to_string())
    };
    let all = read("all.html")?;
    // The phrase also appears in the page title, before the navigation links, so split at its last
    // occurrence.
    let list =
        all.rsplit_once("List of all items").context("rustdoc's all.html has no item list")?.1;
    let mut items: Vec<(String, &str)> = between(list, "<li><a href=\"", "\">")
        .map(|page| (page.trim_end_matches(".html").replace('/', "::"), page))
        .collect();
    items.sort();
    let mut text = String::from(
        "# Made by `cargo xtask gen`: what programs can use of the library. See docs/guide/rust.md, \"Versions\".\n",
    );
    for (name, page) in items {
        // The page of an item's own crate has the declaration as it is written.
        let page = read(&page.replace("client/", "../ringhold_client/"))?;
        let declared = between(&page, "<pre class=\"rust item-decl\">", "</pre>").next();
        text.extend([
            "\n## ",
            &name,
            "\n\n",
            &plain(declared.context("a rustdoc page has no item declaration")?),
            "\n",
        ]);
        let (own, rest) = page.split_once("id=\"trait-implementations\"").unwrap_or((&page, ""));
        let methods = between(own, "<h4 class=\"code-header\">", "</h4>").map(plain);
        methods
            .filter(|it| it.starts_with("pub "))
            .for_each(|it| text.extend([&one_line(&it), "\n"]));
        let traits = rest.split("id=\"synthetic-implementations\"").next().unwrap_or(rest);
        let traits = between(traits, "<h3 class=\"code-header\">", "</h3>").map(plain);
        traits.for_each(|it| text.extend([&one_line(&it), "\n"]));
    }
    Ok(text)
}

/// Returns the text between each `begin` and the following `end`.
fn between<'t>(text: &'t str, begin: &'t str, end: &'t str) -> impl Iterator<Item = &'t str> {
    text.split(begin).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
}

/// Strips HTML tags and decodes entities.
fn plain(html: &str) -> String {
    let html = html.replace("</div>", "\n");
    let text: String = html
        .split('<')
        .enumerate()
        .map(|(idx, part)| match (idx, part.split_once('>')) {
            (1.., Some((_, text))) => text,
            _ => part,
        })
        .collect();
    let escaped = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&#39;", "'"),
        ("&nbsp;", " "),
        ("&amp;", "&"),
    ];
    escaped.iter().fold(text, |text, (escaped, plain)| text.replace(escaped, plain))
}

fn one_line(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.replace("( ", "(").replace(", )", ")")
}
