//! A node's namespaces: the sixteen built-in databases and those created by users.
//!
//! A namespace has a name, an id that is never reused, and a policy. The cluster map defines the
//! namespaces, and every node mirrors it. The shards store entries by namespace id, and
//! [`configure`] applies a policy to them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use ringhold_cluster::map::{AckMode, Map, NamespaceRecord};
use ringhold_store::entry::UpdateError;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::{DATABASES, NAMESPACES_MAX};
use ringhold_types::time::{Duration, Now};
use ringhold_wire::http::decode::database;

use crate::shard::access::{ShardLocks, with_room};

/// Maximum length of a namespace name, in bytes.
pub const NAME_LEN_MAX: usize = 64;

/// The configurable policy of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// Memory limit for the namespace's entries on this node, in bytes. `None` means no separate
    /// limit.
    pub quota: Option<u64>,
    /// Time to live for writes that do not specify one. `None` means no expiry.
    pub default_ttl: Option<Duration>,
    /// Whether entries may be evicted to free memory.
    pub is_evicted: bool,
    /// When writes are acknowledged.
    pub ack: AckMode,
}

impl Default for Terms {
    fn default() -> Self {
        Self { quota: None, default_ttl: None, is_evicted: true, ack: AckMode::Strict }
    }
}

/// A namespace and its policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    pub id: NamespaceId,
    /// 1 to [`NAME_LEN_MAX`] lowercase letters, digits, `-`, `_` and `.`.
    pub name: String,
    pub terms: Terms,
}

impl Terms {
    fn of(record: &NamespaceRecord) -> Self {
        let NamespaceRecord { default_ttl_ms, quota, is_evicted, ack, .. } = *record;
        Self { quota, default_ttl: default_ttl_ms.map(Duration::from_millis), is_evicted, ack }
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
    NoNumber,
    /// No namespace has this name.
    Missing,
    /// Built-in databases cannot be deleted.
    Database,
}

/// A node's namespace table.
#[derive(Debug)]
pub struct Namespaces {
    rows: RwLock<Rows>,
    /// Lock-free copy of each database's default time to live in milliseconds, or 0 for none.
    database_ttl_ms: [AtomicU64; DATABASES as usize],
    /// Whether any namespace was ever deleted, in which case shards may hold leftover entries.
    has_gone: AtomicBool,
}

#[derive(Debug)]
struct Rows {
    /// All namespaces in id order, so the databases come first.
    all: Vec<Namespace>,
    /// The namespace records of the last applied map.
    followed: Vec<(NamespaceId, NamespaceRecord)>,
    /// Acknowledgment mode for databases that have no record in the map.
    ack: AckMode,
    /// Id of the next namespace to be created.
    next: NamespaceId,
}

impl Default for Namespaces {
    fn default() -> Self {
        let name = |number| if number == 0 { "default".to_owned() } else { format!("db{number}") };
        let row = |number| Namespace {
            id: NamespaceId(number),
            name: name(number),
            terms: Terms::default(),
        };
        let all = (0..DATABASES).map(row).collect();
        Self {
            rows: RwLock::new(Rows {
                all,
                followed: Vec::new(),
                ack: AckMode::Strict,
                next: NamespaceId(DATABASES),
            }),
            database_ttl_ms: [const { AtomicU64::new(0) }; DATABASES as usize],
            has_gone: AtomicBool::new(false),
        }
    }
}

impl Namespaces {
    fn rows(&self) -> RwLockReadGuard<'_, Rows> {
        self.rows.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the id of the namespace called `name`.
    #[must_use]
    pub fn id_of(&self, name: &str) -> Option<NamespaceId> {
        database(name).or_else(|| self.get(name).map(|row| row.id))
    }

    /// Returns the namespace called `name`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Namespace> {
        self.rows().all.iter().find(|row| row.name == name).cloned()
    }

    /// Returns all namespaces, starting with the databases.
    #[must_use]
    pub fn all(&self) -> Vec<Namespace> {
        self.rows().all.clone()
    }

    /// Returns whether the namespace with this id has been deleted. An id that this node does not
    /// know yet counts as not deleted, since other nodes may have a newer map.
    #[must_use]
    pub fn is_gone(&self, id: NamespaceId) -> bool {
        let rows = self.rows();
        id < rows.next && !rows.all.iter().any(|row| row.id == id)
    }

