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
//! A collection that has lost unknown elements is *set aside* under another name, so that clients
//! see a miss and no job is erased. If the record lacks even the keys, so is every older entry.
//!
//! Other elements stay, because one push to the wrong cluster must not cost a whole queue. So does
//! an entry that is newer than the merge or, if it may not be evicted, than the dropped write.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringhold_cluster::codec::Encode;
use ringhold_node::commands::keys::internal::{
    ENTRY_BEFORE, HASH_BEFORE, STRING_BEFORE, TEST_BEFORE,
};
use ringhold_node::commands::keys::keyspace::ScanCursor;
use ringhold_shard::deletions::{Deletion, Lapses, Subject};
use ringhold_store::collection::Kind;
use ringhold_store::entry::{EntryRef, Eviction};
use ringhold_types::entry::Version;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;
use ringhold_types::slot::hash_tag;
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use tokio::runtime::Runtime;

use ringhold_control::local_dispatch::LocalDispatcher;
use ringhold_host::clock::boot_time;
use ringhold_server::shared::Shared;

/// Number of commands that are sent together, and of the names of up to this length in one.
const BATCH_COUNT: usize = 256;
const BATCHED_NAME_LEN_MAX: usize = 1024;
/// Time after which a command is repeated, and how often. Together they cover any failover.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: usize = 30;

/// Follows the name of a collection that is set aside, and precedes the time in seconds.
const ASIDE_INFIX: &str = ":unmerged-";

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
            suspects: BTreeMap::new(),
            set_aside_count: 0,
            is_in_doubt: false,
        };
        if let Some(version) = old.node.last_flush(&namespace.name) {
            target.sweep(b"", &[ENTRY_BEFORE], version)?;
        }
        let Some(source) = old.node.namespaces.id_of(&namespace.name) else { continue };
        target.repeat_all(old, source)?;
        if target.set_aside_count > 0 {
            tracing::error!(
                "{} entries may be outdated in {}, and were renamed to *{ASIDE_INFIX}*: \
                 copy what you need from them, and delete them",
                target.set_aside_count,
                namespace.name
            );
        }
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
    /// The keys to set aside if they remain, each with the version of the dropped write.
    suspects: BTreeMap<Box<[u8]>, Version>,
    set_aside_count: usize,
    /// Whether an entry was kept that may be outdated.
    is_in_doubt: bool,
}

