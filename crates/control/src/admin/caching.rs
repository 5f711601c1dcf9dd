//! The `compression`, `reads` and `early_refresh` settings of a namespace.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::map::AckMode;
use ringhold_cluster::map::caching::{Caching, PREFIX_COUNT_MAX, PREFIX_LEN_MAX};
use ringhold_node::compression::saved_bytes;
use ringhold_node::namespaces::Namespace;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tracing::error;

use super::Admin;
use super::namespace_settings::SettingsBody;
use super::problem::Problem;

/// The shortest time between two checks for complete samples.
const TRAINING_PERIOD: Duration = Duration::from_millis(250);
/// The next training waits this many times as long as the last one took.
const TRAINING_REST_FACTOR: u32 = 10;

/// How strings are stored.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum Compression {
    #[serde(alias = "none")]
    Off,
    Zstd,
}

/// Which replica serves a read.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum Reads {
    Primary,
    Nearest,
}

/// Returns the settings after `change`, unless the namespace has them already.
pub(super) fn check_caching(
    admin: &Admin,
    name: &str,
    change: &SettingsBody,
    ack: AckMode,
) -> Result<Option<Caching>, Problem> {
    let node = &admin.shared.node;
    let namespace = node.namespaces.get(name);
    let current = namespace.as_ref().map(|it| node.layouts().caching(it.id)).unwrap_or_default();
    let prefixes =
        change.early_refresh.as_ref().map(|all| all.iter().map(|it| it.as_str().into()).collect());
    let wanted = Caching {
        is_compressed: change
            .compression
            .map_or(current.is_compressed, |it| it == Compression::Zstd),
        reads_nearest: change.reads.map_or(current.reads_nearest, |it| it == Reads::Nearest),
        early_refresh: prefixes.unwrap_or_else(|| current.early_refresh.clone()),
    };
    if wanted.reads_nearest && ack != AckMode::Strict {
        let detail = "reads=nearest needs ack=strict, because only then can a replica tell that it is current";
        return Err(Problem::bad_parameter(detail));
    } else if wanted == current {
        return Ok(None);
    }
    if !wanted.is_within_limits()
        || wanted.early_refresh.iter().any(|it| it.is_empty() || it.ends_with('*'))
    {
        let detail = format!(
            "early_refresh takes up to {PREFIX_COUNT_MAX} prefixes of 1 to {PREFIX_LEN_MAX} \
             bytes, without a final *"
        );
        Err(Problem::bad_parameter(&detail))
    } else if current.is_compressed
        && !wanted.is_compressed
        && !namespace.is_none_or(|it| fits_raw(admin, &it))
    {
        let detail = "the entries may not be evicted, and would not fit without compression: \
                      delete some, or raise --memory or the quota first";
        Err(Problem::new(507, "no-room", detail))
    } else {
        Ok(Some(wanted))
    }
}

/// Returns whether the next transfer or restore would keep all that must be kept. This node
/// stands for the others, so it leaves a margin.
fn fits_raw(admin: &Admin, namespace: &Namespace) -> bool {
    let (shards, budget) = (&admin.shared.shards, &admin.shared.node.budget);
    let growth = saved_bytes(shards, |it| it == namespace.id);
    let own: u64 = (0..shards.count())
        .map(|idx| shards.read(idx).store().namespace_usage(namespace.id).1)
        .sum();
    let protected = budget.used().saturating_sub(budget.unprotected_bytes());
    (0..shards.count()).all(|idx| !shards.read(idx).store().has_protected_entries_in(namespace.id))
        || growth == 0
        || protected.max(own) + growth <= budget.limit() / 4 * 3
            && namespace.policy.quota.is_none_or(|it| own + growth <= it)
}

/// Trains dictionaries on a thread of their own, and logs damaged values. Never returns.
pub(crate) async fn train_dictionaries(admin: Arc<Admin>) {
    let (trainers, mut logged_count) = (&admin.shared.node.trainers, 0);
    loop {
        let began = admin.now().instant;
        if trainers.is_due() {
            let shared = Arc::clone(&admin.shared);
            drop(tokio::task::spawn_blocking(move || shared.node.trainers.train()).await);
        }
        let count = trainers.counts.damaged.load(Relaxed);
        if std::mem::replace(&mut logged_count, count) < count {
            error!(
                "a compressed value is damaged, so its reads and all backups fail: check the \
                 host's memory, and restart the node to use other replicas"
            );
        }
        let rest = admin.now().instant.since(began) * TRAINING_REST_FACTOR;
        tokio::time::sleep(rest.max(TRAINING_PERIOD)).await;
    }
}
