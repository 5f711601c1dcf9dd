//! Keeps a node's settings in sync with those that the cluster stores.

use std::sync::Arc;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::config::{EVICTION_POLICY, FORMER_DEFAULT, Flags};
use ringhold_cluster::map::namespaces::Patch;
use ringhold_cluster::map::view::View;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_types::limits::DATABASES;
use ringhold_types::time::Instant;

use super::{Context, Output};
use crate::auth::User;
use crate::commands::settings::{self, MEMORY};
use crate::namespaces::{EvictionPolicy, configure};
use crate::state::NodeState;

/// Interval at which a change is proposed until the map has it.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct StoredSettings {
    flags: Flags,
    memory_flag: u64,
    /// The stored values that are in effect.
    applied: Flags,
    proposed_at: Instant,
}

/// Takes the memory limit that has been raised on another node, if entries that may not be evicted
/// fill this one. A write needs room on all its replicas, so that raise would not help otherwise.
pub(super) fn follow_raise(before: &Map, map: &Map, node: &NodeState) -> Option<Output> {
    let raised = map.nodes().filter_map(|(id, it)| {
        let old = before.assigned_memory(id).unwrap_or(it.announced.memory);
        map.assigned_memory(id).filter(|new| *new > old)
    });
    let limit = raised.max().filter(|it| *it > node.budget.limit())?;
    if !node.budget.is_mostly_protected() || settings::memory_obstacle(node, limit).is_some() {
        return None;
    }
    node.budget.set_limit(limit).ok()?;
    node.tunables.unstored().insert(MEMORY.into(), Some(limit.to_string().into()));
    Some(Output::MemoryLimitRaised { limit })
}

impl StoredSettings {
    pub(super) fn new(node: &NodeState) -> Self {
        let mut flags = Flags::new();
        for (name, value) in settings::shared_values(node) {
            flags.insert(name.into(), value.into());
        }
        // Removing this flag is no decision against a stored policy.
        if node.namespaces.chosen_policy() == EvictionPolicy::DEFAULT {
            flags.remove(EVICTION_POLICY);
        }
        Self {
            flags: node.tunables.flags.get_or_init(|| flags).clone(),
            memory_flag: node.budget.limit(),
            applied: Flags::new(),
            proposed_at: Instant(0),
        }
    }

    /// Returns the stored values as they will be once the map has this node's flags.
    fn stored_values(&self, View { map, me, .. }: &View) -> Flags {
        let mut values = map.config().values.clone();
        values.extend(map.replacing_flags(me.node, &self.flags));
        if self.flags.contains_key(EVICTION_POLICY) {
            values.retain(|name, value| (&**name, &**value) != (EVICTION_POLICY, FORMER_DEFAULT));
        }
        values
    }

    /// Returns a warning for each stored value that differs from the one given at the start.
    pub(super) fn overrides(&self, view: &View, node: &NodeState) -> impl Iterator<Item = Output> {
        let View { map, me, .. } = view;
        let stored = self.stored_values(view);
        let shared = settings::shared_names().filter_map(move |name| {
            Some((name, self.flags.get(name)?.to_string(), stored.get(name)?.to_string()))
        });
        let memory = map
            .assigned_memory(me.node)
            .map(|it| (MEMORY, self.memory_flag.to_string(), it.to_string()));
        let (local, stored) = (node.users.local(), map.users.rules.get(DEFAULT_USER));
        let has_password =
            stored.is_some_and(|it| User::from_stored(DEFAULT_USER, it).passwords.is_some());
        let password = (has_password && local.passwords.is_none() && local.file.is_none())
            .then(|| ("requirepass", String::new(), "(redacted)".to_owned()));
        shared
            .chain(memory)
            .chain(password)
            .filter(|it| it.1 != it.2)
            .map(|(name, given, stored)| Output::SettingOverridden { name, given, stored })
    }

    /// Applies the stored settings. Returns `None` if a long request is in the way.
    pub(super) fn apply(&mut self, view: &View, ctx: &mut Context<'_>) -> Option<()> {
        let stored = self.stored_values(view);
        if stored == self.applied {
            return Some(());
        }
        // A process that stops before its next tick must not leave values without its flags.
        self.record_flags(view).into_iter().for_each(|command| ctx.shards.outbox.propose(command));
        let (node, _pause) = (ctx.node, ctx.try_pause()?);
        for name in settings::shared_names() {
            let new = stored.get(name);
            if self.applied.get(name).or(new).is_none()
                || node.tunables.unstored().contains_key(name)
            {
                continue;
            }
            // A value that only a later release accepts is skipped, and shows as a difference.
            let text = new.or_else(|| self.flags.get(name));
            if name == EVICTION_POLICY {
                let policy =
                    text.map_or(Some(EvictionPolicy::DEFAULT), |it| EvictionPolicy::stored(it));
                policy.inspect(|policy| apply_policy(*policy, ctx));
            } else if let Some((setting, text)) = settings::find(name).zip(text)
                && let Ok(Some(change)) = setting.parse(text, node)
            {
                change.apply(node);
            }
        }
        self.applied = stored;
        Some(())
    }

