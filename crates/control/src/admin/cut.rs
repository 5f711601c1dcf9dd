//! Reads a [cut](ringhold_node::snapshot::cut), one step for each request.

use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringhold_cluster::codec::{Decode, Encode};
use ringhold_node::snapshot::cut::{Cursor, Round, StepError};
use ringhold_node::stats::Counter;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Duration;
use tokio::time::{sleep, timeout};

use super::Admin;
use super::backup_pace::Pace;
use super::problem::Problem;
use crate::persistence::backup::{RESTART_PREFIX, Response};
use ringhold_host::random::random_u128;

/// A source that has lost its slots counts as failed if it is silent for this long.
const SILENCE_TIME: Duration = Duration::from_secs(2);

/// Returns the namespace called `only`, or else all.
pub(crate) fn namespaces_of_cut(
    admin: &Admin,
    only: Option<&str>,
) -> Result<Vec<NamespaceId>, Problem> {
    match only {
        Some(_) => Ok(vec![admin.resolve_namespace(only)?.0]),
        None => Ok(admin.shared.node.namespaces.all().iter().map(|it| it.id).collect()),
    }
}

pub(crate) async fn read_cut(
    admin: &Admin,
    namespaces: &[NamespaceId],
    cursor: Option<&str>,
) -> Result<Response, Problem> {
    admin.view()?;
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
    match step_cut(admin, &mut cursor, namespaces).await {
        Ok(round) => Ok((round.pages, (!cursor.is_done()).then(|| text_of(cursor)))),
        Err(StepError::Spoiled) => {
            let next = text_of(cursor.restarted());
            Ok((Vec::new(), Some(format!("{RESTART_PREFIX}{next}"))))
        }
        Err(StepError::Unavailable) => Err(Problem::not_served()),
        Err(StepError::Refused(why)) => Err(Problem::new(409, "command-failed", &why)),
    }
}

/// Fixes the moment of a cut, or reads its next round.
pub(crate) async fn step_cut(
    admin: &Admin,
    cursor: &mut Cursor,
    namespaces: &[NamespaceId],
) -> Result<Round, StepError> {
    if admin.shared.node.loading.is_blocking() {
        return Err(StepError::Unavailable);
    }
    let pace = if cursor.has_backlog { Pace::Full } else { backup_pace(admin) };
    if pace == Pace::Yielding {
        // The timer rounds up to its next millisecond.
        sleep(Duration::ZERO).await;
    }
    cursor.round_len = pace.response_len() as u64;
    let session = admin.local.own_session(NamespaceId::DEFAULT);
    let request = admin.local.serve(session, [&cursor.command(namespaces), &[]]);
    let mut response = pin!(request.response());
    let has_deposed_source = |cursor: &Cursor| {
        admin.shared.status.view().is_some_and(|it| cursor.has_deposed_source(&it.map))
    };
    loop {
        match timeout(SILENCE_TIME, &mut response).await {
            Ok(output) => return cursor.advance(&output.bytes),
            Err(_) if has_deposed_source(cursor) => return Err(StepError::Spoiled),
            Err(_) => {}
        }
    }
}

fn backup_pace(admin: &Admin) -> Pace {
    let stats = &admin.shared.node.stats;
    let read_count = stats.total(Counter::Hits) + stats.total(Counter::Misses);
    admin.backup_pacer.lock().pace(admin.now().instant, read_count)
}
