//! A node's namespaces: the sixteen built-in databases and those created by users.
//!
//! A namespace has a name, an id that is never reused, and a policy. The cluster map defines the
//! namespaces, and every node mirrors it. The shards store entries by namespace id, and
//! [`configure`] applies a policy to them.

mod eviction;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use ringhold_cluster::map::layout::CrossSlotRule;
use ringhold_cluster::map::{AckMode, Map};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::ShardState;
use ringhold_shard::access::with_eviction;
use ringhold_shard::locks::Shards;
use ringhold_store::entry::{Eviction, UpdateError};
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::limits::{DATABASES, NAMESPACES_MAX};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Now};
use ringhold_wire::http::decode::database;

pub use self::eviction::{EVICTION_POLICIES, EvictionPolicy};
use crate::layout::{Layouts, Rules};

/// Maximum length of a namespace name, in bytes.
pub(crate) const NAME_LEN_MAX: usize = 64;

/// The configurable policy of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespacePolicy {
    /// Memory limit for the namespace's entries on this node, in bytes. `None` means no separate
    /// limit.
    pub quota: Option<u64>,
    /// Time to live for writes that do not specify one. `None` means no expiry.
    pub default_ttl: Option<Duration>,
    /// The eviction in effect.
    pub eviction: EvictionPolicy,
    /// When writes are acknowledged.
    pub ack: AckMode,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    pub id: NamespaceId,
    /// 1 to [`NAME_LEN_MAX`] lowercase letters, digits, `-`, `_` and `.`.
    pub name: String,
    pub policy: NamespacePolicy,
    /// Whether it has the `single` layout.
    pub is_single: bool,
    /// Whether all its keys have arrived in the home slot since.
    is_confined: bool,
    /// The rule for transactions that span slots.
    pub cross_slot: CrossSlotRule,
    /// Whether eviction has been turned on or off for this namespace. Otherwise it follows the
    /// node's policy.
    own_eviction: Option<bool>,
}

impl Namespace {
    /// Returns the quota if shard `idx` shares it. A `single` namespace needs no other shard.
    pub(crate) fn quota_in(&self, idx: usize, shards: &Shards) -> Option<u64> {
        self.policy
            .quota
            .filter(|_| !self.is_confined || idx == shards.shard_of(Slot::home_of(self.id)))
    }

    /// Returns which of the namespace's entries may be evicted.
    #[must_use]
    pub fn eviction(&self) -> Eviction {
        self.policy.eviction.scope
    }

    /// Applies the settings to a shard, and returns whether it is within the quota.
    pub(crate) fn configure(
        &self,
        shard: &mut ShardState,
        quota: Option<u64>,
        now: Now,
    ) -> Result<bool, UpdateError> {
        shard.store_mut().set_ranking(self.id, self.policy.eviction.ranking());
        shard.configure(self.id, quota, self.eviction(), now)
    }

    fn new(id: NamespaceId, name: String) -> Self {
        Self {
            id,
            name,
            policy: NamespacePolicy::default(),
            is_single: false,
            is_confined: false,
            cross_slot: CrossSlotRule::default(),
            own_eviction: None,
        }
    }
}

/// The reason why a namespace cannot be created or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceError {
    /// The name is invalid.
    BadName,
    /// [`NAMESPACES_MAX`] namespaces already exist.
    TooMany,
    /// All ids are used up: 65,520 namespaces have been created since the cluster was bootstrapped.
    IdsExhausted,
    /// No namespace has this name.
    Missing,
    /// Built-in databases cannot be deleted.
    Database,
}

/// A node's namespace table.
#[derive(Debug)]
pub struct Namespaces {
    table: RwLock<NamespaceTable>,
    /// Lock-free copy of each database's default time to live in milliseconds, or 0 for none.
    database_ttl_ms: [AtomicU64; DATABASES as usize],
    /// Whether any namespace was ever deleted, in which case shards may hold leftover entries.
    has_deleted: AtomicBool,
    /// Lock-free copy of [`NamespaceTable::has_cached_entries`].
    has_cached_entries: AtomicBool,
    pub(crate) layouts: Layouts,
}

