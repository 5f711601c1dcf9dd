//! The reply to `SYNC`: the databases and function libraries of the cluster as an RDB file.
//!
//! The keys are read with `SCAN` and `DUMP` while the file is sent, so it takes little memory and
//! is not a snapshot of one moment. A failure closes the connection before the end mark, which the
//! client reports as an error.

use std::sync::Arc;
use std::time::Duration;

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::sync::MARK_LEN;
use ringhold_wire::rdb::writer::{Format, Writer};
use ringhold_wire::rdb::{self, Encoded};
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use tokio::time::{sleep, timeout};

use super::local_dispatch::LocalDispatcher;
use super::server::handover::{HandedOver, Opened};
use crate::random::random_bytes;

const LIMITS: Limits = Limits { bulk_len_max: usize::MAX, elements_max: usize::MAX };
/// The number of keys that are read at once adapts to this many bytes.
const BATCH_LEN: usize = 1 << 20;
const BATCH_KEYS_MAX: usize = 64;
/// How long the client may take to read a piece of [`BATCH_LEN`] bytes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// A read that fails is repeated this often, which outlasts a failover.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(500);

type Failure = Box<dyn std::error::Error + Send + Sync>;

struct Stream<'a> {
    local: &'a Arc<LocalDispatcher>,
    client: Opened,
    writer: Writer,
    out: Vec<u8>,
    batch_keys: usize,
}

pub(super) async fn serve(connection: HandedOver, local: &Arc<LocalDispatcher>) {
    if let Err(error) = send(connection, local).await {
        tracing::warn!("could not send an RDB file: {error}");
    }
}

async fn send(connection: HandedOver, local: &Arc<LocalDispatcher>) -> Result<(), Failure> {
    let client = connection.open().await?;
    let random = random_bytes::<{ MARK_LEN / 2 }>()?;
    let mark = random.map(|byte| format!("{byte:02x}")).concat();
    let replies = run(local, 0, &[vec![b"INFO", b"keyspace"], vec![b"FUNCTION", b"DUMP"]]).await?;
    let [Item::Bulk(info), Item::Bulk(libraries)] = items(&replies)[..] else {
        return Err("unexpected reply".into());
    };
    // No format has the TTLs of fields for both Redis and Valkey. This is the one of `DUMP`.
    let has_field_ttls = String::from_utf8_lossy(info).contains("subexpiry=");
    let format = if has_field_ttls { Format::Valkey9 } else { Format::Redis70 };
    if has_field_ttls {
        tracing::warn!(
            "SYNC sends a file that only Valkey 9 loads, because hash fields have TTLs: for Redis, \
             use `ringhold export --format redis-7.4`"
        );
    }
    let mut out = format!("$EOF:{mark}\r\n").into_bytes();
    let mut writer = Writer::new(format, &mut out);
    for code in rdb::libraries::decode(libraries, rdb::Limits::NONE)? {
        writer.library(&code, &mut out);
    }
    let mut stream = Stream { local, client, writer, out, batch_keys: 1 };
    for database in 0..DATABASES {
        stream.send_database(database).await?;
    }
    let Stream { mut client, writer, mut out, .. } = stream;
    writer.finish(&mut out);
    out.extend(mark.as_bytes());
    flush(&mut client, &mut out).await
}

impl Stream<'_> {
    async fn send_database(&mut self, database: u16) -> Result<(), Failure> {
        let mut cursor = b"0".to_vec();
        loop {
            let page =
                run(self.local, database, &[vec![b"SCAN", &cursor, b"COUNT", b"500"]]).await?;
            let bulk = |item| if let Item::Bulk(bytes) = item { Some(bytes) } else { None };
            let strings = Vec::from_iter(items(&page).into_iter().filter_map(bulk));
            let (next, mut keys) = strings.split_first().ok_or("unexpected reply to SCAN")?;
            while !keys.is_empty() {
                let (batch, rest) = keys.split_at(self.batch_keys.min(keys.len()));
                self.send_keys(database, batch).await?;
                keys = rest;
            }
            if next == b"0" {
                return Ok(());
            }
            cursor = next.to_vec();
        }
    }

    async fn send_keys(&mut self, database: u16, keys: &[&[u8]]) -> Result<(), Failure> {
        let mut commands: Vec<Vec<&[u8]>> = vec![vec![b"CLIENT", b"NO-TOUCH", b"ON"]];
        commands
            .extend(keys.iter().flat_map(|key| [vec![b"DUMP", *key], vec![b"PEXPIRETIME", *key]]));
        let replies = run(self.local, database, &commands).await?;
        let items = items(&replies);
        if items.len() != commands.len() {
            return Err("the node is stopping".into());
        }
        for (key, pair) in keys.iter().zip(items[1..].chunks_exact(2)) {
            let &[Item::Bulk(payload), Item::Integer(ms @ -1..)] = pair else { continue };
            let (value, deadline_ms) =
                (Encoded::from_accepted_payload(payload)?, (ms >= 0).then_some(ms));
            let entry = Entry { database: database.into(), key: (*key).into(), deadline_ms, value };
            self.writer.entry(&entry, &mut self.out)?;
        }
        if self.writer.dropped_ttl_count() > 0 {
            return Err(
                "a hash field has received a TTL, which needs another format: try again".into()
            );
        }
        self.batch_keys = (BATCH_LEN * keys.len() / replies.len())
            .clamp(1, BATCH_KEYS_MAX.min(2 * self.batch_keys));
        flush(&mut self.client, &mut self.out).await
    }
}

async fn flush(client: &mut Opened, out: &mut Vec<u8>) -> Result<(), Failure> {
    for piece in std::mem::take(out).chunks(BATCH_LEN) {
        timeout(WRITE_TIMEOUT, client.send(piece)).await??;
    }
    // Other connections share this thread.
    tokio::task::yield_now().await;
    Ok(())
}

/// Runs reads until none fails, and returns their replies.
async fn run(
    local: &Arc<LocalDispatcher>,
    database: u16,
    commands: &[Vec<&[u8]>],
) -> Result<Vec<u8>, Failure> {
    let (mut bytes, mut attempt_count) = (Vec::new(), 0);
    commands.iter().for_each(|args| command(&mut bytes, args));
    loop {
        let output = local.serve_commands(NamespaceId(database), &bytes, None).response().await;
        let replies = output.into_bytes(usize::MAX).unwrap_or_default();
        let error = |item| if let Item::Error(text) = item { Some(text) } else { None };
        let Some(text) = items(&replies).into_iter().find_map(error) else { return Ok(replies) };
        attempt_count += 1;
        if attempt_count == ATTEMPTS_MAX || text.starts_with(b"ERR") {
            return Err(text.escape_ascii().to_string().into());
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the items of all replies, in order.
fn items(mut replies: &[u8]) -> Vec<Item<'_>> {
    let mut items = Vec::new();
    while let Ok(Some(reply)) = Decoder::new(LIMITS).decode(replies) {
        items.extend(reply.items());
        replies = &replies[reply.bytes.len()..];
    }
    items
}
