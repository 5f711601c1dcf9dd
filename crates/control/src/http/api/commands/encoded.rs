//! Translates commands from JSON to RESP while they are parsed.

use std::fmt;

use ringhold_client::bodies::ByteString;
use ringhold_request::client_policy::command::CommandRules;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{Flags, find};
use schemars::JsonSchema;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Maximum number of commands in a transaction.
pub(super) const TRANSACTION_COUNT_MAX: usize = 1000;

/// Commands in RESP.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Encoded {
    pub(super) bytes: Vec<u8>,
    /// The offset of the last command.
    pub(super) last_start: usize,
    /// The number of commands, without `MULTI` and `EXEC`.
    pub(crate) count: usize,
    pub(super) needs_connection: bool,
    pub(super) is_write: bool,
    pub(super) is_transaction: bool,
    pub(super) may_block: bool,
    /// Whether the result is that of a script.
    pub(super) is_script: bool,
}

/// A JSON array with a command's name and its arguments.
#[derive(JsonSchema)]
#[schemars(description = "", extend("examples" = [["HSET", "user:1", "visits", 1]]))]
pub(crate) struct Command(
    #[schemars(with = "Vec<JsonArgument>", length(min = 1))] pub(crate) Encoded,
);

/// A JSON array of commands.
#[derive(JsonSchema)]
#[schemars(description = "")]
pub(crate) struct CommandList(#[schemars(with = "Vec<Command>")] pub(crate) Encoded);

/// The JSON that an [`Argument`] accepts.
#[derive(JsonSchema)]
#[schemars(inline, untagged, description = "")]
#[expect(dead_code, reason = "only its schema is used")]
enum JsonArgument {
    Bytes(ByteString),
    Number(f64),
    Boolean(bool),
}

struct Argument(Vec<u8>);

impl Encoded {
    /// Encodes one command. `next` yields its arguments, and then `None`.
    pub(crate) fn of_command<E>(
        name: &[u8],
        mut next: impl FnMut() -> Result<Option<Vec<u8>>, E>,
    ) -> Result<Self, E> {
        let mut argument = next()?;
        let rules = CommandRules::of(name, argument.as_deref().unwrap_or_default());
        let mut bytes = Vec::new();
        let mut word_count = 1;
        Encoder::new(&mut bytes, Protocol::Two).bulk(name);
        while let Some(word) = argument {
            Encoder::new(&mut bytes, Protocol::Two).bulk(&word);
            word_count += 1;
            argument = next()?;
        }
        bytes.splice(..0, format!("*{word_count}\r\n").into_bytes());
        Ok(Self {
            bytes,
            last_start: 0,
            count: 1,
            needs_connection: rules.needs_connection,
            is_write: rules.is_write(),
            is_transaction: false,
            may_block: find(name).is_some_and(|id| id.command().flags.has(Flags::BLOCKING)),
            is_script: rules.is_script,
        })
    }
}

impl CommandList {
    /// Wraps the commands in `MULTI` and `EXEC`.
    pub(crate) fn into_transaction(self) -> Result<Encoded, String> {
        let Self(mut all) = self;
        if all.count > TRANSACTION_COUNT_MAX {
            return Err(format!("a transaction may have at most {TRANSACTION_COUNT_MAX} commands"));
        }
        all.bytes.splice(..0, *b"MULTI\r\n");
        all.last_start = all.bytes.len();
        all.bytes.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
        Ok(Encoded { is_transaction: true, may_block: false, ..all })
    }
}

impl<'de> Deserialize<'de> for CommandList {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(ListVisitor).map(Self)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(CommandVisitor).map(Self)
    }
}

impl<'de> Deserialize<'de> for Argument {
    /// A number keeps its text, because a float would round one with many digits.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(from)?.get();
        let bytes = match json.as_bytes()[0] {
            b'"' => serde_json::from_str(json)
                .map(String::into_bytes)
                .map_err(|_| "a string has half of a surrogate pair: send it as base64"),
            b'{' => serde_json::from_str(json)
                .map(|ByteString(bytes)| bytes)
                .map_err(|_| "an object has invalid base64, or another field than b64"),
            b'[' | b'n' => Err(r#"expected a string, a number, a boolean or {"b64":"…"}"#),
            _ => Ok(json.into()),
        };
        bytes.map(Self).map_err(Error::custom)
    }
}

struct ListVisitor;

impl<'de> Visitor<'de> for ListVisitor {
    type Value = Encoded;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of commands")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Encoded, A::Error> {
        let mut all = Encoded::default();
        while let Some(Command(one)) = list.next_element()? {
            all.last_start = all.bytes.len();
            all.bytes.extend(one.bytes);
            all.count += 1;
            all.needs_connection |= one.needs_connection;
            all.is_write |= one.is_write;
            all.may_block |= one.may_block;
        }
        Ok(all)
    }
}

struct CommandVisitor;

impl<'de> Visitor<'de> for CommandVisitor {
    type Value = Encoded;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list with a command's name and its arguments")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Encoded, A::Error> {
        let Argument(name) = list.next_element()?.ok_or_else(|| Error::invalid_length(0, &self))?;
        Encoded::of_command(&name, || Ok(list.next_element()?.map(|Argument(bytes)| bytes)))
    }
}