    /// Returns whether any namespace was ever deleted.
    #[inline]
    #[must_use]
    pub fn has_gone(&self) -> bool {
        self.has_gone.load(Ordering::Relaxed)
    }

    /// Returns the time to live for writes to this namespace that do not specify one.
    #[inline]
    #[must_use]
    pub fn default_ttl(&self, id: NamespaceId) -> Option<Duration> {
        if let Some(millis) = self.database_ttl_ms.get(usize::from(id.0)) {
            let millis = millis.load(Ordering::Relaxed);
            return (millis > 0).then(|| Duration::from_millis(millis));
        }
        self.rows().all.iter().find(|row| row.id == id).and_then(|row| row.terms.default_ttl)
    }

    /// Updates the table from a newer map. The caller must apply the changes to the shards with
    /// [`configure`] and [`drop_from`].
    pub fn follow(&self, map: &Map) {
        let mut rows = self.rows.write().unwrap_or_else(PoisonError::into_inner);
        let Rows { all, followed, ack, next } = &mut *rows;
        if map.namespaces().eq(followed.iter().map(|(id, record)| (*id, record)))
            && map.namespace_next() == *next
            && map.ack == *ack
        {
            return;
        }
        for (id, record) in map.namespaces() {
            if followed.iter().any(|(known, as_before)| *known == id && as_before == record) {
                continue;
            }
            let terms = Terms::of(record);
            match all.iter_mut().find(|row| row.id == id) {
                Some(row) => row.terms = terms,
                None => all.push(Namespace { id, name: record.name.to_string(), terms }),
            }
            if let Some(millis) = self.database_ttl_ms.get(usize::from(id.0)) {
                millis.store(record.default_ttl_ms.unwrap_or(0), Ordering::Relaxed);
            }
        }
        for (id, ack) in map.acks() {
            if let Some(row) = all.iter_mut().find(|row| row.id == id) {
                row.terms.ack = ack;
            }
        }
        all.retain(|row| row.id.0 < DATABASES || map.namespaces().any(|(id, _)| id == row.id));
        *followed = map.namespaces().map(|(id, record)| (id, record.clone())).collect();
        (*next, *ack) = (map.namespace_next(), map.ack);
        self.has_gone.store(all.len() < usize::from(next.0), Ordering::Relaxed);
    }

    /// Checks that a namespace called `name` exists or can be created.
    ///
    /// # Errors
    ///
    /// [`NamespaceError::BadName`], [`NamespaceError::TooMany`], [`NamespaceError::NoNumber`]
    pub fn check_new(&self, name: &str) -> Result<(), NamespaceError> {
        let rows = self.rows();
        if rows.all.iter().any(|row| row.name == name) {
            return Ok(());
        }
        match () {
            () if !is_name(name) => Err(NamespaceError::BadName),
            () if rows.all.len() >= NAMESPACES_MAX => Err(NamespaceError::TooMany),
            () if rows.next.0 == u16::MAX => Err(NamespaceError::NoNumber),
            () => Ok(()),
        }
    }

    /// Checks that the namespace called `name` can be deleted, and returns its id.
    ///
    /// # Errors
    ///
    /// [`NamespaceError::Database`], [`NamespaceError::Missing`]
    pub fn check_old(&self, name: &str) -> Result<NamespaceId, NamespaceError> {
        let id = self.get(name).ok_or(NamespaceError::Missing)?.id;
        if id.0 < DATABASES { Err(NamespaceError::Database) } else { Ok(id) }
    }

    /// Enables or disables eviction for a namespace without changing the rest of its policy.
    /// Returns the updated namespace, or `None` if it does not exist or already had this setting.
    pub fn set_evicted(&self, id: NamespaceId, is_evicted: bool) -> Option<Namespace> {
        let mut rows = self.rows.write().unwrap_or_else(PoisonError::into_inner);
        let row =
            rows.all.iter_mut().find(|row| row.id == id && row.terms.is_evicted != is_evicted)?;
        row.terms.is_evicted = is_evicted;
        Some(row.clone())
    }
}

