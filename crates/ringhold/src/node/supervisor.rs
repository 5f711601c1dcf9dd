//! Replaces a node's [`Instance`] with an empty one when it must enter a cluster again.
//!
//! That happens when the cluster has declared the node dead, or when another cluster recalls a
//! node that is unused. The new instance has the same addresses, and in-process clients follow it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use ringhold_membership::Rejoin;
use ringhold_node::auth::LocalUsers;

use super::StartError;
use super::instance::Instance;
use ringhold_control::local_dispatch::LocalDispatcher;
use ringhold_server::cluster::{ClusterError, StartContext};
use ringhold_server::peer::security::PeerSecurity;
use ringhold_server::settings::Settings;
use ringhold_server::shared::Shared;
use ringhold_server::status::MembershipEnd;

/// The part of a node that its clients and handles hold. It outlives every instance.
#[derive(Debug)]
pub(crate) struct LocalNode {
    /// The dispatcher of the last instance that became a member.
    dispatcher: ArcSwap<LocalDispatcher>,
    /// Whether the node will not rejoin any more.
    is_final: AtomicBool,
}

impl LocalNode {
    /// Returns the current instance's dispatcher. Takes no lock.
    #[inline]
    pub(crate) fn dispatcher(&self) -> Guard<Arc<LocalDispatcher>> {
        self.dispatcher.load()
    }

    /// Returns the current instance's state.
    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.dispatcher().shared)
    }

    /// Returns whether the current instance is the node's last.
    pub(crate) fn is_final(&self) -> bool {
        self.is_final.load(Ordering::SeqCst)
    }
}

/// Owns a node's current instance.
#[derive(Debug)]
pub(super) struct Supervisor {
    /// The configuration for later instances, with the ports that the first one bound.
    pub(super) config: Settings,
    security: Arc<PeerSecurity>,
    /// `None` while the node is rejoining.
    pub(super) instance: Mutex<Option<Instance>>,
    pub(super) local: Arc<LocalNode>,
}

impl Supervisor {
    pub(super) fn new(config: &Settings, security: Arc<PeerSecurity>, first: Instance) -> Self {
        let mut config = config.clone();
        first.pin_addresses(&mut config);
        config.join_timeout = None;
        let dispatcher = ArcSwap::new(Arc::clone(&first.local));
        let local = Arc::new(LocalNode { dispatcher, is_final: AtomicBool::new(false) });
        Self { config, security, instance: Mutex::new(Some(first)), local }
    }

    /// Cancels a rejoin in progress and prevents further ones.
    pub(super) fn finalize(&self) {
        // Under the lock, so that no instance is replaced after this returns.
        let _instance = self.instance.lock();
        self.local.is_final.store(true, Ordering::SeqCst);
    }

    /// Rejoins as often as necessary. Returns when the node stops or its membership ends for good.
    pub(super) fn run(&self) {
        let _span = tracing::error_span!("node", name = %self.config.node).entered();
        loop {
            let old = self.local.shared();
            let Some(rejoin) = old.status.await_rejoin() else { return };
            let Some(instance) = self.instance.lock().take_if(|_| !self.local.is_final()) else {
                return old.status.stop();
            };
            instance.retire();
            log_rejoin(&rejoin);
            let started = self.restart(&rejoin, &old.node.users.local());
            let mut slot = self.instance.lock();
            match started {
                _ if self.local.is_final() => return old.status.stop(),
                Ok(instance) => {
                    instance.shared.status.count_rejoin(&old.status);
                    self.local.dispatcher.store(Arc::clone(&instance.local));
                    *slot = Some(instance);
                    old.status.stop();
                }
                Err(error) => {
                    self.local.is_final.store(true, Ordering::SeqCst);
                    return old.status.end(final_reason(error));
                }
            }
        }
    }

    fn restart(&self, rejoin: &Rejoin, users: &LocalUsers) -> Result<Instance, StartError> {
        let is_canceled = || self.local.is_final();
        let tls = self.local.shared().tls.clone();
        let context = StartContext {
            security: &self.security,
            former_peers: &|| super::instance::former_peers(&self.config),
            tls: tls.as_ref(),
            rejoin: Some(rejoin.clone()),
            is_canceled: &is_canceled,
        };
        let settings =
            Settings { holds_clients: false, is_preloading: false, ..self.config.clone() };
        Instance::start(&settings, users, context)
    }
}

fn log_rejoin(rejoin: &Rejoin) {
    if let Rejoin::Recalled { peers, .. } = rejoin {
        tracing::info!("this unused node leaves its cluster for the one at {}", peers.join(", "));
    } else {
        tracing::warn!(
            "the cluster declared this node dead while it was unreachable: dropping all entries \
             and rejoining"
        );
    }
}

/// Converts the error of a rejoin into the reason why the membership has ended.
fn final_reason(error: StartError) -> Arc<MembershipEnd> {
    if let StartError::Cluster(ClusterError::Ended(why)) = error {
        return why;
    }
    Arc::new(MembershipEnd::System(io::Error::other(format!("cannot rejoin: {error}"))))
}
