//! Parses the flags of meta commands.

use super::tokens::{Tokens, expiration, number};
use super::{Arithmetic, Delete, Get, MetaFormat, Mode, Operation, Store};

/// Maximum length of an opaque token, in bytes.
const OPAQUE_LEN_MAX: usize = 32;

/// Parses the flags of the command whose second letter is `command`. Returns `None` if one is
/// invalid.
pub(super) fn parse(command: u8, tokens: Tokens<'_>) -> Option<(Operation, MetaFormat)> {
    let mut format = MetaFormat { flags: tokens.remaining(), letters: 0 };
    let (mut touch, mut vivify, mut recache, mut cas, mut mode) = (None, None, None, None, None);
    let (mut client_flags, mut delta, mut initial) = (0, 1, 0);
    for token in tokens {
        let (&letter, argument) = token.split_first().filter(|(it, _)| !format.has(**it))?;
        format.letters |= MetaFormat::bit(letter);
        match letter {
            b'T' => touch = Some(expiration(argument)?),
            b'N' => vivify = Some(expiration(argument)?),
            b'R' => recache = Some(expiration(argument)?),
            b'C' => cas = Some(number(argument)?),
            b'F' => client_flags = number(argument)?,
            b'D' => delta = number(argument)?,
            b'J' => initial = number(argument)?,
            b'M' => mode = Some(argument),
            b'O' if argument.len() <= OPAQUE_LEN_MAX => {}
            _ if b"bcfhklqstuvxILP".contains(&letter) => {}
            _ => return None,
        }
    }
    let is_invalidating = format.has(b'I');
    let operation = match command {
        b'g' => Operation::Get(Get { touch, vivify, recache, is_peek: format.has(b'u') }),
        b's' => {
            let (mode, expiration) = (store_mode(mode)?, touch.unwrap_or_default());
            let cas = match mode {
                Mode::Set | Mode::Replace => cas,
                Mode::Add => None,
                Mode::Append | Mode::Prepend => cas.filter(|&cas| cas != 0),
            };
            Operation::Store(Store { mode, client_flags, expiration, cas, vivify, is_invalidating })
        }
        b'd' => {
            Operation::Delete(Delete { cas, is_invalidating, is_emptying: format.has(b'x'), touch })
        }
        b'a' => {
            let is_decrement = match mode {
                None | Some(b"I" | b"+") => false,
                Some(b"D" | b"-") => true,
                Some(_) => return None,
            };
            let cas = cas.filter(|&cas| cas != 0);
            Operation::Arithmetic(Arithmetic { delta, is_decrement, vivify, initial, touch, cas })
        }
        _ => Operation::Describe,
    };
    Some((operation, format))
}

fn store_mode(token: Option<&[u8]>) -> Option<Mode> {
    match token {
        None | Some(b"S") => Some(Mode::Set),
        Some(b"E") => Some(Mode::Add),
        Some(b"R") => Some(Mode::Replace),
        Some(b"A") => Some(Mode::Append),
        Some(b"P") => Some(Mode::Prepend),
        Some(_) => None,
    }
}
