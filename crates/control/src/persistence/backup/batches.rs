//! Groups the records of a backup into the requests of a restore.
//!
//! A value in several records gets requests of its own, from which the cluster
//! [stages](ringhold_shard::staging) it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use ringhold_cluster::codec::{Encode, encode_bytes};
use ringhold_node::snapshot::page::{Page, Part, Parts, Record};
use ringhold_shard::staging::PartId;
use ringhold_types::id::NamespaceId;

use super::BackupError;
use ringhold_host::random::random_u64;

/// The bytes of pages after which a request is sent.
const REQUEST_LEN: usize = 256 * 1024;

type Name = (NamespaceId, Vec<u8>);
/// Sends a list of pages. Returns false if the cluster has lost the earlier parts of their value.
type Send<'a> = &'a mut dyn FnMut(NamespaceId, Vec<u8>, Option<Parts>) -> Result<bool, BackupError>;

/// A value of which some records have been read.
#[derive(Default)]
struct OpenValue {
    id: u64,
    /// The unsent records as a page, and the numbers of the first and of the next.
    page: Vec<u8>,
    first: u64,
    next: u64,
    continuation_count: u64,
}

/// The unsent records of one pass over a file.
pub(super) struct Batches<'a> {
    send: Send<'a>,
    /// The values that an earlier pass has lost, or `None` in the first.
    only: Option<BTreeSet<Name>>,
    whole: BTreeMap<NamespaceId, Vec<u8>>,
    open: BTreeMap<Name, OpenValue>,
    lost: BTreeSet<Name>,
}

impl<'a> Batches<'a> {
    pub(super) fn new(send: Send<'a>) -> Self {
        let (only, whole, open, lost) = Default::default();
        Self { send, only, whole, open, lost }
    }

    /// Adds a page. `continuations` has the values of its slot that are to be staged.
    pub(super) fn add(
        &mut self,
        page: &Page<'_>,
        continuations: Option<&BTreeMap<Vec<u8>, u64>>,
    ) -> Result<(), BackupError> {
        let Some(continuations) = continuations else { return self.add_whole(page) };
        let mut rest = page.header.to_bytes();
        for record in page.records() {
            let record = record?;
            match continuations.get(record.key) {
                Some(&count) if self.add_part(page, &record, count)? => {}
                Some(_) | None => record.encode(&mut rest),
            }
        }
        self.add_whole(&Page::parse(&rest)?)
    }

    fn add_whole(&mut self, page: &Page<'_>) -> Result<(), BackupError> {
        if self.only.is_some() || page.is_withdrawal() {
            return Ok(());
        }
        let pages = self.whole.entry(page.header.namespace).or_default();
        page.append_to(pages);
        if pages.len() >= REQUEST_LEN {
            (self.send)(page.header.namespace, mem::take(pages), None)?;
        }
        Ok(())
    }

    /// Adds a record of a key with `total` continuations. Returns false if it is a whole value,
    /// which release 0.1.0 can write after it has withdrawn a longer one.
    fn add_part(
        &mut self,
        page: &Page<'_>,
        record: &Record<'_>,
        total: u64,
    ) -> Result<bool, BackupError> {
        let name = (page.header.namespace, record.key.to_vec());
        let value = self.open.entry(name.clone()).or_default();
        value.continuation_count += u64::from(record.part != Part::First);
        let (continuation_count, is_last) =
            (value.continuation_count, value.continuation_count == total);
        match record.part {
            Part::First if is_last => return Ok(false),
            Part::First => {
                let id = random_u64().map_err(|it| BackupError::Cluster(it.to_string()))?;
                *value = OpenValue { id, continuation_count, ..OpenValue::default() };
            }
            Part::After(_) => {}
            Part::Withdrawn | Part::Unstable => return Ok(true),
        }
        if self.lost.contains(&name) || self.only.as_ref().is_some_and(|it| !it.contains(&name)) {
            return Ok(true);
        }
        if value.page.is_empty() {
            page.header.encode(&mut value.page);
        }
        record.encode(&mut value.page);
        value.next += 1;
        if is_last || value.page.len() >= REQUEST_LEN {
            let (number, mut pages) = (mem::replace(&mut value.first, value.next), Vec::new());
            encode_bytes(&mem::take(&mut value.page), &mut pages);
            let parts = Parts { first: PartId { value: value.id, number }, is_last };
            if !(self.send)(name.0, pages, Some(parts))? {
                self.lost.insert(name);
            }
        }
        Ok(true)
    }

    /// Sends the rest, and returns the number of values that were lost. Another pass sends only
    /// those.
    pub(super) fn end_pass(&mut self) -> Result<u64, BackupError> {
        for (namespace, pages) in
            mem::take(&mut self.whole).into_iter().filter(|it| !it.1.is_empty())
        {
            (self.send)(namespace, pages, None)?;
        }
        self.open.clear();
        Ok(self.only.insert(mem::take(&mut self.lost)).len() as u64)
    }
}
