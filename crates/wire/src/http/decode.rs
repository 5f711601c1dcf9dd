//! Decodes HTTP/1.1 requests into key operations, using `httparse`.
//!
//! The decoder takes the unconsumed bytes of a connection. A head that arrives slowly is reparsed
//! once per line rather than once per byte. A request that cannot be served yields a [`Refusal`]
//! with the status to respond with. Any error that makes the start of the next request ambiguous
//! closes the connection (RFC 9112, 6.3 and 11.2, "request smuggling").

use alloc::borrow::Cow;
use core::mem::MaybeUninit;
use core::ops::Range;
use core::time::Duration;

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::KEY_LEN_MAX;

use super::target::{FILL_WITHIN_DEFAULT, parse_target};
pub use super::target::{TTL_MAX, database};

/// Maximum length of a request line in bytes: the longest key with every byte percent-encoded, plus
/// the rest of the line.
pub(crate) const REQUEST_LINE_LEN_MAX: usize = 3 * KEY_LEN_MAX + 1024;
/// Maximum total size of the header fields, in bytes.
pub(crate) const FIELDS_LEN_MAX: usize = 16 * 1024;
/// Maximum number of header fields.
pub(crate) const FIELDS_MAX: usize = 64;

/// The operation to perform on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Reads the value.
    Get,
    /// Reads the metadata only.
    Head,
    /// Sets the value.
    Put,
    /// Deletes the key.
    Delete,
    /// `POST …:incr`: adds to a counter.
    Incr,
    /// `POST …:touch`: sets a new time to live.
    Touch,
    /// `POST …:append`: appends the body to the value.
    Append,
    /// `POST …:prepend`: prepends the body to the value.
    Prepend,
    /// `POST …:fill-lease`: reads the value, or acquires the lease to fill it.
    FillLease,
}

impl Method {
    /// Returns whether the request may change the entry.
    #[must_use]
    pub const fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::Head | Self::FillLease)
    }

    /// Returns whether the request body is a value or part of one.
    #[must_use]
    pub const fn has_value(self) -> bool {
        matches!(self, Self::Put | Self::Append | Self::Prepend)
    }
}

/// A decoded key request, without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent request options, not a state machine"
)]
pub struct Request<'a> {
    /// The operation to perform.
    pub method: Method,
    /// The key's namespace, if it is one of the built-in databases.
    pub namespace: NamespaceId,
    /// The name of the key's namespace, if it is not a database. The node resolves it to an id.
    pub namespace_name: Option<&'a str>,
    /// The percent-decoded key, 1 to [`KEY_LEN_MAX`] bytes.
    pub key: Cow<'a, [u8]>,
    /// Time to live, from `ttl=` or the `Ringhold-TTL` header.
    pub ttl: Option<Duration>,
    /// `stale_for=`: how long the entry remains readable as stale after its time to live.
    pub stale_for: Option<Duration>,
    /// `by=`: the amount to add to a counter.
    pub by: i64,
    /// `initial=`: the initial value of a missing counter.
    pub initial: i64,
    /// Whether deleting a missing key is an error (`strict=true`).
    pub is_strict: bool,
    /// Whether a backup may serve this read (`consistency=eventual`).
    pub is_eventual: bool,
    /// `cursor=`: where a page of a collection starts.
    pub cursor: u64,
    /// `limit=`: the number of elements on a page of a collection.
    pub limit: Option<u16>,
    /// `fill_within=`: the duration of a fill lease.
    pub fill_within: Duration,
    /// `early=`: refresh a value that expires within this time.
    pub early: Duration,
    /// `Ringhold-Fill-Lease`: the lease under which the value was computed.
    pub lease: Option<u64>,
    /// Raw `Ringhold-Request` value, for a write.
    pub tag: Option<&'a [u8]>,
    /// `Content-Type`, unless it is the HTML form type.
    pub content_type: Option<&'a [u8]>,
    /// `Content-Encoding`.
    pub content_encoding: Option<&'a [u8]>,
    /// Whether the client is willing to wait for another client's fill (`Prefer: wait=`, RFC 7240).
    pub is_wait_preferred: bool,
    /// Raw `If-Match` value. Repeated headers are joined into one list.
    pub if_match: Option<Cow<'a, [u8]>>,
    /// Raw `If-None-Match` value. Repeated headers are joined into one list.
    pub if_none_match: Option<Cow<'a, [u8]>>,
    /// Raw `Authorization` value.
    pub authorization: Option<&'a [u8]>,
    /// Raw `Host` value.
    pub host: Option<&'a [u8]>,
    /// Raw `Origin` value.
    pub origin: Option<&'a [u8]>,
    /// Whether the client waits for `100 Continue` before it sends the body.
    pub is_continue_expected: bool,
    /// Whether the connection stays open after the response.
    pub is_keep_alive: bool,
    /// Whether the response must confirm keep-alive. An HTTP/1.0 client otherwise assumes that the
    /// connection closes.
    pub must_confirm_keep_alive: bool,
    /// Length of the head in bytes. The body follows it.
    pub head_len: usize,
    /// Length of the body in bytes.
    pub body_len: usize,
}

