//! The calls of functions that are running on a node, for `FUNCTION STATS`.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_request::args::Args;
use ringhold_types::time::Instant;

/// A call is reported with at most this many arguments, and this many bytes of each.
const ARGS_MAX: usize = 32;
const ARG_LEN_MAX: usize = 128;

/// A call that is running.
#[derive(Clone, Debug, Default)]
pub struct RunningCall {
    pub since: Instant,
    text: Vec<u8>,
    /// The end of each argument in `text`. Empty while no call is running.
    ends: Vec<usize>,
}

/// The call of one engine. Only a report competes for the lock.
#[derive(Debug, Default)]
pub(super) struct CallSlot(Mutex<RunningCall>);

impl RunningCall {
    /// Iterates over the abbreviated command.
    pub fn args(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(&start, &end)| &self.text[start..end])
    }
}

impl CallSlot {
    /// Shows the command `args` while `body` runs.
    pub(super) fn track<R>(&self, args: Args<'_>, now: Instant, body: impl FnOnce() -> R) -> R {
        {
            let RunningCall { since, text, ends } = &mut *self.lock();
            *since = now;
            text.clear();
            ends.clear();
            for arg in args.values().take(ARGS_MAX) {
                text.extend_from_slice(&arg[..arg.len().min(ARG_LEN_MAX)]);
                ends.push(text.len());
            }
        }
        let result = body();
        self.lock().ends.clear();
        result
    }

    pub(super) fn get(&self) -> Option<RunningCall> {
        Some(self.lock()).filter(|call| !call.ends.is_empty()).map(|call| call.clone())
    }

    fn lock(&self) -> MutexGuard<'_, RunningCall> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
