//! A primary's part in a [cut](super::cut). It answers for the slots that it had at the moment,
//! even if they have moved since.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use ringhold_cluster::codec::{Encode, encode_bytes};
use ringhold_cluster::map::FIRST_MEMBER;
use ringhold_shard::ShardState;
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_store::shard::capture::{Account, Capture, Stage};
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use ringhold_wire::resp::command::command;

use super::cut::{CANCELED, Cursor, CutRequest, Source, Status};
use super::export::{Export, encode_piece};
use crate::cuts::{OpenKey, Progress};
use crate::state::NodeState;

/// The most bytes that a reader can request for a round.
const ROUND_LEN_MAX: u64 = 4 << 20;

fn member_of(node: &NodeState) -> Member {
    node.latest_view.get().map_or(FIRST_MEMBER, |it| it.me)
}

/// Starts to capture the slots that this node serves. No client may write meanwhile, and no slot
/// may have an intent. Returns `None` if too many cuts are being read.
pub(crate) fn begin(
    request: &CutRequest,
    access: &mut Access<'_>,
    node: &NodeState,
    now: Now,
) -> Option<Source> {
    let (account, number) =
        (Account::new(&node.budget), node.process.random_count.fetch_add(1, Relaxed));
    node.cuts.insert(request.id, number, &account).then_some(())?;
    account.note_read(now.instant);
    // The visits make the reply wait until all that is captured has been committed.
    let is_served = Vec::from_iter(Slot::all().map(|slot| access.visit(slot, |_| ()).is_some()));
    let namespaces: Arc<[NamespaceId]> =
        BTreeSet::from_iter(request.namespaces.iter().copied()).into_iter().collect();
    let mut has_field_ttls = false;
    for first_slot in Slot::all().take(access.shards().count()) {
        access.write(first_slot, |shard, _| {
            has_field_ttls |=
                namespaces.iter().any(|&id| shard.store().expiring_hashes(id, |_| true) > 0);
            let slots = shard.slots().filter(|it| is_served[it.index()]);
            let moments = slots.map(|slot| (slot, shard.moment(slot, now))).collect();
            let capture = Capture::new(Arc::clone(&namespaces), moments);
            shard.store_mut().keep_capture(number.into(), capture, &account, now.unix());
        });
    }
    Some(Source { member: member_of(node), number, has_field_ttls })
}

/// Appends this node's reply to a round. Returns `None` if it no longer has its share of the cut.
pub(crate) fn read(
    cursor: &Cursor,
    shards: &Shards,
    node: &NodeState,
    now: Now,
    out: &mut Vec<u8>,
) -> Option<()> {
    let (share, me) = (node.cuts.get(cursor.id)?, member_of(node));
    let source = *cursor.sources.iter().find(|it| (it.member, it.number) == (me, share.number))?;
    let progress = &mut *share.progress.lock().unwrap_or_else(PoisonError::into_inner);
    let release = || {
        shards
            .write_each()
            .for_each(|mut it| drop(it.store_mut().take_capture(share.number.into())));
    };
    if cursor.round == CANCELED {
        share.account.upgrade()?.close();
        release();
    }
    if cursor.round == progress.round_count + 1 {
        let (account, len) = (share.account.upgrade()?, cursor.round_len.min(ROUND_LEN_MAX));
        let left_len = usize::try_from(len).ok()? / cursor.sources.len() + 1;
        let mut round =
            Reading { source, account: &account, node, now, progress, pages: Vec::new(), left_len };
        let Some(status) = round.run(shards) else {
            account.close();
            return None;
        };
        account.note_read(now.instant);
        if !status.has_more {
            release();
        }
        let pages = round.pages;
        (progress.round_count, progress.reply) = (cursor.round, Vec::new());
        command(&mut progress.reply, &[&status.to_bytes(), &pages]);
    }
    (cursor.round == progress.round_count.max(1)).then(|| out.extend_from_slice(&progress.reply))
}

/// One round on one source.
struct Reading<'a> {
    source: Source,
    account: &'a Arc<Account>,
    node: &'a NodeState,
    now: Now,
    progress: &'a mut Progress,
    pages: Vec<u8>,
    /// The bytes that it may still go through.
    left_len: usize,
}

impl Reading<'_> {
    /// Reads the copies of all shards before any scans on. Returns `None` if a capture is gone.
    fn run(&mut self, shards: &Shards) -> Option<Status> {
        let (mut has_more, mut has_backlog) = (false, false);
        for stage in [Stage::Copies, Stage::Shared, Stage::Scan] {
            let first = self.progress.shard_idxs[stage as usize];
            has_backlog |= stage == Stage::Shared && self.left_len == 0;
            for idx in (first..shards.count()).chain(0..first) {
                if self.left_len > 0 {
                    self.progress.shard_idxs[stage as usize] = idx;
                }
                // The shard is unlocked between steps, so that client requests can run.
                while self.step(&mut shards.write(idx), stage)? {
                    if self.left_len == 0 {
                        has_more = true;
                        break;
                    }
                }
            }
        }
        let open = self.progress.open.iter().cloned().collect();
        Some(Status { source: self.source, has_more, has_backlog, open })
    }

    /// Reads from one shard if the round has space. Returns whether its `stage` has more.
    fn step(&mut self, shard: &mut ShardState, stage: Stage) -> Option<bool> {
        let id = self.source.number.into();
        let mut capture = shard.store_mut().take_capture(id)?;
        if self.left_len > 0 {
            self.append_pages(&mut capture, shard, stage);
        }
        let has_more = (!capture.has_damage()).then(|| capture.has_more(stage))?;
        shard.store_mut().keep_capture(id, capture, self.account, self.now.unix());
        Some(has_more)
    }

    fn append_pages(&mut self, capture: &mut Capture, shard: &ShardState, stage: Stage) {
        let (node, now, mut page, mut place) = (self.node, self.now, Vec::new(), None);
        let len = capture.read(shard.store(), stage, |piece| {
            let (namespace, slot) = (piece.ns, piece.slot);
            if place.replace((namespace, slot)) != place {
                end_page(&mut page, &mut self.pages);
                Export { shard, node, namespace, slot, now }.header().encode(&mut page);
            }
            encode_piece(piece, node, &mut page);
            match (piece.offset, piece.has_more) {
                (None, true) => {
                    _ = self.progress.open.insert(OpenKey { namespace, key: piece.key.into() });
                }
                (Some(_), false) => {
                    _ = self.progress.open.remove(&OpenKey { namespace, key: piece.key.into() });
                }
                (None, false) | (Some(_), true) => {}
            }
        });
        end_page(&mut page, &mut self.pages);
        self.left_len = self.left_len.saturating_sub(len);
    }
}

/// Moves `page` to the end of a list, unless it is empty.
fn end_page(page: &mut Vec<u8>, pages: &mut Vec<u8>) {
    if !page.is_empty() {
        encode_bytes(page, pages);
        page.clear();
    }
}
