//! A connection to a node, which many requests share.
//!
//! Requests are sent without waiting for the answers to those before (pipelining: RFC 9112, 9.3.2), and answered in their order. Callers append
//! theirs to one buffer, which the connection's task hands to the kernel whole: many small requests take one system call. Who stops waiting leaves a place
//! behind; its answer is read and dropped, so that it is never taken for another's.
//!
//! It speaks HTTP or RESP: [`Language`] writes requests, and an [`Ear`] reads the answers.
//!
//! When a connection ends, each request that waits is told whether the node can have looked at it: not if none of its bytes was sent, and not if an answer before it said
//! that it was the last one (RFC 9112, 9.6).

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_wire::http::response::{HEAD_LEN_MAX, ResponseError};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};

use super::oneshot::{Answers, Reply, reply};
use super::request::{Kind, Request};
use super::response::Answer;
use super::{http, resp};

/// How long a connection may take to come about.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// So many bytes that are not sent yet count as one more request that waits.
const REQUEST_LEN: usize = 8 * 1024;
/// A connection that is silent for so many beats though something is asked of it is given up.
const SILENT_BEATS: u32 = 360;
/// How much is read at once, in bytes.
const INPUT_LEN: usize = HEAD_LEN_MAX + 1;
/// The longest body: a value of the most that a node can be set to, and what a list adds.
pub(super) const BODY_LEN_MAX: usize = 513 * 1024 * 1024;
/// The most that is kept of an answer which is not whole, in bytes: the longest value and what stands around it.
const INPUT_LEN_MAX: usize = BODY_LEN_MAX + INPUT_LEN;
/// A buffer that has grown beyond this is given back once it is empty, in bytes.
const KEPT_LEN_MAX: usize = 1024 * 1024;

/// What a node is spoken to in.
#[derive(Debug)]
pub(super) enum Language {
    /// With these lines in every request.
    Http { fields: Vec<u8> },
    /// With these commands before all others: one, or none.
    Resp { greeting: Vec<u8> },
}

impl Language {
    fn encode(&self, request: &Request<'_>, out: &mut Vec<u8>) {
        match self {
            Self::Http { fields } => http::encode(request, fields, out),
            Self::Resp { .. } => resp::encode(request, out),
        }
    }
}

/// Reads a connection's answers.
#[derive(Debug)]
enum ResponseDecoder {
    Http(http::HttpDecoder),
    Resp(Box<resp::RespDecoder>),
}

/// An answer that has come whole.
#[derive(Debug)]
pub(super) struct Said {
    pub(super) answer: Answer,
    /// Whether the node looks at no other request of the connection.
    pub(super) is_last: bool,
}

/// Why there is no answer.
#[derive(Clone, Debug)]
pub(super) enum Broken {
    /// The node has not looked at the request.
    NotAsked(Arc<str>),
    /// It may have.
    Silence(Arc<str>),
}

/// Who waits for an answer.
#[derive(Debug)]
struct Waiter {
    reply: Answers,
    /// So many beats until it is told that the answer is late; 0: it was.
    patience: u32,
    kind: Kind,
    /// How many bytes were to be sent before the request.
    start: u64,
}

/// What callers and the connection's task share.
#[derive(Debug, Default)]
struct State {
    /// Requests that the task has not taken yet.
    out: Vec<u8>,
    waiting: VecDeque<Waiter>,
    /// The bytes of all requests so far.
    appended: u64,
    /// Requests that the task has taken and that are not answered, and their bytes that the kernel has not.
    taken: usize,
    untaken: usize,
    /// Of the task, while it sleeps.
    waker: Option<Waker>,
    /// Nobody will ask anything more.
    is_left: bool,
    /// Why it takes no request; it may come about anew after that.
    ended: Option<Arc<str>>,
    /// How often it has come about.
    life: u64,
}

/// Why a connection takes no request.
#[derive(Debug)]
pub(super) enum NotSent {
    /// It takes none any more.
    Ended(Arc<str>),
    /// So many wait for it already.
    Busy,
}

/// A connection, which has to be opened first, and may be again once it has ended. It ends when this is dropped, and nobody waits any longer.
#[derive(Debug)]
pub(super) struct Pipe {
    state: Arc<Mutex<State>>,
    beat_log2: u32,
}

