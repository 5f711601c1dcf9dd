//! Caches replies to frequent reads of keys on other members (docs/design/hot-keys.md).
//!
//! A frequent request is forwarded with a request for a hot-key lease. While the lease lasts,
//! requests with identical bytes get the cached reply. One request renews the lease before it
//! expires, so that the others do not have to wait.

use ringhold_cluster::replication::Ticket;
use ringhold_cluster::testing::coverage::mark;
use ringhold_types::time::{Duration, Instant};

use super::forward::Spoken;

/// Number of requests that are tracked at a time. Requests that map to the same entry displace each
/// other.
const ROWS: usize = 64;
/// Length of the window over which requests are counted.
const PERIOD: Duration = Duration::from_millis(100);
/// Time after which an unanswered lease request is repeated.
const PATIENCE: Duration = Duration::from_millis(10);
/// Maximum length of a reply that can be leased, in bytes.
pub(super) const ANSWER_LEN_MAX: usize = 64 * 1024;

/// Frequently forwarded requests and their leased replies.
#[derive(Debug, Default)]
pub(super) struct Borrowed {
    /// Entries indexed by key hash. Allocated on the first request.
    rows: Vec<Row>,
    /// Number of clock faults on this node when the cache was last cleared ([`Leases::distrusts`]).
    ///
    /// [`Leases::distrusts`]: ringhold_cluster::map::view::Leases::distrusts
    distrusts: u64,
}

#[derive(Debug, Default)]
struct Row {
    spoken: Option<Spoken>,
    request: Vec<u8>,
    /// Number of requests in the window that began at `since`.
    count: u32,
    since: Instant,
    /// Whether the request was hot in the previous window.
    is_hot: bool,
    answer: Vec<u8>,
    /// Time from which the lease is renewed. The lease expires at `until`.
    renewed_from: Instant,
    until: Instant,
    /// Ticket and send time of the outstanding lease request.
    asked: Option<(Ticket, Instant)>,
}

/// How to handle a read of a key on another member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Borrow<'a> {
    /// Send this cached reply.
    Answer(&'a [u8]),
    /// Forward the read and request a lease.
    Ask,
    /// Forward the read without requesting a lease.
    No,
}

impl Borrowed {
    /// Counts a request for the key with this `hash` and decides how to handle it. A request is hot
    /// at `often` or more per second. A rate of 0 disables the cache.
    pub(super) fn look(
        &mut self,
        hash: u64,
        (spoken, request): (Spoken, &[u8]),
        (now, often): (Instant, u32),
    ) -> Borrow<'_> {
        if often == 0 || request.len() > ANSWER_LEN_MAX {
            return Borrow::No;
        }
        let is_same = |row: &Row| row.spoken == Some(spoken) && row.request == request;
        let row = self.row(hash);
        if now.since(row.since) >= PERIOD {
            row.is_hot = row.is_hot_by(often) && now.since(row.since) < 2 * PERIOD;
            (row.count, row.since) = (0, now);
        }
        if !is_same(row) {
            if row.is_hot || row.count > 0 {
                row.count = row.count.saturating_sub(1);
                return Borrow::No;
            }
            *row = Row { spoken: Some(spoken), since: now, ..Row::default() };
            row.request.extend_from_slice(request);
        }
        row.count += 1;
        let is_asked = row.asked.is_some_and(|(_, at)| now.since(at) < PATIENCE);
        if (row.is_hot || row.is_hot_by(often)) && now >= row.renewed_from && !is_asked {
            return Borrow::Ask;
        }
        if now < row.until {
            mark("loan.used");
            return Borrow::Answer(&row.answer);
        }
        Borrow::No
    }

    /// Drops all leases if the clock that times them has had a fault since the last call.
    pub(super) fn distrust(&mut self, distrusts: u64) {
        if self.distrusts != distrusts {
            (self.rows, self.distrusts) = (Vec::new(), distrusts);
        }
    }

    fn row(&mut self, hash: u64) -> &mut Row {
        if self.rows.is_empty() {
            self.rows.resize_with(ROWS, Row::default);
        }
        &mut self.rows[usize::try_from(hash % ROWS as u64).unwrap_or(0)]
    }

    /// Records that the request with `ticket`, sent at `now`, asks for a lease.
    pub(super) fn asked(&mut self, hash: u64, ticket: Ticket, now: Instant) {
        self.row(hash).asked = Some((ticket, now));
    }

    /// Caches a reply that was leased for `length`. The lease is measured from the time of the
    /// request.
    pub(super) fn lent(&mut self, ticket: Ticket, length: Duration, answer: &[u8]) {
        let is_it = |row: &&mut Row| row.asked.is_some_and(|(asked, _)| asked == ticket);
        let Some(row) = self.rows.iter_mut().find(is_it) else { return };
        if let Some((_, at)) = row.asked.take()
            && answer.len() <= ANSWER_LEN_MAX
        {
            row.answer.clear();
            row.answer.extend_from_slice(answer);
            (row.renewed_from, row.until) = (at.after(length / 2), at.after(length));
        }
    }
}

impl Row {
    fn is_hot_by(&self, often: u32) -> bool {
        u128::from(self.count) * 1000 >= u128::from(often) * PERIOD.as_millis()
    }
}

#[cfg(test)]
mod tests {
    use ringhold_types::id::NamespaceId;

    use super::*;
    use crate::forward_frame::Language;

    const LOAN: Duration = Duration::from_millis(5);
    const SPOKEN: Spoken = Spoken { namespace: NamespaceId(0), language: Language::Resp2 };

    #[test]
    fn what_is_asked_for_often_is_borrowed_for_a_moment() {
        let mut borrowed = Borrowed::default();
        let at = |micros| Instant(0).after(Duration::from_secs(1) + Duration::from_micros(micros));
        let look = |borrowed: &mut Borrowed, micros, request: &str| {
            let found = borrowed.look(7, (SPOKEN, request.as_bytes()), (at(micros), 100));
            if let Borrow::Answer(answer) = found {
                Err(answer.to_vec())
            } else {
                Ok(found == Borrow::Ask)
            }
        };
        for micros in 0..9 {
            assert_eq!(look(&mut borrowed, micros, "GET k"), Ok(false), "not hot yet");
        }
        assert_eq!(look(&mut borrowed, 9, "GET k"), Ok(true));
        borrowed.asked(7, Ticket(3), at(9));
        assert_eq!(look(&mut borrowed, 10, "GET k"), Ok(false), "the lease is requested only once");
        borrowed.lent(Ticket(4), LOAN, b"another's");
        borrowed.lent(Ticket(3), LOAN, b"v");
        assert_eq!(look(&mut borrowed, 200, "GET k"), Err(b"v".to_vec()));
        assert_eq!(
            look(&mut borrowed, 200, "GET other"),
            Ok(false),
            "only an identical request hits"
        );
        assert_eq!(
            look(&mut borrowed, 3000, "GET k"),
            Ok(true),
            "the lease is renewed before it expires"
        );
        borrowed.asked(7, Ticket(5), at(3000));
        assert_eq!(look(&mut borrowed, 5008, "GET k"), Err(b"v".to_vec()));
        assert_eq!(look(&mut borrowed, 5009, "GET k"), Ok(false), "the lease has expired");
        borrowed.lent(Ticket(5), LOAN, b"w");
        assert_eq!(look(&mut borrowed, 5010, "GET k"), Err(b"w".to_vec()));
        assert_eq!(look(&mut borrowed, 1_000_000, "GET k"), Ok(false), "the key is no longer hot");
    }
}
