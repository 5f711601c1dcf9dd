//! The connection of `redis-cli`, and the text of its replies.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use ringhold_host::tls::{Connector, Transport};
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};

use super::{LEN_MAX, RedisCliArgs};
use crate::access::{AccessArgs, Login, parse_endpoint, secure};
use crate::dial::{Socket, UNIX};
use crate::{Exit, print_stderr, print_stdout};

/// The commands whose replies never end.
const STREAMS: [&[u8]; 4] = [b"monitor", b"psubscribe", b"ssubscribe", b"subscribe"];

/// The lines of a reply, or the text of an error.
type Printed = Result<Vec<u8>, String>;

pub(super) struct Session {
    stream: Transport<Socket>,
    input: Vec<u8>,
    exits_on_error: bool,
}

impl Session {
    /// Connects, logs in and selects the database.
    pub(super) fn open(args: &RedisCliArgs) -> anyhow::Result<Self> {
        let host = if args.host.contains(':') { &format!("[{}]", args.host) } else { &args.host };
        let mut url =
            parse_endpoint(&args.url.clone().unwrap_or_else(|| format!("redis://{host}")))?;
        url.is_tls |= args.tls;
        let address = args
            .socket
            .as_ref()
            .map_or_else(|| url.with_port(args.port), |it| format!("{UNIX}{it}"));
        let access = AccessArgs {
            user: args.user.clone(),
            tls_ca_file: args.cacert.clone(),
            cert_file: args.cert.clone(),
            key_file: args.key.clone(),
            tls_server_name: args.sni.clone(),
            ..AccessArgs::default()
        };
        let tls = access
            .tls(&url)
            .map(|it| Connector::new(&if args.insecure { it.unverified() } else { it }));
        let timeout = Duration::try_from_secs_f64(args.timeout).context("-t takes seconds")?;
        let socket =
            Socket::open(&address, if timeout.is_zero() { Duration::MAX } else { timeout })
                .with_context(|| format!("cannot connect to {address}"))?;
        let stream = secure(socket, &address, tls.transpose()?.as_ref())?;
        let mut session = Self { stream, input: Vec::new(), exits_on_error: args.exits_on_error };

        let from_variable = || {
            ["REDISCLI_AUTH", "VALKEYCLI_AUTH"]
                .iter()
                .find_map(|it| std::env::var_os(it)?.into_string().ok())
        };
        if let Some(Login { user, password }) =
            access.login(&url, args.pass.clone().or_else(from_variable).as_deref())?
        {
            let words = ["AUTH"].into_iter().chain(user.as_deref()).chain([&*password]);
            if let Err(text) = session.request(&Vec::from_iter(words.map(str::as_bytes)))? {
                print_stderr(&format!("AUTH failed: {text}"));
            }
        }
        if let Some(database @ 1..) = args.database.or(url.database) {
            let reply = session.request(&[b"SELECT", database.to_string().as_bytes()])?;
            reply.map_err(|text| anyhow!("SELECT {database} failed: {text}"))?;
        }
        Ok(session)
    }

    /// Sends a command, and prints its replies.
    pub(super) fn run(&mut self, words: &[&[u8]]) -> anyhow::Result<Exit> {
        let mut reply = self.request(words)?;
        loop {
            match reply {
                Ok(lines) if words[0].eq_ignore_ascii_case(b"info") => {
                    print_stdout(&lines[..lines.len() - 1])?
                }
                Ok(lines) => print_stdout(lines)?,
                Err(text) if self.exits_on_error => bail!(text),
                Err(text) => return print_stdout(format!("{text}\n\n")),
            };
            if !STREAMS.iter().any(|it| it.eq_ignore_ascii_case(words[0])) {
                return Ok(Exit::Done);
            }
            reply = self.receive()?;
        }
    }

    fn request(&mut self, words: &[&[u8]]) -> anyhow::Result<Printed> {
        let mut bytes = Vec::new();
        command(&mut bytes, words);
        self.stream.write_all(&bytes).context("cannot send the command")?;
        self.receive()
    }

    fn receive(&mut self) -> anyhow::Result<Printed> {
        let mut decoder = Decoder::new(Limits { bulk_len_max: LEN_MAX, elements_max: LEN_MAX });
        let mut piece = [0; 16 * 1024];
        loop {
            if let Some(reply) = decoder.decode(&self.input)? {
                let printed = if let Item::Error(text) = reply.head {
                    Err(String::from_utf8_lossy(text).into_owned())
                } else {
                    Ok(reply
                        .items()
                        .filter_map(line_of)
                        .flat_map(|it| it.into_iter().chain(*b"\n"))
                        .collect())
                };
                self.input.drain(..reply.bytes.len());
                return Ok(printed);
            }
            let len = self.stream.read(&mut piece).context("no reply")?;
            ensure!(len > 0, "the server closed the connection");
            ensure!(self.input.len() < 2 * LEN_MAX, "the reply exceeds 1 GiB");
            self.input.extend_from_slice(&piece[..len]);
        }
    }
}

fn line_of(item: Item<'_>) -> Option<Vec<u8>> {
    Some(match item {
        Item::Simple(text)
        | Item::Error(text)
        | Item::Bulk(text)
        | Item::BigNumber(text)
        | Item::Verbatim { text, .. } => text.to_vec(),
        Item::Integer(number) => number.to_string().into(),
        Item::Double(number) => number.to_string().into(),
        Item::Boolean(is_true) => format!("({is_true})").into(),
        Item::Null | Item::Array(0) | Item::Map(0) | Item::Set(0) => Vec::new(),
        Item::Array(_) | Item::Map(_) | Item::Set(_) | Item::Push(_) | Item::Attribute(_) => {
            return None;
        }
    })
}
