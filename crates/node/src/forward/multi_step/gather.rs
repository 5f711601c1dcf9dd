//! The [commands that combine collections](crate::commands::collections::gather), with keys on
//! several members.
//!
//! The sources are read one after another, so they are a snapshot only under the locks of a
//! program. A command that stores its result is always part of one.
//!
//! An intersection fetches one small source, and a difference its first. That *filter* then goes to
//! the primaries of the larger sources, which return only the members that they share with it.
//! A command that stores a part of one source, such as `ZRANGESTORE`, runs on its primary.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use ringhold_request::args::Args;
use ringhold_request::error::{Failure, Fault};
use ringhold_store::collection::{Built, Delta, DeltaWriter, Kind, Operand, View};
use ringhold_store::entry::RawValue;
use ringhold_store::entry::{KIND_BYTES, ValueRef};
use ringhold_store::hash::HashSeed;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::{MultiStepCommand, Next, Request, failure};
use crate::commands::collections::Task;
use crate::commands::collections::gather::{self, Operation, Sources};
use crate::commands::{
    ANY_HEADER, Limits, header_for_import, header_for_result, kind_of_header, layout,
};
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::connection::transaction::Queue;
use crate::encoding::{elements, head};
use crate::layout::SlotFinder;

const TOO_LARGE: &str = "ERR the keys are on several nodes and too large to bring together: give \
    them one hash tag, as in {user1}:a and {user1}:b";

/// Moving this many members costs about as much as the round trip that might find a smaller source.
const SMALL_COUNT_MAX: usize = 1024;

/// Memory of a [`Reference`] apart from its bytes.
const REFERENCE_OVERHEAD_LEN: usize = 96;

/// The state of a command that is fetching its sources or storing its result.
#[derive(Debug)]
pub(crate) struct Gathering {
    /// The command, as the only element.
    command: Queue,
    finder: SlotFinder,
    namespace: NamespaceId,
    protocol: Protocol,
    seed: HashSeed,
    limits: Limits,
    /// The error for a `SORT` pattern, unless the command is part of a program.
    cross_slot: Option<Failure>,
    /// The values that such patterns name, and the references that have yet to be read.
    followed: BTreeMap<Reference, Option<Vec<u8>>>,
    unfollowed: RefCell<BTreeSet<Reference>>,
    references_len: Cell<usize>,
    operation: Option<Operation>,
    result_kind: Kind,
    /// Whether sources are filtered on their primaries.
    is_filtered: bool,
    /// Whether the primary of the only source computes the result.
    is_delegated: bool,
    /// The keys that are yet to be requested, last first.
    unread: Vec<Vec<u8>>,
    /// The sizes and keys of the sources that were too large to fetch.
    deferred: BTreeSet<(usize, Vec<u8>)>,
    /// The key of the source that has every member of the result.
    filter: Option<Vec<u8>>,
    sources: BTreeMap<Vec<u8>, Fetched>,
    fetched_len: usize,
    state: State,
}

/// A key, and a field if it is to be a hash.
type Reference = (Vec<u8>, Option<Vec<u8>>);

#[derive(Debug, Default)]
struct Fetched {
    /// The header of the entry, or empty if there is none.
    header: Vec<u8>,
    value: Value,
}

