//! Divides the limit on open files between the clients and the node.

use ringhold::settings::Settings;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for the standard streams, the metadata log, and the threads other than workers.
const FIXED_COUNT: usize = 24;

/// Raises the limit as far as possible, and caps each kind of connection to fit it.
pub(super) fn fit_connections(config: &mut Settings) {
    let listeners = [
        &config.http,
        &config.resp,
        &config.resp_cluster,
        &config.resp_replica,
        &config.resp_sentinel,
        &config.memcached,
        &config.admin,
    ];
    // A worker also has an epoll instance, a waker, an `io_uring`, and a client that it refuses.
    let own = config.threads * (listeners.into_iter().flatten().count() + 4) + FIXED_COUNT;
    let wanted = config.connections_max;
    // This covers the shares below.
    let needed = wanted.saturating_add(wanted / 5 + own + 32);
    let Some(limit) = raised_limit(needed) else { return };
    let spare = limit.saturating_sub(own);
    let for_files_and_peers = (spare / 16).clamp(16, 1024);
    // Health checks, administration and TLS refusals each have a reserve besides the clients.
    let reserve = (spare / 32).clamp(2, 1024);
    let reserve_count =
        1 + usize::from(!config.admin.is_empty()) + usize::from(config.tls_cert_file.is_some());
    let ceiling = spare.saturating_sub(for_files_and_peers + reserve_count * reserve).max(1);
    config.redis.connections_ceiling = Some(ceiling);
    config.redis.reserve_ceiling = Some(reserve);
    if ceiling < wanted {
        config.connections_max = ceiling;
        tracing::warn!(
            "the open file limit is {limit}, so the node accepts {ceiling} connections instead of \
             {wanted}: raise the limit (ulimit -n {needed}) or lower --max-connections"
        );
    }
}

/// Returns the new limit, or `None` if there is none.
fn raised_limit(needed: usize) -> Option<usize> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current?;
    let is_set = |limit: &u64| {
        *limit > current
            && setrlimit(Resource::Nofile, Rlimit { current: Some(*limit), maximum }).is_ok()
    };
    // The hard limit leaves room for `CONFIG SET maxclients`, but macOS reports none.
    maximum.into_iter().chain([needed as u64]).find(is_set).unwrap_or(current).try_into().ok()
}