fn is_name(name: &str) -> bool {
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
pub fn configure<C: ShardLocks>(
    cells: &C,
    namespace: &Namespace,
    now: Now,
) -> Result<bool, UpdateError> {
    let shards = u64::try_from(cells.count()).unwrap_or(u64::MAX);
    let quota = namespace.terms.quota.map(|quota| quota / shards);
    let mut is_within = true;
    for idx in 0..cells.count() {
        let mut cell = cells.write(idx);
        is_within &= with_room(cells, &mut cell, now, |cell| {
            cell.configure(namespace.id, quota, namespace.terms.is_evicted, now)
        })?;
    }
    Ok(is_within)
}

/// Removes all data of a deleted namespace from every shard.
pub fn drop_from<C: ShardLocks>(cells: &C, id: NamespaceId) {
    for idx in 0..cells.count() {
        cells.write(idx).drop_namespace(id);
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::command::Command;
    use ringhold_cluster::map::node::{Announcement, NodeName};
    use ringhold_cluster::map::{ClusterId, Founding, Settings};
    use ringhold_types::id::MapIdx;
    use ringhold_types::slot::SLOTS;

    use super::*;

    struct World {
        map: Map,
        all: Namespaces,
    }

    impl World {
        fn decide(&mut self, command: &Command) {
            let idx = self.map.idx;
            self.map.apply(MapIdx(idx.0 + 1), 1, std::slice::from_ref(command));
            self.all.follow(&self.map);
        }

        fn put(&mut self, name: &str, default_ttl_ms: Option<u64>) {
            let name = name.into();
            let ack = AckMode::Strict;
            let record =
                NamespaceRecord { name, ack, default_ttl_ms, quota: None, is_evicted: true };
            self.decide(&Command::PutNamespace { record });
        }
    }

    fn world() -> World {
        let founding = Founding {
            cluster: ClusterId(1),
            hash_seed: 1,
            settings: Settings::STANDARD,
            slots: SLOTS,
        };
        let name = NodeName::new("a").expect("the name is valid");
        let map = Map::founded(founding, name, Announcement::of(1, 1, "127.0.0.1:1"));
        let all = Namespaces::default();
        all.follow(&map);
        World { map, all }
    }

    #[test]
    fn namespaces_follow_the_map_and_numbers_are_given_once() {
        let mut world = world();
        assert_eq!(world.all.id_of("default"), Some(NamespaceId(0)));
        let databases = (world.all.id_of("db15"), world.all.id_of("db16"));
        assert_eq!(databases, (Some(NamespaceId(15)), None));
        let ttl = Some(Duration::from_secs(5));
        world.put("tenant", Some(5000));
        let made = world.all.id_of("tenant").expect("the namespace was created");
        assert!(made == NamespaceId(16) && world.all.default_ttl(made) == ttl);
        world.put("tenant", None);
        assert!(world.all.id_of("tenant") == Some(made) && world.all.default_ttl(made).is_none());
        world.put("db3", Some(5000));
        assert_eq!(world.all.default_ttl(NamespaceId(3)), ttl);
        let changed = world.all.set_evicted(NamespaceId(3), false).expect("eviction was enabled");
        let terms = Terms { default_ttl: ttl, is_evicted: false, ..Terms::default() };
        assert_eq!(changed.terms, terms, "other settings are unchanged");
        assert_eq!(world.all.set_evicted(NamespaceId(3), false), None);
        assert!(!world.all.has_gone() && !world.all.is_gone(NamespaceId(17)));
        world.decide(&Command::DropNamespace { namespace: made });
        assert_eq!(
            world.all.get("db3").map(|row| row.terms),
            Some(terms),
            "other namespaces are unchanged"
        );
        assert!(world.all.is_gone(made) && world.all.has_gone());
        world.put("tenant", None);
        assert_eq!(world.all.id_of("tenant"), Some(NamespaceId(17)));
    }

    #[test]
    fn what_cannot_be_made_or_deleted_is_told_before() {
        let mut world = world();
        for name in ["", "Tenant", "a/b", "..", &"x".repeat(65)] {
            assert_eq!(world.all.check_new(name), Err(NamespaceError::BadName), "{name}");
        }
        assert_eq!(world.all.check_old("db3"), Err(NamespaceError::Database));
        assert_eq!(world.all.check_old("tenant"), Err(NamespaceError::Missing));
        let refused = (0..100).find_map(|number| {
            let name = format!("n{number}");
            world.put(&name, None);
            world.all.id_of(&name).is_none().then(|| world.all.check_new(&name))
        });
        assert_eq!(refused, Some(Err(NamespaceError::TooMany)));
        assert_eq!(world.all.check_new("n0"), Ok(()), "an existing name is accepted");
    }
}
