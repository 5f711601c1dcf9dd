//! `/v1/cluster/backup`: reads a [cut](ringhold_node::snapshot::cut), one step for each request.

use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::http::request::Parts;
use ringhold_cluster::codec::{Decode, Encode};
use ringhold_node::auth::{KeyAccess, Permission, Target};
use ringhold_node::snapshot::cut::{Cursor, Round, StepError};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Duration;
use tokio::time::{sleep, timeout};

use super::backup::{INVALID_CURSOR, pages_reply};
use crate::http::backup_pace::Pace;
use crate::http::query::Query;
use crate::http::routes::{Reply, State};
use crate::persistence::backup::RESTART_PREFIX;
use crate::random::random_u128;

/// How long writes wait for a reader that is behind: in its first attempt, and in later ones.
const PATIENCE_MS: u16 = 80;
const RESTART_PATIENCE_MS: u16 = 1000;
/// A source that has lost its slots counts as failed if it is silent for this long.
const SILENCE_TIME: Duration = Duration::from_secs(2);

impl State {
    pub(crate) async fn cluster_backup(&self, parts: &Parts, query: &Query) -> Reply {
        let Some(namespaces) = self.namespaces_of_cut(query.text("namespace")) else {
            return self.no_such_namespace();
        };
        let mut targets = namespaces.iter().map(|&id| Target::AllKeys(id, KeyAccess::Read));
        match targets.find_map(|it| self.refuse_unless_permitted(Permission::Backup, it, parts)) {
            Some(refusal) => refusal,
            None => self.read_cut(&namespaces, query.text("cursor")).await.unwrap_or_else(|it| it),
        }
    }

    /// Returns the namespace called `only`, or else all.
    pub(crate) fn namespaces_of_cut(&self, only: Option<&str>) -> Option<Vec<NamespaceId>> {
        match only {
            Some(_) => Some(vec![self.resolve_namespace(only)?.0]),
            None => Some(self.shared.node.namespaces.all().iter().map(|it| it.id).collect()),
        }
    }

    pub(crate) async fn read_cut(
        &self,
        namespaces: &[NamespaceId],
        cursor: Option<&str>,
    ) -> Result<Reply, Reply> {
        self.require_version_4()?;
        let parse = |text: &str| {
            Cursor::from_bytes(
                &URL_SAFE_NO_PAD.decode(text.trim_start_matches(RESTART_PREFIX)).ok()?,
            )
            .ok()
        };
        let mut cursor = match cursor {
            Some(text) => {
                parse(text).ok_or_else(|| self.problem(400, "bad-parameter", INVALID_CURSOR))?
            }
            None => Cursor::new(random_u128().map_err(|_| self.not_served())?, PATIENCE_MS),
        };
        let text_of = |cursor: Cursor| URL_SAFE_NO_PAD.encode(cursor.to_bytes());
        match self.step_cut(&mut cursor, namespaces).await {
            Ok(round) => Ok(pages_reply(round.pages, (!cursor.is_done()).then(|| text_of(cursor)))),
            Err(StepError::Spoiled) => {
                let next = text_of(cursor.restarted(RESTART_PATIENCE_MS));
                Ok(pages_reply(Vec::new(), Some(format!("{RESTART_PREFIX}{next}"))))
            }
            Err(StepError::Unavailable) => Err(self.not_served()),
            Err(StepError::Refused(why)) => Err(self.problem(409, "command-failed", &why)),
        }
    }

    /// Fails unless every node has cuts and staged values.
    #[expect(clippy::result_large_err, reason = "the error is the response")]
    pub(super) fn require_version_4(&self) -> Result<(), Reply> {
        let view = self.shared.status.view().ok_or_else(|| self.not_joined())?;
        let Some(node) = view.map.node_below(4) else { return Ok(()) };
        let detail = format!("node {} runs an older release: upgrade or remove it", node.name);
        Err(self.problem(409, "upgrade-needed", &detail))
    }

    /// Fixes the moment of a cut, or reads its next round.
    pub(crate) async fn step_cut(
        &self,
        cursor: &mut Cursor,
        namespaces: &[NamespaceId],
    ) -> Result<Round, StepError> {
        if self.shared.node.loading.is_blocking() {
            return Err(StepError::Unavailable);
        }
        let pace = if cursor.has_backlog { Pace::Full } else { self.backup_pace() };
        if pace == Pace::Yielding {
            // The timer rounds up to its next millisecond.
            sleep(Duration::ZERO).await;
        }
        cursor.round_len = pace.response_len() as u64;
        let session = self.local.own_session(NamespaceId::DEFAULT);
        let request = self.local.serve(session, [&cursor.command(namespaces), &[]]);
        let mut response = pin!(request.response());
        let has_deposed_source = |cursor: &Cursor| {
            self.shared.status.view().is_some_and(|it| cursor.has_deposed_source(&it.map))
        };
        loop {
            match timeout(SILENCE_TIME, &mut response).await {
                Ok(output) => return cursor.advance(&output.bytes),
                Err(_) if has_deposed_source(cursor) => return Err(StepError::Spoiled),
                Err(_) => {}
            }
        }
    }
}
