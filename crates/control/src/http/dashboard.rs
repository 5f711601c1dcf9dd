//! The web dashboard: a page at `/` and its files below `/dashboard/`, embedded in the binary.
//!
//! The files are the same on every node and contain no data, so they need no password. The page
//! reads everything through the public HTTP API. `dashboard/main.js` describes its modules.

use hyper::Method;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY};
use hyper::http::request::Parts;

use super::routes::{Call, Reply, text_reply};
use super::server::long_uri;
use crate::admin::problem::Problem;

/// Allows no inline code and no other origin. Trusted Types without a policy make the browser
/// refuse every API that parses a string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'; trusted-types 'none'";

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

struct Asset {
    path: &'static str,
    content_type: &'static str,
    text: &'static str,
}

macro_rules! asset {
    ($name:literal, $content_type:expr) => {
        Asset {
            path: concat!("/dashboard/", $name),
            content_type: $content_type,
            text: include_str!(concat!("dashboard/", $name)),
        }
    };
}

static ASSETS: &[Asset] = &[
    Asset { path: "/", ..asset!("index.html", "text/html; charset=utf-8") },
    asset!("icon.svg", "image/svg+xml"),
    asset!("base.css", CSS),
    asset!("layout.css", CSS),
    asset!("graphics.css", CSS),
    asset!("actions.js", SCRIPT),
    asset!("activity.js", SCRIPT),
    asset!("api.js", SCRIPT),
    asset!("bytes.js", SCRIPT),
    asset!("chart.js", SCRIPT),
    asset!("charts.js", SCRIPT),
    asset!("clients.js", SCRIPT),
    asset!("cluster.js", SCRIPT),
    asset!("dialog.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("events.js", SCRIPT),
    asset!("format.js", SCRIPT),
    asset!("health.js", SCRIPT),
    asset!("history.js", SCRIPT),
    asset!("login.js", SCRIPT),
    asset!("main.js", SCRIPT),
    asset!("nodes.js", SCRIPT),
    asset!("ring.js", SCRIPT),
    asset!("store.js", SCRIPT),
    asset!("widgets.js", SCRIPT),
    asset!("workload.js", SCRIPT),
    asset!("data/data.css", CSS),
    asset!("data/collection.js", SCRIPT),
    asset!("data/commands.js", SCRIPT),
    asset!("data/console-text.js", SCRIPT),
    asset!("data/console.js", SCRIPT),
    asset!("data/deletion.js", SCRIPT),
    asset!("data/details.js", SCRIPT),
    asset!("data/edit-key.js", SCRIPT),
    asset!("data/elements.js", SCRIPT),
    asset!("data/fields.js", SCRIPT),
    asset!("data/inflate.js", SCRIPT),
    asset!("data/inspection.js", SCRIPT),
    asset!("data/keys.js", SCRIPT),
    asset!("data/memory.js", SCRIPT),
    asset!("data/msgpack.js", SCRIPT),
    asset!("data/namespace.js", SCRIPT),
    asset!("data/pager.js", SCRIPT),
    asset!("data/pattern.js", SCRIPT),
    asset!("data/search.js", SCRIPT),
    asset!("data/stream.js", SCRIPT),
    asset!("data/string.js", SCRIPT),
    asset!("data/sweep.js", SCRIPT),
    asset!("data/value.js", SCRIPT),
];

/// Returns the response to a request for a dashboard file, or `None` for any other request.
pub(super) fn file(parts: &Parts) -> Option<Reply> {
    let is_read = matches!(parts.method, Method::GET | Method::HEAD);
    let path = long_uri::path(parts);
    ASSETS.iter().find(|asset| is_read && asset.path == path).map(Asset::reply)
}

pub(super) async fn page(_: Call<'_>) -> Result<Reply, Problem> {
    Ok(ASSETS[0].reply())
}

impl Asset {
    fn reply(&self) -> Reply {
        let mut reply = text_reply(self.content_type, self.text.to_owned());
        let headers = reply.headers_mut();
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
        headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
        reply
    }
}
