//! The figures of one database in `INFO keyspace`.

use std::fmt;

/// The number of keys of a database, and the statistics of those with a TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    pub(crate) keys: u64,
    pub(crate) expires: u64,
    /// Mean remaining TTL in milliseconds.
    pub(crate) ttl_mean_ms: u64,
    /// The number of hashes whose fields have TTLs.
    pub(crate) expiring_hashes: u64,
}

impl KeyCounts {
    /// Returns the database numbers and counts in another node's `INFO` text.
    pub(crate) fn parse_lines(text: &[u8]) -> impl Iterator<Item = (u16, Self)> {
        std::str::from_utf8(text).unwrap_or_default().lines().filter_map(|line| {
            let (database, fields) = line.strip_prefix("db")?.split_once(':')?;
            let field = |name| fields.split(',').find_map(|it| it.strip_prefix(name)?.parse().ok());
            let (keys, expires) = (field("keys=")?, field("expires=")?);
            let (ttl_mean_ms, expiring_hashes) =
                (field("avg_ttl=")?, field("subexpiry=").unwrap_or(0));
            Some((database.parse().ok()?, Self { keys, expires, ttl_mean_ms, expiring_hashes }))
        })
    }

    pub(crate) fn add(&mut self, other: Self) {
        let ttl_sum = |it: &Self| u128::from(it.expires) * u128::from(it.ttl_mean_ms);
        let sum_ms = ttl_sum(self).saturating_add(ttl_sum(&other));
        self.keys = self.keys.saturating_add(other.keys);
        self.expires = self.expires.saturating_add(other.expires);
        self.expiring_hashes = self.expiring_hashes.saturating_add(other.expiring_hashes);
        let mean_ms = sum_ms.checked_div(self.expires.into()).unwrap_or(0);
        self.ttl_mean_ms = u64::try_from(mean_ms).unwrap_or(u64::MAX);
    }
}

impl fmt::Display for KeyCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keys={},expires={},avg_ttl={}", self.keys, self.expires, self.ttl_mean_ms)?;
        // Older exporters reject a line with a fourth field, so it appears only if it is needed.
        if self.expiring_hashes > 0 {
            write!(f, ",subexpiry={0},keys_with_volatile_items={0}", self.expiring_hashes)
        } else {
            Ok(())
        }
    }
}