impl Pipe {
    /// One that is not open. While somebody waits for an answer, each beat, of two to the power of `beat_log2` nanoseconds, it is looked at who waits in vain.
    pub(super) fn new(beat_log2: u32) -> Self {
        let state = State { ended: Some("it is not open".into()), ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), beat_log2 }
    }

    /// Connects to `authority`, `HOST:PORT`, in a task of its own, to speak `language`, unless it is open. `told` hears whether the node could be reached.
    pub(super) fn open(
        &self,
        (authority, language): (&Arc<str>, &Language),
        told: impl FnOnce(Result<(), &Arc<str>>) + Send + 'static,
    ) {
        let (ear, out) = match language {
            Language::Http { .. } => (ResponseDecoder::Http(http::HttpDecoder::new()), Vec::new()),
            Language::Resp { greeting } => (
                ResponseDecoder::Resp(Box::new(resp::RespDecoder::new(!greeting.is_empty()))),
                greeting.clone(),
            ),
        };
        let mut state = self.state.lock();
        if state.ended.is_none() {
            return;
        }
        let life = state.life + 1;
        *state = State { life, appended: length(out.len()), out, ..State::default() };
        drop(state);
        let (authority, beat) = (Arc::clone(authority), Duration::from_nanos(1 << self.beat_log2));
        let shared = Shared { state: Arc::clone(&self.state), life };
        tokio::spawn(async move {
            let mut connecting = pin!(connect(&authority));
            let connected = loop {
                match timeout(beat, &mut connecting).await {
                    Ok(connected) => break connected,
                    Err(_) => say_late(&mut shared.state.lock().waiting),
                }
            };
            match connected {
                Ok(stream) => {
                    told(Ok(()));
                    Task::new((stream, ear), shared, beat).await;
                }
                Err(why) => {
                    told(Err(&why));
                    shared.end(VecDeque::new(), (0, &why));
                }
            }
        });
    }

    /// Has a request sent in the language that it was opened for. Who waits is told when its answer has not come within `patience`, to a few beats; with `waiting_max` requests under way it is not taken.
    ///
    /// # Errors
    ///
    /// [`NotSent`]: the connection has ended, or so many requests wait already.
    pub(super) fn ask(
        &self,
        request: &Request<'_>,
        language: &Language,
        (patience, waiting_max): (Duration, usize),
    ) -> Result<Reply, NotSent> {
        let beats = nanos(patience) >> self.beat_log2;
        let mut state = self.state.lock();
        if let Some(why) = &state.ended {
            return Err(NotSent::Ended(Arc::clone(why)));
        }
        let unsent = state.untaken + state.out.len();
        if state.taken + state.waiting.len() + unsent / REQUEST_LEN >= waiting_max {
            return Err(NotSent::Busy);
        }
        let before = state.out.len();
        language.encode(request, &mut state.out);
        let start = state.appended;
        state.appended += length(state.out.len() - before);
        let (answers, reply) = reply();
        let patience = u32::try_from(beats).unwrap_or(u32::MAX).saturating_add(2);
        let waiter = Waiter { reply: answers, patience, kind: request.kind(), start };
        state.waiting.push_back(waiter);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(reply)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.is_left = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The task's hold on its connection.
struct Shared {
    state: Arc<Mutex<State>>,
    life: u64,
}

impl Shared {
    /// Tells all who wait that no answer comes; the node can have seen the requests that start before byte `seen`.
    fn end(&self, mut waiting: VecDeque<Waiter>, (seen, why): (u64, &Arc<str>)) {
        let mut state = self.state.lock();
        if state.life == self.life {
            state.ended.get_or_insert_with(|| Arc::clone(why));
            state.out = Vec::new();
            waiting.append(&mut state.waiting);
        }
        drop(state);
        for waiter in waiting {
            let why = Arc::clone(why);
            let broken =
                if waiter.start < seen { Broken::Silence(why) } else { Broken::NotAsked(why) };
            waiter.reply.answer(Err(broken));
        }
    }
}

impl Drop for Shared {
    /// A connection ends with its task, also when the runtime drops that: who asks later is told, and not left to wait.
    fn drop(&mut self) {
        // What was asked and not taken was not sent.
        self.end(VecDeque::new(), (0, &"the connection's runtime has ended".into()));
    }
}

/// Connects; an error is told in words.
pub(super) async fn connect(authority: &str) -> Result<TcpStream, Arc<str>> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(authority)).await {
        Ok(Ok(stream)) => match stream.set_nodelay(true) {
            Ok(()) => Ok(stream),
            Err(error) => Err(error.to_string().into()),
        },
        Ok(Err(error)) => Err(error.to_string().into()),
        Err(_) => Err(format!("no connection within {} s", CONNECT_TIMEOUT.as_secs()).into()),
    }
}

