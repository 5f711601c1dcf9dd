//! The key subcommands `get`, `set`, `del`, `incr`, `ttl` and `keys`, which use a node's HTTP API.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde_json::{Value, json};

use crate::Exit;
use crate::client::{Client, ClientArgs, Effect, Response, encoded, offer_namespace};
use crate::key::{Key, line, line_of_base64};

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

/// Writes bytes to standard output.
fn print(bytes: &[u8]) -> anyhow::Result<Exit> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).context(crate::STDOUT)?;
    Ok(Exit::Done)
}

fn print_json(value: &Value) -> anyhow::Result<Exit> {
    print(format!("{value}\n").as_bytes())
}

/// Returns the entry version from a response's `ETag`.
fn version(response: &Response) -> Option<String> {
    Some(response.field("etag")?.trim_matches('"').to_owned())
}

/// Encodes bytes as a JSON field: UTF-8 as text under `name`, anything else as base64 under
/// `name_b64`.
fn bytes_json(name: &str, bytes: &[u8]) -> (String, Value) {
    use base64::Engine as _;
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), json!(text)),
        Err(_) => {
            let text = base64::engine::general_purpose::STANDARD.encode(bytes);
            (format!("{name}_b64"), json!(text))
        }
    }
}

/// Runs `ringhold get`, which prints the raw value without a trailing newline.
pub(crate) fn get(args: &GetArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let path = client.key_path(&args.key, "");
    let response = match client.send_for_key(Effect::Read, "GET", &path, args.missing_exit_code)? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    if !args.client.json {
        return print(&response.body);
    }
    let (name, text) = bytes_json("value", &response.body);
    let (key_name, key) = bytes_json("key", args.key.as_ref());
    print_json(&json!({ key_name: key, name: text, "version": version(&response) }))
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
    let (key_name, key) = bytes_json("key", args.key.as_ref());
    match client.send(Effect::Write, "PUT", &path, &fields, &value)? {
        Err(exit) => Ok(exit),
        Ok(response) if args.client.json => print_json(&json!({
            key_name: key,
            "created": response.status == 201,
            "version": version(&response),
        })),
        Ok(_) => Ok(Exit::Done),
    }
}

/// Runs `ringhold del`. Deleting a missing key counts as success.
pub(crate) fn del(args: &DelArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let mut deleted = 0;
    for key in &args.keys {
        match client.delete(key)? {
            Ok(existed) => deleted += u64::from(existed),
            Err(exit) => return Ok(exit),
        }
    }
    if args.client.json { print_json(&json!({ "deleted": deleted })) } else { Ok(Exit::Done) }
}

/// Runs `ringhold incr`, which prints the new value.
pub(crate) fn incr(args: &IncrArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    let mut suffix = format!(":incr?by={}&initial={}", args.by, args.initial);
    if let Some(ttl) = &args.ttl {
        suffix.extend(["&ttl=", &encoded(ttl)]);
    }
    let path = client.key_path(&args.key, &suffix);
    let response = match client.send(Effect::Write, "POST", &path, &[], &[])? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let text = String::from_utf8_lossy(&response.body).into_owned();
    if args.client.json {
        let value: i64 = text.parse().context("the response is not an integer")?;
        let (name, key) = bytes_json("key", args.key.as_ref());
        return print_json(&json!({ name: key, "value": value, "version": version(&response) }));
    }
    print(format!("{text}\n").as_bytes())
}

/// Runs `ringhold ttl`, which prints whole seconds or `none`.
pub(crate) fn ttl(args: &TtlArgs) -> anyhow::Result<Exit> {
    let client = Client::for_keys(&args.client)?;
    if let Some(ttl) = &args.set {
        let path = client.key_path(&args.key, &format!(":touch?ttl={}", encoded(ttl)));
        let sent = client.send_for_key(Effect::Write, "POST", &path, args.missing_exit_code)?;
        return Ok(sent.map_or_else(|exit| exit, |_| Exit::Done));
    }
    let path = client.key_path(&args.key, "");
    // Use GET, because a response to HEAD has no body to describe an error.
    let response = match client.send_for_key(Effect::Read, "GET", &path, args.missing_exit_code)? {
        Ok(response) => response,
        Err(exit) => return Ok(exit),
    };
    let status = response.field("cache-status");
    let seconds = status
        .and_then(|status| status.split("ttl=").nth(1))
        .and_then(|rest| rest.split(';').next()?.parse::<i64>().ok())
        // A collection is not cacheable, so it has only this field.
        .or_else(|| Some(response.field("ringhold-ttl-ms")?.parse::<i64>().ok()? / 1000));
    if args.client.json {
        let (name, key) = bytes_json("key", args.key.as_ref());
        return print_json(&json!({ name: key, "ttl_s": seconds }));
    }
    let text = seconds.map_or_else(|| "none".to_owned(), |seconds| seconds.to_string());
    print(format!("{text}\n").as_bytes())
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
        let response = match client.send(Effect::Read, "GET", &path, &[], &[])? {
            Ok(response) => response,
            Err(exit) => return Ok(exit),
        };
        let page: Value =
            serde_json::from_slice(&response.body).context("invalid JSON response")?;
        let mut text = String::new();
        for entry in page["keys"].as_array().into_iter().flatten().take(left) {
            left -= 1;
            match (args.client.json, entry["key"].as_str()) {
                (true, _) => text.push_str(&entry.to_string()),
                (false, Some(key)) => text.push_str(&line(key)),
                (false, None) => {
                    text.push_str(&line_of_base64(entry["key_b64"].as_str().unwrap_or_default()));
                }
            }
            text.push('\n');
        }
        print(text.as_bytes())?;
        match page["next"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => break,
        }
    }
    Ok(Exit::Done)
}
