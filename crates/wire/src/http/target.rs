//! Parses a request line into the key, the operation and its parameters.

use alloc::borrow::Cow;
use core::time::Duration;

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::{DATABASES, KEY_LEN_MAX};
use ringhold_types::quantity::parse_duration;

use super::decode::{DeferredHeaders, Method, Refusal, Request, decimal, for_control, refusal};
use super::path::{KeyPath, decode_name};

/// Maximum time to live, ten years. An entry that should live longer is stored without one.
pub const TTL_MAX: Duration = Duration::from_secs(10 * 366 * 24 * 60 * 60);
/// Default duration of a fill lease.
pub(super) const FILL_WITHIN_DEFAULT: Duration = Duration::from_secs(5);
/// Maximum duration of a fill lease.
pub(super) const FILL_WITHIN_MAX: Duration = Duration::from_secs(300);
/// Valid values of `consistency=` on a read. The first is the default.
pub const CONSISTENCIES: &[&str] = &["linearizable", "eventual"];
/// Maximum value of `limit=` on a read.
const PAGE_ELEMENTS_MAX: u16 = 1000;
/// The `Allow` header of a 405 response for a key.
const ALLOWED: &str = "GET, HEAD, PUT, DELETE, POST";

/// Parses the method, path and query into `request`.
pub(super) fn parse_target<'a>(
    head: &httparse::Request<'_, 'a>,
    target: &'a str,
    deferred: DeferredHeaders<'_>,
    request: &mut Request<'a>,
) -> Result<(), Refusal> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut key = route(path, request)?;
    let method = head.method.unwrap_or_default();
    request.method = match method {
        "GET" => Method::Get,
        "HEAD" => Method::Head,
        "PUT" => Method::Put,
        "DELETE" => Method::Delete,
        "POST" => {
            // Only a POST has a verb, so a key may end in ":touch" for other methods. The verb
            // follows the last colon, so colons in the key need no escaping.
            let (before, verb) = key.rsplit_once(':').unwrap_or((key, ""));
            key = before;
            parse_verb(verb)?
        }
        _ => {
            let detail = "keys support GET, HEAD, PUT, DELETE, and POST with a verb after a colon";
            let refused = refusal(405, "method-not-allowed", detail);
            return Err(Refusal { allow: Some(ALLOWED), ..refused });
        }
    };
    request.key = percent_decoded(key.as_bytes()).ok_or(refusal(
        400,
        "bad-percent-encoding",
        "% must be followed by two hexadecimal digits",
    ))?;
    match request.key.len() {
        0 => return Err(refusal(400, "empty-key", "the key must not be empty")),
        1..=KEY_LEN_MAX => {}
        _ => return Err(refusal(413, "key-too-long", "a key may be at most 65535 bytes")),
    }
    parameters(query, request)?;
    check_body(deferred, request)?;
    if let Some(text) = deferred.lease {
        let detail = "Ringhold-Fill-Lease must be the number returned when the lease was granted";
        request.lease = Some(decimal(text).ok_or_else(|| refusal(400, "bad-lease", detail))?);
    }
    if let (None, Some(text)) = (request.ttl, deferred.ttl) {
        request.ttl = Some(parse_ttl(text)?);
    }
    if request.method == Method::FillLease && request.is_wait_preferred {
        let detail = "waiting for a fill is not supported on this connection: retry";
        return Err(for_control(refusal(503, "no-waiting", detail)));
    }
    match (request.method, request.ttl) {
        (Method::Touch, None) => {
            Err(refusal(400, "missing-ttl", "specify the new time to live, such as ttl=30s"))
        }
        _ => Ok(()),
    }
}

/// Rejects a body that the operation would ignore, or would mistake for the whole value.
fn check_body(deferred: DeferredHeaders<'_>, request: &Request<'_>) -> Result<(), Refusal> {
    if !request.method.has_value() && request.body_len > 0 {
        let detail = if request.method == Method::Incr {
            ":incr takes no body: pass the amount in the query, for example :incr?by=5"
        } else {
            "this request takes no body: pass its parameters in the query"
        };
        return Err(refusal(400, "unexpected-body", detail));
    }
    // RFC 9110, 14.5.
    if request.method.has_value() && deferred.has_content_range {
        let detail = "partial writes are not supported: send the whole value without \
             Content-Range, or add to it with :append";
        return Err(refusal(400, "partial-write", detail));
    }
    Ok(())
}

/// Returns the still-encoded key of a path and records its namespace in `request`.
fn route<'a>(path: &'a str, request: &mut Request<'a>) -> Result<&'a str, Refusal> {
    let Some(KeyPath { namespace, key }) = KeyPath::parse(path) else {
        return Err(for_control(refusal(404, "no-such-route", "keys are at /v1/keys/{key}")));
    };
    if let Some(name) = namespace {
        match database(name) {
            Some(id) => request.namespace = id,
            None => request.namespace_name = Some(name),
        }
    }
    Ok(key)
}

/// Returns the id of a built-in namespace: `default` or a numbered database such as `db1`.
#[must_use]
pub fn database(name: &str) -> Option<NamespaceId> {
    if name == "default" {
        return Some(NamespaceId::DEFAULT);
    }
    let digits = name.strip_prefix("db").filter(|digits| !digits.starts_with('0'))?;
    let number = decimal(digits.as_bytes()).and_then(|number| u16::try_from(number).ok())?;
    (1..DATABASES).contains(&number).then_some(NamespaceId(number))
}

