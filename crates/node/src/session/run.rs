//! Divides the reply of a program among the requests of its run of a pipeline.

use ringhold_request::error::Fault;
use ringhold_wire::resp::reply::Item;

use crate::cross_slot::message::RUN_TOO_LONG;
use crate::encoding::{head, replies_in};

/// The requests of a run that have yet to be answered.
#[derive(Debug)]
pub(crate) struct Run {
    left_count: usize,
    /// The offset of the next one's part of the reply, or 0 before the first.
    offset: usize,
}

/// What has become of one request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome<'a> {
    Reply(&'a [u8]),
    /// All requests of the run have taken effect, or none.
    InDoubt,
    /// None has taken effect.
    Refused,
    /// The same, but a shorter run may succeed.
    TooLong,
}

impl Run {
    pub(crate) fn of(count: usize) -> Self {
        Self { left_count: count, offset: 0 }
    }

    pub(crate) fn left_count(&self) -> usize {
        self.left_count
    }

    /// Returns the outcome of the next request, given the `reply` of the program.
    pub(crate) fn next_outcome<'a>(&mut self, reply: &'a [u8]) -> Outcome<'a> {
        self.left_count -= 1;
        if self.offset == 0 {
            if Fault::from_reply(reply) == Some(Fault::InDoubt) {
                return Outcome::InDoubt;
            } else if !matches!(head(reply), Some(Item::Array(_))) {
                let cause = RUN_TOO_LONG.text;
                let is_too_long =
                    reply.trim_ascii_end().ends_with(cause.trim_start_matches("ERR").as_bytes());
                return if is_too_long { Outcome::TooLong } else { Outcome::Refused };
            }
            self.offset = reply.iter().position(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        }
        let Some(own) = replies_in(&reply[self.offset..]).next() else { return Outcome::InDoubt };
        self.offset += own.len();
        Outcome::Reply(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::error;

    #[test]
    fn each_request_gets_its_own_reply_or_the_fate_of_the_program() {
        let replies = [&b"*1\r\n$2\r\n\r\n\r\n"[..], b"-WRONGTYPE no\r\n"];
        let array = [&b"*2\r\n"[..], &replies.concat()].concat();
        for (reply, expected) in [
            (&array[..], replies.map(Outcome::Reply)),
            (b"-INDOUBT lost\r\n", [Outcome::InDoubt, Outcome::InDoubt]),
            (b"-EXECABORT because of: OOM\r\n", [Outcome::Refused, Outcome::Refused]),
            (&error(&RUN_TOO_LONG.text), [Outcome::TooLong, Outcome::TooLong]),
        ] {
            let mut run = Run::of(2);
            assert_eq!([(); 2].map(|()| run.next_outcome(reply)), expected);
        }
    }
}
