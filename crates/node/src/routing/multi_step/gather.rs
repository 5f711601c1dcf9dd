//! The [commands that combine collections](crate::commands::collections::gather), with keys on
//! several members.
//!
//! The sources are read one after another, so they are not a snapshot. The result is then written
//! in one step. A destination that is also a source is replaced only if it has not changed since it
//! was read, so that no write to it is lost. Otherwise the command starts again.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_store::collection::{Built, Delta, Kind, View};
use ringhold_store::entry::{KIND_BYTES, ValueRef};
use ringhold_store::hash::HashSeed;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::copy::{ATTEMPTS_MAX, KEEPS_CHANGING};
use super::{MultiStepCommand, Next, Request, StepError, error};
use crate::commands::collections::Task;
use crate::commands::collections::gather::{
    Sources, {self},
};
use crate::commands::{
    ANY_HEADER, Limits, header_for_import, header_for_result, kind_of_header, layout,
};
use crate::layout::locator::Locator;
use crate::routing::merge::{elements, head};
use crate::session::queue::Queue;
use crate::session::resp::RespSession;

const TOO_LARGE: &str = "ERR the keys are on several nodes and too large to bring together: give \
    them one hash tag, as in {user1}:a and {user1}:b";

/// The state of a command that is fetching its sources or storing its result.
#[derive(Debug)]
pub(crate) struct Gathering {
    /// The command, as the only element.
    command: Queue,
    namespace: NamespaceId,
    protocol: Protocol,
    seed: HashSeed,
    limits: Limits,
    /// The error for a `SORT` pattern.
    cross_slot: Failure,
    sources: BTreeMap<Vec<u8>, Fetched>,
    fetched_len: usize,
    attempts: u32,
    state: State,
}

#[derive(Debug, Default)]
struct Fetched {
    /// The header of the entry, or empty if there is none.
    header: Vec<u8>,
    /// `None` for a string too.
    collection: Option<(Kind, Built)>,
    string: Vec<u8>,
}

#[derive(Debug)]
enum State {
    Reading(Vec<u8>),
    /// Storing a result before sending this reply.
    Writing(Vec<u8>),
}

pub(super) fn begin(
    id: CommandId,
    args: Args<'_>,
    session: &RespSession,
    Locator { node, namespace, .. }: Locator<'_>,
) -> (MultiStepCommand, Next) {
    // The destination of `PFMERGE` is always a source too.
    let destination = gather::destination_idx(id, args).filter(|_| id != CommandId::PfMerge);
    let sources = args.key_idxs(id.command()).filter(|idx| Some(*idx) != destination);
    let mut gathering = Box::new(Gathering {
        command: Queue::default(),
        namespace,
        protocol: session.protocol,
        seed: node.hash_seed,
        limits: Limits::of(node),
        cross_slot: layout::cross_slot(node, namespace),
        sources: sources.map(|idx| (args.get(idx).to_vec(), Fetched::default())).collect(),
        fetched_len: 0,
        attempts: 0,
        state: State::Writing(Vec::new()),
    });
    gathering.command.push_unchecked(id, args);
    let next = gathering.read_after(Bound::Unbounded);
    (MultiStepCommand::Gather(gathering), next)
}

impl Gathering {
    pub(super) fn is_reading(&self) -> bool {
        matches!(self.state, State::Reading(_))
    }

    pub(super) fn buffered_len(&self) -> usize {
        2 * (self.command.buffered_len() + self.fetched_len)
    }

    pub(super) fn advance(&mut self, reply: &[u8]) -> Next {
        match (std::mem::replace(&mut self.state, State::Writing(Vec::new())), head(reply)) {
            (State::Reading(key), first) => {
                let fetched = if first == Some(Item::Null) {
                    Some(Fetched::default())
                } else {
                    self.parse(reply)
                };
                let Some(fetched) = fetched else { return StepError::of(reply).reply() };
                if self.fetched_len > self.limits.operation_len_max {
                    return Next::Reply(error(TOO_LARGE));
                }
                self.sources.insert(key.clone(), fetched);
                self.read_after(Bound::Excluded(&key))
            }
            (State::Writing(reply), Some(Item::Integer(1))) => Next::Reply(reply),
            (State::Writing(_), Some(Item::Bulk(_))) if self.attempts == ATTEMPTS_MAX => {
                Next::Reply(error(KEEPS_CHANGING))
            }
            (State::Writing(_), Some(Item::Bulk(_))) => self.read_after(Bound::Unbounded),
            (State::Writing(_), _) => StepError::of(reply).reply(),
        }
    }