#[derive(Debug)]
struct NamespaceTable {
    /// All namespaces in id order, so the databases come first.
    all: Vec<Namespace>,
    /// The stored eviction policy, or else that of the node's flag.
    chosen_policy: EvictionPolicy,
    /// Whether all nodes can store [cached](ringhold_types::entry::Lifetime::Cached) entries.
    has_cached_entries: bool,
    /// Id of the next namespace to be created.
    next: NamespaceId,
}

impl NamespaceTable {
    /// Returns the policy of the namespaces that have no setting of their own.
    fn policy(&self) -> EvictionPolicy {
        // Until an upgrade is finished, the entries of a cache look like any others.
        let is_upgrading = !self.has_cached_entries || without(Rule::EvictionConsent);
        if self.chosen_policy == EvictionPolicy::DEFAULT && is_upgrading {
            return EvictionPolicy::ALL;
        }
        self.chosen_policy
    }

    /// Derives the eviction that is in effect in each namespace.
    fn update_eviction(&mut self) {
        let policy = self.policy();
        let is_chosen = matches!(policy.scope, Eviction::All | Eviction::Volatile);
        for namespace in &mut self.all {
            namespace.policy.eviction = match namespace.own_eviction {
                None => policy,
                Some(true) if is_chosen && namespace.id.0 < DATABASES => policy,
                Some(true) => EvictionPolicy::ALL,
                Some(false) => EvictionPolicy::OFF,
            };
        }
    }
}

/// The other name of the namespace `default`.
const DATABASE_0: &str = "db0";

/// Returns `default` for `db0`, unless an earlier release has created a namespace of that name.
#[must_use]
pub fn unaliased(name: &str, exists: impl FnOnce(&str) -> bool) -> &str {
    if name == DATABASE_0 && !exists(name) { "default" } else { name }
}

/// Returns the database with this name, for a setting that takes no other namespace.
#[must_use]
pub fn database_named(name: &str) -> Option<NamespaceId> {
    if name == DATABASE_0 { Some(NamespaceId::DEFAULT) } else { database(name) }
}

pub(crate) fn database_name(number: u16) -> String {
    if number == 0 { "default".to_owned() } else { format!("db{number}") }
}

impl Default for Namespaces {
    fn default() -> Self {
        let database = |number| Namespace::new(NamespaceId(number), database_name(number));
        Self {
            table: RwLock::new(NamespaceTable {
                all: (0..DATABASES).map(database).collect(),
                chosen_policy: EvictionPolicy::DEFAULT,
                has_cached_entries: true,
                next: NamespaceId(DATABASES),
            }),
            database_ttl_ms: [const { AtomicU64::new(0) }; DATABASES as usize],
            has_deleted: AtomicBool::new(false),
            has_cached_entries: AtomicBool::new(true),
            layouts: Layouts::default(),
        }
    }
}

impl Namespaces {
    /// Creates the table of a node whose flag has this policy.
    #[must_use]
    pub fn with_eviction_policy(policy: EvictionPolicy) -> Self {
        let namespaces = Self::default();
        namespaces.choose_policy(policy);
        namespaces
    }

    fn table(&self) -> RwLockReadGuard<'_, NamespaceTable> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn table_mut(&self) -> RwLockWriteGuard<'_, NamespaceTable> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the eviction policy of the namespaces that have no setting of their own.
    #[must_use]
    pub fn policy(&self) -> EvictionPolicy {
        self.table().policy()
    }

    /// Returns the policy that a flag or a stored setting has chosen, or else the default.
    pub(crate) fn chosen_policy(&self) -> EvictionPolicy {
        self.table().chosen_policy
    }

