//! Proves from its source that a script touches only its declared keys.
//!
//! A lone node lets a script use any key. It cannot lock a further shard midway without risking a
//! deadlock, so it locks all of them unless this proof succeeds. The proof covers the usual scripts
//! for locks, counters and rate limits: each command has a literal name, and each key is `KEYS[…]`
//! or a local variable that is never assigned anything else.
//!
//! Scripts that define functions are not analyzed. In all others no statement can appear between
//! brackets, so a name between brackets is always read and never assigned.

use std::collections::BTreeMap;

use ringhold_wire::resp::table::{KeySpec, Traits, find};

/// Maximum length of an analyzed script, in bytes. A longer one costs more than the locks do.
const CODE_LEN_MAX: usize = 8 * 1024;

/// The tokens of a script, and for each the number of brackets around it.
#[derive(Default)]
struct Tokens<'a> {
    texts: Vec<&'a [u8]>,
    depths: Vec<usize>,
    /// How often each token appears outside all brackets.
    outer_counts: BTreeMap<&'a [u8], usize>,
    /// The local variables that always hold a declared key.
    aliases: Vec<&'a [u8]>,
}

/// Returns true only if `code` cannot touch an undeclared key.
pub(super) fn keeps_to_keys(code: &[u8]) -> bool {
    let Some(mut tokens) = Tokens::of(code) else { return false };
    (0..tokens.texts.len()).all(|idx| match tokens.texts[idx..] {
        [b"function" | b"_G" | b"loadstring", ..] => false,
        [b"KEYS", ..] => tokens.reads_keys(idx),
        [b"redis" | b"server", b".", b"call" | b"pcall", ..] => tokens.is_safe_call(idx + 3),
        [b"redis" | b"server", b".", ..] => true,
        [b"redis" | b"server", ..] => false,
        _ => true,
    })
}

impl<'a> Tokens<'a> {
    /// Splits `code`. Returns `None` if it is too long, is malformed or has long brackets.
    fn of(code: &'a [u8]) -> Option<Self> {
        let mut rest = (code.len() <= CODE_LEN_MAX).then_some(code)?;
        let (mut tokens, mut depth) = (Self::default(), 0_usize);
        while let Some(&first) = rest.first() {
            let text = rest.split_off(..token_len(rest)?)?;
            if first <= b' ' || text.starts_with(b"--") {
                continue;
            }
            depth = depth.checked_sub(usize::from(b")]}".contains(&first)))?;
            tokens.texts.push(text);
            tokens.depths.push(depth);
            *tokens.outer_counts.entry(text).or_default() += usize::from(depth == 0);
            depth += usize::from(b"([{".contains(&first));
        }
        Some(tokens)
    }

    /// Returns whether the `KEYS` at `idx` is neither changed nor passed on. Records an alias.
    fn reads_keys(&mut self, idx: usize) -> bool {
        match (&self.texts[..idx], &self.texts[idx + 1..]) {
            ([.., b"local", name, b"="], [b"[", _, b"]", next, ..]) => {
                let is_whole =
                    *next == b";" || is_word(next[0]) && !matches!(*next, b"and" | b"or");
                if is_whole && self.outer_counts[name] == 1 && *name != b"_VERSION" {
                    self.aliases.push(name);
                }
                true
            }
            ([.., b"#"], _) => true,
            (_, [b"[", ..]) => self.depths[idx] > 0,
            _ => false,
        }
    }

    /// Returns whether the argument list that opens at `open` is a command on declared keys.
    fn is_safe_call(&self, open: usize) -> bool {
        let [b"(", [b'"' | b'\'', name @ .., _], b"," | b")", ..] = self.texts[open..] else {
            return false;
        };
        let Some(command) = find(name).map(|id| id.command()) else { return false };
        let depth = self.depths[open] + 1;
        let inside = (open + 1..self.texts.len()).take_while(|&idx| self.depths[idx] >= depth);
        let commas = inside.filter(|&idx| self.depths[idx] == depth && self.texts[idx] == b",");
        let mut are_keys = commas.map(|idx| match self.texts[idx + 1..] {
            [b"KEYS", b"[", _, b"]", b"," | b")", ..] => true,
            [name, b"," | b")", ..] => self.aliases.contains(&name),
            _ => false,
        });
        let is_ordinary = command.subcommands.is_empty()
            && command.name != "select"
            && !command.traits.has(Traits::LOCKS_ALL_SHARDS)
            && !command.traits.has(Traits::CROSS_DATABASE);
        is_ordinary
            && match command.keys {
                [] => true,
                [KeySpec { first: 1, last: 0, is_counted: false, .. }] => {
                    are_keys.next() == Some(true)
                }
                _ => are_keys.all(|is_key| is_key),
            }
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Returns the length of the first token or comment. Each byte of an operator is a token.
fn token_len(code: &[u8]) -> Option<usize> {
    match *code {
        [b'[', b'[' | b'=', ..] | [b'-', b'-', b'[', b'[' | b'=', ..] => None,
        [b'-', b'-', ..] => Some(code.iter().take_while(|byte| !b"\r\n".contains(byte)).count()),
        [quote @ (b'"' | b'\''), ..] => {
            let mut len = 1;
            while *code.get(len)? != quote {
                len += 1 + usize::from(code[len] == b'\\');
            }
            Some(len + 1)
        }
        _ => Some(code.iter().take_while(|&&byte| is_word(byte)).count().max(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::keeps_to_keys;

    #[test]
    fn usual_scripts_keep_to_their_keys() {
        for code in [
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
            "local key = KEYS[1] -- redis\n server.pcall(\"SET\", key, redis.call('time')[1])",
            "for i = 1, #KEYS do redis.call('set', KEYS[i], unpack(ARGV)) end return 'KEYS\\''",
        ] {
            assert!(keeps_to_keys(code.as_bytes()), "{code}");
        }
    }

    #[test]
    fn any_way_to_another_key_fails_the_proof() {
        for code in [
            "redis.call('get', KEYS[1] .. 'x')",
            "redis.call('del', KEYS[1], 'x')",
            "redis.call('get' .. 'del', KEYS[1])",
            "redis.call('keys', KEYS[1])",
            "redis.call('select', 1)",
            "redis.call 'dbsize'",
            "KEYS[1] = 'x'",
            "table.insert(KEYS, 1, 'x')",
            "local KEYS = ARGV",
            "local key = KEYS[1] key = 'x' redis.call('get', key)",
            "local key = KEYS[1] and 'x' redis.call('get', key)",
            "local key = KEYS[1]:upper() redis.call('get', key)",
            "pcall(function() KEYS[1] = 'x' end)",
            "local call = redis.call",
            "redis['call']('get', 'x')",
            "--[[ ]] redis.call('get', 'x')",
            "_G['redis'].call('get', 'x')",
        ] {
            assert!(!keeps_to_keys(code.as_bytes()), "{code}");
        }
    }
}