#[derive(Debug, Default)]
enum Value {
    #[default]
    Missing,
    String(Vec<u8>),
    Collection(Kind, Built),
    /// The members that a set operation needs, and the size of their source.
    Members(DeltaWriter, usize),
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
    state: &ConnectionState,
    locator: Locator<'_>,
) -> (MultiStepCommand, Next) {
    let Locator { node, namespace, .. } = locator;
    let operation = Operation::of(id);
    let mut gathering = Box::new(Gathering {
        command: Queue::default(),
        finder: node.layouts().finder(namespace),
        namespace,
        protocol: state.protocol,
        seed: node.hash_seed,
        limits: Limits::of(node),
        cross_slot: (matches!(id, CommandId::Sort | CommandId::SortRo) && !locator.is_atomic())
            .then(|| layout::cross_slot(node, namespace)),
        followed: BTreeMap::new(),
        unfollowed: RefCell::default(),
        references_len: Cell::new(0),
        operation,
        result_kind: gather::result_kind(id),
        is_filtered: operation.is_some_and(|it| it != Operation::Union),
        is_delegated: gather::stores_part_of_source(id, args),
        unread: Vec::new(),
        deferred: BTreeSet::new(),
        filter: None,
        sources: BTreeMap::new(),
        fetched_len: 0,
        state: State::Writing(Vec::new()),
    });
    gathering.command.push_unchecked(id, args);
    let next = gathering.start();
    (MultiStepCommand::Gather(gathering), next)
}

impl Gathering {
    pub(super) fn buffered_len(&self) -> usize {
        2 * (self.command.buffered_len() + self.fetched_len)
    }

    pub(super) fn advance(&mut self, replies: &[Vec<u8>]) -> Next {
        if self.unfollowed.get_mut().is_empty() {
            return self.on_reply(replies.last().map_or(&[], Vec::as_slice));
        }
        for (reference, reply) in self.unfollowed.take().into_iter().zip(replies) {
            let value = match head(reply) {
                Some(Item::Bulk(value)) => Some(value.to_vec()),
                _ if Fault::from_reply(reply).is_some() => return failure(reply),
                _ => None,
            };
            self.followed.insert(reference, value);
        }
        self.finish().unwrap_or_else(Next::Refusal)
    }

    /// Returns the reads of the references that the last computation has lacked, if there are any.
    fn read_references(&self) -> Option<Next> {
        let read = |(key, field): &Reference| match field {
            Some(field) => {
                Request::read(self.finder.slot_of(key), self.namespace, &[b"HGET", key, field])
            }
            None => Request::read(self.finder.slot_of(key), self.namespace, &[b"GET", key]),
        };
        let requests = Vec::from_iter(self.unfollowed.borrow().iter().map(read));
        (!requests.is_empty()).then_some(Next::Round(requests))
    }

    fn on_reply(&mut self, reply: &[u8]) -> Next {
        match (std::mem::replace(&mut self.state, State::Writing(Vec::new())), head(reply)) {
            (State::Reading(key), Some(Item::Integer(count))) if self.is_filtered => {
                self.deferred.insert((usize::try_from(count).unwrap_or(0), key));
                self.read_next()
            }
            (State::Reading(key), first) => {
                let fetched = if first == Some(Item::Null) {
                    Some(Fetched::default())
                } else {
                    self.parse(reply)
                };
                let Some(fetched) = fetched else { return failure(reply) };
                if self.fetched_len > self.limits.operation_len_max {
                    return Next::Refusal(Failure::limit_text(TOO_LARGE));
                }
                if let Err(failure) = self.limits.admit_operation(self.fetched_len) {
                    return Next::Refusal(failure);
                }
                if self.is_filtered && (self.filter.is_none() || !self.is_difference()) {
                    self.filter = Some(key.clone());
                }
                self.sources.insert(key, fetched);
                self.read_next()
            }
            (State::Writing(reply), Some(Item::Integer(1))) => Next::Reply(reply),
            (State::Writing(_), _) => failure(reply),
        }
    }

