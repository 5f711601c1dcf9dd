//! `XREAD` and `XREADGROUP` with keys on several members: one command per slot, all at once.
//!
//! `XREADGROUP` runs in a program. It first checks that every key has the group, so that the usual
//! errors deliver nothing. If a slot still refuses, the client gets what the others have delivered.

use std::collections::BTreeMap;

use ringhold_request::args::Args;
use ringhold_request::args::stream_read::ReadRequest;
use ringhold_request::error::Failure;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::{MultiStepCommand, Next, Request, failure};
use crate::commands::collections::streams::read::{no_group, write_read_head};
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::connection::transaction::Queue;
use crate::encoding::{elements, error, head};

/// The state of a read of several streams.
#[derive(Debug)]
pub(crate) struct Reading {
    /// The command, as the only element.
    command: Queue,
    namespace: NamespaceId,
    protocol: Protocol,
    /// The indices of each slot's keys.
    slots: BTreeMap<Slot, Vec<usize>>,
    is_checking: bool,
}

/// Starts the command. Keys of several slots imply a sharded database.
pub(super) fn begin(
    id: CommandId,
    args: Args<'_>,
    state: &ConnectionState,
    locator: Locator<'_>,
) -> Result<(MultiStepCommand, Next), Failure> {
    let request = ReadRequest::parse(args)?;
    let namespace = state.namespace;
    let mut reading = Box::new(Reading {
        command: Queue::default(),
        namespace,
        protocol: state.protocol,
        slots: BTreeMap::new(),
        is_checking: request.group.is_some(),
    });
    reading.command.push_unchecked(id, args);
    let mut checks = Vec::new();
    for idx in request.key_idxs {
        let key = args.get(idx);
        let slot = locator.key(key).slot;
        reading.slots.entry(slot).or_default().push(idx);
        if let Some(group) = request.group {
            checks.push(Request::read(
                slot,
                namespace,
                &[b"XPENDING", key, group, b"-", b"+", b"0"],
            ));
        }
    }
    let next = if reading.is_checking { Next::Round(checks) } else { reading.read() };
    Ok((MultiStepCommand::Streams(reading), next))
}

impl Reading {
    pub(super) fn buffered_len(&self) -> usize {
        2 * self.command.buffered_len()
    }

    pub(super) fn advance(&mut self, replies: &[Vec<u8>]) -> Next {
        if !std::mem::take(&mut self.is_checking) {
            return Next::Reply(self.merge(replies));
        }
        let (_, request) = self.request();
        for (idx, reply) in request.key_idxs.clone().zip(replies) {
            if reply.starts_with(b"-NOGROUP") {
                return Next::Reply(error(&no_group(&request, idx).text));
            }
            // The read goes ahead unchecked if `XPENDING` is disabled.
            if reply.starts_with(b"-") && !reply.starts_with(b"-ERR unknown command") {
                return failure(reply);
            }
        }
        self.read()
    }

    fn request(&self) -> (Args<'_>, ReadRequest<'_>) {
        let (_, args) = self.command.iter().next().expect("the command was saved");
        (args, ReadRequest::parse(args).expect("the command was validated"))
    }

    fn read(&self) -> Next {
        let (_, request) = self.request();
        let part = |(&slot, key_idxs): (_, &Vec<usize>)| Request {
            slot,
            namespace: self.namespace,
            bytes: request.encode_for(key_idxs),
            is_write: request.group.is_some(),
        };
        Next::Round(self.slots.iter().map(part).collect())
    }

    /// Combines the replies of the slots, in the order of the command's keys.
    fn merge(&self, replies: &[Vec<u8>]) -> Vec<u8> {
        let ((args, request), mut out) = (self.request(), Vec::new());
        let mut streams = BTreeMap::new();
        for (key_idxs, reply) in self.slots.values().zip(replies) {
            let mut key_idxs = key_idxs.iter();
            let mut items = elements(reply);
            if self.protocol == Protocol::Two {
                items = items.into_iter().flat_map(elements).collect();
            }
            for &[key, entries] in items.as_chunks().0 {
                let idx = key_idxs.find(|&&idx| head(key) == Some(Item::Bulk(args.get(idx))));
                streams.extend(idx.map(|&idx| (idx, [key, entries])));
            }
        }
        let has_delivered = streams.keys().any(|&idx| args.is(request.id_idx(idx), ">"));
        if let Some(error) =
            replies.iter().find(|it| it.starts_with(b"-")).filter(|_| !has_delivered)
        {
            return error.clone();
        }
        write_read_head(streams.len(), self.protocol, &mut out);
        for pair in streams.values() {
            if self.protocol == Protocol::Two {
                Encoder::new(&mut out, self.protocol).array(2);
            }
            pair.iter().for_each(|item| out.extend_from_slice(item));
        }
        out
    }
}
