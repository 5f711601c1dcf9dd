//! Sends a transaction to its namespace's home, after its keys have moved there.
//!
//! The first anchor records its refusal, so no send of the old request can still run. The new
//! request has a number of its own.

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_cluster::testing::coverage::mark;
use ringhold_request::forward_frame::{ForwardedRequest, Frame, ticket_after};
use ringhold_types::slot::Slot;

use super::part::State;
use super::{Part, Scatter};
use crate::forward::split::{Route, Subject};

/// The first byte of the refusal. No reply of any protocol starts with it.
const TAG: u8 = 1;

/// Returns the reply that redirects a request to `home`.
pub(crate) fn reply(home: Slot) -> Vec<u8> {
    [&[TAG], &home.to_bytes()[..]].concat()
}

/// How to address a request to another slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Redirect {
    /// The length of the frame's last command.
    pub(crate) command_len: usize,
    pub(crate) readdress: fn(&[u8], Slot) -> Vec<u8>,
}

impl Scatter {
    /// Lets the only part be redirected once.
    pub(crate) fn allow_redirect(&mut self, redirect: Redirect) {
        self.redirect = Some(redirect);
        self.tickets += 1;
    }

    /// Returns whether the request is correct wherever its keys move.
    pub(crate) fn is_portable(&self) -> bool {
        self.redirect.is_some()
    }

    /// Returns whether the request could go wrong if keys moved before its end.
    pub(crate) fn needs_drain(&self, is_unrelated: impl Fn(&[u8]) -> bool) -> bool {
        let is_safe = |part: &Part| match part.to {
            Route::Slot(_) => is_unrelated(&part.frame),
            Route::Member(_, subject) => matches!(subject, Subject::Settings | Subject::Cut),
        };
        !self.is_portable() && (self.is_round() || !self.parts.iter().all(is_safe))
    }

    /// Returns `None` unless `reply` is a redirect.
    pub(super) fn follow_redirect(&mut self, reply: &[u8]) -> Option<()> {
        let Redirect { command_len, readdress } = self.redirect?;
        let home = Slot::from_bytes(reply.strip_prefix(&[TAG])?).ok()?;
        let [old] = &mut self.parts[..] else { return None };
        let Ok(Frame::ForwardedRequest(request)) = Frame::from_bytes(&old.frame) else {
            unreachable!("a part is a forwarded request")
        };
        let (context, command) = request.bytes.split_at(request.bytes.len() - command_len);
        let ticket = ticket_after(request.ticket, 1);
        let bytes = &[context, &readdress(command, home)].concat();
        let frame = Frame::ForwardedRequest(ForwardedRequest { ticket, bytes, ..request });
        let new = Part::new(frame.to_bytes(), Route::Slot(home), old.kind);
        (old.state, old.frame) = (State::Replied(Vec::new()), Vec::new());
        self.parts.push(new);
        self.has_progressed = true;
        self.move_window();
        mark("move.redirected");
        Some(())
    }
}
