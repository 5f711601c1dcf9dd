//! Finds the uses of a global variable in the source of a library.

use alloc::vec::Vec;

use memchr::memmem::find;

/// Returns whether `code` reads the variable `name` before it declares one of that name.
pub(super) fn reads_global(code: &[u8], name: &[u8]) -> bool {
    // The first line names the library, and is not Lua.
    let mut rest = after(code, b"\n");
    let tokens = Vec::from_iter(
        [&b";"[..]]
            .into_iter()
            .chain(core::iter::from_fn(|| next_token(&mut rest)))
            .chain([&b";"[..]]),
    );
    let mut is_declaring = false;
    for window in tokens.windows(3) {
        let &[before, token, next] = window else { break };
        if token == name && !matches!(before, b"." | b":") {
            if is_declaring && matches!(before, b"local" | b"for" | b"function" | b"," | b"(") {
                return false;
            } else if next != b"=" {
                return true;
            }
        }
        is_declaring = matches!(token, b"local" | b"for" | b"function")
            || is_declaring && !matches!(token, b"=" | b"in" | b")");
    }
    false
}

/// Takes the next word or operator. Comments and strings are skipped.
fn next_token<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    loop {
        let text = rest.trim_ascii_start();
        *rest = match (text, after_long_bracket(text)) {
            (_, Some(end)) => end,
            ([b'-', b'-', comment @ ..], _) => {
                after_long_bracket(comment).unwrap_or_else(|| after(comment, b"\n"))
            }
            ([quote @ (b'"' | b'\''), string @ ..], _) => after_string(string, *quote),
            _ => {
                let word_len =
                    text.iter().take_while(|it| it.is_ascii_alphanumeric() || **it == b'_').count();
                let is_pair = text.starts_with(b"==") || text.starts_with(b"..");
                *rest = text;
                return rest.split_off(..if is_pair { 2 } else { word_len.max(1) });
            }
        };
    }
}

fn after<'a>(text: &'a [u8], end: &[u8]) -> &'a [u8] {
    find(text, end).and_then(|at| text.get(at..)?.strip_prefix(end)).unwrap_or_default()
}

fn after_long_bracket(text: &[u8]) -> Option<&[u8]> {
    let inner = text.strip_prefix(b"[")?;
    let (level, rest) = inner.split_at(inner.iter().take_while(|it| **it == b'=').count());
    Some(after(rest.strip_prefix(b"[")?, &[b"]", level, b"]"].concat()))
}

fn after_string(mut text: &[u8], quote: u8) -> &[u8] {
    loop {
        text = match text {
            [] => return text,
            [first, rest @ ..] if *first == quote => return rest,
            [b'\\', _, rest @ ..] | [_, rest @ ..] => rest,
        };
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_global_variable_counts() {
        for (code, expected) in [
            ("server.call('x')", true),
            ("local server_name = 'a\\'' server.call()", true),
            ("local r = server", true),
            ("return 'a'..server.x", true),
            ("-- server.lua\n--[=[ ]] \n server ]=] f('server', [[server]])", false),
            ("local t = {server = 1} return t.server", false),
            ("local server = redis server.call()", false),
            ("f(function(a, server) return server end)", false),
        ] {
            let code = ["#!lua name=server\n", code].concat();
            assert_eq!(super::reads_global(code.as_bytes(), b"server"), expected, "{code}");
        }
    }
}
