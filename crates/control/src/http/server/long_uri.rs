//! Support for request targets that exceed hyper's length limit.
//!
//! A key of 65,535 bytes grows up to threefold when percent-encoded, but hyper limits a path to
//! 65,534 bytes. A longer target is removed from the head before hyper sees it and attached to the
//! request as an extension. Handlers must therefore get the path and query from these functions,
//! never from the request's URI.

use hyper::Uri;
use hyper::http::request::Parts;

/// Maximum target length that hyper accepts, in bytes.
const LEN_MAX: usize = 65_534;
/// Longer targets are validated in pieces of this many bytes.
const PIECE_LEN: usize = 32 * 1024;

/// A request target that is too long for hyper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LongTarget(pub(crate) Box<str>);

/// Returns the path and query of a request.
pub(crate) fn target(parts: &Parts) -> &str {
    match parts.extensions.get::<LongTarget>() {
        Some(LongTarget(long)) => long,
        None => parts.uri.path_and_query().map_or("/", |target| target.as_str()),
    }
}

/// Returns the path of a request.
pub(crate) fn path(parts: &Parts) -> &str {
    let target = target(parts);
    target.split_once('?').map_or(target, |(path, _)| path)
}

/// Returns the query of a request, or an empty string.
pub(crate) fn query(parts: &Parts) -> &str {
    target(parts).split_once('?').map_or("", |(_, query)| query)
}

/// Returns the byte range of the target in the request line at the start of `head`.
fn target_range(head: &[u8]) -> Option<std::ops::Range<usize>> {
    let start = head.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
    let line = head[start..].split(|&byte| byte == b'\n').next()?;
    let from = start + line.iter().position(|&byte| byte == b' ')? + 1;
    let len = head[from..start + line.len()].iter().position(|&byte| byte == b' ')?;
    Some(from..from + len)
}

/// Returns whether hyper would accept the target in `head`, ignoring its length. hyper allows fewer
/// characters than the workers' codec.
pub(crate) fn is_valid(head: &[u8]) -> bool {
    let bytes = target_range(head).map_or(&[][..], |range| &head[range]);
    if bytes.len() <= LEN_MAX {
        return Uri::try_from(bytes).is_ok();
    }
    let Ok(target) = std::str::from_utf8(bytes) else { return false };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    target.starts_with('/') && is_valid_in_pieces("/", path) && is_valid_in_pieces("/?", query)
}

fn is_valid_in_pieces(before: &str, mut text: &str) -> bool {
    while !text.is_empty() {
        let (piece, rest) = text.split_at(text.floor_char_boundary(PIECE_LEN));
        if Uri::try_from(format!("{before}{piece}")).is_err() {
            return false;
        }
        text = rest;
    }
    true
}

/// If the target of the valid head at `bytes[at..]` is too long for hyper, replaces it with `/` and
/// returns it.
pub(crate) fn take_long(bytes: &mut Vec<u8>, at: usize) -> Option<LongTarget> {
    let range = target_range(&bytes[at..]).filter(|range| range.len() > LEN_MAX)?;
    let range = at + range.start..at + range.end;
    let long = String::from_utf8(bytes.splice(range, *b"/").collect()).ok()?;
    Some(LongTarget(long.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_validity_depends_on_characters_not_length() {
        let head = |target: &str| format!("\r\nGET {target} HTTP/1.1\r\nHost: a b\r\n\r\n");
        let long = "é".repeat(50_000);
        for (target, is_good) in [
            ("/a?b=c".to_owned(), true),
            ("/a<b".to_owned(), false),
            (format!("/{long}"), true),
            (format!("/{long}?a=?/{long}"), true),
            (format!("/{long}<"), false),
            (format!("/a?{long}<"), false),
            (format!("x{long}"), false),
        ] {
            assert_eq!(is_valid(head(&target).as_bytes()), is_good, "{:.20}", target);
            let mut bytes = head(&target).into_bytes();
            let taken = if is_good { take_long(&mut bytes, 2) } else { None };
            if target.len() > LEN_MAX && is_good {
                assert_eq!(taken, Some(LongTarget(target.into())));
                assert_eq!(bytes, head("/").into_bytes());
            } else {
                assert_eq!((taken, bytes), (None, head(&target).into_bytes()));
            }
        }
    }
}
