//! The arguments of `XREAD` and `XREADGROUP`.

use std::ops::Range;

use ringhold_types::time::Duration;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::table::CommandId;

use super::Args;
use super::collection::magnitude;
use super::stream_id::StreamId;
use crate::error::Failure;

/// Maximum number of keys. A cluster repeats the names of the group and the consumer for each.
const STREAMS_MAX: usize = 10_000;
/// Maximum length of the name of a group or consumer, in bytes.
const NAME_LEN_MAX: usize = 4096;
const NAME_TOO_LONG: Failure = Failure::limit_text(
    "ERR the name of a group or consumer exceeds 4096 bytes: use a shorter one",
);

/// The validated arguments of `XREAD` or `XREADGROUP`.
#[derive(Clone, Debug)]
pub struct ReadRequest<'a> {
    pub args: Args<'a>,
    /// The `BLOCK` time. Zero means no limit.
    pub(crate) block: Option<Duration>,
    /// The indices of the keys. As many IDs follow.
    pub key_idxs: Range<usize>,
    /// The group of `XREADGROUP`.
    pub group: Option<&'a [u8]>,
    pub consumer: &'a [u8],
    pub count: usize,
    pub is_no_ack: bool,
}

/// Where the read of one stream starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// After this ID. With a group, among the consumer's pending entries.
    After(StreamId),
    /// `$`
    End,
    /// `+`
    LastEntry,
    /// `>`
    Undelivered,
}

impl<'a> ReadRequest<'a> {
    /// Parses and validates the arguments of either command, including the IDs.
    pub fn parse(args: Args<'a>) -> Result<Self, Failure> {
        // Routing and permissions use the same indices.
        let key_idxs =
            CommandId::XRead.command().stream_key_idxs(args.len(), |idx, it| args.is(idx, it));
        let mut request = Self {
            args,
            block: None,
            key_idxs,
            group: None,
            consumer: &[],
            count: usize::MAX,
            is_no_ack: false,
        };
        let (mut rest, has_group) = (args.from(1), args.is(0, "xreadgroup"));
        while !(rest.is(0, "streams") && rest.len() > 1) {
            rest = rest.from(request.parse_option(rest)?);
        }
        if rest.len().is_multiple_of(2) {
            let (name, id) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(Failure::owned(format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must \
                 be specified."
            )));
        }
        if has_group && request.group.is_none() {
            return Err(Failure::text("ERR Missing GROUP option for XREADGROUP"));
        }
        check_name(request.consumer)?;
        check_name(request.group.unwrap_or_default())?;
        if request.key_idxs.len() > STREAMS_MAX {
            return Err(Failure::text(
                "ERR one command can read 10000 streams: use several commands",
            ));
        }
        request.key_idxs.clone().try_for_each(|idx| request.start_of(idx).map(drop))?;
        Ok(request)
    }

    /// Parses the option at the start of `rest`, and returns its number of arguments.
    fn parse_option(&mut self, rest: Args<'a>) -> Result<usize, Failure> {
        if rest.is(0, "count") && rest.len() > 1 {
            self.count = Some(rest.integer(1)?).filter(|it| *it > 0).map_or(usize::MAX, magnitude);
            return Ok(2);
        }
        if rest.is(0, "block") && rest.len() > 1 {
            let ms = rest.integer(1).map_err(|_| Failure::BAD_TIMEOUT)?;
            let ms = ms.try_into().map_err(|_| Failure::NEGATIVE_TIMEOUT)?;
            self.block = Some(Duration::from_millis(ms));
            return Ok(2);
        }
        let (name, len) = if rest.is(0, "group") && rest.len() > 2 {
            (self.group, self.consumer) = (Some(rest.get(1)), rest.get(2));
            ("GROUP", 3)
        } else if rest.is(0, "noack") {
            self.is_no_ack = true;
            ("NOACK", 1)
        } else {
            return Err(Failure::SYNTAX);
        };
        if self.args.is(0, "xreadgroup") {
            return Ok(len);
        }
        Err(Failure::owned(format!(
            "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
        )))
    }

    /// Returns the index of the ID for the key at `key_idx`.
    pub fn id_idx(&self, key_idx: usize) -> usize {
        key_idx + self.key_idxs.len()
    }

    /// Encodes the command for some of its keys, without `BLOCK`.
    pub fn encode_for(&self, key_idxs: &[usize]) -> Vec<u8> {
        let count = i64::try_from(self.count).unwrap_or(0).to_string();
        let mut argv = vec![self.args.get(0)];
        argv.extend(self.group.into_iter().flat_map(|group| [b"GROUP", group, self.consumer]));
        argv.extend(self.is_no_ack.then_some(&b"NOACK"[..]));
        argv.extend([b"COUNT", count.as_bytes(), b"STREAMS"]);
        argv.extend(key_idxs.iter().map(|&idx| self.args.get(idx)));
        argv.extend(key_idxs.iter().map(|&idx| self.args.get(self.id_idx(idx))));
        let mut bytes = Vec::new();
        command(&mut bytes, &argv);
        bytes
    }

    /// Returns where the read of the key at `key_idx` starts.
    pub fn start_of(&self, key_idx: usize) -> Result<Start, Failure> {
        match (self.args.get(self.id_idx(key_idx)), self.group) {
            (b"$", None) => Ok(Start::End),
            (b"+", None) => Ok(Start::LastEntry),
            (b">", Some(_)) => Ok(Start::Undelivered),
            (b">", None) => Err(Failure::text(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            )),
            (id @ (b"$" | b"+"), Some(_)) => Err(Failure::owned(format!(
                "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {0} ID would just return an empty result set.",
                id.escape_ascii()
            ))),
            (id, _) => StreamId::parse(id).map(Start::After),
        }
    }
}

/// Fails if a new group or consumer cannot have this name.
pub fn check_name(name: &[u8]) -> Result<(), Failure> {
    if name.len() > NAME_LEN_MAX { Err(NAME_TOO_LONG) } else { Ok(()) }
}
