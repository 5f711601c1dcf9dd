//! Decides what a node writes to its log and when. The caller does the I/O.
//!
//! ```text
//! new file ──the shards scan their entries into it──▶ its base is written
//!          ──a replay would reach that point────────▶ complete: the earlier files go
//!          ──it outgrows the logged entries─────────▶ the next file begins
//! ```
//!
//! Changes go to the newest file throughout. A write that fails is repeated, so the files have no
//! gap unless the [backlog was dropped](crate::log_progress).

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::view::View;
use ringhold_cluster::testing::coverage::mark;
use ringhold_shard::locks::Shards;
use ringhold_shard::write_log::{SCAN_STEP_LEN, Scope, Section};
use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant, Now};

use super::file::{Encoder, Generations, Mark, Origin};
use super::sections::{Piece, Tail};
use crate::log_progress::Contents;
use crate::snapshot::file::SavedNamespace;
use crate::state::{BatchContext, NodeState};

/// The interval between two syncs. The rest of the promised second is for the disk.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// The same after a transaction across slots, whose confirmation takes several round trips.
const TRANSACTION_SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between two attempts at a mark, while a shard awaits the commit of a large copy.
const MARK_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after a write that has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A cluster that confirms no sync point for this long, as without a quorum, gets a log that
/// may split a transaction. Otherwise its writes would wait for as long as that lasts.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The same while the cluster waits for a busy log, which may have gigabytes to rewrite.
const BUSY_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(60);
/// A shorter file is not compacted, in bytes.
pub const COMPACTION_LEN_MIN: u64 = 64 << 20;
/// Nor is one below the memory in use divided by this, because the scan passes cached entries too.
const SCAN_DIVISOR: u64 = 32;

/// An operation on the files.
#[derive(Debug)]
pub enum Job {
    /// Cut file `number` to `offset` bytes, append `parts`, and sync it. Then overwrite its
    /// [header](super::file::header), without a sync. At offset 0 the file is new and incomplete.
    Append { number: u32, offset: u64, parts: Vec<Vec<u8>> },
    /// Durably mark file `number` as complete. Then remove the earlier files.
    Complete { number: u32 },
    /// Remove the incomplete file `number`, if it exists.
    Remove { number: u32 },
}

/// The next action for the caller of [`LogWriter::poll`].
#[derive(Debug)]
pub enum WriterStep<'a> {
    /// Run the job, and then call [`LogWriter::finish`].
    Run(&'a Job),
    /// Poll again at once.
    Again,
    /// Poll again at this time, or when the [waker](ringhold_shard::write_log::LogState::waker) is
    /// called.
    Wait(Option<Instant>),
}

/// The newest file. Its length is 0 until there is something to log.
#[derive(Debug, Default)]
struct File {
    number: u32,
    encoder: Encoder,
    previous_len: u64,
    is_complete: bool,
    /// Whether it is written even without records, because the next file must continue one.
    is_required: bool,
    /// The shard that is being scanned for its base.
    scanned_idx: usize,
    /// The point that follows the base, once the scan has ended.
    base_point: Option<u64>,
    /// The bytes of the base, and the memory that its entries took.
    base_len: u64,
    base_memory: u64,
}

/// What an append achieves.
#[derive(Debug, Default)]
struct Flush {
    /// That of its last mark.
    point: u64,
    ended_at: Instant,
    backlog_len: u64,
    waived: u64,
}

/// A section with transactions that a replay would not apply.
#[derive(Debug)]
struct Unconfirmed {
    point: u64,
    began_at: Instant,
    /// Only from then on can the cluster confirm it.
    synced_at: Option<Instant>,
}

/// The log of one member.
#[derive(Debug, Default)]
pub struct LogWriter {
    compaction_len_min: u64,
    file: File,
    /// The bytes of the earlier files.
    earlier_len: u64,
    job: Option<Job>,
    flush: Flush,
    tail: Tail,
    /// The shard that is rewriting entries for the next append, and the bytes of all so far.
    rewritten_idx: usize,
    rewritten_len: u64,
    /// The bytes that a scan may go through before the next append.
    scan_share_len: u64,
    retry_at: Instant,
    sync_at: Instant,
    /// The earliest next attempt to end an open tail.
    mark_at: Instant,
    synced: u64,
    unconfirmed: VecDeque<Unconfirmed>,
    /// The last section with transactions.
    transaction_point: u64,
    waived: u64,
    /// The confirmed point, if the cluster has been stuck at it for too long.
    stuck_at: Option<u64>,
    /// When the cluster last waited for a busy log.
    busy_at: Instant,
    /// Those that the log has, and the last map that they were compared with.
    generations: Option<Generations>,
    compared_at: MapIdx,
    namespaces: Vec<SavedNamespace>,
    /// Whether the newest file lacks these namespaces.
    has_new_namespaces: bool,
    /// The memory of the logged entries at the last periodic sync, in bytes.
    logged_len: u64,
    /// The free bytes of the disk after the last job.
    pub free_len: u64,
}

