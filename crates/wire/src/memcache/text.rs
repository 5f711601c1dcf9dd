//! Parses the command lines of the text protocol, except for reads.

use core::ops::Range;

use super::tokens::{Tokens, expiration, number, token_len};
use super::{
    Arithmetic, Delete, Dump, Expiration, Format, Invalid, KEY_LEN_MAX, List, MetaFormat, Mode,
    Operation, Request, SLAB_CLASS, Store, meta,
};

const NO_REPLY: &[u8] = b"noreply";

/// Parses the command `name`, whose arguments are `key` and `tokens`. Also returns the length of
/// the value that follows the line, if there is one.
#[inline(always)]
pub(super) fn parse(
    input: &[u8],
    name: &[u8],
    key: Range<usize>,
    tokens: Tokens<'_>,
) -> (Request, Option<u32>) {
    let mut parser = Parser { tokens, format: Format::Line, value_len: None };
    let operation = match (name, mode_of(name)) {
        (_, Some(mode)) => parser.store(mode, name == b"cas"),
        ([b'm', command @ (b'g' | b's' | b'd' | b'a' | b'e')], _) if !key.is_empty() => {
            parser.meta(*command)
        }
        (b"delete", _) if !key.is_empty() => parser.delete(),
        (b"incr" | b"decr", _) => parser.arithmetic(name == b"decr"),
        (b"touch", _) => parser.touch(),
        _ => {
            parser.tokens = Tokens::of(input, key.start..parser.tokens.remaining().end);
            parser.keyless(name)
        }
    };
    let operation = match operation {
        Ok(_) if key.len() > KEY_LEN_MAX => Operation::Invalid(Invalid::Syntax),
        Ok(operation) => operation,
        Err(invalid) => Operation::Invalid(invalid),
    };
    (Request { operation, key, value: 0..0, format: parser.format }, parser.value_len)
}

/// Decodes a complete and valid `set` at offset `start` in one pass, if it is spelled as clients
/// spell it. Returns the request and the offset after it. [`parse`] handles everything else.
#[inline(always)]
pub(super) fn parse_plain_set(
    input: &[u8],
    start: usize,
    value_len_max: usize,
) -> Option<(Request, usize)> {
    let offset_of = |rest: &[u8]| input.len().wrapping_sub(rest.len());
    let from_key = input.get(start..)?.strip_prefix(b"set ")?;
    let key_len = token_len(from_key).filter(|len| (1..=KEY_LEN_MAX).contains(len))?;
    let mut rest = from_key.get(key_len..)?;
    let key = offset_of(from_key)..offset_of(rest);
    let client_flags = take_number(&mut rest)?;
    let expiration = Expiration::of(take_number(&mut rest)?);
    let len = Some(take_number(&mut rest)? as usize).filter(|len| *len <= value_len_max)?;
    let (format, from_value) = match rest.strip_prefix(b"\r\n") {
        Some(rest) => (Format::Line, rest),
        None => (Format::Silent, rest.strip_prefix(b" noreply\r\n")?),
    };
    let rest = from_value.get(len..)?;
    let (value, next) = (offset_of(from_value)..offset_of(rest), rest.strip_prefix(b"\r\n")?);
    let operation = Operation::Store(Store { client_flags, expiration, ..Store::default() });
    Some((Request { operation, key, value, format }, offset_of(next)))
}

/// Consumes one space and up to ten digits.
#[inline(always)]
fn take_number(rest: &mut &[u8]) -> Option<u32> {
    let [b' ', first @ b'0'..=b'9', tail @ ..] = *rest else { return None };
    let mut sum = u64::from(first & 0x0F);
    *rest = tail;
    for _ in 1..10 {
        let [digit @ b'0'..=b'9', tail @ ..] = *rest else { break };
        (sum, *rest) = (sum.wrapping_mul(10).wrapping_add((digit & 0x0F).into()), tail);
    }
    sum.try_into().ok()
}

#[inline]
fn mode_of(name: &[u8]) -> Option<Mode> {
    match name {
        b"set" | b"cas" => Some(Mode::Set),
        b"add" => Some(Mode::Add),
        b"replace" => Some(Mode::Replace),
        b"append" => Some(Mode::Append),
        b"prepend" => Some(Mode::Prepend),
        _ => None,
    }
}

/// The arguments of a command, and the results that matter even if it is invalid.
struct Parser<'a> {
    tokens: Tokens<'a>,
    format: Format,
    value_len: Option<u32>,
}