    /// Parses an exported entry. Returns `None` for any other reply.
    fn parse(&mut self, reply: &[u8]) -> Option<Fetched> {
        let [header, value, ref rest @ ..] = elements(reply)[..] else { return None };
        let (Item::Bulk(header), Item::Bulk(value)) = (head(header)?, head(value)?) else {
            return None;
        };
        self.fetched_len += value.len();
        let value = match kind_of_header(header) {
            None => Value::String(value.to_vec()),
            Some(_) if self.is_delegated => {
                Value::Members(Delta::parse(self.result_kind, value)?.into(), 0)
            }
            Some(kind) if self.operation.is_some() => {
                let members = Delta::parse(kind, value)?;
                let count = match rest.first().and_then(|count| head(count)) {
                    Some(Item::Integer(count)) => count.try_into().ok()?,
                    _ => members.edit_count(),
                };
                Value::Members(members.into(), count)
            }
            Some(kind) => {
                let (built, _) =
                    View::empty(kind).with_delta(Delta::parse(kind, value)?, &self.seed);
                Value::Collection(kind, built)
            }
        };
        Some(Fetched { header: header.to_vec(), value })
    }

    fn is_difference(&self) -> bool {
        self.operation == Some(Operation::Difference)
    }

    /// Starts to read the sources, each once.
    fn start(&mut self) -> Next {
        let (id, args) = self.command.iter().next().expect("the command was saved");
        // The destination of `PFMERGE` is always a source too.
        let destination = gather::destination_idx(id, args).filter(|_| id != CommandId::PfMerge);
        let idxs = args.key_idxs(id.command()).filter(|idx| Some(*idx) != destination);
        let mut seen = BTreeSet::new();
        self.unread =
            idxs.map(|idx| args.get(idx)).filter(|key| seen.insert(*key)).map(Vec::from).collect();
        self.unread.reverse();
        self.read_next()
    }

    /// Returns the members of the filter, once there is one. A key of another type has none.
    fn filter(&self) -> Option<Delta<'_>> {
        match self.value_of(self.filter.as_ref()?) {
            Value::Members(members, _)
                if matches!(members.delta().kind(), Kind::Set | Kind::SortedSet) =>
            {
                Some(members.delta())
            }
            Value::Missing | Value::String(_) | Value::Collection(..) | Value::Members(..) => {
                Delta::parse(Kind::Set, &[])
            }
        }
    }

    fn value_of(&self, key: &[u8]) -> &Value {
        self.sources.get(key).map_or(&Value::Missing, |source| &source.value)
    }

    /// Reads the next source, or computes the result after the last one. Keys of several slots
    /// imply a sharded database, so a key alone determines its slot.
    fn read_next(&mut self) -> Next {
        let is_postponed = self.unread.is_empty();
        let Some(key) = self.unread.pop().or_else(|| Some(self.deferred.pop_first()?.1)) else {
            return self.finish().unwrap_or_else(Next::Refusal);
        };
        let mut args = vec![b"CLUSTER", &b"KEY-EXPORT"[..], &key];
        let digits = &mut itoa::Buffer::new();
        match self.filter() {
            _ if self.is_delegated => {
                args.push(b"RESULT");
                args.extend(self.command.iter().flat_map(|it| it.1.values()));
            }
            Some(filter) if filter.bytes().len() > VALUE_LEN_CEILING => {
                return Next::Refusal(Failure::limit_text(TOO_LARGE));
            }
            Some(filter) if is_postponed || filter.edit_count() <= SMALL_COUNT_MAX => {
                let kind = if filter.kind() == Kind::Set { "SET" } else { "ZSET" };
                args.extend([kind.as_bytes(), filter.bytes()]);
            }
            None if is_postponed || !self.is_filtered || self.is_difference() => {}
            filter => {
                let count_max = filter.map_or(SMALL_COUNT_MAX, |it| it.edit_count());
                args.extend([b"MAX", digits.format(count_max).as_bytes()]);
            }
        }
        let request = Request::read(self.finder.slot_of(&key), self.namespace, &args);
        self.state = State::Reading(key);
        Next::Round(vec![request])
    }

    fn finish(&mut self) -> Result<Next, Failure> {
        let (id, args) = self.command.iter().next().expect("the command was saved");
        let destination = gather::destination_idx(id, args);
        let mut reply = Vec::new();
        let (string, elements);
        let (kind, value) = if gather::strings::are_sources_of(id) {
            let computed = gather::strings::compute(id, args, self)?;
            (string, reply) = (computed.value, computed.reply);
            (KIND_BYTES, &string[..])
        } else if self.is_delegated
            && let Some(Fetched { value: Value::Members(result, _), .. }) =
                self.sources.values().next()
        {
            reply = format!(":{}\r\n", result.delta().edit_count()).into_bytes();
            (self.result_kind as u8, result.delta().bytes())
        } else {
            let kind = self.result_kind;
            let mut task = Task::new(kind, &mut reply, self.protocol, self.limits);
            gather::compute(id, args, self, &mut task)?;
            if let Some(step) = self.read_references() {
                return Ok(step);
            }
            if destination.is_some() {
                task.count(task.delta().edit_count())?;
            }
            elements = task.into_edits();
            (kind as u8, elements.delta().bytes())
        };
        let Some(key) = destination.map(|idx| args.get(idx)) else { return Ok(Next::Reply(reply)) };
        // `PFMERGE` keeps the TTL of an existing destination.
        let old = self.sources.get(key).filter(|_| id == CommandId::PfMerge);
        let kept = old.and_then(|source| header_for_import(&source.header, id));
        let header = &kept.unwrap_or_else(|| header_for_result(kind, id));
        let import = [b"CLUSTER", &b"KEY-IMPORT"[..], key, ANY_HEADER, header, value];
        let request = Request::write(self.finder.slot_of(key), self.namespace, &import);
        self.state = State::Writing(reply);
        Ok(Next::Round(vec![request]))
    }
}

