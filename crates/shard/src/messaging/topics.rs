//! The subscribers of every topic in the cluster: this node's clients, and a count for each other
//! member.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use ringhold_request::glob::Pattern;
use ringhold_types::id::Member;

use super::{Message, MessageKind, Topic, TopicKind};
use crate::client_registry::ClientEntry;

/// Maximum size of the subscriptions of one node's clients, in bytes. The queue of a link can take
/// the end of all of them at once.
const LOCAL_LEN_MAX: usize = 48 << 20;
/// Bytes that a subscription counts for in addition to its name.
const SUBSCRIPTION_OVERHEAD_LEN: usize = 64;
/// Backtracking steps that all patterns share for one message, about 10 ms of work. Each pattern
/// also has a small allowance of its own, so that costly patterns do not fail the cheap ones.
const SHARED_STEPS_MAX: usize = 4 << 20;

/// The nodes whose events and subscribers a client sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Cluster,
    /// Only its own. A Redis Cluster client connects to each node and combines the results.
    Node,
}

#[derive(Clone, Debug)]
pub struct Subscriber {
    pub record: Arc<ClientEntry>,
    pub reach: Reach,
    /// The position among all subscriptions of this node, which the broker assigns.
    pub(super) number: u64,
}

impl Subscriber {
    #[must_use]
    pub fn new(record: Arc<ClientEntry>, reach: Reach) -> Self {
        Self { record, reach, number: 0 }
    }
}

/// The subscribers of one topic. There is at least one.
#[derive(Debug, Default)]
pub(super) struct Audience {
    /// Sorted by client ID.
    pub(super) local: Vec<Subscriber>,
    pub(super) remote: Vec<(Member, u64)>,
}

impl Audience {
    pub(super) fn count(&self, reach: Reach) -> u64 {
        let remote = self.remote.iter().filter(|_| reach == Reach::Cluster);
        remote.fold(self.local.len() as u64, |sum, (_, count)| sum.saturating_add(*count))
    }

    pub(super) fn find(&self, client: u64) -> Result<usize, usize> {
        self.local.binary_search_by_key(&client, |it| it.record.id)
    }

    fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty()
    }
}

/// A topic that receives a message.
pub(super) struct Match<'t> {
    pub(super) topic: Topic,
    pub(super) audience: &'t Audience,
    /// False for a pattern that ran out of steps, which may or may not match.
    pub(super) is_certain: bool,
}

type Audiences = BTreeMap<Arc<[u8]>, Audience>;

#[derive(Debug, Default)]
pub(super) struct Topics {
    by_kind: [Audiences; TopicKind::ALL.len()],
    local_len: usize,
}

impl Topics {
    pub(super) fn of(&self, kind: TopicKind) -> &Audiences {
        &self.by_kind[kind as usize]
    }

    /// Returns whether local clients may add subscriptions with these names.
    pub(super) fn has_capacity<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> bool {
        self.local_len + names.map(cost).sum::<usize>() <= LOCAL_LEN_MAX
    }

    /// Edits the audience of `topic`, and returns its number of local subscribers.
    fn edit(&mut self, topic: &Topic, edit: impl FnOnce(&mut Audience)) -> u64 {
        let audiences = &mut self.by_kind[topic.kind as usize];
        let audience = audiences.entry(Arc::clone(&topic.name)).or_default();
        self.local_len -= audience.local.len() * cost(&topic.name);
        edit(audience);
        let count = audience.local.len();
        self.local_len += count * cost(&topic.name);
        if audience.is_empty() {
            audiences.remove(&topic.name);
        }
        count as u64
    }

    /// Adds a local subscriber, and returns their new number.
    pub(super) fn subscribe(&mut self, topic: &Topic, subscriber: Subscriber) -> u64 {
        self.edit(topic, |audience| {
            if let Err(idx) = audience.find(subscriber.record.id) {
                audience.local.insert(idx, subscriber);
            }
        })
    }

    /// Removes a local subscriber, and returns their new number.
    pub(super) fn unsubscribe(&mut self, topic: &Topic, client: u64) -> u64 {
        self.edit(topic, |audience| {
            if let Ok(idx) = audience.find(client) {
                audience.local.remove(idx);
            }
        })
    }

    pub(super) fn set_remote(&mut self, topic: &Topic, member: Member, count: u64) {
        self.edit(topic, |audience| {
            audience.remote.retain(|(known, _)| *known != member);
            audience.remote.extend((count > 0).then_some((member, count)));
        });
    }

    pub(super) fn forget(&mut self, member: Member) {
        for audiences in &mut self.by_kind {
            audiences.retain(|_, audience| {
                audience.remote.retain(|(known, _)| *known != member);
                !audience.is_empty()
            });
        }
    }

    /// Returns the topics of `kinds` that have local subscribers, with those subscribers.
    pub(super) fn local(
        &self,
        kinds: &[TopicKind],
    ) -> impl Iterator<Item = (Topic, &[Subscriber])> {
        kinds.iter().flat_map(|&kind| {
            let audiences = self.of(kind).iter().filter(|(_, it)| !it.local.is_empty());
            audiences.map(move |(name, it)| (Topic { kind, name: Arc::clone(name) }, &it.local[..]))
        })
    }

    pub(super) fn trackers(&self) -> Option<&Audience> {
        self.of(TopicKind::Tracking).values().next()
    }

    /// Returns the topics that receive `message`, in ascending order. Takes time linear in the
    /// number of patterns.
    pub(super) fn matching(&self, message: &Message) -> impl Iterator<Item = Match<'_>> {
        let is_shard = message.kind == MessageKind::Shard;
        let kind = if is_shard { TopicKind::ShardChannel } else { TopicKind::Channel };
        let exact = self.of(kind).get_key_value(&message.channel).map(|it| (kind, it, true));
        let patterns = self
            .of(TopicKind::Pattern)
            .iter()
            .take_while(move |_| !is_shard && !message.channel.is_empty());
        let mut shared_steps = SHARED_STEPS_MAX;
        let patterns = patterns.filter_map(move |entry @ (text, _)| {
            let mut steps = shared_steps + cost(text);
            let verdict = Pattern::new(text).ok()?.matches_within(&message.channel, &mut steps);
            shared_steps = shared_steps.min(steps);
            (verdict != Some(false)).then_some((TopicKind::Pattern, entry, verdict.is_some()))
        });
        exact.into_iter().chain(patterns).map(|(kind, (name, audience), is_certain)| Match {
            topic: Topic { kind, name: Arc::clone(name) },
            audience,
            is_certain,
        })
    }

    /// Returns the audiences of the tracked prefixes of `key`.
    pub(super) fn prefixes_of(&self, key: &[u8]) -> impl Iterator<Item = &Audience> {
        let mut end = Bound::Included(key);
        std::iter::from_fn(move || {
            loop {
                let mut before =
                    self.of(TopicKind::Prefix).range::<[u8], _>((Bound::Unbounded, end));
                let (name, audience) = before.next_back()?;
                // Any earlier prefix of the key is also a prefix of what it shares with this name.
                let shared = &key[..name.iter().zip(key).take_while(|(a, b)| a == b).count()];
                if shared.len() == name.len() {
                    end = Bound::Excluded(shared);
                    return Some(audience);
                }
                end = Bound::Included(shared);
            }
        })
    }
}

fn cost(name: &[u8]) -> usize {
    name.len() + SUBSCRIPTION_OVERHEAD_LEN
}