/// Tells those whose patience ends with this beat.
fn say_late(waiting: &mut VecDeque<Waiter>) {
    for waiter in waiting.iter_mut().filter(|waiter| waiter.patience > 0) {
        waiter.patience -= 1;
        if waiter.patience == 0 {
            waiter.reply.say_late();
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn length(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

/// Why a connection ends.
#[derive(Debug)]
pub(super) enum End {
    /// The node said so with its last answer: it looks at no other request.
    Parted,
    Broken(Arc<str>),
}

impl End {
    pub(super) fn unasked() -> Self {
        Self::Broken("the node answers what nobody asked".into())
    }
}

impl From<ResponseError> for End {
    fn from(error: ResponseError) -> Self {
        Self::Broken(error.to_string().into())
    }
}

impl From<std::io::Error> for End {
    fn from(error: std::io::Error) -> Self {
        Self::Broken(error.to_string().into())
    }
}

/// What runs a connection.
struct Task {
    stream: TcpStream,
    shared: Shared,
    out: Vec<u8>,
    /// How much of `out`, and of all requests, the kernel has.
    written: usize,
    sent: u64,
    /// The node takes nothing more.
    is_deaf: bool,
    waiting: VecDeque<Waiter>,
    input: Vec<u8>,
    /// What of `input` is not decoded: from here, to there.
    start: usize,
    end: usize,
    ear: ResponseDecoder,
    beat: Duration,
    /// Runs while somebody waits.
    next_beat: Option<Pin<Box<Sleep>>>,
    /// Beats since something was heard.
    silent: u32,
}

impl Task {
    fn new((stream, ear): (TcpStream, ResponseDecoder), shared: Shared, beat: Duration) -> Self {
        Self {
            stream,
            shared,
            out: Vec::new(),
            written: 0,
            sent: 0,
            is_deaf: false,
            waiting: VecDeque::new(),
            input: vec![0; INPUT_LEN],
            start: 0,
            end: 0,
            ear,
            beat,
            next_beat: None,
            silent: 0,
        }
    }

    /// Takes what was asked since the last time. False: there was nothing, and whoever asks next wakes this task.
    fn take(&mut self, context: &Context<'_>) -> Result<bool, End> {
        let mut state = self.shared.state.lock();
        let is_new = !state.waiting.is_empty();
        self.waiting.append(&mut state.waiting);
        state.taken = self.waiting.len();
        state.untaken = self.out.len() - self.written;
        if self.written == self.out.len() && !state.out.is_empty() {
            self.out.clear();
            self.written = 0;
            if self.out.capacity() > KEPT_LEN_MAX {
                self.out = Vec::new();
            }
            std::mem::swap(&mut self.out, &mut state.out);
            state.untaken = self.out.len();
            return Ok(true);
        }
        if state.is_left && self.waiting.iter().all(|waiter| waiter.reply.is_left()) {
            return Err(End::Broken("it is no longer needed".into()));
        }
        if !is_new {
            state.waker = Some(context.waker().clone());
        }
        Ok(is_new)
    }

    /// Sends what there is; whether any of it went.
    fn write(&mut self, context: &mut Context<'_>) -> bool {
        let before = self.written;
        while self.written < self.out.len() && !self.is_deaf {
            let rest = &self.out[self.written..];
            match Pin::new(&mut self.stream).poll_write(context, rest) {
                Poll::Pending => break,
                Poll::Ready(Ok(len)) => {
                    self.written += len;
                    self.sent += length(len);
                }
                // Who refuses a long body answers and closes before it has read it: the answer is still to be read.
                Poll::Ready(Err(_)) => {
                    self.is_deaf = true;
                    break;
                }
            }
        }
        self.written > before
    }

    /// Reads what there is, and hands out the answers; whether anything came.
    fn read(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        self.make_room()?;
        let mut free = ReadBuf::new(&mut self.input[self.end..]);
        match Pin::new(&mut self.stream).poll_read(context, &mut free) {
            Poll::Pending => return Ok(false),
            Poll::Ready(read) => read?,
        }
        let len = free.filled().len();
        if len == 0 {
            self.closed()?;
            return Err(End::Broken("the node closed the connection".into()));
        }
        self.end += len;
        self.silent = 0;
        self.decode()?;
        Ok(true)
    }

    /// Makes room for what is read next behind what is not decoded.
    fn make_room(&mut self) -> Result<(), End> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
            if self.input.len() > KEPT_LEN_MAX {
                self.input = vec![0; INPUT_LEN];
            }
        } else if self.end == self.input.len() {
            self.input.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            if self.end == self.input.len() {
                // Over RESP: a long value is decoded when it is whole. Of HTTP a whole head fits, and bodies are taken out as they come.
                if self.end >= INPUT_LEN_MAX {
                    return Err(End::Broken("an answer does not end".into()));
                }
                self.input.resize((2 * self.end).min(INPUT_LEN_MAX), 0);
            }
        }
        Ok(())
    }

    /// Hands out the answers that have come.
    fn decode(&mut self) -> Result<(), End> {
        while self.start < self.end {
            let kind = self.waiting.front().map(|waiter| waiter.kind);
            let bytes = &self.input[self.start..self.end];
            let (used, said) = match &mut self.ear {
                ResponseDecoder::Http(ear) => ear.hear(bytes, kind.ok_or_else(End::unasked)?)?,
                ResponseDecoder::Resp(ear) => ear.hear(bytes, kind)?,
            };
            self.start += used;
            match said {
                Some(said) => self.hand_out(said)?,
                None if used == 0 => break,
                None => {}
            }
        }
        Ok(())
    }

    /// The node has closed: a body may end with that.
    fn closed(&mut self) -> Result<(), End> {
        let said = if let ResponseDecoder::Http(ear) = &mut self.ear { ear.closed() } else { None };
        said.map_or(Ok(()), |said| self.hand_out(said))
    }

    fn hand_out(&mut self, Said { answer, is_last }: Said) -> Result<(), End> {
        if let Some(waiter) = self.waiting.pop_front() {
            waiter.reply.answer(Ok(answer));
        }
        if is_last { Err(End::Parted) } else { Ok(()) }
    }

    /// Looks at who waits in vain, and gives up a node that has said nothing for long though it was asked.
    fn watch(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        loop {
            let next_beat = match &mut self.next_beat {
                Some(next_beat) => next_beat,
                None if self.waiting.is_empty() => return Ok(()),
                None => self.next_beat.insert(Box::pin(sleep(self.beat))),
            };
            if next_beat.as_mut().poll(context).is_pending() {
                return Ok(());
            }
            self.next_beat = None;
            self.silent = if self.waiting.is_empty() { 0 } else { self.silent + 1 };
            say_late(&mut self.waiting);
            if self.silent >= SILENT_BEATS {
                let why = format!("the node was silent for {:.0?}", self.beat * SILENT_BEATS);
                return Err(End::Broken(why.into()));
            }
        }
    }

    fn advance(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        loop {
            let is_written = self.write(context);
            if is_written {
                self.silent = 0;
            }
            let is_read = self.read(context)?;
            if !is_written && !is_read && !self.take(context)? {
                return self.watch(context);
            }
        }
    }
}

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let task = self.get_mut();
        let ended = match task.advance(context) {
            Ok(()) => return Poll::Pending,
            Err(ended) => ended,
        };
        let waiting = std::mem::take(&mut task.waiting);
        match ended {
            End::Parted => {
                task.shared.end(waiting, (0, &"the node closes its connections".into()));
            }
            End::Broken(why) => task.shared.end(waiting, (task.sent, &why)),
        }
        Poll::Ready(())
    }
}