impl Target<'_> {
    fn repeat_all(&mut self, old: &Shared, source: NamespaceId) -> io::Result<()> {
        let since = self.created_at.max(self.restored_at);
        let [mut omitted_at, mut unknown_at, mut lapsed_at] = [since; 3];
        let mut stems = std::collections::BTreeSet::new();
        for idx in 0..old.shards.count() {
            let omitted = old.shards.write(idx).deletions().omitted(source);
            unknown_at = unknown_at.max(omitted.unknown);
            if !self.is_evictable {
                lapsed_at = lapsed_at.max(omitted.lapses.unknown);
                stems.extend(omitted.lapses.stems.iter());
                self.suspects.extend(omitted.lapses.keys.into_iter().filter(|it| it.1 > since));
            }
            omitted_at = omitted_at.max(omitted.keys).max(unknown_at);
            self.suspects.extend(omitted.suspects.into_iter().filter(|it| it.1 > since));
            self.repeat_shard(old, idx, source)?;
        }
        if omitted_at > since && self.is_evictable {
            self.sweep(b"", &[STRING_BEFORE, HASH_BEFORE], omitted_at)?;
        }
        let time_of = |key: &[u8]| match stems.contains(&Lapses::stem_of(key)) {
            true => unknown_at.max(lapsed_at),
            false => unknown_at,
        };
        if unknown_at.max(lapsed_at) > since {
            self.for_each_page(b"", |target, keys| {
                let timed = keys.iter().map(|key| (key[..].into(), time_of(key)));
                target.suspects.extend(timed.filter(|it| it.1 > since));
                target.set_suspects_aside()
            })?;
        }
        Ok(())
    }

    fn set_suspects_aside(&mut self) -> io::Result<()> {
        let mut suspects = std::mem::take(&mut self.suspects);
        suspects.retain(|key, _| !String::from_utf8_lossy(key).contains(ASIDE_INFIX));
        for (key, &version) in &suspects {
            self.add_key(key, TEST_BEFORE, version);
        }
        let suffix = format!("{ASIDE_INFIX}{}", self.merged_at.0 / 1_000_000);
        for (key, is_older) in suspects.keys().zip(self.send()?) {
            // The hash tag keeps the collection in its slot, so its size does not matter.
            let name = match hash_tag(key).len() < key.len() {
                true => [key, suffix.as_bytes()].concat(),
                false => [b"{", &key[..], b"}", suffix.as_bytes()].concat(),
            };
            match is_older && name.len() <= KEY_LEN_MAX {
                true => self.add(&[b"RENAMENX", key, &name]),
                false => self.is_in_doubt = true,
            }
        }
        self.set_aside_count += self.send()?.into_iter().filter(|it| *it).count();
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

                Subject::Prefix => self.sweep(&bytes, &[ENTRY_BEFORE], version)?,
                Subject::Command => self.removals.push((bytes.into(), version)),
            }
        }
        // A removal changes the version of its collection, so all tests come first.
        self.send()?;
        self.set_suspects_aside()?;
        let mut tested = BTreeMap::new();
        for (removal, version) in std::mem::take(&mut self.removals) {
            match self.is_evictable || self.is_unchanged(&removal, version, &mut tested)? {
                true => self.commands.push(removal),
                false => self.is_in_doubt = true,
            }
        }
        self.send().map(drop)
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
            _ if self.restored_at > Version(0) => {
                return self.suspects.extend([(key.into(), version)]);
            }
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
        self.suspects.insert(key.into(), version);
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
        if version <= self.created_at {
            return Ok(());
        }
        self.for_each_page(prefix, |target, keys| {
            for class in classes {
                let expected = [&[*class], &version.to_bytes()[..]].concat();
                keys.iter()
                    .for_each(|key| target.add(&[b"CLUSTER", b"KEY-DELETE", key, &expected]));
            }
            target.send().map(drop)
        })
    }

    fn for_each_page(
        &mut self,
        prefix: &[u8],
        mut visit: impl FnMut(&mut Self, Vec<Vec<u8>>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut next = Some(ScanCursor::START);
        while let Some(from) = next {
            let scan =
                async || self.node.scan(self.namespace, from, prefix, BATCH_COUNT as u64).await;
            let (keys, rest) = self.retry(scan)?;
            visit(self, keys)?;
            next = rest;
        }
        Ok(())
    }

    /// Sends the collected commands, and returns for each whether it replied 1. One that has
    /// succeeded is not repeated.
    fn send(&mut self) -> io::Result<Vec<bool>> {
        let mut results = Vec::new();
        let start =
            |bytes: &[u8]| self.node.serve(self.node.own_session(self.namespace), [bytes, &[]]);
        let is_done = |reply: &[u8]| {
            !reply.starts_with(b"-")
                || reply.starts_with(b"-WRONGTYPE")
                || reply.starts_with(b"-ERR no such key")
        };
        for batch in self.commands.chunks(BATCH_COUNT) {
            for (bytes, first) in Vec::from_iter(batch.iter().map(|it| (it, start(it)))) {
                let mut first = Some(first);
                results.push(self.retry(async || {
                    // The whole batch may have failed long ago, so that is no reason to pause.
                    let fresh = std::iter::once_with(|| start(bytes));
                    for request in first.take().into_iter().chain(fresh) {
                        let reply = request.response().await.bytes;
                        if is_done(&reply) {
                            return Some(reply.starts_with(b":1\r"));
                        }
                    }
                    None
                })?);
            }
        }
        self.commands.clear();
        Ok(results)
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