impl<'a> Parser<'a> {
    #[inline]
    fn required(&mut self) -> Result<&'a [u8], Invalid> {
        self.tokens.next().ok_or(Invalid::Unknown)
    }

    fn optional(&mut self) -> Option<&'a [u8]> {
        self.tokens.clone().next().filter(|token| *token != NO_REPLY)?;
        self.tokens.next()
    }

    /// Consumes `noreply`. As in memcached, another token in its place is ignored.
    #[inline]
    fn finish(&mut self) -> Result<(), Invalid> {
        let Some(last) = self.tokens.next() else { return Ok(()) };
        if self.tokens.next().is_some() {
            return Err(Invalid::Unknown);
        }
        if last == NO_REPLY {
            self.format = Format::Silent;
        }
        Ok(())
    }

    #[inline(always)]
    fn store(&mut self, mode: Mode, has_cas: bool) -> Result<Operation, Invalid> {
        let (flags, time, len) = (self.required()?, self.required()?, self.required()?);
        let cas = has_cas.then(|| self.required()).transpose()?;
        self.finish()?;
        self.value_len = Some(number(len).ok_or(Invalid::Syntax)?);
        Ok(Operation::Store(Store {
            vivify: None,
            mode,
            client_flags: number(flags).ok_or(Invalid::Syntax)?,
            expiration: expiration(time).ok_or(Invalid::Syntax)?,
            cas: cas.map(|cas| number(cas).ok_or(Invalid::Syntax)).transpose()?,
            is_invalidating: false,
        }))
    }

    fn meta(&mut self, command: u8) -> Result<Operation, Invalid> {
        if command == b's' {
            self.value_len = Some(self.tokens.next().and_then(number).ok_or(Invalid::Syntax)?);
        }
        let (operation, format) = meta::parse(command, self.tokens.clone()).ok_or(Invalid::Flag)?;
        self.format = Format::Meta(format);
        Ok(operation)
    }

    fn delete(&mut self) -> Result<Operation, Invalid> {
        let delay = self.optional();
        self.finish()?;
        match delay.map(number::<u64>) {
            None | Some(Some(0)) => Ok(Operation::Delete(Delete::default())),
            Some(Some(_)) => Err(Invalid::Delay),
            Some(None) => Err(Invalid::Syntax),
        }
    }

    fn arithmetic(&mut self, is_decrement: bool) -> Result<Operation, Invalid> {
        let delta = self.required()?;
        self.finish()?;
        let delta = number(delta).ok_or(Invalid::Delta)?;
        Ok(Operation::Arithmetic(Arithmetic { delta, is_decrement, ..Arithmetic::default() }))
    }

    fn touch(&mut self) -> Result<Operation, Invalid> {
        let time = self.required()?;
        self.finish()?;
        expiration(time).map(Operation::Touch).ok_or(Invalid::Expiration)
    }

    /// `stats cachedump class limit`, where a limit of 0 means none.
    fn cachedump(&mut self) -> Result<Operation, Invalid> {
        let class: u32 = self.tokens.next().and_then(number).ok_or(Invalid::Syntax)?;
        let limit: u64 = self.tokens.next().and_then(number).ok_or(Invalid::Syntax)?;
        let count_max = match (class, limit) {
            (SLAB_CLASS, 0) => u64::MAX,
            (SLAB_CLASS, _) => limit,
            _ => 0,
        };
        Ok(Operation::List(List { dump: Dump::Cache, count_max }))
    }

    /// `lru_crawler metadump all|hash|class[,class...]`
    fn metadump(&mut self) -> Result<Operation, Invalid> {
        let mut count_max = 0;
        for class in self.required()?.split(|&byte| byte == b',') {
            if matches!(class, b"all" | b"hash")
                || number::<u32>(class).ok_or(Invalid::Syntax)? == SLAB_CLASS
            {
                count_max = u64::MAX;
            }
        }
        Ok(Operation::List(List { dump: Dump::Meta, count_max }))
    }

    fn keyless(&mut self, name: &[u8]) -> Result<Operation, Invalid> {
        match name {
            b"mn" => {
                self.format = Format::Meta(MetaFormat::default());
                Ok(Operation::Noop)
            }
            b"flush_all" => {
                let delay = self.optional();
                self.finish()?;
                match delay.map(expiration) {
                    None | Some(Some(Expiration::Unset | Expiration::After(0))) => {
                        Ok(Operation::Flush)
                    }
                    Some(Some(_)) => Err(Invalid::Delay),
                    Some(None) => Err(Invalid::Expiration),
                }
            }
            b"verbosity" => {
                let level = self.optional();
                self.finish()?;
                level.map(|_| Operation::Noop).ok_or(Invalid::Unknown)
            }
            b"stats" => match self.optional() {
                Some(b"reset") => Ok(Operation::ResetStats),
                Some(b"cachedump") => self.cachedump(),
                Some(_) | None => Ok(Operation::Stats),
            },
            b"lru_crawler" if self.optional() == Some(b"metadump") => self.metadump(),
            b"version" => Ok(Operation::Version),
            b"quit" => {
                self.format = Format::Silent;
                Ok(Operation::Quit)
            }
            // A web page can make a browser post commands to a local port.
            _ if self.tokens.any(|token| token.starts_with(b"HTTP/")) => Err(Invalid::Framing),
            _ => Err(Invalid::Unknown),
        }
    }
}