impl Sources for Gathering {
    fn seed(&self) -> &HashSeed {
        &self.seed
    }

    fn string(&self, key: &[u8]) -> Result<Option<RawValue<'_>>, Failure> {
        match self.value_of(key) {
            Value::Missing => Ok(None),
            Value::String(bytes) => Ok(Some(RawValue::Stored(ValueRef::Bytes(bytes)))),
            Value::Collection(..) | Value::Members(..) => Err(Failure::WRONG_TYPE),
        }
    }

    fn collection(&self, key: &[u8]) -> Result<Option<View<'_>>, Failure> {
        match self.value_of(key) {
            Value::Missing => Ok(None),
            Value::Collection(kind, built) => Ok(Some(built.view(*kind))),
            Value::String(_) | Value::Members(..) => Err(Failure::WRONG_TYPE),
        }
    }

    fn operand(&self, key: &[u8], kinds: &[Kind]) -> Result<(Operand<'_>, usize), Failure> {
        match self.value_of(key) {
            Value::Missing => Ok((Operand::Stored(View::empty(kinds[0])), 0)),
            Value::Members(members, count) if kinds.contains(&members.delta().kind()) => {
                // Without scores, the last filter of an intersection is its result.
                let result = self
                    .filter()
                    .filter(|_| self.result_kind == Kind::Set && !self.is_difference());
                Ok((Operand::Received(result.unwrap_or_else(|| members.delta())), *count))
            }
            Value::String(_) | Value::Collection(..) | Value::Members(..) => {
                Err(Failure::WRONG_TYPE)
            }
        }
    }

    fn follow(&self, key: &[u8], field: Option<&[u8]>) -> Result<Option<Cow<'_, [u8]>>, Failure> {
        self.cross_slot.clone().map_or(Ok(()), Err)?;
        let reference = (key.to_vec(), field.map(Vec::from));
        if let Some(value) = self.followed.get(&reference) {
            return Ok(value.as_deref().map(Cow::from));
        }
        let len = REFERENCE_OVERHEAD_LEN + key.len() + field.map_or(0, <[u8]>::len);
        if self.unfollowed.borrow_mut().insert(reference) {
            self.references_len.update(|it| it + len);
        }
        self.limits.admit_across_slots(self.references_len.get()).map(|()| None)
    }
}