/// Compact form of a request that uses no uncommon options, which covers most requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainRequest {
    /// The operation to perform.
    pub method: Method,
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key, as a byte range of the head.
    pub key: Range<usize>,
    /// Time to live, from `ttl=` or the `Ringhold-TTL` header.
    pub ttl: Option<Duration>,
    /// The `stale_for=` parameter.
    pub stale_for: Option<Duration>,
    /// Whether the connection stays open after the response.
    pub is_keep_alive: bool,
    /// Whether the response must confirm keep-alive (HTTP/1.0).
    pub must_confirm_keep_alive: bool,
}

impl<'a> Request<'a> {
    /// Returns a request with an empty key and default options.
    const fn empty() -> Self {
        Self {
            method: Method::Get,
            namespace: NamespaceId::DEFAULT,
            namespace_name: None,
            key: Cow::Borrowed(&[]),
            ttl: None,
            stale_for: None,
            by: 1,
            initial: 0,
            is_strict: false,
            is_eventual: false,
            cursor: 0,
            limit: None,
            fill_within: FILL_WITHIN_DEFAULT,
            early: Duration::ZERO,
            lease: None,
            tag: None,
            content_type: None,
            content_encoding: None,
            is_wait_preferred: false,
            if_match: None,
            if_none_match: None,
            authorization: None,
            host: None,
            origin: None,
            is_continue_expected: false,
            is_keep_alive: false,
            must_confirm_keep_alive: false,
            head_len: 0,
            body_len: 0,
        }
    }

    /// Returns the compact form of the request, or `None` if it uses uncommon options and must be
    /// decoded again for execution.
    ///
    /// `head` is the input that the request was decoded from, and `namespace` is its resolved
    /// namespace id. The caller must check that the client is authorized.
    #[must_use]
    pub fn plain(&self, head: &'a [u8], namespace: NamespaceId) -> Option<PlainRequest> {
        let Cow::Borrowed(key) = &self.key else { return None };
        let has_uncommon_options = self.if_match.is_some()
            || self.if_none_match.is_some()
            || self.is_strict
            || self.is_eventual
            || self.cursor > 0
            || self.limit.is_some()
            || self.lease.is_some()
            || self.tag.is_some()
            || self.content_type.is_some()
            || self.content_encoding.is_some()
            || matches!(self.method, Method::Incr | Method::FillLease);
        let start = key.as_ptr().addr().checked_sub(head.as_ptr().addr())?;
        let range = start..start.checked_add(key.len())?;
        (!has_uncommon_options && head.get(range.clone()) == Some(*key)).then_some(PlainRequest {
            method: self.method,
            namespace,
            key: range,
            ttl: self.ttl,
            stale_for: self.stale_for,
            is_keep_alive: self.is_keep_alive,
            must_confirm_keep_alive: self.must_confirm_keep_alive,
        })
    }
}

impl PlainRequest {
    /// Creates a keep-alive `GET` in the default namespace for the key at the given range.
    #[must_use]
    pub const fn get(key: Range<usize>) -> Self {
        Self {
            method: Method::Get,
            namespace: NamespaceId::DEFAULT,
            key,
            ttl: None,
            stale_for: None,
            is_keep_alive: true,
            must_confirm_keep_alive: false,
        }
    }

    /// Expands to a full request. The host, origin, authorization and lengths are not restored:
    /// they were only needed before execution.
    #[must_use]
    pub fn request<'a>(&self, head: &'a [u8]) -> Request<'a> {
        Request {
            method: self.method,
            namespace: self.namespace,
            key: Cow::Borrowed(head.get(self.key.clone()).unwrap_or_default()),
            ttl: self.ttl,
            stale_for: self.stale_for,
            is_keep_alive: self.is_keep_alive,
            must_confirm_keep_alive: self.must_confirm_keep_alive,
            ..Request::empty()
        }
    }
}

