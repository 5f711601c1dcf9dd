//! Arbitrary Redis commands and transactions, and their replies.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ringhold_request::client_policy::Effect;
use ringhold_request::client_policy::command::{
    CommandRules, NEEDS_CONNECTION, NEEDS_CONNECTION_DETAIL,
};
use ringhold_request::error::class::SCRIPT_ERROR;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::reply::{Decoder, Item};
use serde_json::Value;

use super::request::{Op, Request};
use super::resp::COMMAND_LIMITS;
use super::{Client, ClientError, Problem};

/// The reply to a [command](Client::command), in the shape that it has in RESP2.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// No value.
    Null,
    /// An integer.
    Integer(i64),
    /// A string, a status such as `OK`, or the text of a floating-point number.
    Bytes(Bytes),
    /// A list of replies. A map is a list of alternating names and values.
    Array(Vec<Self>),
    /// An error inside an array. An error of the whole command is a [`ClientError`].
    Error(String),
}

impl Reply {
    /// Returns the integer, if the reply is one.
    #[must_use]
    pub const fn as_integer(&self) -> Option<i64> {
        if let Self::Integer(number) = self { Some(*number) } else { None }
    }

    /// Returns the bytes, if the reply is a string.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    /// Returns the text, if the reply is a string of valid UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        str::from_utf8(self.as_bytes()?).ok()
    }

    /// Returns the elements, if the reply is an array.
    #[must_use]
    pub fn as_array(&self) -> Option<&[Self]> {
        if let Self::Array(elements) = self { Some(elements) } else { None }
    }

    /// Parses a JSON response or a RESP reply. Both parsers limit the nesting depth.
    fn parse(body: &Bytes) -> Option<Self> {
        if body.starts_with(b"{") {
            return Self::of_json(
                serde_json::from_slice::<Value>(body).ok()?.get_mut("result")?.take(),
            );
        }
        Self::of_resp(&mut Decoder::new(COMMAND_LIMITS).decode(body).ok()??.items(), body)
    }

    fn of_json(value: Value) -> Option<Self> {
        Some(match value {
            Value::Null => Self::Null,
            Value::Number(number) => Self::Integer(number.as_i64()?),
            Value::String(text) => Self::Bytes(text.into()),
            Value::Array(all) => {
                Self::Array(all.into_iter().map(Self::of_json).collect::<Option<_>>()?)
            }
            Value::Object(fields) => match fields.get("b64") {
                Some(text) => Self::Bytes(STANDARD.decode(text.as_str()?).ok()?.into()),
                None => Self::Error(fields.get("error")?.as_str()?.to_owned()),
            },
            Value::Bool(_) => return None,
        })
    }

    fn of_resp<'a>(items: &mut impl Iterator<Item = Item<'a>>, body: &Bytes) -> Option<Self> {
        Some(match items.next() {
            Some(Item::Null) => Self::Null,
            Some(Item::Integer(number)) => Self::Integer(number),
            Some(Item::Simple(bytes) | Item::Bulk(bytes)) => Self::Bytes(body.slice_ref(bytes)),
            Some(Item::Error(text)) => Self::Error(String::from_utf8_lossy(text).into_owned()),
            Some(Item::Array(count)) => {
                Self::Array((0..count).map(|_| Self::of_resp(items, body)).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}

impl Client {
    /// Runs a Redis command in this client's namespace. `args` starts with the command's name.
    ///
    /// The command goes to the primary of one of its keys, and is retried like any other read or
    /// write. A write invalidates the near cache for the keys that it names.
    ///
    /// ```no_run
    /// # async fn example(client: ringhold::Client) -> Result<(), ringhold::ClientError> {
    /// client.command(["HSET", "user:1", "name", "Ada"]).await?;
    /// assert_eq!(client.command(["HGET", "user:1", "name"]).await?.as_str(), Some("Ada"));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`ClientError::Refused`] for an error reply, which is the problem's `detail`, and for a
    ///   command that changes the state of a connection, such as `MULTI` or `SELECT`.
    /// - [`ClientError::Script`] if a script fails.
    /// - [`ClientError::Unknown`] if a write may or may not have been applied.
    pub async fn command(
        &self,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Reply, ClientError> {
        let owned: Vec<_> = args.into_iter().collect();
        let args: Vec<&[u8]> = owned.iter().map(AsRef::as_ref).collect();
        let rules = rules_of(&args)?;
        if rules.may_block(&args) {
            let detail = "a blocking command would stall a shared connection: use a Redis client";
            return Err(invalid(NEEDS_CONNECTION, detail));
        }
        let op = Op::Command { args: &args, is_script: rules.is_script };
        self.run_commands(op, &[(rules, &args)]).await
    }

    /// Runs Redis commands as one transaction, like `MULTI` and `EXEC`, and returns their replies.
    ///
    /// The keys may be on any nodes. No other client sees a part of the transaction, and a retry
    /// does not repeat it. In a namespace that splits transactions, that holds only for keys of
    /// one slot.
    ///
    /// As in Redis, a command that fails gives a [`Reply::Error`], and the others still take
    /// effect. Use a script for writes that depend on a read.
    ///
    /// ```no_run
    /// # async fn example(client: ringhold::Client) -> Result<(), ringhold::ClientError> {
    /// let transfer = [["DECRBY", "account:1", "10"], ["INCRBY", "account:2", "10"]];
    /// let balances = client.transaction(transfer).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`ClientError::Refused`] if nothing has run, because a command is invalid or forbidden,
    ///   there are more than 1,000, or their writes do not fit.
    /// - [`ClientError::Unknown`] if the transaction may or may not have been applied.
    pub async fn transaction(
        &self,
        commands: impl IntoIterator<Item = impl IntoIterator<Item = impl AsRef<[u8]>>>,
    ) -> Result<Vec<Reply>, ClientError> {
        let owned = Vec::from_iter(commands.into_iter().map(Vec::from_iter));
        let all: Vec<Vec<&[u8]>> =
            owned.iter().map(|args| args.iter().map(AsRef::as_ref).collect()).collect();
        let commands: Result<Vec<_>, _> =
            all.iter().map(|args| rules_of(args).map(|rules| (rules, &args[..]))).collect();
        let Reply::Array(replies) = self.run_commands(Op::Transaction(&all), &commands?).await?
        else {
            return Err(malformed());
        };
        Ok(replies)
    }

    async fn run_commands(
        &self,
        op: Op<'_>,
        commands: &[(CommandRules, &[&[u8]])],
    ) -> Result<Reply, ClientError> {
        // The lowest slot records a request across slots.
        let key = commands
            .iter()
            .flat_map(|(rules, args)| rules.keys(args))
            .min_by_key(|it| Slot::of_key(it));
        let is_read = commands.iter().all(|(rules, _)| rules.effect() == Effect::Read);
        let effect = if is_read { Effect::Read } else { Effect::Write };
        let writes = Vec::from_iter(commands.iter().filter(|(rules, _)| rules.is_write()));
        let _writing: Option<Vec<_>> = self.inner.near.as_ref().map(|near| {
            writes
                .iter()
                .flat_map(|(rules, args)| rules.keys(args))
                .map(|key| near.write(key))
                .collect()
        });
        let request = Request { key, effect, ..Request::on(&self.path, &[], op) };
        let response = self.inner.exchange(&request).await;
        if writes.iter().any(|(rules, args)| rules.keys(args).next().is_none()) {
            self.clear_near_cache();
        }
        let response = response?;
        if response.status == 200 {
            return Reply::parse(&response.body).ok_or_else(malformed);
        }
        Err(match response.problem() {
            Problem { code, detail, .. } if code == SCRIPT_ERROR => {
                ClientError::Script { message: detail }
            }
            problem => ClientError::Refused(problem),
        })
    }
}

fn rules_of(args: &[&[u8]]) -> Result<CommandRules, ClientError> {
    let name = args.first().ok_or_else(|| invalid("bad-command", "the command has no name"))?;
    let rules = CommandRules::of(name, args.get(1).copied().unwrap_or_default());
    if rules.needs_connection {
        return Err(invalid(NEEDS_CONNECTION, NEEDS_CONNECTION_DETAIL));
    }
    Ok(rules)
}

fn malformed() -> ClientError {
    ClientError::Value { why: "invalid reply to a command".to_owned() }
}

fn invalid(code: &str, detail: &str) -> ClientError {
    ClientError::Refused(Problem { status: 400, code: code.to_owned(), detail: detail.to_owned() })
}
