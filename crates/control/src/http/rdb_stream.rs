//! The reply to `SYNC` and `DUMPDB`: one [cut](ringhold_node::snapshot::cut) as an RDB file.
//!
//! The entries are converted while the file is sent. A failure closes the connection before the end
//! mark, which the client reports as an error.

use std::time::Duration;

use ringhold_node::commands::keys::dump_pages::{Converter, Dumped};
use ringhold_node::connection::RdbRequest;
use ringhold_node::snapshot::cut::{Cursor, Round, StepError};
use ringhold_wire::rdb::Encoded;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::sync::MARK_LEN;
use ringhold_wire::rdb::writer::{CLUSTER_PROPERTY, Format, Writer, crashes_older_servers};
use tokio::time::{sleep, timeout};

use super::routes::State;
use super::server::handover::{Opened, open};
use crate::admin::cut::step_cut;
use ringhold_host::random::{random_bytes, random_u128};
use ringhold_server::worker::handover::HandedOver;

/// The client must read this many bytes within [`WRITE_TIMEOUT`].
const PIECE_LEN: usize = 1 << 20;
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// A step that fails is repeated this often, which outlasts a failover.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_DELAY: Duration = Duration::from_millis(500);

type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(super) async fn serve(connection: HandedOver, request: &RdbRequest, state: &State) {
    // Each file takes memory for its largest value.
    let _turn = state.rdb_turns[usize::from(request.is_privileged)].lock().await;
    let mut cursor = Cursor::default();
    if let Err(error) = send(connection, request, &mut cursor, state).await {
        tracing::warn!("could not send an RDB file: {error}");
    }
    if cursor.cancel() {
        drop(step_cut(state, &mut cursor, &[]).await);
    }
}

async fn send(
    connection: HandedOver,
    request: &RdbRequest,
    cursor: &mut Cursor,
    state: &State,
) -> Result<(), Failure> {
    let mut client = open(connection).await?;
    *cursor = Cursor::new(random_u128()?);
    let mark = random_bytes::<{ MARK_LEN / 2 }>()?.map(|byte| format!("{byte:02x}")).concat();
    let mut out = format!("$EOF:{mark}\r\n").into_bytes();
    let begun = step(cursor, request, state).await;
    let mut writer = match begun.and_then(|_| start_file(cursor, request, state, &mut out)) {
        Ok(writer) => writer,
        Err(why) => {
            flush(&mut client, &mut format!("-ERR {why}\r\n").into_bytes()).await?;
            return Err(why);
        }
    };
    let mut converter = Converter::default();
    while !cursor.is_done() {
        let round = step(cursor, request, state).await?;
        for entry in converter.convert(&round, &state.shared.node.hash_seed)? {
            append(&entry, request, &mut writer, &mut out)?;
        }
        flush(&mut client, &mut out).await?;
    }
    writer.finish(&mut out);
    out.extend(mark.as_bytes());
    flush(&mut client, &mut out).await
}

/// Chooses the format, and writes the header and the libraries.
fn start_file(
    cursor: &Cursor,
    request: &RdbRequest,
    state: &State,
    out: &mut Vec<u8>,
) -> Result<Writer, Failure> {
    let view = state.shared.status.view().filter(|_| request.is_final);
    let libraries = Vec::from_iter(view.iter().flat_map(|it| &it.map.libraries().libraries));
    let refused_by =
        |format: Format| libraries.iter().find(|it| !format.loads_library(&it.1.source));
    let format = request.format.unwrap_or_else(|| {
        if !cursor.has_field_ttls() && refused_by(Format::Redis70).is_none() {
            return Format::Redis70;
        }
        tracing::warn!(
            "SYNC sends a file that only Valkey 9 loads, because hash fields have TTLs or a library \
             uses `server`: for Redis, set rdb-format"
        );
        Format::Valkey9
    });
    if let Some((name, _)) = refused_by(format) {
        return Err(format!(
            "library {name:?} uses `server`, which Redis lacks: use `redis` in it"
        )
        .into());
    }
    let mut writer = Writer::new(format, out);
    if let Some(view) = &view {
        writer.property(CLUSTER_PROPERTY, format!("{:032x}", view.map.cluster.0).as_bytes(), out);
    }
    libraries.iter().for_each(|(_, library)| writer.library(&library.source, out));
    Ok(writer)
}

fn append(
    dumped: &Dumped,
    request: &RdbRequest,
    writer: &mut Writer,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let Dumped { namespace, key, deadline_ms, payload } = dumped;
    let database =
        (*request.databases.get(namespace).ok_or("a page is of another database")?).into();
    let value = Encoded::from_accepted_payload(payload)?;
    writer.entry(&Entry { database, key: key.into(), deadline_ms: *deadline_ms, value }, out)?;
    let obstacle = if writer.dropped_ttl_count() > 0 {
        "has fields with TTLs: set rdb-format to redis-7.4 or valkey-9"
    } else if request.is_final && crashes_older_servers(value) {
        "would crash Redis 7.0 and Valkey 9.0: use `ringhold export --force` for a later server"
    } else {
        return Ok(());
    };
    Err(format!("key \"{}\" in database {database} {obstacle}", key.escape_ascii()).into())
}

async fn step(cursor: &mut Cursor, request: &RdbRequest, state: &State) -> Result<Round, Failure> {
    let namespaces = Vec::from_iter(request.databases.keys().copied());
    for _ in 0..ATTEMPTS_MAX {
        match step_cut(state, cursor, &namespaces).await {
            Ok(round) => return Ok(round),
            Err(StepError::Unavailable) => sleep(RETRY_DELAY).await,
            Err(StepError::Refused(why)) => return Err(why.into()),
            Err(StepError::Spoiled) => {
                return Err(
                    "a node has failed, or the client reads too slowly for the writes: try again"
                        .into(),
                );
            }
        }
    }
    Err("some slots are not served: see `ringhold status`".into())
}

async fn flush(client: &mut Opened, out: &mut Vec<u8>) -> Result<(), Failure> {
    for piece in std::mem::take(out).chunks(PIECE_LEN) {
        timeout(WRITE_TIMEOUT, client.send(piece)).await??;
    }
    // Other connections share this thread.
    tokio::task::yield_now().await;
    Ok(())
}
