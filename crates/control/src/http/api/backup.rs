//! The routes of `ringhold backup` and `ringhold restore`.

use hyper::header::HeaderValue;
use ringhold_cluster::map::libraries::LIBRARIES_LEN_MAX;
use ringhold_cluster::map::users::{RULES_LEN_MAX, USERS_MAX};
use ringhold_node::auth::{KeyAccess, Permission, Target};
use ringhold_node::snapshot::page::Parts;
use ringhold_shard::staging::PartId;
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::table::CommandId;

use crate::admin::cut::{namespaces_of_cut, read_cut};
use crate::admin::manifest::{apply_manifest, bad_manifest, read_manifest};
use crate::admin::pages::{announce_refill, write_pages};
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::routes::{Call, Reply, State, json_reply, no_content, text_reply};
use crate::persistence::backup::{Existing, Manifest, name_of};

/// Maximum bytes of a manifest: all users and libraries, with a margin for their encodings.
const MANIFEST_LEN_MAX: usize = 2 * (USERS_MAX * RULES_LEN_MAX + LIBRARIES_LEN_MAX);
/// The bytes by which a request may exceed two values: the name and value of a hash field.
const BODY_MARGIN_LEN: usize = 4 << 20;

pub(crate) async fn manifest(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, .. } = call;
    let mut manifest = read_manifest(state).await?;
    match query.flag("users") {
        Some(true) => {
            state.require(Permission::of(CommandId::Acl, b"list"), Target::Nothing, parts)?;
        }
        Some(false) | None => manifest.users = None,
    }
    let [dump, restore] =
        [&b"dump"[..], b"restore"].map(|it| Permission::of(CommandId::Function, it));
    let is_allowed = |it| principal(parts).user.check(it, Target::Nothing).is_ok();
    if ![Permission::Backup, dump, restore].into_iter().any(is_allowed) {
        manifest.libraries = None;
    }
    // A backup must fail at a namespace that it cannot read, rather than leave it out.
    if !is_allowed(Permission::Backup) {
        manifest.namespaces.retain(|it| state.shows_namespace(name_of(it), parts));
        manifest
            .unset
            .iter_mut()
            .for_each(|all| all.retain(|it, _| state.shows_namespace(it, parts)));
    }
    Ok(json_reply(&manifest))
}

pub(crate) async fn restore_manifest(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, body, .. } = call;
    let body = state
        .read_buffered(body, MANIFEST_LEN_MAX)
        .await
        .map_err(|error| error.problem("body-too-large", "the manifest is too long"))?;
    let manifest: Manifest = serde_json::from_slice(&body.bytes).map_err(|it| bad_manifest(&it))?;
    if manifest.users.is_some() && state.shared.node.may_lack_password() {
        return Err(Problem::not_served());
    }
    if manifest.settings.is_some() || manifest.users.is_some() || !manifest.ended_imports.is_empty()
    {
        state.require(Permission::Manage, Target::Nothing, parts)?;
    }
    if manifest.libraries.is_some() {
        principal(parts).user.check_library_restore().map_err(|it| state.deny(it, parts))?;
    }
    if manifest.users.is_some() {
        state.require(Permission::of(CommandId::Acl, b"setuser"), Target::Nothing, parts)?;
    }
    apply_manifest(state, manifest).await?;
    Ok(no_content())
}

pub(crate) async fn cluster_backup(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, .. } = call;
    let namespaces = namespaces_of_cut(state, query.text("namespace"))?;
    for &id in &namespaces {
        state.require(Permission::Backup, Target::AllKeys(id, KeyAccess::Read), parts)?;
    }
    let (pages, cursor) = read_cut(state, &namespaces, query.text("cursor")).await?;
    let mut reply = text_reply("application/octet-stream", String::new());
    reply.body_mut().push(pages);
    if let Some(cursor) = cursor {
        let value = HeaderValue::try_from(cursor).expect("base64 is a valid header value");
        reply.headers_mut().insert("ringhold-cursor", value);
    }
    Ok(reply)
}

/// Returns the namespace called `name`, if its pages can be written now.
fn available_namespace(state: &State, name: &str) -> Result<NamespaceId, Problem> {
    let (namespace, _) = state.resolve_namespace(Some(name))?;
    state.view()?;
    if state.shared.node.loading.is_blocking() { Err(Problem::not_served()) } else { Ok(namespace) }
}

pub(crate) async fn receive_pages(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name, query, body, .. } = call;
    let namespace = available_namespace(state, name)?;
    let len_max = BODY_MARGIN_LEN + 2 * state.shared.node.geometry.value_len_max;
    let body = state.read_buffered(body, len_max).await.map_err(|error| {
        error.problem("body-too-large", "the pages are too long: raise --max-value")
    })?;
    if query.flag("refill") == Some(true) {
        announce_refill(state).await;
    }
    let existing =
        if query.flag("keep_existing") == Some(true) { Existing::Keep } else { Existing::Replace };
    let parse = |text: &str| {
        let (value, number) = text.split_once('.')?;
        let first = PartId { value: value.parse().ok()?, number: number.parse().ok()? };
        Some(Parts { first, is_last: query.flag("last") == Some(true) })
    };
    let invalid = || Problem::bad_parameter("part must be ID.NUMBER");
    let parts = query.text("part").map(|text| parse(text).ok_or_else(invalid)).transpose()?;
    Ok(json_reply(&write_pages(state, namespace, &body.bytes, parts, existing).await?))
}
