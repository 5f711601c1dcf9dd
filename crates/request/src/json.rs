//! Writes byte strings and RESP2 replies as JSON (RFC 8259).
//!
//! A byte string is a JSON string if it is text, and `{"b64":"…"}` otherwise. Control characters
//! other than tabs and line breaks count as binary, because their escapes are six bytes long.

use ringhold_wire::resp::reply::Item;

/// Returns a byte string as text, or `None` if it counts as binary.
#[must_use]
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_binary = bytes.iter().any(|byte| *byte < b' ' && !b"\t\n\r".contains(byte));
    str::from_utf8(bytes).ok().filter(|_| !is_binary)
}

/// Appends a byte string.
pub fn write_bytes(bytes: &[u8], out: &mut String) {
    match as_text(bytes) {
        Some(text) => write_text(text, out),
        None => {
            out.push_str("{\"b64\":\"");
            write_base64(bytes, out);
            out.push_str("\"}");
        }
    }
}

/// Appends the next value of a decoded reply, with its elements. An error is `{"error":"…"}`. The
/// decoder bounds the depth of the recursion. `write_string` appends a string, as [`write_bytes`]
/// does.
pub fn write_reply<'a>(
    items: &mut impl Iterator<Item = Item<'a>>,
    write_string: &impl Fn(&[u8], &mut String),
    out: &mut String,
) {
    match items.next() {
        Some(Item::Simple(bytes) | Item::Bulk(bytes)) => write_string(bytes, out),
        Some(Item::Integer(number)) => out.push_str(itoa::Buffer::new().format(number)),
        Some(Item::Error(text)) => {
            out.push_str("{\"error\":");
            write_text(&String::from_utf8_lossy(text), out);
            out.push('}');
        }
        Some(Item::Array(count)) => {
            out.push('[');
            for idx in 0..count {
                out.push_str(if idx > 0 { "," } else { "" });
                write_reply(items, write_string, out);
            }
            out.push(']');
        }
        _ => out.push_str("null"),
    }
}

fn write_text(text: &str, out: &mut String) {
    out.push('"');
    let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ');
    let mut rest = text;
    while let Some(at) = rest.as_bytes().iter().position(needs_escape) {
        out.push_str(&rest[..at]);
        match rest.as_bytes()[at] {
            byte @ (b'"' | b'\\' | b'\t' | b'\n' | b'\r') => {
                out.extend(char::from(byte).escape_default());
            }
            _ => out.push(char::REPLACEMENT_CHARACTER),
        }
        rest = &rest[at + 1..];
    }
    out.push_str(rest);
    out.push('"');
}

/// Appends padded base64 (RFC 4648, section 4).
fn write_base64(bytes: &[u8], out: &mut String) {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    for chunk in bytes.chunks(3) {
        let byte = |idx| chunk.get(idx).copied().map_or(0, usize::from);
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        let digit = |idx: usize| char::from(DIGITS[bits >> (18 - 6 * idx) & 63]);
        out.extend((0..4).map(|idx| if idx <= chunk.len() { digit(idx) } else { '=' }));
    }
}
