//! Converts the pages of a [cut](crate::snapshot::cut) to the payloads of `DUMP`.

use std::collections::BTreeMap;

use ringhold_request::error::Failure;
use ringhold_store::collection::{Built, Collection, Kind, imported};
use ringhold_store::hash::HashSeed;
use ringhold_store::shard::capture::Contents;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;
use ringhold_wire::rdb;
use ringhold_wire::rdb::encode::Payload;
use ringhold_wire::resp::Protocol;

use super::dump::of_collection;
use super::expire::millis;
use crate::commands::Limits;
use crate::commands::collections::Task;
use crate::commands::wall_time::WallTime;
use crate::cuts::OpenKey;
use crate::snapshot::cut::Round;
use crate::snapshot::page::{Page, PageHeader, Record};

const INVALID: &str = "a node has sent an invalid page";

/// One whole entry.
#[derive(Debug)]
pub struct Dumped {
    pub namespace: NamespaceId,
    pub key: Vec<u8>,
    /// The expiry time in Unix milliseconds.
    pub deadline_ms: Option<i64>,
    pub payload: Vec<u8>,
}

#[derive(Debug)]
enum Value {
    String(Vec<u8>),
    Collection(Kind, Built),
}

/// The parts of an entry so far.
#[derive(Debug)]
struct Assembly {
    header: PageHeader,
    deadline: Option<UnixTime>,
    value: Value,
}

/// The values that continue in a later round.
#[derive(Debug, Default)]
pub struct Converter(BTreeMap<OpenKey, Assembly>);

impl Converter {
    /// Returns the entries that `round` completes.
    ///
    /// # Errors
    ///
    /// The reason why an entry cannot be converted.
    pub fn convert(&mut self, round: &Round, seed: &HashSeed) -> Result<Vec<Dumped>, String> {
        for page in Page::list(&round.pages) {
            let page = page.map_err(|_| INVALID)?;
            page.records()
                .try_for_each(|it| self.add(page.header, &it.ok()?, seed))
                .ok_or(INVALID)?;
        }
        let whole = self.0.extract_if(.., |name, _| !round.open.contains(name));
        let dump = |(name, entry): (OpenKey, Assembly)| {
            entry
                .dump(&name)
                .map_err(|it| format!("key \"{}\": {}", name.key.escape_ascii(), it.text))
        };
        whole.map(dump).collect()
    }

    fn add(&mut self, header: PageHeader, record: &Record<'_>, seed: &HashSeed) -> Option<()> {
        let name = OpenKey { namespace: header.namespace, key: record.key.into() };
        match (self.0.get_mut(&name).map(|it| &mut it.value), record.contents) {
            (Some(Value::String(start)), Contents::Bytes(_, bytes)) => {
                start.extend_from_slice(bytes);
            }
            (Some(Value::Collection(kind, Built::Trees(start))), Contents::Elements(delta))
                if *kind == delta.kind() =>
            {
                start.extend(delta);
            }
            (Some(_), _) => return None,
            (None, contents) => {
                let (deadline, value) = (record.deadlines.hard, Value::of(contents, seed));
                self.0.insert(name, Assembly { header, deadline, value });
            }
        }
        Some(())
    }
}

impl Value {
    fn of(contents: Contents<'_>, seed: &HashSeed) -> Self {
        match contents {
            Contents::Bytes(code, bytes) => match Kind::of(code) {
                Some(kind) => Self::Collection(kind, Built::Packed(imported(code, bytes).into())),
                None => Self::String(bytes.into()),
            },
            Contents::Elements(it) => {
                Self::Collection(it.kind(), Built::Trees(Collection::of(it, seed)))
            }
        }
    }
}

impl Assembly {
    fn dump(self, OpenKey { namespace, key }: &OpenKey) -> Result<Dumped, Failure> {
        let (clock, mut no_reply) = (UnixTime(self.header.clock_ms), Vec::new());
        let wall = WallTime::at(clock, self.header.wall_ms);
        let payload = match self.value {
            Value::String(bytes) => {
                let mut payload = Payload::new(rdb::Kind::String, bytes.len());
                payload.append(&bytes);
                payload
            }
            Value::Collection(kind, built) => {
                let mut task = Task::new(kind, &mut no_reply, Protocol::Two, Limits::COMMITTED);
                task.clock = clock;
                of_collection(built.view(kind), wall, &mut task)?
            }
        };
        let deadline_ms = self.deadline.map(|it| wall.to_unix(millis(it), clock));
        Ok(Dumped {
            namespace: *namespace,
            key: key.to_vec(),
            deadline_ms,
            payload: payload.finish(),
        })
    }
}
