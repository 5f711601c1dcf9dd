//! Delays a cut-over while clients still write to the source, because those writes would be lost.
//!
//! A source also deletes keys and fields by itself, and logs that as a client's deletion. So
//! deletions do not count as writes.

use std::time::{Duration, Instant};

use ringhold_wire::rdb::aof::Command;

use super::status::Status;
use crate::transfer::pacer::now;

/// How long the source must have had no write.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The same once a writer has turned out to be still running. It may only be pausing.
const QUIET_TIME_AFTER_WRITER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Quiet {
    has_seen_writer: bool,
}

impl Quiet {
    /// Returns whether the cut-over that was requested at `asked_at` has to wait, given the last
    /// write that has been applied.
    pub(super) fn is_awaited(
        &mut self,
        asked_at: Instant,
        written_at: Option<Instant>,
        status: &Status,
    ) -> bool {
        let Some(written_at) = written_at else { return false };
        if written_at > asked_at + QUIET_TIME && !std::mem::replace(&mut self.has_seen_writer, true)
        {
            status.note(
                "writes still arrive from the source, so the cut-over waits: stop its writers",
            );
        }
        now() < written_at + if self.has_seen_writer { QUIET_TIME_AFTER_WRITER } else { QUIET_TIME }
    }
}

/// Returns whether only a client can have caused this command of the replication stream.
pub(super) fn is_by_client(command: Command<'_>) -> bool {
    !["select", "script", "del", "unlink", "hdel"].iter().any(|name| command.is(0, name))
}

/// Returns whether a keyspace notification reports an expiry, an eviction or a deletion.
pub(super) fn is_removal(message: Command<'_>) -> bool {
    let channel = message.arg(2);
    let name = match channel.starts_with(b"__keyevent@") {
        true => channel.rsplit(|it| *it == b':').next().unwrap_or_default(),
        false => message.arg(3),
    };
    matches!(name, b"expired" | b"hexpired" | b"evicted" | b"del")
}
