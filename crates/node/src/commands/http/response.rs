//! Writes HTTP responses for key requests: values, caching header fields and problem documents.

use ringhold_request::limits::HOT_KEY_MARKER;
use ringhold_request::output::Output;
use ringhold_store::compression::Damaged;
use ringhold_store::entry::{EntryRef, UpdateError, ValueRef};
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::{Deadlines, Version};
use ringhold_types::time::UnixTime;
use ringhold_wire::http::decode::{Method, Refusal, Request};
use ringhold_wire::http::encode::{Head, ProblemDetails, problem};

use crate::authorize::http::too_large;
use crate::commands::entry::EntryError;
use crate::connection::Disposition;
use crate::state::NodeState;

/// A key can change at any time, whatever its TTL, so a browser or a proxy must ask again before it
/// reuses a value or a miss (RFC 9111, 5.2.2.4).
const NO_CACHE: &[u8] = b"cache-control: no-cache\r\n";
/// Also keeps a proxy from storing a response that has needed a password.
const NO_CACHE_PRIVATE: &[u8] = b"cache-control: no-cache, private\r\n";

/// The data for an entry's `Cache-Status` (RFC 9211) and `Ringhold-TTL-ms` fields.
#[derive(Clone, Copy, Debug)]
struct Freshness {
    /// Milliseconds until the entry becomes stale or expires. Zero or negative if it is already
    /// stale; `None` if it has no TTL.
    ttl_ms: Option<i64>,
    /// Whether the key is hot enough that clients should spread its reads over all nodes.
    is_hot: bool,
}

impl Freshness {
    fn fields(self, head: &mut Head<'_>) {
        let detail = if self.is_hot { HOT_KEY_MARKER } else { "" };
        let Some(ttl_ms) = self.ttl_ms else {
            head.fields(b"cache-status: ringhold; hit").fields(detail.as_bytes()).fields(b"\r\n");
            return;
        };
        // Subtract one millisecond so that an entry that becomes stale right now has a negative
        // TTL.
        let ttl_s = ttl_ms.saturating_sub(1).div_euclid(1000);
        let mut number = itoa::Buffer::new();
        head.fields(b"cache-status: ringhold; hit; ttl=");
        head.fields(number.format(ttl_s).as_bytes()).fields(detail.as_bytes());
        head.fields(b"\r\nringhold-ttl-ms: ").fields(number.format(ttl_ms).as_bytes());
        head.fields(b"\r\n");
    }
}

/// Writes the response to one request.
pub(super) struct ResponseWriter<'a> {
    pub(super) node: &'a NodeState,
    pub(super) disposition: Disposition,
    pub(super) out: &'a mut Output,
    /// Slot and hash of the request's key, if there is a key.
    pub(super) at: Option<KeyHash>,
    /// Whether a read found the key. `None` if the request is not a read.
    pub(super) is_hit: Option<bool>,
    /// Whether the request is a `HEAD`, so that the response body is omitted.
    pub(super) is_head: bool,
    /// Whether the response must include `Connection: keep-alive`.
    pub(super) must_confirm_keep_alive: bool,
}

impl<'a> ResponseWriter<'a> {
    /// Creates a writer for the response to `request`.
    pub(super) fn to(
        request: &Request<'_>,
        at: KeyHash,
        node: &'a NodeState,
        out: &'a mut Output,
    ) -> Self {
        Self {
            node,
            disposition: if request.is_keep_alive { Disposition::Open } else { Disposition::Close },
            out,
            at: Some(at),
            is_hit: None,
            is_head: request.method == Method::Head,
            must_confirm_keep_alive: request.must_confirm_keep_alive,
        }
    }

