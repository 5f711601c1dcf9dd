//! Turns what a dropped cluster has written into misses in the cluster that remains, which may have
//! older values.
//!
//! | The dropped cluster has | The remaining one deletes |
//! |---|---|
//! | A string | A string |
//! | A hash | A hash if it may be evicted, and otherwise the same fields |
//! | A sorted set | The same members |
//! | Deleted a key, a prefix or a namespace's keys | The same keys |
//! | Removed, popped or expired elements | The same elements |
//! | Expired an entry | The same key |
//! | Evicted an entry | A string, or a hash that may be evicted |
//! | Deleted more keys than it has recorded | All strings and hashes that may be evicted |
//!
//! Other elements stay, because one push to the wrong cluster must not cost a whole queue. So does
//! an entry that is newer than the merge or, if it may not be evicted, than the dropped write.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringhold_cluster::codec::Encode;
use ringhold_node::commands::keys::internal::{
    ENTRY_BEFORE, HASH_BEFORE, STRING_BEFORE, TEST_BEFORE,
};
use ringhold_node::commands::keys::keyspace::ScanPosition;
use ringhold_shard::deletions::{Deletion, Subject};
use ringhold_store::collection::Kind;
use ringhold_store::entry::{EntryRef, Eviction};
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use tokio::runtime::Runtime;

use crate::clock::boot_time;
use crate::http::LocalDispatcher;
use crate::shared::Shared;

/// Number of commands that are sent together, and of the names of up to this length in one.
const BATCH_COUNT: usize = 256;
const BATCHED_NAME_LEN_MAX: usize = 1024;
/// Time after which a command is repeated, and how often. Together they cover any failover.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: usize = 30;

/// Deletes what the stopped instance `old` has superseded, through the one that has replaced it.
///
/// # Errors
///
/// Fails if the cluster does not serve the keys, if some are unknown, or once `is_canceled`.
pub(super) fn invalidate(
    old: &Shared,
    new: &Arc<LocalDispatcher>,
    is_canceled: &dyn Fn() -> bool,
) -> io::Result<()> {
    let runtime = &tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    // A version is the time of its write, in microseconds.
    let merged_at = Version(new.shared.node.clock.at(boot_time()).unix_micros);
    let created_ms = new.shared.status.view().map_or(0, |it| it.map.cluster.created_ms());
    let mut doubtful = Vec::new();
    for namespace in new.shared.node.namespaces.all() {
        let mut target = Target {
            node: new,
            runtime,
            is_canceled,
            namespace: namespace.id,
            is_evictable: namespace.eviction() == Eviction::All,
            restored_at: Version(old.node.loading.restored_us()),
            created_at: Version(created_ms * 1000),
            merged_at,
            commands: Vec::new(),
            removals: Vec::new(),
            suspects: BTreeSet::new(),
            is_in_doubt: false,
        };
        if let Some(version) = old.node.last_flush(&namespace.name) {
            target.sweep(b"", &[ENTRY_BEFORE], version)?;
        }
        let Some(source) = old.node.namespaces.id_of(&namespace.name) else { continue };
        target.repeat_all(old, source)?;
        doubtful.extend(target.is_in_doubt.then_some(namespace.name));
    }
    match doubtful.is_empty() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "in {}, entries were kept that may or may not be outdated",
            doubtful.join(", ")
        ))),
    }
}

/// One namespace of the remaining cluster.
struct Target<'a> {
    node: &'a Arc<LocalDispatcher>,
    runtime: &'a Runtime,
    is_canceled: &'a dyn Fn() -> bool,
    namespace: NamespaceId,
    is_evictable: bool,
    /// Until then, the dropped cluster only restored a backup, which supersedes nothing.
    restored_at: Version,
    /// When the remaining cluster began. Earlier deletions do not concern it.
    created_at: Version,
    merged_at: Version,
    /// The commands that have not been sent.
    commands: Vec<Vec<u8>>,
    /// The commands that remove elements, each with the version of the dropped write.
    removals: Vec<(Vec<u8>, Version)>,
    /// The keys that are in doubt if they remain.
    suspects: BTreeSet<Box<[u8]>>,
    /// Whether an entry was kept that may be outdated.
    is_in_doubt: bool,
}