fn parse_verb(verb: &str) -> Result<Method, Refusal> {
    match verb {
        "incr" => Ok(Method::Incr),
        "touch" => Ok(Method::Touch),
        "append" => Ok(Method::Append),
        "prepend" => Ok(Method::Prepend),
        "fill-lease" => Ok(Method::FillLease),
        _ => Err(refusal(
            404,
            "no-such-verb",
            "a POST to a key must end in :incr, :touch, :append, :prepend or :fill-lease",
        )),
    }
}

/// Parses the query. Rejects duplicate parameters and those that do not apply to the operation.
fn parameters(query: &str, request: &mut Request<'_>) -> Result<(), Refusal> {
    let method = request.method;
    let is_read = matches!(method, Method::Get | Method::Head);
    let accepts_ttl =
        matches!(method, Method::Put | Method::Incr | Method::Touch | Method::FillLease);
    let mut seen = 0u16;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = form_decoded(value);
        let value = &*value;
        let bit = match name {
            "ttl" if accepts_ttl => {
                request.ttl = Some(parse_ttl(value.as_bytes())?);
                1
            }
            "stale_for" if method == Method::Put => {
                request.stale_for = Some(parse_ttl(value.as_bytes())?);
                2
            }
            "fill_within" if method == Method::FillLease => {
                let within = duration(value.as_bytes());
                let within = within.filter(|w| !w.is_zero() && *w <= FILL_WITHIN_MAX);
                request.fill_within = within.ok_or(refusal(
                    400,
                    "bad-duration",
                    "fill_within must be a duration (250ms, 5s, 1m) from 1ms to 5m",
                ))?;
                32
            }
            "early" if method == Method::FillLease => {
                request.early = duration(value.as_bytes()).ok_or(refusal(
                    400,
                    "bad-duration",
                    "early must be a duration (250ms, 5s, 1m)",
                ))?;
                128
            }
            "by" if method == Method::Incr => {
                request.by = integer(value)?;
                4
            }
            "initial" if method == Method::Incr => {
                request.initial = integer(value)?;
                8
            }
            "strict" if method == Method::Delete && matches!(value, "true" | "false") => {
                request.is_strict = value == "true";
                16
            }
            "consistency" if is_read && CONSISTENCIES.contains(&value) => {
                request.is_eventual = value == "eventual";
                64
            }
            "cursor" if is_read => {
                let detail = "invalid cursor: pass the next field of the previous page";
                request.cursor = value.parse().map_err(|_| refusal(400, "bad-cursor", detail))?;
                256
            }
            "limit" if is_read => {
                request.limit = Some(page_limit(value)?);
                512
            }
            _ => return Err(refusal(400, "unknown-parameter", parameters_hint(method))),
        };
        if seen & bit != 0 {
            return Err(refusal(400, "duplicate-parameter", "each parameter may appear only once"));
        }
        seen |= bit;
    }
    Ok(())
}

/// Decodes a query value as an HTML form would encode it: `+` is a space. Returns a value with an
/// invalid escape unchanged, and no parameter accepts such a value.
fn form_decoded(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(|byte| matches!(byte, b'%' | b'+')) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(decode_name(&text.replace('+', " ")).into_owned())
}

const fn parameters_hint(method: Method) -> &'static str {
    match method {
        Method::Put => "PUT accepts ttl and stale_for, for example ttl=30s",
        Method::Delete => "DELETE accepts strict=true",
        Method::Incr => ":incr accepts by, initial and ttl, for example by=5&ttl=30s",
        Method::Touch => ":touch accepts ttl, for example ttl=30s",
        Method::FillLease => ":fill-lease accepts ttl, fill_within and early, for example ttl=30s",
        Method::Get | Method::Head => {
            "a read accepts consistency=eventual or consistency=linearizable, and cursor and limit \
             for a collection"
        }
        Method::Append | Method::Prepend => "this request accepts no parameters",
    }
}

fn page_limit(text: &str) -> Result<u16, Refusal> {
    let limit = text.parse().ok().filter(|limit| (1..=PAGE_ELEMENTS_MAX).contains(limit));
    limit.ok_or(refusal(400, "bad-parameter", "limit must be 1 to 1000"))
}

fn integer(text: &str) -> Result<i64, Refusal> {
    // The sign in `by=+5` decodes to a space.
    text.trim()
        .parse()
        .map_err(|_| refusal(400, "bad-integer", "by and initial must be signed 64-bit integers"))
}

fn parse_ttl(text: &[u8]) -> Result<Duration, Refusal> {
    duration(text).filter(|ttl| !ttl.is_zero() && *ttl <= TTL_MAX).ok_or(refusal(
        400,
        "bad-ttl",
        "ttl must be a duration (250ms, 30s, 1h30m, 7d) from 1ms to ten years; a bare number \
         means seconds",
    ))
}

fn duration(text: &[u8]) -> Option<Duration> {
    parse_duration(core::str::from_utf8(text).ok()?).ok()
}

/// Percent-decodes `text`, borrowing it if it has no escapes. Returns `None` for an invalid escape.
pub(super) fn percent_decoded(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    let escape_count = memchr::memchr_iter(b'%', text).count();
    if escape_count == 0 {
        return Some(Cow::Borrowed(text));
    }
    // The library passes an invalid escape through, and each valid one saves two bytes.
    let decoded = Cow::from(percent_encoding::percent_decode(text));
    (text.len().abs_diff(decoded.len()) == escape_count.saturating_mul(2)).then_some(decoded)
}
