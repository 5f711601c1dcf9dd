//! Answers, whatever protocol brought them.

use bytes::Bytes;
use ringhold_types::entry::Version;
use ringhold_wire::http::response::{Asked, Decoder};

use super::Problem;

/// Whether an empty value only remembers that there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    No,
    Told,
    /// The answer does not tell: [`Ask::Entry`](super::request::Ask::Entry) does.
    Unclear,
}

/// An answer, with the status that HTTP has for it.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) absence: Absence,
    /// Whether its key is read so often that any node had better be asked, if that was asked for.
    pub(super) is_hot: bool,
    /// The version of the entry, if that was asked for.
    pub(super) version: Option<Version>,
    pub(super) body: Bytes,
    /// What few answers have: each is moved some times on its way to who waits.
    pub(super) more: Option<Box<More>>,
}

#[derive(Debug, Default)]
pub(super) struct More {
    /// How long the entry lives still, in whole seconds, if that was asked for: negative if it is only kept while it is renewed. `None`: for ever.
    pub(super) ttl_s: Option<i64>,
    /// The answer's head, if that was asked for.
    pub(super) head: Vec<u8>,
    /// The stable name of the problem, whose details are the body; empty: the body tells it too.
    pub(super) code: &'static str,
}

impl Answer {
    /// One of which nothing else is known.
    #[inline]
    pub(super) const fn of(status: u16) -> Self {
        Self {
            status,
            absence: Absence::No,
            is_hot: false,
            version: None,
            body: Bytes::new(),
            more: None,
        }
    }

    /// One that refuses, with the stable name of the problem.
    pub(super) fn refusal(status: u16, code: &'static str, detail: Bytes) -> Self {
        let more = Some(Box::new(More { code, ..More::default() }));
        Self { body: detail, more, ..Self::of(status) }
    }

    /// One that tells how long its entry lives still, as [`More::ttl_s`] has it.
    pub(super) fn with_ttl(self, ttl_s: Option<i64>) -> Self {
        let more = ttl_s.is_some().then(|| Box::new(More { ttl_s, ..More::default() }));
        Self { more, ..self }
    }

    pub(super) fn ttl_s(&self) -> Option<i64> {
        self.more.as_ref()?.ttl_s
    }

    /// The value that it brings; `None`: there is none.
    pub(super) fn into_value(self) -> Option<Bytes> {
        (self.status == 200 && self.absence != Absence::Told).then_some(self.body)
    }

    /// The value of a field of the head, if it is text.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        let more = self.more.as_ref()?;
        let head = Decoder::new().decode(&more.head, Asked::Other).ok().flatten()?;
        head.field(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// What it says when it refuses.
    pub(super) fn problem(&self) -> Problem {
        let code = self.more.as_ref().map_or("", |more| more.code);
        if code.is_empty() {
            return Problem::read(self.status, &self.body);
        }
        let detail = String::from_utf8_lossy(&self.body).into_owned();
        Problem { status: self.status, code: code.to_owned(), detail }
    }
}