    /// Returns the command that stores what only this node knows so far.
    pub(super) fn store(&mut self, view: &View, node: &NodeState, now: Instant) -> Option<Command> {
        if now.since(self.proposed_at) < RESEND_INTERVAL {
            return None;
        }
        let command = self
            .record_flags(view)
            .or_else(|| store_changes(view, node))
            .or_else(|| keep_evicting(&view.map, node))?;
        self.proposed_at = now;
        Some(command)
    }

    fn record_flags(&self, View { map, me, .. }: &View) -> Option<Command> {
        let is_due =
            map.has_version_6() && map.is_alive(*me) && map.flags_of(me.node) != Some(&self.flags);
        is_due.then(|| Command::SetFlags { by: *me, flags: self.flags.clone() })
    }
}

fn apply_policy(policy: EvictionPolicy, ctx: &Context<'_>) {
    ctx.node.namespaces.choose_policy(policy);
    for namespace in ctx.node.namespaces.all() {
        // Writes to the namespace will also run out of memory, and report that.
        let _is_applied = configure(ctx.shards, &namespace, ctx.now).is_ok();
    }
}

/// Returns the command that stores what has so far changed only on this node.
fn store_changes(View { map, me, .. }: &View, node: &NodeState) -> Option<Command> {
    let mut unstored = node.tunables.unstored();
    let memory = node.budget.limit();
    unstored.retain(|name, value| match &**name {
        MEMORY => map.assigned_memory(me.node) != Some(memory),
        _ => !map.has_config(&[(Arc::clone(name), value.clone())].into()),
    });
    if unstored.contains_key(MEMORY) {
        return Some(Command::SetOwnMemory { by: *me, memory });
    }
    let as_of = map.config().ver;
    (!unstored.is_empty()).then(|| Command::Configure { as_of, values: unstored.clone() })
}

/// Returns the next command that stores the former default policy, in a cluster that is being
/// upgraded and relies on it. With feature version 6, such a cache would refuse writes otherwise.
fn keep_evicting(map: &Map, node: &NodeState) -> Option<Command> {
    let after = map.patch_stamp().filter(|_| !map.has_version_6())?;
    if !is_evicting(node)
        || node.namespaces.chosen_policy() != EvictionPolicy::DEFAULT
        || map.config().values.contains_key(EVICTION_POLICY)
    {
        return None;
    }
    // A stored policy would turn eviction on in a database that only its layout has protected.
    let mut databases = map.namespaces().filter(|(id, _)| id.0 < DATABASES);
    let exposed = databases
        .find(|(id, _)| map.own_eviction(*id) == Some(false) && !map.has_own_protection(*id));
    Some(match exposed {
        Some((_, record)) => {
            let name = Arc::clone(&record.name);
            let patch = Box::new(Patch { name, eviction: Some(Some(false)), ..Patch::default() });
            Command::PatchNamespace { after, stamp: after.wrapping_add(1), patch }
        }
        None => {
            let values = [(EVICTION_POLICY.into(), Some(FORMER_DEFAULT.into()))].into();
            Command::Configure { as_of: map.config().ver, values }
        }
    })
}

/// A restart resets the count of evictions, so memory or a quota that is three quarters full counts
/// too.
fn is_evicting(node: &NodeState) -> bool {
    let (budget, is_full) = (&node.budget, |used: u64, limit: u64| used > limit / 4 * 3);
    budget.has_evicted()
        || is_full(budget.used(), budget.limit())
        || node.namespaces.all().iter().any(|it| {
            let quota = it.policy.quota.filter(|_| it.policy.eviction.evicts());
            quota.is_some_and(|quota| is_full(budget.quota_used(it.id), quota))
        })
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::features::{VERSION, VERSION_MIN};
    use ringhold_shard::testing::map_of_release;
    use ringhold_types::id::MapIdx;

    use super::*;
    use crate::tests::World;

    #[test]
    fn upgrade_stores_the_former_default_policy_only_for_a_full_cache() {
        let mut map = map_of_release("a", VERSION_MIN);
        let node = World::resp().node;
        assert_eq!(keep_evicting(&map, &node), None);

        assert!(node.budget.charge(node.budget.limit() / 5 * 4));
        assert_eq!(keep_evicting(&map_of_release("a", VERSION), &node), None);
        let command = keep_evicting(&map, &node).unwrap();
        map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
        assert_eq!(&*map.config().values[EVICTION_POLICY], "former-default");
        assert_eq!(keep_evicting(&map, &node), None);
    }

    #[test]
    fn cache_that_nearly_fills_its_quota_counts_as_evicting() {
        let (mut map, mut world) = (map_of_release("a", VERSION_MIN), World::resp());
        let patch =
            Patch { name: "default".into(), quota: Some(Some(2 << 20)), ..Patch::default() };
        let after = map.patch_stamp().unwrap();
        let command = Command::PatchNamespace { after, stamp: after + 1, patch: patch.into() };
        map.apply(MapIdx(map.idx.0 + 1), 1, &[command]);
        world.node.namespaces.apply_map(&map);
        let namespace = world.node.namespaces.get("default").unwrap();
        configure(&world.shards, &namespace, world.now).unwrap();
        assert!(!is_evicting(&world.node));

        for idx in 0..2000 {
            if world.node.budget.quota_used(namespace.id) < 1600 << 10 {
                world.replies(&format!("SETRANGE k{idx} 999 v"));
            }
        }
        assert!(is_evicting(&world.node) && !world.node.budget.has_evicted());
    }
}
