//! Generates `docs/compatibility.md`, the list of supported RESP commands, from the command table.

use std::fmt::Write as _;

use ringhold_wire::resp::table::{COMMANDS, Command, Group, Traits};

/// Path of the document, relative to the workspace root.
pub(crate) const PATH: &str = "docs/compatibility.md";

const INTRODUCTION: &str = "# Redis commands

This page lists the Redis commands that Ringhold supports and the intended differences from Redis.
It is generated from the command table by `cargo xtask gen`.

The standalone view (`--resp`) supports RESP2 and RESP3. Replies, errors and `COMMAND` metadata
match Redis 7.2. `HELLO` and `INFO` report 7.4, which clients require for hash field TTLs and
client-side caching. A command that is not listed here returns `ERR unknown command`.

## Limits

| Item | Limit | Beyond the limit |
|---|---|---|
| Key | 65,535 bytes | The command fails, even if it only reads. |
| Pattern | 4096 bytes | The command fails. |
| Watched keys | 16,384 per connection | `WATCH` fails. |
| Transaction | 64 MiB | The transaction fails. |
| Reply assembled in memory | Half of `--memory`, from 64 to 512 MiB | The reply is an error. |

A transaction or script that reaches a limit is
[rolled back](guide/limits.md#requests-that-reach-a-limit).

A client that sends a request too slowly gets an error, and its connection is then closed.

## Differences in data commands

- Hashes, sets, sorted sets and lists follow Valkey 9.1, with
  [limits and a few differences](guide/collections.md#limits).
- `RESTORE` accepts the payloads of both Redis and Valkey, and ignores `IDLETIME` and `FREQ`.
  [Migrating from Redis](guide/migrating-from-redis.md) has its limits and those of `DUMP`.
- Geospatial searches have no `BYPOLYGON`. Without `ASC`, `DESC` or `COUNT`, their order differs from
  that of Redis.
- `SWAPDB` copies both databases in one [transaction](guide/transactions.md), so it is refused if
  together they exceed 256 MiB or half of `--memory`, or in a cluster if one has over 1,000 keys.
  All writes wait for it.
- `WAITAOF` does not wait for the write log, and replies as a Redis without an append-only file does.
- `SYNC` serves only `redis-cli --rdb`.
- `INCRBYFLOAT` uses 80-bit floats on every platform, as Redis does on x86.
- `LCS` fails if the product of the two lengths exceeds about 160 million.
- `CLIENT CAPA unordered` keeps a connection's pipelines [in order](guide/transactions.md#isolation) only within each slot.
- `APPEND` and `SETRANGE` change a large value in place.
- `FLUSHDB`, `FLUSHALL` and `UNLINK` free memory shortly after they return, regardless of `SYNC` or
  `ASYNC`. `FLUSHALL` clears the 16 databases but no other namespace.
- A `SCAN` cursor is a position (slot and hash) and is valid on every node. `COUNT` is exact, except
  that keys with the same hash are returned together.
- `WATCH` treats an evicted or expired key as changed.
- [Queues](guide/queues.md) and [Messaging](guide/messaging.md) list the differences of blocking
  commands, pub/sub, keyspace notifications and client tracking.
- A write is acknowledged once all of its replicas have it, so
  `WAIT` returns immediately unless it requests more replicas than exist. On a standalone node, a
  `WAIT` for one or more replicas blocks until its timeout and returns 0.

## Versioned commands

`EXGET`, `EXSET`, `EXCAD` and `EXINCRBY` come from the
[TairString](https://github.com/tair-opensource/TairString) module. In Ringhold they work on every
string.

An entry's version is the same as its HTTP `ETag`. It increases with every write, but not in steps
of one. Clients cannot choose a version, and `VER 0` is compared like any other version. The options
`ABS`, `FLAGS`, `MIN` and `MAX` are not supported.

Ringhold adds five options:

- `STALEFOR milliseconds` keeps the value readable for this long after its TTL ends.
- `WITHTTL` adds a third element to the reply: the milliseconds until the value expires or becomes
  stale. It is below 1 if the value is already stale, and null if the value never expires.
- `CACHE` allows the eviction of an entry that has no TTL, as an HTTP `PUT` does. `SET` takes it too.
- `KEEPMETA` makes `EXSET` keep the TTL, the HTTP content type and encoding, and the memcached flags.
- `KEEPTTL` can be combined with an expiry time in `EXINCRBY`. The time then applies only if the
  command creates the counter.

## Clusters

In a cluster, the standalone view (`--resp`) accepts keys from several nodes in one command or
transaction. [Transactions](guide/transactions.md) lists the differences from one Redis.

The cluster view (`--resp-cluster`) implements the Redis Cluster protocol with one database,
including `MOVED`, `CROSSSLOT`, `CLUSTER SLOTS`, `CLUSTER SHARDS` and `CLUSTER NODES`. Replicas are
listed and serve reads only with [`--replica-reads`](guide/replica-reads.md).
`ASK` is never sent. The cluster moves slots by itself, so
`CLUSTER` has no subcommands that change slot assignments.

A cluster can return these errors:

- `TRYAGAIN`: nothing was executed. This happens, for example, if a slot has no primary for
  `failover-timeout`.
- `INDOUBT`: a write was executed but its acknowledgment did not arrive, or only some parts of a
  command were executed.
- `CLUSTERDOWN`: nothing was executed, because no node serves the slot or a majority of the voters
  has been down for more than ten seconds.
- `TRYAGAIN_ALONE` and its relatives: the same for [one command of a pipeline](guide/consistency.md#request-outcomes).

## Differences in administrative commands

- `CLIENT PAUSE` does not block `CLIENT`, `QUIT` or `RESET`, and does not affect HTTP clients. On
  `--resp-cluster` it pauses only the clients of one node.
  In a cluster, some commands [concern one node](guide/redis.md#the-cluster-as-one-server).
- `CLIENT LIST` and `CLIENT INFO` report every field of Redis and Valkey, and
  `LIST` and `KILL` have Valkey's filters, also with `NOT-`. A connection holds buffers only while a
  command is incomplete, a transaction is open or a reply is unread. At other times `qbuf`,
  `multi-mem` and `omem` are 0. `rbs` and `rbp` are always 0. `obl` counts all bytes waiting to be
  sent, and `omem` counts those that are not values in the store.
- The times of constant-time commands in `INFO` and `LATENCY` are
  [sampled](guide/monitoring.md#how-time-is-measured). `INFO` has no allocator statistics.
- [`SLOWLOG`](guide/monitoring.md#slow-log) and `COMMANDLOG` ids are timestamps.
  [`MONITOR`](guide/monitoring.md#watching-requests) shows commands when they are queued.
- `ACL` has [further rules, and is stricter](guide/users.md#differences-from-redis) in a few cases.
- In `INFO keyspace`, `avg_ttl` and `subexpiry` are estimates in a cluster. The latter is left out if 0.
  `expired_stale_perc` is always 0, because entries that have expired but have not been removed yet
  are not counted.
- `CONFIG SET` changes `maxclients`, `maxmemory`, `maxmemory-policy`, `timeout`,
  the `slowlog-` and `commandlog-` settings and `latency-monitor-threshold`. It also stores
  `maxmemory-samples` and `maxmemory-eviction-tenacity`, which have no effect because eviction does
  not sample.
- Those, `notify-keyspace-events`, `script-timeout` and `failover-timeout` are
  [stored](guide/configuration.md#stored-settings), so there is no `CONFIG REWRITE`.
- All other settings are read-only.
  `maxmemory-clients` is 0, because no client is disconnected for the total memory
  use of all clients.
- `maxmemory-policy` applies to every namespace without a setting of its own. The
  [default](guide/sizing.md#choose-what-is-evicted) is reported as `volatile-lfu`, and `INFO` reports
  the policy of the selected database. With `-lru`, eviction approximates LRU. Every other suffix
  selects the engine's adaptive policy.
- `OBJECT FREQ` returns 0 to 3. `OBJECT IDLETIME` fails under every policy, as it does in Redis under LFU.
  `OBJECT ENCODING` returns the encoding that Redis would use for the value if it were set in one
  write.
";

/// Returns the complete document.
pub(crate) fn text() -> String {
    let mut text = INTRODUCTION.to_owned();
    for (group, title) in [
        (Group::Connection, "Connection"),
        (Group::String, "Strings"),
        (Group::Hash, "Hashes"),
        (Group::Set, "Sets"),
        (Group::SortedSet, "Sorted sets"),
        (Group::List, "Lists"),
        (Group::Stream, "Streams"),
        (Group::Bitmap, "Bitmaps"),
        (Group::HyperLogLog, "HyperLogLog"),
        (Group::Geo, "Geospatial indexes"),
        (Group::Generic, "Keys"),
        (Group::Transactions, "Transactions"),
        (Group::PubSub, "Publish and subscribe"),
        (Group::Scripting, "Scripts"),
        (Group::Server, "Introspection"),
        (Group::Cluster, "Cluster"),
    ] {
        text.extend(["\n## ", title, "\n\n| Command | Since | Description |\n|---|---|---|\n"]);
        for command in COMMANDS.iter().filter(|command| command.group == group) {
            row(command, &mut text);
            let public = command.subcommands.iter().filter(|sub| !sub.traits.has(Traits::INTERNAL));
            public.for_each(|sub| row(sub, &mut text));
        }
    }
    text
}

fn row(command: &Command, text: &mut String) {
    let name = command.name.to_uppercase().replace('|', " ");
    let written = writeln!(text, "| `{name}` | {} | {} |", command.since, command.summary);
    assert!(written.is_ok(), "writing to a String cannot fail");
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_is_listed() {
        let text = super::text();
        for command in super::COMMANDS {
            let cell = format!("| `{}` |", command.name.to_uppercase());
            assert!(text.contains(&cell), "{} is missing", command.name);
        }
    }

    #[test]
    fn compatibility_doc_matches_the_command_table() {
        let path = crate::tidy::root().join(super::PATH);
        let present = std::fs::read_to_string(path).expect("the document is readable");
        assert_eq!(present, super::text(), "run `cargo xtask gen`");
    }
}
