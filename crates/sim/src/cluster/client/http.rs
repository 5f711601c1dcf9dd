//! Encodes operations as HTTP requests and parses the responses.

use std::io::Write;

use super::{ParsedReply, RequestForm, decode_value, done, encode_value};
use crate::cluster::tag_of;
use crate::history::Operation;

/// Appends the request for an operation. A `Cas` is conditional on `version` or on a fill lease.
///
/// # Panics
///
/// Panics for `SetMany` and `GetMany`, which are sent only over RESP.
pub(super) fn request(operation: &Operation, form: RequestForm, version: u64, out: &mut Vec<u8>) {
    let mut write_request = |method: &str, key: u32, query: &str, fields: &str, body: &str| {
        let (tag, _) = tag_of(key);
        let len = body.len();
        write!(
            out,
            "{method} /v1/keys/%7B{tag}%7D{key}{query} HTTP/1.1\r\nhost: localhost\r\n{fields}content-length: {len}\r\n\r\n{body}"
        )
        .expect("writing to a Vec cannot fail");
    };
    match operation {
        Operation::Get(key) => write_request("GET", key.0, "", "", ""),
        Operation::Delete(key) => write_request("DELETE", key.0, "?strict=true", "", ""),
        Operation::Incr(key) => write_request("POST", key.0, ":incr", "", ""),
        Operation::Set(key, value) => write_request("PUT", key.0, "", "", &encode_value(*value)),
        Operation::SetFor(key, value, ttl) => {
            let query = format!("?ttl={}ms", ttl.as_millis());
            write_request("PUT", key.0, &query, "", &encode_value(*value));
        }
        Operation::Cas { key, .. } if form == RequestForm::Lease => {
            write_request("POST", key.0, ":fill-lease", "", "");
        }
        Operation::Cas { key, value, .. } => {
            let fields = if let RequestForm::Fill(lease) = form {
                format!("ringhold-fill-lease: {lease}\r\n")
            } else {
                format!("if-match: \"{version}\"\r\n")
            };
            write_request("PUT", key.0, "", &fields, &encode_value(*value));
        }
        Operation::SetMany(_) | Operation::GetMany(_) => {
            unreachable!("multi-key operations use RESP")
        }
    }
}

/// Consumes the response to an operation from `stream`. Returns `None` if it is incomplete.
///
/// # Panics
///
/// Panics if the response is not valid for the operation.
pub(super) fn parse_response(
    operation: &Operation,
    form: RequestForm,
    stream: &mut Vec<u8>,
) -> Option<ParsedReply> {
    let text = core::str::from_utf8(stream).expect("responses in a simulation are UTF-8");
    let (first, mut rest) = text.split_once('\n')?;
    let status = first.split(' ').nth(1).unwrap_or_default();
    let mut fields = Vec::with_capacity(16);
    loop {
        let line;
        (line, rest) = rest.split_once('\n')?;
        if line == "\r" {
            break;
        }
        fields.push(line);
    }
    let field = |name: &str| {
        fields.iter().find_map(|line| {
            let (start, value) = line.split_at_checked(name.len())?;
            value
                .strip_prefix(':')
                .filter(|_| start.eq_ignore_ascii_case(name))
                .map(str::trim_ascii)
        })
    };
    let len: usize = field("content-length").and_then(|len| len.parse().ok()).unwrap_or(0);
    let body = rest.get(..len)?;
    let version = || {
        let tag = field("etag").expect("the response has an ETag");
        tag.trim_matches('"').parse().expect("a version is a number")
    };
    let reply = match (operation, status) {
        (_, "503") => ParsedReply::NotServed,
        (_, "504") => ParsedReply::InDoubt,
        (_, "507") => ParsedReply::OutOfMemory,
        (Operation::Get(_), "404") => done(0, 0, true),
        (Operation::Get(_) | Operation::Incr(_), "200") => {
            done(decode_value(body.trim()), version(), true)
        }
        (Operation::Delete(_), "404") => done(0, 0, false),
        (Operation::Delete(_), "204") => done(0, 0, true),
        (_, "201") if form == RequestForm::Lease => {
            let lease = field("ringhold-fill-lease").expect("a granted fill lease has a number");
            ParsedReply::Leased(lease.parse().expect("a lease is a number"))
        }
        (_, "202") if form == RequestForm::Lease => ParsedReply::LeaseLost,
        (_, "412") if matches!(form, RequestForm::Fill(_)) => ParsedReply::LeaseLost,
        // The key already exists.
        (_, "200") if form == RequestForm::Lease => done(0, 0, false),
        (Operation::Cas { .. }, "412" | "404") => done(0, 0, false),
        (Operation::Set(..) | Operation::SetFor(..) | Operation::Cas { .. }, "201" | "204") => {
            done(0, version(), true)
        }
        _ => panic!("unexpected response to {operation:?}: {text}"),
    };
    stream.clear();
    Some(reply)
}
