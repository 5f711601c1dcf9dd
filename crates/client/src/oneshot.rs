//! A one-shot channel that delivers a response to the waiting caller.
//!
//! The channel can also signal that the response is late, after which the caller keeps waiting. No
//! request therefore needs its own timer.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot::{Receiver, Sender, channel};

use super::response::Response;
use super::response::TransportError;

/// An event that the waiting caller receives.
#[derive(Debug)]
pub(super) enum Event {
    /// The final result: a response, or the reason why there is none.
    Done(Result<Response, TransportError>),
    /// The request's lateness threshold has passed without a response.
    Late,
}

/// A message on the underlying channel.
#[derive(Debug)]
enum Message {
    Done(Result<Response, TransportError>),
    /// The response is late and will arrive on this new channel.
    Late(Receiver<Self>),
}

/// The receiving half. It must not be polled after it has returned [`Event::Done`].
#[derive(Debug)]
pub(super) struct ResponseReceiver(Receiver<Message>);

/// The sending half.
#[derive(Debug)]
pub(super) struct ResponseSender(Sender<Message>);

/// Creates a channel.
pub(super) fn response_channel() -> (ResponseSender, ResponseReceiver) {
    let (sender, reply) = channel();
    (ResponseSender(sender), ResponseReceiver(reply))
}

impl ResponseSender {
    pub(super) fn complete(self, result: Result<Response, TransportError>) {
        // The caller may have stopped waiting.
        drop(self.0.send(Message::Done(result)));
    }

    pub(super) fn notify_late(&mut self) {
        let (next, reply) = channel();
        let before = std::mem::replace(&mut self.0, next);
        drop(before.send(Message::Late(reply)));
    }

    /// Returns whether the receiver was dropped.
    pub(super) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

impl ResponseReceiver {
    /// Waits for the final result, ignoring lateness signals.
    pub(super) async fn result(mut self) -> Result<Response, TransportError> {
        loop {
            if let Event::Done(result) = (&mut self).await {
                return result;
            }
        }
    }
}

impl Future for &mut ResponseReceiver {
    type Output = Event;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Event> {
        let ResponseReceiver(reply) = &mut **self.get_mut();
        let mut late = Poll::Pending;
        loop {
            match Pin::new(&mut *reply).poll(context) {
                Poll::Pending => return late,
                Poll::Ready(Ok(Message::Done(result))) => return Poll::Ready(Event::Done(result)),
                Poll::Ready(Ok(Message::Late(next))) => {
                    *reply = next;
                    // Poll again first, since the response may have arrived as well.
                    late = Poll::Ready(Event::Late);
                }
                // A sender is dropped without sending only when the runtime shuts down.
                Poll::Ready(Err(_)) => {
                    let why = "the client's runtime has shut down".into();
                    return Poll::Ready(Event::Done(Err(TransportError::NoResponse(why))));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn receiver_gets_the_late_signal_and_then_the_result() {
        let mut context = Context::from_waker(Waker::noop());
        let (mut sender, mut reply) = response_channel();
        let mut poll = || Pin::new(&mut &mut reply).poll(&mut context);
        assert!(poll().is_pending());
        sender.notify_late();
        assert!(matches!(poll(), Poll::Ready(Event::Late)) && poll().is_pending());
        assert!(!sender.is_closed());
        sender.complete(Ok(Response::of(204)));
        assert!(matches!(poll(), Poll::Ready(Event::Done(Ok(response))) if response.status == 204));
    }

    #[test]
    fn each_half_detects_that_the_other_was_dropped() {
        let mut context = Context::from_waker(Waker::noop());
        let (sender, mut receiver) = response_channel();
        drop(sender);
        let event = Pin::new(&mut &mut receiver).poll(&mut context);
        assert!(matches!(event, Poll::Ready(Event::Done(Err(TransportError::NoResponse(_))))));
        let (sender, receiver) = response_channel();
        drop(receiver);
        assert!(sender.is_closed());
    }
}
