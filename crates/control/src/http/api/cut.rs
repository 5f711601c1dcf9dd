//! `/v1/cluster/backup`: reads a [cut](ringhold_node::snapshot::cut), one step for each request.

use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::header::HeaderValue;
use ringhold_cluster::codec::{Decode, Encode};
use ringhold_node::auth::{KeyAccess, Permission, Target};
use ringhold_node::snapshot::cut::{Cursor, Round, StepError};
use ringhold_node::stats::Counter;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Duration;
use tokio::time::{sleep, timeout};

use crate::http::backup_pace::Pace;
use crate::http::problem::Problem;
use crate::http::routes::{Call, Reply, State, text_reply};
use crate::persistence::backup::RESTART_PREFIX;
use ringhold_host::random::random_u128;

/// A source that has lost its slots counts as failed if it is silent for this long.
const SILENCE_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn cluster_backup(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, .. } = call;
    let namespaces = namespaces_of_cut(state, query.text("namespace"))?;
    for &id in &namespaces {
        state.require(Permission::Backup, Target::AllKeys(id, KeyAccess::Read), parts)?;
    }
    read_cut(state, &namespaces, query.text("cursor")).await
}

/// Returns the namespace called `only`, or else all.
pub(crate) fn namespaces_of_cut(
    state: &State,
    only: Option<&str>,
) -> Result<Vec<NamespaceId>, Problem> {
    match only {
        Some(_) => Ok(vec![state.resolve_namespace(only)?.0]),
        None => Ok(state.shared.node.namespaces.all().iter().map(|it| it.id).collect()),
    }
}

pub(crate) async fn read_cut(
    state: &State,
    namespaces: &[NamespaceId],
    cursor: Option<&str>,
) -> Result<Reply, Problem> {
    state.view()?;
    let parse = |text: &str| {
        Cursor::from_bytes(&URL_SAFE_NO_PAD.decode(text.trim_start_matches(RESTART_PREFIX)).ok()?)
            .ok()
    };
    let mut cursor = match cursor {
        Some(text) => parse(text).ok_or_else(|| {
            Problem::bad_parameter("invalid cursor: send the last Ringhold-Cursor")
        })?,
        None => Cursor::new(random_u128().map_err(|_| Problem::not_served())?),
    };
    let text_of = |cursor: Cursor| URL_SAFE_NO_PAD.encode(cursor.to_bytes());
    match step_cut(state, &mut cursor, namespaces).await {
        Ok(round) => Ok(pages_reply(round.pages, (!cursor.is_done()).then(|| text_of(cursor)))),
        Err(StepError::Spoiled) => {
            let next = text_of(cursor.restarted());
            Ok(pages_reply(Vec::new(), Some(format!("{RESTART_PREFIX}{next}"))))
        }
        Err(StepError::Unavailable) => Err(Problem::not_served()),
        Err(StepError::Refused(why)) => Err(Problem::new(409, "command-failed", &why)),
    }
}

/// Fixes the moment of a cut, or reads its next round.
pub(crate) async fn step_cut(
    state: &State,
    cursor: &mut Cursor,
    namespaces: &[NamespaceId],
) -> Result<Round, StepError> {
    if state.shared.node.loading.is_blocking() {
        return Err(StepError::Unavailable);
    }
    let pace = if cursor.has_backlog { Pace::Full } else { backup_pace(state) };
    if pace == Pace::Yielding {
        // The timer rounds up to its next millisecond.
        sleep(Duration::ZERO).await;
    }
    cursor.round_len = pace.response_len() as u64;
    let session = state.local.own_session(NamespaceId::DEFAULT);
    let request = state.local.serve(session, [&cursor.command(namespaces), &[]]);
    let mut response = pin!(request.response());
    let has_deposed_source = |cursor: &Cursor| {
        state.shared.status.view().is_some_and(|it| cursor.has_deposed_source(&it.map))
    };
    loop {
        match timeout(SILENCE_TIME, &mut response).await {
            Ok(output) => return cursor.advance(&output.bytes),
            Err(_) if has_deposed_source(cursor) => return Err(StepError::Spoiled),
            Err(_) => {}
        }
    }
}

fn backup_pace(state: &State) -> Pace {
    let stats = &state.shared.node.stats;
    let read_count = stats.total(Counter::Hits) + stats.total(Counter::Misses);
    state.backup_pacer.lock().pace(state.now().instant, read_count)
}

fn pages_reply(pages: Vec<u8>, cursor: Option<String>) -> Reply {
    let mut reply = text_reply("application/octet-stream", String::new());
    reply.body_mut().push(pages);
    if let Some(cursor) = cursor {
        let value = HeaderValue::try_from(cursor).expect("base64 is a valid header value");
        reply.headers_mut().insert("ringhold-cursor", value);
    }
    reply
}
