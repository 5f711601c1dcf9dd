//! The limits of a lingering close, for workers and the control plane.
//!
//! Closing a socket with unread input resets it, and the client may lose the last reply (RFC 9112,
//! section 9.6). The input is therefore discarded for a while. Many clients read nothing until they
//! have sent their whole request, so a refused upload gets much longer than other input.

use ringhold_types::time::{Duration, Instant};

/// How long any connection lingers.
pub const LINGER_TIME: Duration = Duration::from_secs(1);
/// Maximum bytes discarded, except of an upload. The connection is closed at once if more arrive.
const LEN_MAX: usize = 1024 * 1024;
/// How long the rest of an upload is discarded, and the longest pause within that time.
pub const UPLOAD_TIME_MAX: Duration = Duration::from_secs(30);
pub const UPLOAD_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The state of a lingering close.
#[derive(Clone, Copy, Debug)]
pub struct Linger {
    /// The deadline for closing the connection.
    pub until: Instant,
    limit: Limit,
}

#[derive(Clone, Copy, Debug)]
enum Limit {
    /// This many more bytes.
    Len(usize),
    /// Any number of bytes, until this time.
    Time(Instant),
}

impl Linger {
    pub(crate) fn brief(now: Instant) -> Self {
        Self { until: now.after(LINGER_TIME), limit: Limit::Len(LEN_MAX) }
    }

    /// Starts a close that lasts while a body keeps arriving.
    pub fn for_upload(now: Instant) -> Self {
        Self { until: now.after(LINGER_TIME), limit: Limit::Time(now.after(UPLOAD_TIME_MAX)) }
    }

    /// Records a read of `len` bytes, which is 0 at EOF. Returns whether the connection stays open.
    pub fn discard(&mut self, len: usize, now: Instant) -> bool {
        match &mut self.limit {
            Limit::Len(left) if len > *left => return false,
            Limit::Len(left) => *left -= len,
            Limit::Time(end) => self.until = now.after(UPLOAD_PAUSE_MAX).min(*end),
        }
        len > 0 && now < self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_is_bounded_by_time_and_other_input_also_by_length() {
        let at = |secs| Instant(0).after(Duration::from_secs(secs));
        let (mut brief, mut upload) = (Linger::brief(at(0)), Linger::for_upload(at(0)));
        assert!(brief.discard(LEN_MAX, at(0)) && !brief.discard(1, at(0)));
        assert!(upload.discard(usize::MAX, at(1)));
        assert_eq!((brief.until, upload.until), (at(1), at(6)));
        assert!((2..30).all(|secs| upload.discard(1, at(secs))) && !upload.discard(1, at(30)));
    }
}
