//! Redis-compatible glob patterns for `KEYS`, `SCAN MATCH` and `CONFIG GET` (`stringmatchlen` in
//! `util.c`).
//!
//! `*` matches any bytes and `?` matches one byte. `[abc]`, `[a-z]` and `[^a]` match one byte of a
//! set. `\` escapes the next byte.
//!
//! On a mismatch, the matcher backtracks only to the most recent `*`. The cost is therefore at most
//! the product of the pattern and text lengths, whereas Redis's recursion is exponential in the
//! number of stars. [`PATTERN_LEN_MAX`] keeps that product small.

/// Maximum pattern length in bytes. It is limited because a pattern is matched against every key.
pub(crate) const PATTERN_LEN_MAX: usize = 4 * 1024;

/// A glob pattern of valid length.
#[derive(Clone, Copy, Debug)]
pub struct Pattern<'p>(&'p [u8]);

/// The error for a pattern longer than [`PATTERN_LEN_MAX`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PatternTooLong {
    /// Actual length, in bytes.
    pub len: usize,
    /// Maximum length, in bytes.
    pub max: usize,
}

impl<'p> Pattern<'p> {
    /// Creates a pattern from `text`.
    ///
    /// # Errors
    ///
    /// [`PatternTooLong`] if `text` exceeds [`PATTERN_LEN_MAX`] bytes.
    pub const fn new(text: &'p [u8]) -> Result<Self, PatternTooLong> {
        if text.len() > PATTERN_LEN_MAX {
            return Err(PatternTooLong { len: text.len(), max: PATTERN_LEN_MAX });
        }
        Ok(Self(text))
    }

    /// Returns whether the pattern matches the whole of `text`.
    #[must_use]
    pub fn matches(self, text: &[u8]) -> bool {
        self.matches_within(text, &mut { usize::MAX }) == Some(true)
    }

    /// Like [`Self::matches`], but subtracts the work that backtracking repeats from `steps`.
    /// Returns `None` if they run out.
    pub fn matches_within(self, text: &[u8], steps: &mut usize) -> Option<bool> {
        matches(self.0, text, steps)
    }
}

fn matches(pattern: &[u8], text: &[u8], steps: &mut usize) -> Option<bool> {
    let (mut p, mut t) = (0, 0);
    // Backtracking point: the pattern position after the last star, and the text position last
    // tried there.
    let mut star: Option<(usize, usize)> = None;
    loop {
        if pattern.get(p) == Some(&b'*') {
            p += 1;
            if p == pattern.len() {
                return Some(true);
            }
            star = Some((p, t));
            continue;
        }
        match text.get(t) {
            None if p == pattern.len() => return Some(true),
            // The text ended before the pattern. Backtracking cannot help, since it would leave
            // even less text.
            None => return Some(false),
            Some(&byte) => {
                if let Some(next) = match_element(pattern, p, byte) {
                    (p, t) = (next, t + 1);
                    continue;
                }
            }
        }
        let Some((after, from)) = star else { return Some(false) };
        let end = if pattern.get(p) == Some(&b'[') { pattern.len() } else { p + 1 };
        *steps = steps.checked_sub(end - after)?;
        star = Some((after, from + 1));
        (p, t) = (after, from + 1);
    }
}

/// Matches `byte` against the non-star element at `p`. On a match, returns the position of the next
/// element.
fn match_element(pattern: &[u8], p: usize, byte: u8) -> Option<usize> {
    match *pattern.get(p)? {
        b'?' => Some(p + 1),
        b'[' => match_set(pattern, p + 1, byte),
        b'\\' if p + 1 < pattern.len() => (pattern[p + 1] == byte).then_some(p + 2),
        plain => (plain == byte).then_some(p + 1),
    }
}

/// Matches `byte` against the set whose first member is at `p`. An unclosed set extends to the end
/// of the pattern.
fn match_set(pattern: &[u8], mut p: usize, byte: u8) -> Option<usize> {
    let is_negated = pattern.get(p) == Some(&b'^');
    p += usize::from(is_negated);
    let mut is_member = false;
    while let Some(&member) = pattern.get(p) {
        match (member, pattern.get(p + 1), pattern.get(p + 2)) {
            (b']', _, _) => {
                p += 1;
                break;
            }
            (b'\\', Some(&escaped), _) => {
                is_member |= escaped == byte;
                p += 2;
            }
            (first, Some(b'-'), Some(&last)) => {
                is_member |= (first.min(last)..=first.max(last)).contains(&byte);
                p += 3;
            }
            (member, _, _) => {
                is_member |= member == byte;
                p += 1;
            }
        }
    }
    (is_member != is_negated).then_some(p)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, is_match) in [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("**", "anything", true),
            ("a*c", "abbc", true),
            ("a*c", "abbd", false),
            ("*b*b*", "abcb", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[^e]llo", "hbllo", true),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[a-c]llo", "hdllo", false),
            ("\\*x", "*x", true),
            ("\\*x", "ax", false),
            ("[\\]]", "]", true),
            ("[a", "a", true),
            ("a\\", "a\\", true),
            ("key:*:x", "key:1:2:x", true),
            ("*a*a*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", false),
        ] {
            let read = Pattern::new(pattern.as_bytes()).expect("the pattern is short enough");
            assert_eq!(read.matches(text.as_bytes()), is_match, "{pattern} {text}");
        }
    }

    #[test]
    fn overlong_pattern_is_rejected() {
        assert!(Pattern::new(&[b'['; PATTERN_LEN_MAX]).is_ok());
        let refused = Pattern::new(&[b'['; PATTERN_LEN_MAX + 1]).err();
        assert_eq!(refused, Some(PatternTooLong { len: 4097, max: 4096 }));
    }
}
