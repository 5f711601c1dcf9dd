//! `client-output-buffer-limit`: disconnects clients that leave too much output unread.

use std::collections::BTreeMap;
use std::fmt;

use ringhold_request::number::parse_memory;
use ringhold_shard::client_registry::Clients;
use ringhold_shard::messaging::Broker;
use ringhold_shard::messaging::inbox::INBOX_LEN_DEFAULT;
use ringhold_types::time::Instant;

/// The classes of clients. Replicas are no clients here, so their limit applies to nobody.
const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];
const NORMAL: usize = 0;
const PUBSUB: usize = 2;

/// A length of 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Limit {
    hard_len: u64,
    soft_len: u64,
    soft_secs: u64,
}

/// The limit of each class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OutputLimits([Limit; CLASSES.len()]);

/// The limits of a node, and since when each client has been above its soft limit.
#[derive(Debug, Default)]
pub(crate) struct OutputWatch {
    pub(crate) limits: OutputLimits,
    above_since: BTreeMap<u64, Instant>,
}

impl Default for OutputLimits {
    fn default() -> Self {
        let none = Limit::default();
        Self([none, none, Limit { hard_len: INBOX_LEN_DEFAULT as u64, ..none }])
    }
}

impl OutputLimits {
    /// Replaces the limits of the classes that `text` names.
    pub(crate) fn with(mut self, text: &str) -> Result<Self, &'static str> {
        let words = Vec::from_iter(text.split_whitespace());
        let (groups, []) = words.as_chunks() else {
            return Err("Wrong number of arguments: use CLASS HARD SOFT SECONDS");
        };
        for &[class, hard, soft, secs] in groups {
            let class = if class == "replica" { "slave" } else { class };
            let idx = CLASSES.iter().position(|it| *it == class);
            let idx = idx.ok_or("Invalid client class: use normal, replica or pubsub")?;
            let (Some(hard_len), Some(soft_len), Ok(soft_secs)) =
                (parse_memory(hard), parse_memory(soft), secs.parse())
            else {
                return Err("Error in hard, soft or soft_seconds: use two sizes and a number");
            };
            self.0[idx] = Limit { hard_len, soft_len, soft_secs };
        }
        Ok(self)
    }
}

impl fmt::Display for OutputLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let classes = CLASSES.iter().zip(self.0);
        let parts = classes
            .map(|(class, it)| format!("{class} {} {} {}", it.hard_len, it.soft_len, it.soft_secs));
        f.write_str(&Vec::from_iter(parts).join(" "))
    }
}

impl OutputWatch {
    pub(crate) fn set(&mut self, limits: OutputLimits, broker: &Broker) {
        self.limits = limits;
        broker.limit_inboxes(usize::try_from(limits.0[PUBSUB].hard_len).ok().filter(|it| *it > 0));
    }

    pub(crate) fn enforce(&mut self, clients: &Clients, broker: &Broker, now: Instant) {
        let Self { limits, above_since } = self;
        let (before, mut slow) = (std::mem::take(above_since), Vec::new());
        // The broker checks the hard limit of subscribers with each message.
        if limits.0[NORMAL] == Limit::default() && limits.0[PUBSUB].soft_len == 0 {
            return;
        }
        clients.each(|client| {
            let len @ 1.. = client.unsent_len() as u64 else { return };
            let limit = limits.0[if client.is_subscribed() { PUBSUB } else { NORMAL }];
            let since = (1..=len)
                .contains(&limit.soft_len)
                .then(|| before.get(&client.id).copied().unwrap_or(now));
            above_since.extend(since.map(|it| (client.id, it)));
            if (1..=len).contains(&limit.hard_len)
                || since.is_some_and(|it| now.since(it).as_secs() >= limit.soft_secs)
            {
                slow.push(client.id);
            }
        });
        slow.into_iter()
            .filter_map(|id| clients.get(id))
            .for_each(|it| broker.disconnect_slow(&it));
    }
}