/// A rejected request and the error to respond with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {}: {}", .status, .code, .detail)]
pub struct Refusal {
    /// The HTTP status code.
    pub status: u16,
    /// Stable identifier of the cause. It is the last segment of the problem type.
    pub code: &'static str,
    /// Human-readable explanation and remedy.
    pub detail: &'static str,
    /// Whether the request was a `HEAD`, whose response has no body.
    pub is_head: bool,
    /// The `Allow` header of a 405 response.
    pub allow: Option<&'static str>,
    /// Length of head and body in bytes. `None` if the length is unknown, in which case the
    /// connection must close.
    pub used: Option<usize>,
    /// Whether the control plane must take over the connection from this request on, because it is
    /// not a key request or uses framing that this decoder does not support. The other fields are
    /// the response to use if there is no control plane.
    pub is_for_control: bool,
}

pub(super) const fn refusal(status: u16, code: &'static str, detail: &'static str) -> Refusal {
    Refusal { status, code, detail, is_head: false, allow: None, used: None, is_for_control: false }
}

pub(super) const fn for_control(refusal: Refusal) -> Refusal {
    Refusal { is_for_control: true, ..refusal }
}

/// Incremental decoder for request heads.
///
/// The result does not depend on how the input is split. An invalid head is reported at the first
/// line that reveals the error or the first byte over a limit, whichever comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decoder {
    /// Number of bytes already searched without finding the end of the head.
    seen: usize,
}

impl Decoder {
    /// Creates a decoder for a new connection.
    #[must_use]
    pub const fn new() -> Self {
        Self { seen: 0 }
    }

    /// Decodes the head at the start of `input`. Returns `None` if it is incomplete; the next call
    /// must then pass the same bytes followed by more.
    ///
    /// # Errors
    ///
    /// The [`Refusal`] to respond with instead of serving the request.
    pub fn decode<'a>(&mut self, input: &'a [u8]) -> Result<Option<Request<'a>>, Refusal> {
        if let Some(preface) = preface(input) {
            return preface.map(|()| None);
        }
        let fresh = input.get(self.seen..).unwrap_or_default();
        if self.seen > 0 && memchr::memchr(b'\n', fresh).is_none() {
            return self.wait(input);
        }
        let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
        let mut head = httparse::Request::new(&mut []);
        match head.parse_with_uninit_headers(input, &mut fields) {
            Ok(httparse::Status::Complete(len)) => {
                self.seen = 0;
                // A shorter head cannot exceed any limit.
                if len > FIELDS_LEN_MAX {
                    check_len(input.get(..len).unwrap_or_default())?;
                }
                let is_head = head.method == Some("HEAD");
                request(&head, len).map(Some).map_err(|refusal| Refusal { is_head, ..refusal })
            }
            Ok(httparse::Status::Partial) => self.wait(input),
            Err(_) => {
                check_lines(input)?;
                self.wait(input)
            }
        }
    }

    /// Handles an incomplete head whose lines are valid so far. Fails if it cannot become valid.
    #[cold]
    fn wait<T>(&mut self, input: &[u8]) -> Result<Option<T>, Refusal> {
        // A client that uses another protocol, such as TLS, may wait for a response without ever
        // ending a line.
        let first = within_limits(input).iter().find(|byte| !is_break(byte));
        if first.is_some_and(|byte| !byte.is_ascii_graphic()) {
            return Err(MALFORMED);
        }
        self.seen = input.len();
        check_len(input).map(|()| None)
    }
}

const MALFORMED: Refusal = refusal(400, "malformed-request", "malformed HTTP/1.1 request");

/// Validates the complete lines of a head. An unfinished line is validated once it ends.
#[cold]
fn check_lines(input: &[u8]) -> Result<(), Refusal> {
    let input = within_limits(input);
    let len = memchr::memrchr(b'\n', input).map_or(0, |end| end.saturating_add(1));
    let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
    let mut head = httparse::Request::new(&mut []);
    match head.parse_with_uninit_headers(input.get(..len).unwrap_or_default(), &mut fields) {
        Ok(_) => Ok(()),
        Err(httparse::Error::TooManyHeaders) => {
            Err(refusal(431, "too-many-fields", "too many header fields: the limit is 64"))
        }
        Err(_) => Err(MALFORMED),
    }
}

/// The HTTP/2 connection preface (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Detects the HTTP/2 preface. Returns a hand-over to the control plane if it is complete, `Ok` if
/// it is partial, and `None` otherwise. The first three bytes are inconclusive, because other
/// requests can start with them.
fn preface(input: &[u8]) -> Option<Result<(), Refusal>> {
    let len = input.len().min(PREFACE.len());
    if len < 4 || input.get(..len) != PREFACE.get(..len) {
        return None;
    }
    Some(if len == PREFACE.len() {
        Err(for_control(refusal(505, "no-http-2", "use HTTP/1.1")))
    } else {
        Ok(())
    })
}

