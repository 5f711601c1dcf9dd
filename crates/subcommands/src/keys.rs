//! The key subcommands `get`, `set`, `del`, `incr`, `ttl` and `keys`, which use a node's HTTP API.

use std::ffi::OsString;
use std::io::Read;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use ringhold_client::bodies::{KeyField, KeyPage, ValueField};
use serde_json::{Value, json};

use crate::client::{Client, ClientArgs, Effect, Response, encoded, offer_namespace};
use crate::format::extended;
use crate::key::{Key, line, line_of_base64};
use crate::{Exit, print_stdout};

/// The flags of `get`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct GetArgs {
    /// Key to read, literal or as base64:…
    key: Key,
    /// Exit with this code and no message if the key is missing [default: 1, as for any failure]
    #[arg(long, value_name = "CODE")]
    missing_exit_code: Option<u8>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The flags of `set`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct SetArgs {
    /// Key to write, literal or as base64:…
    key: Key,
    /// Value to write [default: read from --file or standard input]
    value: Option<OsString>,
    /// Read the value from a file
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Time to live, such as 250ms, 30s, 5m, 2h or 7d
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// How long the value remains readable as stale after --ttl ends
    #[arg(long, value_name = "DURATION", requires = "ttl")]
    stale_for: Option<String>,
    /// Write only if the key does not exist
    #[arg(long, conflicts_with_all = ["if_present", "if_version"])]
    if_absent: bool,
    /// Write only if the key exists
    #[arg(long, conflicts_with = "if_version")]
    if_present: bool,
    /// Write only if the entry has this version
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The flags of `del`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct DelArgs {
    /// Keys to delete, literal or as base64:…
    #[arg(required = true)]
    keys: Vec<Key>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The flags of `incr`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct IncrArgs {
    /// Key of the counter, literal or as base64:…
    key: Key,
    /// Amount to add; may be negative
    #[arg(long, default_value_t = 1, allow_negative_numbers = true)]
    by: i64,
    /// Initial value of a missing counter
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    initial: i64,
    /// Time to live, if the counter is created
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The flags of `ttl`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct TtlArgs {
    /// Key, literal or as base64:…
    key: Key,
    /// Set the time to live instead of printing it
    #[arg(long, value_name = "DURATION")]
    set: Option<String>,
    /// Exit with this code and no message if the key is missing [default: 1, as for any failure]
    #[arg(long, value_name = "CODE")]
    missing_exit_code: Option<u8>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The flags of `keys`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("namespace", offer_namespace))]
pub(crate) struct KeysArgs {
    /// List only keys with this prefix, literal or as base64:…
    #[arg(long, default_value = "")]
    prefix: Key,
    /// Maximum number of keys to list
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Prints a JSON object with the key and `fields`.
fn print_json(key: &Key, fields: &Value) -> anyhow::Result<Exit> {
    print_stdout(format!("{}\n", extended(&json!(KeyField::of(key.as_ref())), fields)))
}

/// Returns the entry version from a response's `ETag`.
fn version(response: &Response) -> Option<String> {
    Some(response.field("etag")?.trim_matches('"').to_owned())
}

/// Runs `ringhold get`, which prints the raw value without a trailing newline.
pub(crate) fn get(args: &GetArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let path = client.key_path(&args.key, "");
    let response = client.send_for_key(Effect::Read, "GET", &path, args.missing_exit_code)?;
    if !args.client.json {
        return print_stdout(&response.body);
    }
    let value = json!(ValueField::of(&response.body));
    print_json(&args.key, &extended(&value, &json!({ "version": version(&response) })))
}

/// Runs `ringhold set`.
pub(crate) fn set(args: &SetArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let value = match (&args.value, &args.file) {
        (Some(value), _) => value.clone().into_encoded_bytes(),
        (None, Some(path)) => {
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?
        }
        (None, None) => {
            let mut value = Vec::new();
            std::io::stdin()
                .lock()
                .read_to_end(&mut value)
                .context("cannot read standard input")?;
            value
        }
    };
    let mut query = String::new();
    for (name, text) in [("ttl", &args.ttl), ("stale_for", &args.stale_for)] {
        if let Some(text) = text {
            let sign = if query.is_empty() { '?' } else { '&' };
            query.extend([sign.to_string(), format!("{name}={}", encoded(text))]);
        }
    }
    let mut fields = Vec::new();
    if args.if_absent {
        fields.push(("if-none-match", "*".to_owned()));
    }
    if args.if_present {
        fields.push(("if-match", "*".to_owned()));
    }
    if let Some(version) = args.if_version {
        fields.push(("if-match", format!("\"{version}\"")));
    }
    let path = client.key_path(&args.key, &query);
    let response = client.send(Effect::Write, "PUT", &path, &fields, &value)?;
    let result = json!({ "created": response.status == 201, "version": version(&response) });
    if args.client.json { print_json(&args.key, &result) } else { Ok(Exit::Done) }
}

/// Runs `ringhold del`. Deleting a missing key counts as success.
pub(crate) fn del(args: &DelArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let mut deleted = 0;
    for key in &args.keys {
        deleted += u64::from(client.delete(key)?);
    }
    let result = json!({ "deleted": deleted });
    if args.client.json { print_stdout(format!("{result}\n")) } else { Ok(Exit::Done) }
}

/// Runs `ringhold incr`, which prints the new value.
pub(crate) fn incr(args: &IncrArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let mut suffix = format!(":incr?by={}&initial={}", args.by, args.initial);
    if let Some(ttl) = &args.ttl {
        suffix.extend(["&ttl=", &encoded(ttl)]);
    }
    let path = client.key_path(&args.key, &suffix);
    let response = client.send(Effect::Write, "POST", &path, &[], &[])?;
    let text = String::from_utf8_lossy(&response.body).into_owned();
    if args.client.json {
        let value: i64 = text.parse().context("the response is not an integer")?;
        return print_json(&args.key, &json!({ "value": value, "version": version(&response) }));
    }
    print_stdout(format!("{text}\n"))
}

/// Runs `ringhold ttl`, which prints whole seconds or `none`.
pub(crate) fn ttl(args: &TtlArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    if let Some(ttl) = &args.set {
        let path = client.key_path(&args.key, &format!(":touch?ttl={}", encoded(ttl)));
        client.send_for_key(Effect::Write, "POST", &path, args.missing_exit_code)?;
        return Ok(Exit::Done);
    }
    let path = client.key_path(&args.key, "");
    // Use GET, because a response to HEAD has no body to describe an error.
    let response = client.send_for_key(Effect::Read, "GET", &path, args.missing_exit_code)?;
    let status = response.field("cache-status");
    let seconds = status
        .and_then(|status| status.split("ttl=").nth(1))
        .and_then(|rest| rest.split(';').next()?.parse::<i64>().ok())
        // A collection is not cacheable, so it has only this field.
        .or_else(|| Some(response.field("ringhold-ttl-ms")?.parse::<i64>().ok()? / 1000));
    if args.client.json {
        return print_json(&args.key, &json!({ "ttl_s": seconds }));
    }
    let text = seconds.map_or_else(|| "none".to_owned(), |seconds| seconds.to_string());
    print_stdout(format!("{text}\n"))
}

/// Runs `ringhold keys`, which fetches all pages and prints one key per line in a form that other
/// subcommands accept.
pub(crate) fn keys(args: &KeysArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let mut cursor = "0".to_owned();
    let mut left = args.limit.unwrap_or(usize::MAX);
    while left > 0 {
        let path = format!(
            "{}?prefix={}&limit={}&cursor={cursor}",
            client.keys_path(),
            encoded(&args.prefix),
            left.min(1000)
        );
        let page: KeyPage = client.get(&path)?.json()?;
        let mut text = String::new();
        for entry in page.keys.iter().take(left) {
            left -= 1;
            text += &match &entry.key {
                _ if args.client.json => serde_json::to_string(entry)?,
                Some(key) => line(key).into_owned(),
                None => line_of_base64(entry.key_b64.as_deref().unwrap_or_default()),
            };
            text.push('\n');
        }
        print_stdout(text)?;
        let Some(next) = page.next else { break };
        cursor = next;
    }
    Ok(Exit::Done)
}