impl Target<'_> {
    fn repeat_all(&mut self, old: &Shared, source: NamespaceId) -> io::Result<()> {
        let since = self.created_at.max(self.restored_at);
        let mut omitted_at = since;
        for idx in 0..old.shards.count() {
            self.repeat_shard(old, idx, source)?;
            let omitted = old.shards.write(idx).deletions().omitted(source);
            omitted_at = omitted_at.max(omitted.keys);
            self.is_in_doubt |= omitted.keys.max(omitted.elements) > since;
        }
        if omitted_at > since && self.is_evictable {
            self.sweep(b"", &[STRING_BEFORE, HASH_BEFORE], omitted_at)?;
        }
        for keys in Vec::from_iter(self.suspects.iter().map(|it| &it[..])).chunks(BATCH_COUNT) {
            self.is_in_doubt =
                self.is_in_doubt || self.test(&[&[&b"EXISTS"[..]], keys].concat())?;
        }
        Ok(())
    }

    /// Deletes what shard `idx` has superseded, also with expired entries that are still stored.
    fn repeat_shard(&mut self, old: &Shared, idx: usize, source: NamespaceId) -> io::Result<()> {
        let mut shard = old.shards.write(idx);
        let since = self.created_at.max(self.restored_at);
        let is_relevant = |it: &&Deletion| it.namespace == source && it.version > since;
        let deletions =
            Vec::from_iter(shard.deletions().recorded.iter().filter(is_relevant).cloned());
        for slot in shard.slots() {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let add = |entry: EntryRef<'_>| self.add_entry(entry);
                cursor = shard.store().scan(source, slot, from, usize::MAX, UnixTime(0), add);
            }
        }
        drop(shard);
        for Deletion { subject, bytes, version, .. } in deletions {
            match subject {
                Subject::Key => self.add_key(&bytes, ENTRY_BEFORE, version),
                Subject::ExpiredKey => self.add_expired(&bytes, version),
                Subject::EvictedKey => self.add_evicted(&bytes, version),
                Subject::Element { kind, key_len } => {
                    let (key, name) = bytes.split_at(key_len);
                    self.add_elements(kind, key, &[name], version);
                }
                Subject::Trimmed => _ = self.suspects.insert(bytes),
                Subject::Prefix => self.sweep(&bytes, &[ENTRY_BEFORE], version)?,
                Subject::Command => self.removals.push((bytes.into(), version)),
            }
        }
        // A removal changes the version of its collection, so all tests come first.
        let mut tested = BTreeMap::new();
        for (removal, version) in std::mem::take(&mut self.removals) {
            match self.is_evictable || self.is_unchanged(&removal, version, &mut tested)? {
                true => self.commands.push(removal),
                false => self.is_in_doubt = true,
            }
        }
        self.send()
    }

    /// Returns whether the key of `command` has not been written since `version`. `tested` has the
    /// last result for each key, so that its other elements cost no round trip.
    fn is_unchanged(
        &self,
        command: &[u8],
        version: Version,
        tested: &mut BTreeMap<Vec<u8>, (Version, bool)>,
    ) -> io::Result<bool> {
        let limits = Limits { bulk_len_max: usize::MAX, elements_max: usize::MAX };
        let decoded = Decoder::new(limits).decode(command).ok().flatten();
        let Some(Item::Bulk(key)) = decoded.and_then(|it| it.items().nth(2)) else {
            return Ok(false);
        };
        if let Some(&(known, result)) = tested.get(key)
            && (known == version || result == (known < version))
        {
            return Ok(result);
        }
        let test = [&[TEST_BEFORE], &version.to_bytes()[..]].concat();
        self.test(&[b"CLUSTER", b"KEY-DELETE", key, &test])
            .inspect(|&it| _ = tested.insert(key.into(), (version, it)))
    }

    /// Returns whether a command replies with a positive count.
    fn test(&self, args: &[&[u8]]) -> io::Result<bool> {
        self.retry(async || {
            let reply = self.node.command(self.namespace, args).await;
            reply.strip_prefix(b":").map(|it| !it.starts_with(b"0"))
        })
    }

    fn add_entry(&mut self, entry: EntryRef<'_>) {
        let (key, version) = (entry.key(), entry.version());
        let kind = match Kind::of(entry.kind()) {
            _ if version <= self.restored_at => return,
            None => return self.add_key(key, STRING_BEFORE, version),
            Some(Kind::Hash) if self.is_evictable => {
                return self.add_key(key, HASH_BEFORE, version);
            }
            _ if version <= self.created_at => return,
            _ if entry.deadlines().is_expired(UnixTime(self.merged_at.0 / 1000)) => {
                return self.add_expired(key, version);
            }
            // Most elements may be those of the backup.
            _ if self.restored_at > Version(0) => return self.suspects.extend([key.into()]),
            Some(kind @ (Kind::Hash | Kind::SortedSet)) => kind,
            Some(_) => return,
        };
        let Some(view) = entry.collection(UnixTime(0)) else { return };
        for start in (0..view.stored_len()).step_by(BATCH_COUNT) {
            let elements =
                Vec::from_iter(view.range(start..view.stored_len().min(start + BATCH_COUNT)));
            let names = Vec::from_iter(elements.iter().map(|it| &it.name[..]));
            let is_short = names.iter().all(|it| it.len() <= BATCHED_NAME_LEN_MAX);
            for names in names.chunks(if is_short { BATCH_COUNT } else { 1 }) {
                self.add_elements(kind, key, names, version);
            }
        }
    }

    fn add_elements(&mut self, kind: Kind, key: &[u8], names: &[&[u8]], version: Version) {
        let removal = match kind {
            Kind::Hash => b"HDEL",
            Kind::Set => b"SREM",
            Kind::SortedSet => b"ZREM",
            Kind::List | Kind::Stream => return,
        };
        let mut bytes = Vec::new();
        command(&mut bytes, &[&[removal, key], names].concat());
        self.removals.push((bytes, version));
    }

    fn add_expired(&mut self, key: &[u8], version: Version) {
        // The deadline may be that of a backup, and the remaining cluster may have extended it.
        if self.restored_at == Version(0) {
            let expected = [&[ENTRY_BEFORE], &version.to_bytes()[..]].concat();
            self.add(&[b"CLUSTER", b"KEY-DELETE", key, &expected]);
        }
        self.add_evicted(key, version);
    }

    fn add_evicted(&mut self, key: &[u8], version: Version) {
        self.add_key(key, STRING_BEFORE, version);
        if self.is_evictable {
            self.add_key(key, HASH_BEFORE, version);
        }
        self.suspects.insert(key.into());
    }

    /// Deletes `key` if it is of `class`, such as [`STRING_BEFORE`], and may be outdated by a write
    /// with `version`.
    fn add_key(&mut self, key: &[u8], class: u8, version: Version) {
        let bound = if self.is_evictable { self.merged_at } else { version };
        let expected = [&[class], &bound.to_bytes()[..]].concat();
        self.add(&[b"CLUSTER", b"KEY-DELETE", key, &expected]);
    }

    fn add(&mut self, args: &[&[u8]]) {
        let mut bytes = Vec::new();
        command(&mut bytes, args);
        self.commands.push(bytes);
    }

    /// Deletes the keys with `prefix` that are of one of `classes` and older than `version`.
    fn sweep(&mut self, prefix: &[u8], classes: &[u8], version: Version) -> io::Result<()> {
        let mut next = (version > self.created_at).then_some(ScanPosition::START);
        while let Some(from) = next {
            let scan =
                async || self.node.scan(self.namespace, from, prefix, BATCH_COUNT as u64).await;
            let (keys, rest) = self.retry(scan)?;
            for class in classes {
                let expected = [&[*class], &version.to_bytes()[..]].concat();
                keys.iter().for_each(|key| self.add(&[b"CLUSTER", b"KEY-DELETE", key, &expected]));
            }
            self.send()?;
            next = rest;
        }
        Ok(())
    }

    /// Sends the collected commands. One that has succeeded is not repeated.
    fn send(&mut self) -> io::Result<()> {
        let start =
            |bytes: &[u8]| self.node.serve(self.node.own_session(self.namespace), [bytes, &[]]);
        let is_done = |reply: &[u8]| !reply.starts_with(b"-") || reply.starts_with(b"-WRONGTYPE");
        for batch in self.commands.chunks(BATCH_COUNT) {
            for (bytes, first) in Vec::from_iter(batch.iter().map(|it| (it, start(it)))) {
                let mut first = Some(first);
                self.retry(async || {
                    let request = first.take().unwrap_or_else(|| start(bytes));
                    is_done(&request.response().await.bytes).then_some(())
                })?;
            }
        }
        self.commands.clear();
        Ok(())
    }

    /// Runs `attempt` until it succeeds. A failure takes [`ATTEMPT_TIME`].
    fn retry<T>(&self, mut attempt: impl AsyncFnMut() -> Option<T>) -> io::Result<T> {
        let mut success = async || match attempt().await {
            Some(result) => result,
            None => std::future::pending().await,
        };
        (0..ATTEMPTS_MAX)
            .take_while(|_| !(self.is_canceled)())
            .find_map(|_| {
                self.runtime
                    .block_on(async { tokio::time::timeout(ATTEMPT_TIME, success()).await.ok() })
            })
            .ok_or_else(|| io::Error::other("the cluster did not confirm their deletion"))
    }
}
