//! The replies of the other nodes to a [broadcast](crate::forward::broadcast), for its handler.

use std::collections::BTreeMap;

use ringhold_wire::resp::reply::Item;

use super::key_counts::KeyCounts;
use crate::encoding::{elements, head};

/// The combined replies of the nodes.
#[derive(Debug, Default)]
pub(crate) struct BroadcastResult {
    /// Number of nodes that failed or did not reply.
    pub(crate) missing_count: usize,
    /// For `INFO`, the totals of each database.
    pub(crate) databases: BTreeMap<u16, KeyCounts>,
    /// An array with the reply of each node.
    replies: Vec<u8>,
}

impl BroadcastResult {
    /// Parses an array with the reply of each node.
    pub(crate) fn of(replies: Vec<u8>) -> Self {
        let mut result = Self::default();
        for reply in elements(&replies) {
            if let Some(Item::Bulk(text)) = head(reply) {
                for (database, counts) in KeyCounts::parse_lines(text) {
                    result.databases.entry(database).or_default().add(counts);
                }
            }
            result.missing_count += usize::from(reply.starts_with(b"-"));
        }
        Self { replies, ..result }
    }

    /// Returns the replies that are not errors.
    pub(crate) fn replies(&self) -> impl Iterator<Item = &[u8]> {
        elements(&self.replies).into_iter().filter(|reply| !reply.starts_with(b"-"))
    }
}