impl LogWriter {
    /// Creates a writer that compacts no file below `compaction_len_min` bytes.
    #[must_use]
    pub fn new(compaction_len_min: u64) -> Self {
        Self { compaction_len_min, free_len: u64::MAX, ..Self::default() }
    }

    /// Returns the last sync point that is on the disk.
    #[must_use]
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// Returns whether the last records do not count yet, although the writer may have to wait.
    #[must_use]
    pub fn awaits_mark(&self) -> bool {
        self.tail.is_open
    }

    /// Sets the names and settings that the log keeps for a [conversion](super::convert).
    pub fn set_namespaces(&mut self, namespaces: Vec<SavedNamespace>) {
        self.has_new_namespaces |= namespaces != self.namespaces;
        self.namespaces = namespaces;
    }

    /// Does a bounded amount of work, for which it waits for the locks of the shards.
    pub fn poll(&mut self, shards: &Shards, node: &NodeState, now: Now) -> WriterStep<'_> {
        let ctx = BatchContext { shards, node, now };
        let scope = node.write_log.lock().scope;
        let view = node.latest_view.get().filter(|it| it.map.has_version_6());
        let Some(view) = view.filter(|_| scope != Scope::Off) else {
            return WriterStep::Wait(None);
        };
        if self.file.number == 0 {
            shards.write_each().for_each(|mut it| it.start_write_log(scope, &node.content_types));
            self.begin_file(0, ctx);
        } else if node.write_log.state.has_gap.swap(false, Relaxed) {
            self.start_over(ctx);
        }
        match self.job {
            None => self.advance(&view, ctx),
            Some(_) if now.instant < self.retry_at => WriterStep::Wait(Some(self.retry_at)),
            Some(ref job) => {
                node.write_log.lock().writing_since = Some(now.instant);
                WriterStep::Run(job)
            }
        }
    }

    /// Takes the result of the job, or the text of its error.
    pub fn finish(&mut self, result: Result<(), String>, node: &NodeState, now: Instant) {
        let progress = &mut *node.write_log.lock();
        let is_slow = progress.is_disk_slow(now);
        if let Some(since) = progress.writing_since.take() {
            progress.last_write_time = now.since(since);
        }
        let has_failed_before = mem::replace(&mut progress.error, result.err()).is_some();
        if progress.error.is_some() {
            self.retry_at = now.after(RETRY_INTERVAL);
            return;
        }
        match self.job.take().expect("a job has run") {
            Job::Append { .. } => {
                let Flush { point, ended_at, backlog_len, waived } = mem::take(&mut self.flush);
                progress.is_rewriting = self.tail.is_open;
                if !self.tail.is_open {
                    progress.unsynced_since = Some(ended_at);
                }
                node.write_log.state.remove_backlog(backlog_len);
                self.scan_share_len = backlog_len / 2;
                self.synced = point;
                self.waived = waived;
                for section in &mut self.unconfirmed {
                    section.synced_at.get_or_insert(now);
                }
                progress.is_lagging = false;
            }
            Job::Complete { .. } => {
                self.file.is_complete = true;
                self.earlier_len = 0;
            }
            Job::Remove { .. } => {}
        }
        progress.is_lagging |= is_slow || has_failed_before;
    }

    /// Takes the next step while no job is due.
    fn advance(&mut self, view: &View, ctx: BatchContext<'_>) -> WriterStep<'static> {
        let state = &ctx.node.write_log.state;
        let confirmed = view.map.write_log(view.me).map_or(0, |it| it.confirmed);
        self.unconfirmed.retain(|section| section.point > confirmed.max(self.waived));
        if self.has_safe_base() && !self.file.is_complete && self.file.encoder.len > 0 {
            self.job = Some(Job::Complete { number: self.file.number });
            return WriterStep::Again;
        }
        let is_requested = self.publish(ctx.node);
        let is_periodic = is_requested || state.point() > 0 && ctx.now.instant >= self.sync_at;
        let is_due = if self.tail.is_open {
            ctx.now.instant >= self.mark_at
        } else {
            is_periodic || view.map.wanted_sync_point() > self.synced
        };
        // A disk that is always busy must not defer the compaction.
        if self.file.base_point.is_none() && self.scan_share_len > 0 {
            self.scan(ctx);
        } else if !self.tail.is_open && self.confirm_next_file(ctx) {
            self.continue_in_next_file(view, confirmed, ctx);
        } else if is_due {
            if self.rewrite(ctx) {
                return WriterStep::Again;
            }
            self.collect(view, confirmed, ctx);
            let interval =
                if self.unconfirmed.is_empty() { SYNC_INTERVAL } else { TRANSACTION_SYNC_INTERVAL };
            self.sync_at = ctx.now.instant.after(interval);
            if is_periodic {
                self.end_period(ctx);
            }
        } else if state.is_flush_due() && state.point() > 0 {
            self.collect(view, confirmed, ctx);
        } else if self.file.base_point.is_none() {
            self.scan(ctx);
        } else if self.tail.is_open {
            return WriterStep::Wait(Some(self.mark_at));
        } else {
            return WriterStep::Wait((state.point() > 0).then_some(self.sync_at));
        }
        WriterStep::Again
    }

    /// Returns the last point that a replay would reach.
    fn safe_point(&self) -> u64 {
        self.unconfirmed.front().map_or(self.synced, |section| self.synced.min(section.point - 1))
    }

    fn has_safe_base(&self) -> bool {
        self.file.base_point.is_some_and(|point| point <= self.safe_point())
    }

    /// Records the progress, and returns whether a sync is needed at once.
    fn publish(&self, node: &NodeState) -> bool {
        let progress = &mut *node.write_log.lock();
        let is_unused = self.file.encoder.len == 0 && self.earlier_len == 0;
        // A gap and a load are announced under the same lock.
        if (self.file.is_complete || is_unused && self.has_safe_base())
            && !node.write_log.state.has_gap.load(Relaxed)
            && !node.write_log.state.needs_base.load(Relaxed)
        {
            progress.contents = Contents::Whole;
            progress.lacks_loads = false;
        }
        progress.is_started = true;
        progress.is_compacting = self.earlier_len > 0;
        progress.files_len = self.earlier_len + self.file.encoder.len;
        progress.synced = self.synced;
        progress.joined = self.tail.joined;
        progress.unconfirmed_since = self.unconfirmed.front().map(|section| section.began_at);
        progress.is_lagging
            || progress.requested.max(self.file.base_point.unwrap_or(0)) > self.synced
    }

    /// Asks for the confirmation of transactions. If the sync for another member did that too, the
    /// members would never stop syncing.
    fn end_period(&mut self, BatchContext { shards, node, .. }: BatchContext<'_>) {
        node.write_log.lock().wanted = self.transaction_point;
        let len_min = self.compaction_len_min;
        if self.file.encoder.len > len_min / 2 || self.free_len / 2 < len_min {
            self.logged_len = shards.read_each().map(|shard| shard.logged_len()).sum();
        } else {
            self.logged_len = node.budget.used();
        }
    }

    /// Takes a step of the shards' rewrites, and returns whether another should precede the append.
    /// They have a share of their own, or a disk that is always busy would never finish them.
    fn rewrite(&mut self, BatchContext { shards, node, .. }: BatchContext<'_>) -> bool {
        while self.rewritten_idx < shards.count() {
            if let Some(len) = shards.write(self.rewritten_idx).continue_rewrites() {
                self.rewritten_len += len as u64;
                return self.rewritten_len < node.write_log.state.flush_len();
            }
            self.rewritten_idx += 1;
        }
        false
    }

    /// Ends a sync point, and prepares the append of the records before it.
    fn collect(&mut self, view: &View, confirmed: u64, ctx: BatchContext<'_>) {
        let ended_at = ctx.now.instant;
        let began_at = *ctx.node.write_log.lock().unsynced_since.get_or_insert(ended_at);
        let (point, sections) = take_sections(ctx);
        let backlog_len = sections.iter().map(|it| it.records.len() as u64).sum();
        let has_changes = !sections.is_empty() || self.tail.is_open;
        let pieces = self.tail.divide(sections, point, began_at);
        let marked = self.note_marks(&pieces);
        let waived = marked.map_or(self.waived, |_| self.waive(view, confirmed, ctx.now.instant));
        let is_rewritten = mem::take(&mut self.rewritten_idx) == ctx.shards.count();
        if is_rewritten && self.tail.is_open {
            self.mark_at = ended_at.after(MARK_INTERVAL);
        }
        self.rewritten_len = 0;
        let offset = self.file.encoder.len;
        let is_used = offset > 0 || self.earlier_len > 0 || self.file.is_required || has_changes;
        if is_used && offset == 0 {
            self.encode_start(view);
        }
        let generations = if is_used { self.new_generations(view) } else { None };
        let has_news = generations.is_some() || self.has_new_namespaces || waived != self.waived;
        if !is_used || offset > 0 && !has_changes && !has_news {
            self.synced = point;
            let progress = &mut *ctx.node.write_log.lock();
            progress.unsynced_since = Some(ended_at);
            progress.is_lagging = false;
            return;
        }
        let clock_us = ctx.now.unix_micros;
        let wall_ms = ctx.node.clock.wall(ctx.now).unix().0;
        let map_idx = ctx.node.write_log.lock().map_idx;
        let last = Mark { point, has_transactions: false, waived, clock_us, wall_ms, map_idx };
        self.encode(pieces, generations, last);
        self.flush = Flush { point: marked.unwrap_or(self.synced), ended_at, backlog_len, waived };
        let parts = mem::take(&mut self.file.encoder.parts);
        self.job = Some(Job::Append { number: self.file.number, offset, parts });
    }

    /// Notes the sections with transactions, and returns the point of the last mark.
    fn note_marks(&mut self, pieces: &[Piece]) -> Option<u64> {
        let mut last = None;
        for piece in pieces {
            let Piece::Mark { point, transactions_since } = *piece else { continue };
            last = Some(point);
            if let Some(began_at) = transactions_since {
                self.transaction_point = point;
                self.unconfirmed.push_back(Unconfirmed { point, began_at, synced_at: None });
            }
        }
        last
    }

    /// Returns the point up to which transactions count without a confirmation.
    fn waive(&mut self, view: &View, confirmed: u64, now: Instant) -> u64 {
        if view.map.awaits_busy_logs() {
            self.busy_at = now;
        }
        let synced_at = self.unconfirmed.front().and_then(|section| section.synced_at);
        let is_expired = synced_at.is_some_and(|at| {
            now.since(at.max(self.busy_at)) >= CONFIRMATION_TIMEOUT
                || now.since(at) >= BUSY_CONFIRMATION_TIMEOUT
        });
        let is_stuck = self.stuck_at == Some(confirmed) || is_expired;
        self.stuck_at = is_stuck.then_some(confirmed);
        if !is_stuck {
            return self.waived;
        }
        mark("log.waived");
        self.transaction_point
    }

    fn encode_start(&mut self, View { map, me, .. }: &View) {
        let File { number, previous_len, ref mut encoder, .. } = self.file;
        encoder.begin(&Origin { cluster: map.cluster.0, member: *me, number, previous_len });
        encoder.generations(self.generations.get_or_insert_with(|| Generations::of(map)));
        self.has_new_namespaces = true;
    }

    /// Returns the generations of `view` if they differ from those in the log.
    fn new_generations(&mut self, view: &View) -> Option<Generations> {
        if mem::replace(&mut self.compared_at, view.map.idx) == view.map.idx {
            return None;
        }
        Some(Generations::of(&view.map)).filter(|it| Some(it) != self.generations.as_ref())
    }

    /// Encodes `pieces`, whose marks are like `last`.
    fn encode(&mut self, mut pieces: Vec<Piece>, generations: Option<Generations>, last: Mark) {
        let encoder = &mut self.file.encoder;
        if mem::take(&mut self.has_new_namespaces) {
            encoder.namespaces(&self.namespaces);
        }
        let append = |encoder: &mut Encoder, piece| match piece {
            Piece::Records(records) => encoder.records(records),
            Piece::Mark { point, transactions_since } => {
                encoder.mark(&Mark {
                    point,
                    has_transactions: transactions_since.is_some(),
                    ..last
                });
            }
        };
        let last_mark = if self.tail.is_open { None } else { pieces.pop() };
        for piece in pieces {
            append(encoder, piece);
        }
        // The shards have cleared the slots of an old generation by the last point.
        if let Some(generations) = generations {
            encoder.generations(self.generations.insert(generations));
        }
        if let Some(piece) = last_mark {
            append(encoder, piece);
        }
    }

    /// Returns whether the next file is due by the present size of the entries. They can double
    /// within a period, and a base that does not fit makes writes fail.
    fn confirm_next_file(&mut self, BatchContext { shards, node, .. }: BatchContext<'_>) -> bool {
        if !self.needs_next_file(node) {
            return false;
        }
        self.logged_len = shards.read_each().map(|shard| shard.logged_len()).sum();
        self.needs_next_file(node)
    }

    fn needs_next_file(&self, node: &NodeState) -> bool {
        let File { ref encoder, is_complete, base_point, base_len, base_memory, .. } = self.file;
        if base_point.is_none_or(|point| point > self.synced) || !is_complete && encoder.len > 0 {
            return false;
        }
        // Values that are compressed in memory take more in the log.
        let scaled =
            u128::from(self.logged_len) * u128::from(base_len) / u128::from(base_memory.max(1));
        let needed = u64::try_from(scaled).unwrap_or(u64::MAX).min(base_len).max(self.logged_len);
        // The old file, the new base and the changes during its scan then stay at about three times
        // the entries.
        let len_max = (needed / 2).saturating_mul(3).max(node.budget.used() / SCAN_DIVISOR);
        // Once a base no longer fits beside the file, the file can only grow.
        let with_margin = (needed / 4).saturating_mul(5);
        let is_last_chance = self.free_len > needed
            && self.free_len < with_margin.saturating_add(self.compaction_len_min)
            && encoder.len > with_margin.saturating_add(self.compaction_len_min / 64);
        encoder.len > len_max.max(self.compaction_len_min)
            || is_last_chance
            || node.write_log.state.needs_base.load(Relaxed)
    }

    fn continue_in_next_file(&mut self, view: &View, confirmed: u64, ctx: BatchContext<'_>) {
        let len = self.file.encoder.len;
        // Without a complete file, a crash during the scan would lose the writes beside it.
        if len == 0 && self.logged_len > 0 && !view.map.holds_no_slots(view.me) {
            self.file.is_required = true;
            return self.collect(view, confirmed, ctx);
        }
        mark("log.compaction");
        self.begin_file(len, ctx);
    }

    /// Starts a file that continues one of `previous_len` bytes, and the scan for its base.
    fn begin_file(
        &mut self,
        previous_len: u64,
        BatchContext { shards, node, .. }: BatchContext<'_>,
    ) {
        node.write_log.state.needs_base.store(false, Relaxed);
        self.earlier_len += self.file.encoder.len;
        self.file = File { number: self.file.number + 1, previous_len, ..File::default() };
        shards.write_each().for_each(|mut shard| shard.begin_base());
    }

    fn scan(&mut self, BatchContext { shards, node, .. }: BatchContext<'_>) {
        let file = &mut self.file;
        self.scan_share_len = self.scan_share_len.saturating_sub(SCAN_STEP_LEN as u64);
        let mut shard = shards.write(file.scanned_idx);
        if let Some(len) = shard.continue_base() {
            file.base_len += len as u64;
            return;
        }
        file.base_memory += shard.logged_len();
        file.scanned_idx += 1;
        if file.scanned_idx == shards.count() {
            // A member that starts empty must count as logging before it gets its first slot.
            let is_empty = file.number == 1 && file.base_len == 0;
            file.base_point = Some(if is_empty { 0 } else { node.write_log.state.point() });
            self.logged_len = file.base_memory;
        }
    }

    /// Drops all that is not written yet, and starts a file that continues no other.
    fn start_over(&mut self, ctx: BatchContext<'_>) {
        let (_, sections) = take_sections(ctx);
        let dropped_len: u64 = sections.iter().map(|it| it.records.len() as u64).sum();
        ctx.node
            .write_log
            .state
            .remove_backlog(dropped_len + mem::take(&mut self.flush).backlog_len);
        self.unconfirmed.clear();
        self.generations = None;
        self.job = None;
        // No replay could use the rest of an earlier attempt.
        if !self.file.is_complete && self.file.previous_len == 0 {
            self.job = Some(Job::Remove { number: self.file.number });
            self.file.encoder.len = 0;
        }
        ctx.node.write_log.lock().error = None;
        self.begin_file(0, ctx);
    }
}

/// Ends a sync point. Returns it, and the sections up to there in the order of their points.
fn take_sections(BatchContext { shards, node, now }: BatchContext<'_>) -> (u64, Vec<Section>) {
    let point = node.write_log.state.end_point();
    let mut sections = Vec::new();
    for mut shard in shards.write_each() {
        sections.extend(shard.take_sections(point));
        shard.time_copies(now.instant);
    }
    sections.sort_by_key(|section| section.point);
    (point, sections)
}