    /// Sets the policy. The caller must apply the changes to the shards with [`configure`].
    pub(crate) fn choose_policy(&self, policy: EvictionPolicy) {
        let mut table = self.table_mut();
        table.chosen_policy = policy;
        table.update_eviction();
    }

    /// Returns whether the writes of a cache interface are stored as
    /// [cached](ringhold_types::entry::Lifetime::Cached). That needs feature version 6.
    #[inline]
    #[must_use]
    pub fn has_cached_entries(&self) -> bool {
        self.has_cached_entries.load(Ordering::Relaxed)
    }

    /// Returns the id of the namespace called `name`.
    #[must_use]
    pub fn id_of(&self, name: &str) -> Option<NamespaceId> {
        database(name).or_else(|| self.get(self.unaliased(name)).map(|namespace| namespace.id))
    }

    /// Applies [`unaliased`] to the namespaces of this node.
    #[must_use]
    pub fn unaliased<'n>(&self, name: &'n str) -> &'n str {
        unaliased(name, |name| self.get(name).is_some())
    }

    /// Returns the namespace called `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Namespace> {
        self.table().all.iter().find(|namespace| namespace.name == name).cloned()
    }

    /// Returns the name of the namespace with this id, or an empty string if there is none.
    #[must_use]
    pub fn name_of(&self, id: NamespaceId) -> String {
        let table = self.table();
        table.all.iter().find(|it| it.id == id).map(|it| it.name.clone()).unwrap_or_default()
    }

    /// Returns all namespaces, starting with the databases.
    #[must_use]
    pub fn all(&self) -> Vec<Namespace> {
        self.table().all.clone()
    }

    /// Returns whether the namespace with this id has been deleted. An id that this node does not
    /// know yet counts as not deleted, since other nodes may have a newer map.
    #[must_use]
    pub fn is_deleted(&self, id: NamespaceId) -> bool {
        let table = self.table();
        id < table.next && !table.all.iter().any(|namespace| namespace.id == id)
    }

    /// Returns whether any namespace was ever deleted.
    #[inline]
    #[must_use]
    pub fn has_deleted(&self) -> bool {
        self.has_deleted.load(Ordering::Relaxed)
    }

    /// Returns the time to live for writes to this namespace that do not specify one.
    #[inline]
    #[must_use]
    pub(crate) fn default_ttl(&self, id: NamespaceId) -> Option<Duration> {
        if let Some(millis) = self.database_ttl_ms.get(usize::from(id.0)) {
            let millis = millis.load(Ordering::Relaxed);
            return (millis > 0).then(|| Duration::from_millis(millis));
        }
        self.table()
            .all
            .iter()
            .find(|namespace| namespace.id == id)
            .and_then(|namespace| namespace.policy.default_ttl)
    }

    /// Updates the table from a newer map. The caller must apply the changes to the shards with
    /// [`configure`] and [`drop_from`].
    pub fn apply_map(&self, map: &Map) {
        if map.idx == MapIdx(0) {
            return;
        }
        let mut table = self.table_mut();
        let all = &mut table.all;
        all.retain(|it| it.id.0 < DATABASES || map.namespaces().any(|(id, _)| id == it.id));
        for (id, record) in map.namespaces() {
            let idx = all.iter().position(|namespace| namespace.id == id).unwrap_or_else(|| {
                all.push(Namespace::new(id, record.name.to_string()));
                all.len() - 1
            });
            all[idx].policy.quota = record.quota;
            all[idx].policy.default_ttl = record.default_ttl_ms.map(Duration::from_millis);
            all[idx].own_eviction = map.own_eviction(id);
            if let Some(millis) = self.database_ttl_ms.get(usize::from(id.0)) {
                millis.store(record.default_ttl_ms.unwrap_or(0), Ordering::Relaxed);
            }
        }
        for (id, ack) in map.acks() {
            if let Some(namespace) = all.iter_mut().find(|namespace| namespace.id == id) {
                namespace.policy.ack = ack;
            }
        }
        self.has_deleted.store(all.len() < usize::from(map.namespace_next().0), Ordering::Relaxed);
        self.has_cached_entries.store(map.has_version_6(), Ordering::Relaxed);
        table.next = map.namespace_next();
        table.has_cached_entries = map.has_version_6();
        table.update_eviction();
    }

    /// Replaces the layout rules. No batch may be executing.
    pub(crate) fn set_rules(&self, rules: Rules) {
        for namespace in &mut self.table_mut().all {
            let own = rules.namespaces.get(&namespace.id).copied().unwrap_or_default();
            namespace.is_single = own.is_single;
            namespace.is_confined = own.is_single && own.is_whole;
            namespace.cross_slot = own.cross_slot;
        }
        self.layouts.set(rules);
    }

    /// Checks that a namespace called `name` exists or can be created.
    ///
    /// # Errors
    ///
    /// [`NamespaceError::BadName`], [`NamespaceError::TooMany`], [`NamespaceError::IdsExhausted`]
    pub fn check_create(&self, name: &str) -> Result<(), NamespaceError> {
        let table = self.table();
        if table.all.iter().any(|namespace| namespace.name == name) {
            return Ok(());
        }
        match () {
            () if !is_valid_name(name) => Err(NamespaceError::BadName),
            () if table.all.len() >= NAMESPACES_MAX => Err(NamespaceError::TooMany),
            () if table.next.0 == u16::MAX => Err(NamespaceError::IdsExhausted),
            () => Ok(()),
        }
    }

    /// Checks that the namespace called `name` can be deleted, and returns its id.
    ///
    /// # Errors
    ///
    /// [`NamespaceError::Database`], [`NamespaceError::Missing`]
    pub fn check_delete(&self, name: &str) -> Result<NamespaceId, NamespaceError> {
        let id = self.get(name).ok_or(NamespaceError::Missing)?.id;
        if id.0 < DATABASES { Err(NamespaceError::Database) } else { Ok(id) }
    }
}

pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_good =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    (1..=NAME_LEN_MAX).contains(&name.len())
        && name.bytes().all(is_good)
        && !matches!(name, "." | "..")
}

/// Applies a namespace's policy to every shard. Returns whether all shards are within the quota,
/// and must be called again until they are.
///
/// # Errors
///
/// [`UpdateError`] if there is no memory for the namespace's metadata. Some shards may already have
/// been updated.
pub fn configure(shards: &Shards, namespace: &Namespace, now: Now) -> Result<bool, UpdateError> {
    let mut is_within = true;
    for idx in 0..shards.count() {
        let mut shard = shards.write(idx);
        is_within &= with_eviction(&shards, &mut shard, now, |shard| {
            namespace.configure(shard, namespace.quota_in(idx, shards), now)
        })?;
    }
    Ok(is_within)
}

/// Removes all data of a deleted namespace from every shard.
pub fn drop_from(shards: &Shards, id: NamespaceId) {
    for idx in 0..shards.count() {
        shards.write(idx).drop_namespace(id);
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::command::Command;
    use ringhold_cluster::map::namespaces::Patch;
    use ringhold_cluster::map::node::{NodeName, Registration};
    use ringhold_cluster::map::{BootstrapParams, ClusterId, NamespaceRecord, Settings};
    use ringhold_types::id::MapIdx;
    use ringhold_types::slot::SLOTS;

    use super::*;

    struct World {
        map: Map,
        all: Namespaces,
    }

    impl World {
        fn commit(&mut self, command: &Command) {
            let idx = self.map.idx;
            self.map.apply(MapIdx(idx.0 + 1), 1, std::slice::from_ref(command));
            self.all.apply_map(&self.map);
        }

        fn put(&mut self, name: &str, default_ttl_ms: Option<u64>) {
            let name = name.into();
            let ack = AckMode::Strict;
            let record =
                NamespaceRecord { name, ack, default_ttl_ms, quota: None, is_evictable: true };
            self.commit(&Command::PutNamespace { record });
        }
    }

    fn world() -> World {
        let bootstrap = BootstrapParams {
            cluster: ClusterId(1),
            hash_seed: 1,
            settings: Settings::DEFAULT,
            slots: SLOTS,
        };
        let name = NodeName::new("a").expect("the name is valid");
        let map = Map::bootstrap(bootstrap, name, Registration::of(1, 1, "127.0.0.1:1"));
        let all = Namespaces::default();
        all.apply_map(&map);
        World { map, all }
    }

    #[test]
    fn namespaces_mirror_the_map_and_ids_are_not_reused() {
        let mut world = world();
        assert_eq!(world.all.id_of("default"), Some(NamespaceId(0)));
        let databases = (world.all.id_of("db15"), world.all.id_of("db16"));
        assert_eq!(databases, (Some(NamespaceId(15)), None));
        let ttl = Some(Duration::from_secs(5));
        world.put("tenant", Some(5000));
        let created = world.all.id_of("tenant").expect("the namespace was created");
        assert!(created == NamespaceId(16) && world.all.default_ttl(created) == ttl);
        world.put("tenant", None);
        assert!(
            world.all.id_of("tenant") == Some(created) && world.all.default_ttl(created).is_none()
        );
        world.put("db3", Some(5000));
        assert_eq!(world.all.default_ttl(NamespaceId(3)), ttl);
        let policy = world.all.get("db3").expect("the database exists").policy;
        assert!(!world.all.has_deleted() && !world.all.is_deleted(NamespaceId(17)));
        world.commit(&Command::DropNamespace { namespace: created });
        assert_eq!(
            world.all.get("db3").map(|namespace| namespace.policy),
            Some(policy),
            "other namespaces are unchanged"
        );
        assert!(world.all.is_deleted(created) && world.all.has_deleted());
        world.put("tenant", None);
        assert_eq!(world.all.id_of("tenant"), Some(NamespaceId(17)));
    }

    #[test]
    fn chosen_policy_applies_to_every_namespace_without_a_setting_of_its_own() {
        let mut world = world();
        for (name, eviction) in [("plain", None), ("kept", Some(false)), ("cache", Some(true))] {
            let after = world.map.patch_stamp().expect("patches are enabled");
            let patch = Patch { name: name.into(), eviction: Some(eviction), ..Patch::default() };
            world.commit(&Command::PatchNamespace { after, stamp: after + 1, patch: patch.into() });
        }
        for (policy, expected) in [
            ("default", Eviction::Cached),
            ("volatile-lru", Eviction::Volatile),
            ("allkeys-lru", Eviction::All),
            ("noeviction", Eviction::Off),
        ] {
            world.all.choose_policy(EvictionPolicy::named(policy).expect("the policy exists"));
            let scopes = ["db3", "plain", "kept", "cache"]
                .map(|name| world.all.get(name).expect("the namespace exists").eviction());
            assert_eq!(scopes, [expected, expected, Eviction::Off, Eviction::All], "{policy}");
        }
    }

    #[test]
    fn invalid_create_and_delete_are_rejected() {
        let mut world = world();
        for name in ["", "Tenant", "a/b", "..", &"x".repeat(65)] {
            assert_eq!(world.all.check_create(name), Err(NamespaceError::BadName), "{name}");
        }
        assert_eq!(world.all.check_delete("db3"), Err(NamespaceError::Database));
        assert_eq!(world.all.check_delete("tenant"), Err(NamespaceError::Missing));
        let refused = (0..100).find_map(|number| {
            let name = format!("n{number}");
            world.put(&name, None);
            world.all.id_of(&name).is_none().then(|| world.all.check_create(&name))
        });
        assert_eq!(refused, Some(Err(NamespaceError::TooMany)));
        assert_eq!(world.all.check_create("n0"), Ok(()), "an existing name is accepted");
    }
}