    /// Writes the status line and the header fields common to all responses.
    pub(super) fn head(&mut self, status: u16) -> Head<'_> {
        let mut head = Head::new(&mut self.out.bytes, status);
        head.fields(self.out.date.line());
        head.fields(self.node.http_fields.as_bytes());
        head.fields(if self.node.users.is_enforced() { NO_CACHE_PRIVATE } else { NO_CACHE });
        head.number("ringhold-map", self.node.latest_view.idx());
        if self.disposition == Disposition::Close {
            head.field("connection", b"close");
        } else if self.must_confirm_keep_alive {
            head.field("connection", b"keep-alive");
        }
        head
    }

    pub(super) fn problem(&mut self, refusal: &Refusal) {
        self.node.telemetry.count_http_error(refusal.status, refusal.code);
        let body = self.problem_text(refusal.status, refusal.code, refusal.detail);
        let mut head = self.head(refusal.status);
        if let Some(allow) = refusal.allow {
            head.field("allow", allow.as_bytes());
        }
        if refusal.status == 401 {
            head.field("www-authenticate", b"Bearer");
        }
        if matches!(refusal.status, 429 | 503) {
            head.field("retry-after", b"1");
        }
        head.field("content-type", b"application/problem+json");
        head.number("content-length", to_u64(body.len())).end();
        self.body(&body);
    }

    /// Formats a problem document from a status, a code and a detail message.
    fn problem_text(&self, status: u16, code: &str, detail: &str) -> String {
        let details = ProblemDetails { status, code, detail };
        problem(details, &self.node.name, self.node.latest_view.idx(), self.at.map(|at| at.slot))
    }

    /// Appends the body, unless the request is a `HEAD`.
    pub(super) fn body(&mut self, text: &str) {
        if !self.is_head {
            self.out.bytes.extend_from_slice(text.as_bytes());
        }
    }

    pub(super) fn simple_problem(&mut self, status: u16, code: &'static str, detail: &'static str) {
        self.problem(&Refusal { status, code, detail, used: Some(0), ..too_large() });
    }

    pub(super) fn failed(&mut self, error: impl Into<EntryError>) {
        let error = error.into();
        if let EntryError::Damaged = error {
            return self.damaged();
        }
        let EntryError::Store(error) = error else {
            return self.simple_problem(
                409,
                "wrong-type",
                "the key holds a value that is not a string",
            );
        };
        match error {
            UpdateError::Full { retry: true } | UpdateError::NeedRoom { .. } => {
                self.simple_problem(
                    503,
                    "no-room-now",
                    "out of memory while eviction catches up, retry",
                );
            }
            UpdateError::Full { retry: false } => {
                self.simple_problem(
                    507,
                    "no-room",
                    "out of memory and no entry may be evicted: add memory, delete entries, or \
                     for a cache set maxmemory-policy to allkeys-lfu",
                );
            }
            UpdateError::TooManySpaces { .. } => {
                self.simple_problem(
                    507,
                    "too-many-namespaces",
                    "too many namespaces: at most 64 can hold entries",
                );
            }
            UpdateError::TooLarge { .. } => self.problem(&too_large()),
            UpdateError::KeyTooLong { .. } => {
                self.simple_problem(
                    413,
                    "key-too-long",
                    "the key exceeds the limit of 65535 bytes",
                );
            }
        }
    }

    #[cold]
    fn damaged(&mut self) {
        self.simple_problem(500, "damaged-value", Damaged::TEXT);
    }

    /// Writes a 412 response with the entry's current version as its `ETag`.
    pub(super) fn precondition_failed(&mut self, version: Option<Version>) {
        let detail = "the entry does not match the request's precondition";
        let body = self.problem_text(412, "precondition-failed", detail);
        let mut head = self.head(412);
        if let Some(Version(version)) = version {
            head.etag(version);
        }
        head.field("content-type", b"application/problem+json");
        head.number("content-length", to_u64(body.len())).end();
        self.body(&body);
    }

    fn freshness(&self, entry: &EntryRef<'_>, clock: UnixTime) -> Freshness {
        let Deadlines { hard, soft, .. } = entry.deadlines();
        let signed = |time: UnixTime| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        Freshness {
            ttl_ms: soft.or(hard).map(|deadline| signed(deadline) - signed(clock)),
            is_hot: self.at.is_some_and(|at| self.node.load.has_hot_key_hint(at.hash)),
        }
    }

    pub(super) fn value(&mut self, entry: &EntryRef<'_>, clock: UnixTime) {
        let Ok(value) = entry.value() else { return self.damaged() };
        let value = value.get();
        let freshness = self.freshness(entry, clock);
        self.out.bytes.reserve(512 + value.len());
        let node = self.node;
        let mut head = self.head(200);
        head.number("content-length", to_u64(value.len()));
        head.etag(entry.version().0);
        freshness.fields(&mut head);
        match node.content_types.fields(entry.content_type()) {
            None => head.fields(b"content-type: application/octet-stream\r\n"),
            Some(fields) => head.fields(&fields),
        };
        head.end();
        if self.is_head {
            return;
        }
        match value {
            ValueRef::Bytes(bytes) => self.out.bytes.extend_from_slice(bytes),
            ValueRef::Large(large) => self.out.insert(large, 0, large.len()),
        }
    }

    pub(super) fn not_modified(&mut self, entry: &EntryRef<'_>, clock: UnixTime) {
        let freshness = self.freshness(entry, clock);
        let mut head = self.head(304);
        freshness.fields(head.etag(entry.version().0));
        head.end();
    }

    pub(super) fn not_found(&mut self) {
        let body = self.problem_text(404, "no-such-key", "key not found");
        let mut head = self.head(404);
        head.field("cache-status", b"ringhold; fwd=miss");
        head.field("content-type", b"application/problem+json");
        head.number("content-length", to_u64(body.len())).end();
        self.body(&body);
    }
}

pub(super) fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
