//! A one-shot channel that delivers a response to the waiting caller.
//!
//! The channel can also signal that the response is late, after which the caller keeps waiting. No
//! request therefore needs its own timer.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot::{Receiver, Sender, channel};

use super::connection::Broken;
use super::response::Answer;

/// An event that the waiting caller receives.
#[derive(Debug)]
pub(super) enum Event {
    /// The final result: a response, or the reason why there is none.
    Over(Result<Answer, Broken>),
    /// The request's lateness threshold has passed without a response.
    Late,
}

/// A message on the underlying channel.
#[derive(Debug)]
enum Told {
    Over(Result<Answer, Broken>),
    /// The response is late and will arrive on this new channel.
    Late(Receiver<Self>),
}

/// The receiving half. It must not be polled after it has returned [`Event::Over`].
#[derive(Debug)]
pub(super) struct Reply(Receiver<Told>);

/// The sending half.
#[derive(Debug)]
pub(super) struct Answers(Sender<Told>);

/// Creates a channel.
pub(super) fn reply() -> (Answers, Reply) {
    let (answers, reply) = channel();
    (Answers(answers), Reply(reply))
}

impl Answers {
    pub(super) fn answer(self, result: Result<Answer, Broken>) {
        // The caller may have stopped waiting.
        drop(self.0.send(Told::Over(result)));
    }

    pub(super) fn say_late(&mut self) {
        let (next, reply) = channel();
        let before = std::mem::replace(&mut self.0, next);
        drop(before.send(Told::Late(reply)));
    }

    /// Returns whether the receiver was dropped.
    pub(super) fn is_left(&self) -> bool {
        self.0.is_closed()
    }
}

impl Reply {
    /// Waits for the final result, ignoring lateness signals.
    pub(super) async fn over(mut self) -> Result<Answer, Broken> {
        loop {
            if let Event::Over(result) = (&mut self).await {
                return result;
            }
        }
    }
}

impl Future for &mut Reply {
    type Output = Event;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Event> {
        let Reply(reply) = &mut **self.get_mut();
        let mut late = Poll::Pending;
        loop {
            match Pin::new(&mut *reply).poll(context) {
                Poll::Pending => return late,
                Poll::Ready(Ok(Told::Over(result))) => return Poll::Ready(Event::Over(result)),
                Poll::Ready(Ok(Told::Late(next))) => {
                    *reply = next;
                    // Poll again first, since the response may have arrived as well.
                    late = Poll::Ready(Event::Late);
                }
                // A sender is dropped without sending only when the runtime shuts down.
                Poll::Ready(Err(_)) => {
                    let why = "the client's runtime has shut down".into();
                    return Poll::Ready(Event::Over(Err(Broken::Silence(why))));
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
    fn who_waits_hears_that_it_takes_long_and_then_the_end() {
        let mut context = Context::from_waker(Waker::noop());
        let (mut answers, mut reply) = reply();
        let mut poll = || Pin::new(&mut &mut reply).poll(&mut context);
        assert!(poll().is_pending());
        answers.say_late();
        assert!(matches!(poll(), Poll::Ready(Event::Late)) && poll().is_pending());
        assert!(!answers.is_left());
        answers.answer(Ok(Answer::of(204)));
        assert!(matches!(poll(), Poll::Ready(Event::Over(Ok(answer))) if answer.status == 204));
    }

    #[test]
    fn each_side_hears_that_the_other_is_gone() {
        let mut context = Context::from_waker(Waker::noop());
        let (answers, mut left) = reply();
        drop(answers);
        let heard = Pin::new(&mut &mut left).poll(&mut context);
        assert!(matches!(heard, Poll::Ready(Event::Over(Err(Broken::Silence(_))))));
        let (answers, left) = reply();
        drop(left);
        assert!(answers.is_left());
    }
}