    /// Parses an exported entry. Returns `None` for any other reply.
    fn parse(&mut self, reply: &[u8]) -> Option<Fetched> {
        let [header, value] = elements(reply)[..] else { return None };
        let (Item::Bulk(header), Item::Bulk(value)) = (head(header)?, head(value)?) else {
            return None;
        };
        let mut fetched = Fetched { header: header.to_vec(), ..Fetched::default() };
        if let Some(kind) = kind_of_header(header) {
            let (built, _) = View::empty(kind).with_delta(Delta::parse(kind, value)?, &self.seed);
            self.fetched_len += value.len();
            fetched.collection = Some((kind, built));
        } else {
            self.fetched_len += value.len();
            fetched.string = value.to_vec();
        }
        Some(fetched)
    }

    /// Reads the next source, or computes the result after the last one. Keys of several slots
    /// imply a sharded database, so a key alone determines its slot.
    fn read_after(&mut self, last: Bound<&[u8]>) -> Next {
        let Some((key, _)) = self.sources.range::<[u8], _>((last, Bound::Unbounded)).next() else {
            return self.finish().unwrap_or_else(|Failure { text, .. }| Next::Reply(error(&text)));
        };
        self.state = State::Reading(key.clone());
        Next::Step(vec![Request::read(
            Slot::of_key(key),
            self.namespace,
            &[b"CLUSTER", b"KEY-EXPORT", key],
        )])
    }

    fn finish(&mut self) -> Result<Next, Failure> {
        let (id, args) = self.command.iter().next().expect("the command was saved");
        let (destination, mut reply) = (gather::destination_idx(id, args), Vec::new());
        let (string, elements);
        let (kind, value) = if gather::strings::are_sources_of(id) {
            let computed = gather::strings::compute(id, args, self)?;
            (string, reply) = (computed.value, computed.reply);
            (KIND_BYTES, &string[..])
        } else {
            let kind = gather::result_kind(id);
            let mut task = Task::new(kind, &mut reply, self.protocol, self.limits);
            gather::compute(id, args, self, &mut task)?;
            if destination.is_some() {
                task.count(task.delta().edit_count())?;
            }
            elements = task.into_edits();
            (kind as u8, elements.delta().bytes())
        };
        let Some(key) = destination.map(|idx| args.get(idx)) else { return Ok(Next::Reply(reply)) };
        let expected = self.sources.get(key).map_or(ANY_HEADER, |source| &source.header);
        let keeps_ttl = id == CommandId::PfMerge && !expected.is_empty();
        let kept = keeps_ttl.then(|| header_for_import(expected, id)).flatten();
        let header = &kept.unwrap_or_else(|| header_for_result(kind, id));
        let import = [b"CLUSTER", &b"KEY-IMPORT"[..], key, expected, header, value];
        let request = Request::write(Slot::of_key(key), self.namespace, &import);
        self.sources.values_mut().for_each(|source| *source = Fetched::default());
        self.fetched_len = 0;
        self.attempts += 1;
        self.state = State::Writing(reply);
        Ok(Next::Step(vec![request]))
    }
}

impl Sources for Gathering {
    fn string(&self, key: &[u8]) -> Result<Option<ValueRef<'_>>, Failure> {
        match self.sources.get(key).filter(|source| !source.header.is_empty()) {
            Some(Fetched { collection: Some(_), .. }) => Err(Failure::WRONG_TYPE),
            found => Ok(found.map(|source| ValueRef::Bytes(&source.string))),
        }
    }

    fn collection(&self, key: &[u8]) -> Result<Option<View<'_>>, Failure> {
        match self.sources.get(key).filter(|source| !source.header.is_empty()) {
            None => Ok(None),
            Some(Fetched { collection: Some((kind, built)), .. }) => Ok(Some(built.view(*kind))),
            Some(_) => Err(Failure::WRONG_TYPE),
        }
    }

    fn follow(&self, _: &[u8], _: Option<&[u8]>) -> Result<Option<Cow<'_, [u8]>>, Failure> {
        Err(self.cross_slot.clone())
    }
}