const fn is_break(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Returns the maximum length of a head that starts like `input`, and the error for exceeding it.
fn limit(input: &[u8]) -> (usize, Refusal) {
    // Empty lines before a request are not part of it (RFC 9112, 2.2).
    let breaks = input.iter().take(FIELDS_LEN_MAX).take_while(|byte| is_break(byte)).count();
    let rest = input.get(breaks..).unwrap_or_default();
    let line_len_max = REQUEST_LINE_LEN_MAX.saturating_add(breaks);
    match memchr::memchr(b'\n', rest.get(..REQUEST_LINE_LEN_MAX).unwrap_or(rest)) {
        None => (
            line_len_max,
            refusal(
                414,
                "uri-too-long",
                "the request line is too long: a key may be at most 65535 bytes",
            ),
        ),
        Some(end) => (
            breaks.saturating_add(end).saturating_add(FIELDS_LEN_MAX),
            refusal(431, "fields-too-large", "the header fields exceed the limit of 16 KiB"),
        ),
    }
}

/// Returns the prefix of `input` that is within the length limits.
fn within_limits(input: &[u8]) -> &[u8] {
    input.get(..limit(input).0).unwrap_or(input)
}

/// Rejects a complete or partial head that is too long.
fn check_len(head: &[u8]) -> Result<(), Refusal> {
    let (len_max, refusal) = limit(head);
    if head.len() > len_max { Err(refusal) } else { Ok(()) }
}

fn request<'a>(head: &httparse::Request<'_, 'a>, head_len: usize) -> Result<Request<'a>, Refusal> {
    let target = head.path.unwrap_or_default();
    let mut request =
        Request { is_keep_alive: head.version == Some(1), head_len, ..Request::empty() };
    let deferred = fields(head, &mut request)?;
    request.must_confirm_keep_alive = request.is_keep_alive && head.version == Some(0);
    // From here on the request's length is known, so the connection can stay open after an error.
    let used = head_len.saturating_add(request.body_len);
    parse_target(head, target, deferred, &mut request)
        .map_err(|refusal| Refusal { used: Some(used), ..refusal })?;
    if !request.method.is_write() {
        request.tag = None;
    }
    if deferred.has_idempotency_key && !matches!(request.method, Method::Get | Method::Head) {
        let refusal = refusal(400, "bad-request-id", "send Ringhold-Request instead");
        return Err(for_control(Refusal { used: Some(used), ..refusal }));
    }
    Ok(request)
}

/// Headers that are validated only after the request target is parsed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DeferredHeaders<'a> {
    /// `Ringhold-TTL`.
    pub(super) ttl: Option<&'a [u8]>,
    /// `Ringhold-Fill-Lease`.
    pub(super) lease: Option<&'a [u8]>,
    /// Whether there is a `Content-Range`.
    pub(super) has_content_range: bool,
    has_idempotency_key: bool,
}

/// Parses the header fields into `request`.
fn fields<'a>(
    head: &httparse::Request<'_, 'a>,
    request: &mut Request<'a>,
) -> Result<DeferredHeaders<'a>, Refusal> {
    let mut deferred = DeferredHeaders::default();
    let mut has_close = false;
    let mut body_len = None;
    let mut coding = None;
    for field in head.headers.iter() {
        let name = field.name;
        let is = |wanted: &str| name.eq_ignore_ascii_case(wanted);
        match name.len() {
            6 if is("prefer") => request.is_wait_preferred |= prefers_wait(field.value).is_some(),
            4 if is("host") => match request.host.replace(field.value) {
                None => {}
                Some(_) => return Err(refusal(400, "duplicate-host", "send only one Host header")),
            },
            6 if is("origin") => request.origin = Some(field.value),
            6 if is("expect") => {
                if !field.value.eq_ignore_ascii_case(b"100-continue") {
                    return Err(refusal(
                        417,
                        "unknown-expectation",
                        "the only supported Expect value is 100-continue",
                    ));
                }
                request.is_continue_expected = true;
            }
            8 if is("if-match") => add_to_list(&mut request.if_match, field.value),
            10 if is("connection") => has_close |= parse_connection(field.value, request),
            12 if is("ringhold-ttl") => deferred.ttl = Some(field.value),
            12 if is("content-type") => {
                request.content_type = Some(field.value).filter(|value| !is_form(value));
            }
            13 if is("if-none-match") => add_to_list(&mut request.if_none_match, field.value),
            13 if is("authorization") => request.authorization = Some(field.value),
            13 if is("content-range") => deferred.has_content_range = true,
            14 if is("content-length") => {
                let len = parse_content_length(field.value)?;
                if body_len.replace(len).is_some_and(|before| before != len) {
                    return Err(refusal(
                        400,
                        "bad-content-length",
                        "conflicting Content-Length headers: send only one",
                    ));
                }
            }
            15 if is("idempotency-key") => deferred.has_idempotency_key = true,
            16 if is("ringhold-request") => request.tag = Some(field.value),
            16 if is("content-encoding") => request.content_encoding = Some(field.value),
            17 if is("transfer-encoding") => add_to_list(&mut coding, field.value),
            19 if is("ringhold-fill-lease") => deferred.lease = Some(field.value),
            _ => {}
        }
    }
    // `close` overrides any other connection option (RFC 9112, 9.3).
    request.is_keep_alive &= !has_close;
    if request.host.is_none() && head.version == Some(1) {
        return Err(refusal(400, "missing-host", "HTTP/1.1 requests require a Host header"));
    }
    match (coding, body_len) {
        (Some(_), Some(_)) => Err(refusal(
            400,
            "two-lengths",
            "send either a Content-Length or a Transfer-Encoding, not both",
        )),
        (Some(coding), None) => Err(transfer_encoding_refusal(&coding, head.version)),
        (None, _) => {
            request.body_len = body_len.unwrap_or(0);
            Ok(deferred)
        }
    }
}

