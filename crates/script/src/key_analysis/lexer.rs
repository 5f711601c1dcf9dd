//! Splits Lua 5.1 source into tokens.

/// Returns the tokens of `code`, or `None` if a string or a comment does not end.
pub(super) fn tokens_of(mut code: &[u8]) -> Option<Vec<&[u8]>> {
    let mut tokens = Vec::new();
    while let Some(&first) = code.first() {
        let text = code.split_off(..token_len(code)?)?;
        if first > b' ' && !text.starts_with(b"--") {
            tokens.push(text);
        }
    }
    Some(tokens)
}

pub(super) fn is_string(token: &[u8]) -> bool {
    matches!(token, [b'"' | b'\'' | b'[', _, ..])
}

/// Returns the length of the first token or comment. The sign of an exponent is a token of its own.
fn token_len(code: &[u8]) -> Option<usize> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let len_while = |test: &dyn Fn(&u8) -> bool| code.iter().take_while(|it| test(it)).count();
    match code {
        [b'-', b'-', rest @ ..] => match long_bracket_level(rest) {
            Some(level) => Some(2 + long_string_len(rest, level)?),
            None => Some(len_while(&|byte| !b"\r\n".contains(byte))),
        },
        _ if let Some(level) = long_bracket_level(code) => long_string_len(code, level),
        [quote @ (b'"' | b'\''), ..] => {
            let mut len = 1;
            while code.get(len)? != quote {
                len += 1 + usize::from(code[len] == b'\\');
            }
            Some(len + 1)
        }
        [b'.', b'.', b'.', ..] => Some(3),
        [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => Some(2),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            Some(len_while(&|byte| is_word(byte) || *byte == b'.'))
        }
        _ => Some(len_while(&is_word).max(1)),
    }
}

/// Returns the number of `=` in the long bracket that `code` starts with.
fn long_bracket_level(code: &[u8]) -> Option<usize> {
    let level = code.strip_prefix(b"[")?.iter().position(|&byte| byte != b'=')?;
    (code[1 + level] == b'[').then_some(level)
}

fn long_string_len(code: &[u8], level: usize) -> Option<usize> {
    let is_end =
        |it: &[u8]| matches!(it, [b']', signs @ .., b']'] if signs.iter().all(|&it| it == b'='));
    Some(code.windows(level + 2).position(is_end)? + level + 2)
}
