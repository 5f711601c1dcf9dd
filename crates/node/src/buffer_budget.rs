//! The bytes that all connections together hold: of requests that are not executed, and of answers that are not taken.
//!
//! A connection holds what it received and could not execute (the beginning of a command, a body that is not streamed,
//! the commands of an open transaction, the keys that it watches), and what its client does not take. Little is always
//! granted, so that nobody is shut out by others. Who needs more than [`FREE_LEN_MAX`] while all together hold the limit
//! waits: it is not read, and a long answer is not put together. One of those who wait goes first, whatever others hold:
//! half of two long requests would stand in each other's way for good.
//!
//! What cannot wait may pass the limit by 128 MiB: the answers of a transaction, which cannot be executed twice, and
//! those of writes that other members have executed.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use ringhold_types::time::{Duration, Instant};

/// The most bytes that all connections hold together beyond what each has free, unless it is set.
pub const HELD_LEN_MAX: usize = 64 * 1024 * 1024;
/// What a connection may hold in any case, in bytes: of requests, and as much of answers.
pub const FREE_LEN_MAX: usize = 64 * 1024;
/// By how many bytes what cannot wait may pass the limit: two of the longest answers.
const SPARE_LEN: usize = 128 * 1024 * 1024;
/// How long somebody waits while nothing moves.
const PATIENCE: Duration = Duration::from_secs(60);

/// The account of a node.
#[derive(Debug)]
pub struct BufferBudget {
    bytes: AtomicUsize,
    len_max: usize,
    /// Whether somebody goes first.
    has_first: AtomicBool,
    /// How often what somebody holds has changed, or was taken in part; wraps.
    moves: AtomicU64,
}

/// Since when somebody waits without anything having moved.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    moves: u64,
    since: Instant,
}

impl Default for BufferBudget {
    fn default() -> Self {
        Self::new(HELD_LEN_MAX)
    }
}

impl BufferBudget {
    /// An account of `len_max` bytes beyond what each connection has free.
    #[must_use]
    pub const fn new(len_max: usize) -> Self {
        Self {
            bytes: AtomicUsize::new(0),
            len_max,
            has_first: AtomicBool::new(false),
            moves: AtomicU64::new(0),
        }
    }

    /// Changes what one connection holds from `before` to `after` bytes.
    pub fn change(&self, before: usize, after: usize) {
        let beyond = |len: usize| len.saturating_sub(FREE_LEN_MAX);
        let (before, after) = (beyond(before), beyond(after));
        if before == after {
            return;
        }
        if after > before {
            self.bytes.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.bytes.fetch_sub(before - after, Ordering::Relaxed);
        }
        self.note_move();
    }

    /// Notes that a client took a part of its answer.
    pub fn note_move(&self) {
        self.moves.fetch_add(1, Ordering::Relaxed);
    }

    /// What is held beyond what is free, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The limit, in bytes.
    #[must_use]
    pub fn len_max(&self) -> usize {
        self.len_max
    }

    /// Whether who needs more than it has free waits.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.bytes() >= self.len_max
    }

    /// Whether there is room for an answer of `len` bytes, when answers of the same turn before it have `before` bytes.
    #[inline]
    #[must_use]
    pub fn has_room(&self, len: usize, before: usize) -> bool {
        let others = self.bytes().saturating_add(before);
        len <= FREE_LEN_MAX || others == 0 || others.saturating_add(len) <= self.len_max
    }

    /// Whether even what cannot wait has no room.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.bytes() >= self.len_max.saturating_add(SPARE_LEN)
    }

    /// Has the caller go first, unless somebody does; it is to call [`BufferBudget::let_others`].
    #[must_use]
    pub(crate) fn go_first(&self) -> bool {
        !self.has_first.swap(true, Ordering::Relaxed)
    }

    /// Ends going first.
    pub(crate) fn let_others(&self) {
        self.has_first.store(false, Ordering::Relaxed);
    }

    /// Notes that somebody waits; whether that is in vain: for a minute nothing has moved.
    pub(crate) fn is_in_vain(&self, waiting: &mut Option<Waiting>, now: Instant) -> bool {
        let moves = self.moves.load(Ordering::Relaxed);
        match waiting {
            Some(waiting) if waiting.moves == moves => now.since(waiting.since) >= PATIENCE,
            _ => {
                *waiting = Some(Waiting { moves, since: now });
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_is_always_granted_and_much_only_while_there_is_room() {
        let held = BufferBudget::default();
        held.change(0, FREE_LEN_MAX);
        assert_eq!(held.bytes(), 0);
        assert!(held.has_room(2 * HELD_LEN_MAX, 0), "who is alone has all the room that it needs");
        assert!(!held.has_room(2 * HELD_LEN_MAX, 1));
        held.change(0, FREE_LEN_MAX + HELD_LEN_MAX - 100_000);
        assert!(!held.is_full() && held.has_room(100_000, 0) && !held.has_room(100_000, 1));
        held.change(FREE_LEN_MAX, FREE_LEN_MAX + 100_000);
        assert!(held.is_full() && held.has_room(FREE_LEN_MAX, 9));
        assert!(!held.has_room(FREE_LEN_MAX + 1, 0));
        held.change(FREE_LEN_MAX + 100_000, FREE_LEN_MAX + SPARE_LEN);
        assert!(!held.is_spent());
        held.change(0, FREE_LEN_MAX + 100_000);
        assert!(held.is_spent());
        held.change(FREE_LEN_MAX + SPARE_LEN, 0);
        held.change(FREE_LEN_MAX + 100_000, 0);
        held.change(FREE_LEN_MAX + HELD_LEN_MAX - 100_000, 1);
        assert_eq!(held.bytes(), 0);
    }

    #[test]
    fn one_goes_first_and_who_waits_gives_up_when_nothing_moves() {
        let held = BufferBudget::default();
        assert!(held.go_first() && !held.go_first());
        held.let_others();
        assert!(held.go_first());
        let at = |secs: u64| Instant(0).after(Duration::from_secs(secs));
        let mut waiting = None;
        assert!(!held.is_in_vain(&mut waiting, at(10)));
        assert!(!held.is_in_vain(&mut waiting, at(69)));
        held.change(0, 2 * FREE_LEN_MAX);
        assert!(!held.is_in_vain(&mut waiting, at(70)), "something has moved");
        assert!(!held.is_in_vain(&mut waiting, at(129)));
        assert!(held.is_in_vain(&mut waiting, at(130)));
    }
}