/// Classifies a request with a `Transfer-Encoding` (RFC 9112, 6.1 and 6.3). Plain `chunked` goes to
/// the control plane. If the last coding is not `chunked`, the body's length cannot be determined.
/// Further codings beneath `chunked` are not supported.
fn transfer_encoding_refusal(coding: &[u8], version: Option<u8>) -> Refusal {
    let mut codings = coding.rsplit(|&byte| byte == b',').map(<[u8]>::trim_ascii);
    let is_chunked = |coding: &[u8]| coding.eq_ignore_ascii_case(b"chunked");
    let is_framed = codings.next().is_some_and(is_chunked);
    if version == Some(0) || !is_framed || codings.clone().any(is_chunked) {
        let detail = "Transfer-Encoding requires HTTP/1.1 and must end in a single chunked: otherwise the \
             body length is unknown";
        return refusal(400, "bad-transfer-encoding", detail);
    }
    let detail =
        "the only supported Transfer-Encoding is chunked: send the body without other codings";
    let refusal = refusal(501, "unknown-transfer-coding", detail);
    if codings.next().is_none() { for_control(refusal) } else { refusal }
}

/// Appends a header value to earlier values of the same header (RFC 9110, 5.3).
fn add_to_list<'a>(list: &mut Option<Cow<'a, [u8]>>, value: &'a [u8]) {
    *list = Some(match list.take() {
        None => Cow::Borrowed(value),
        Some(before) => Cow::Owned([&before, &b", "[..], value].concat()),
    });
}

fn parse_content_length(value: &[u8]) -> Result<usize, Refusal> {
    let len = decimal(value).and_then(|len| usize::try_from(len).ok());
    len.ok_or(refusal(400, "bad-content-length", "Content-Length must be a single decimal number"))
}

/// Returns whether a content type is that of HTML forms, which `curl --data` sends by default.
fn is_form(value: &[u8]) -> bool {
    let essence = value.split(|&byte| byte == b';').next().unwrap_or_default();
    essence.trim_ascii().eq_ignore_ascii_case(b"application/x-www-form-urlencoded")
}

/// Returns the seconds of the `wait=` preference in a `Prefer` header (RFC 7240, 4.3).
#[must_use]
pub fn prefers_wait(value: &[u8]) -> Option<u64> {
    value.split(|&byte| matches!(byte, b',' | b';')).find_map(|preference| {
        let (name, value) =
            preference.split_at_checked(preference.iter().position(|&b| b == b'=')?)?;
        let value = value.get(1..)?.trim_ascii();
        let value = value.strip_prefix(b"\"").and_then(|v| v.strip_suffix(b"\"")).unwrap_or(value);
        name.trim_ascii().eq_ignore_ascii_case(b"wait").then(|| decimal(value)).flatten()
    })
}

/// Applies the options of a `Connection` header and returns whether `close` is among them.
fn parse_connection(value: &[u8], request: &mut Request<'_>) -> bool {
    let mut options = value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
    request.is_keep_alive |= options.clone().any(|it| it.eq_ignore_ascii_case(b"keep-alive"));
    options.any(|option| option.eq_ignore_ascii_case(b"close"))
}

/// Parses a number that consists only of decimal digits.
pub(super) fn decimal(text: &[u8]) -> Option<u64> {
    let text = core::str::from_utf8(text).ok()?;
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}
